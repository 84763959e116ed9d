//! `load`, `export`, `scan` and quotas against real processes.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Instant;

use ramkeep_client::blocking::BlockingClient;
use ramkeep_cluster::blocking::{Supervised, WAIT_TIMEOUT};
use serde_json::{Value, json};

use crate::harness::{Cluster, CommandOutput, await_that, ramkeep};
use crate::support::single_server;

fn run(cluster: &Cluster, line: &str, input: impl AsRef<[u8]>) -> CommandOutput {
    cluster.run_with(&line.split(' ').collect::<Vec<_>>(), input.as_ref())
}

/// What a command prints. The command must succeed.
fn printed(cluster: &Cluster, line: &str) -> String {
    let done = run(cluster, line, "");
    assert_eq!(done.code(), 0, "{done:?}");
    done.stdout()
}

fn assert_refused(done: &CommandOutput, words: &str) {
    assert_ne!(done.code(), 0, "{done:?}");
    assert!(done.stderr().contains(words), "{words}: {done:?}");
}

#[test]
fn repeated_keys_are_counted_and_the_last_row_stays() {
    let cluster = single_server();
    let rows: Vec<_> = (0..600).map(|n| format!("2013,{}", n / 2)).collect();
    let file = format!("year,n\n{}", rows.join("\n"));
    for (key, stored) in [("year", 1), ("year,n", 300), (":line", 600)] {
        let line = format!("load - -t t --format csv --json --key {key}");
        let done = run(&cluster, &line, &file);
        let counts = ["rows", "stored", "replaced"].map(|name| done.json()[name].clone());
        assert_eq!(counts, [600, stored, 600 - stored]);
        assert_eq!(done.stderr().contains("first on line 3"), stored < 600);
    }
    assert_eq!(printed(&cluster, "get t 2013"), r#"{"n":"299","year":"2013"}"#);
    let count = |line| printed(&cluster, line).lines().count();
    assert_eq!(count("scan t --prefix 2013,29"), 11);
    assert_eq!(count("scan t --prefix 2013,29 --limit 4"), 4);
    assert_eq!(count("scan t --limit 0"), 0);
}

#[test]
#[ignore = "long"]
fn files_of_other_systems_give_the_same_objects() {
    let cluster = single_server();
    let mut table = 0;
    let mut check = |flags: &str, file: &[u8], key: &str, value: &str| {
        table += 1;
        let line = format!("load - --json -t {table} --format {flags}");
        run(&cluster, &line, file).json();
        assert_eq!(printed(&cluster, &format!("get {table} {key}")), value);
    };
    for (flags, text, value) in [
        ("lines", "\u{feff}x\ré𝄞\r", "é𝄞"),
        ("jsonl --key a", "\u{feff}{\"a\":2}\r\n \r\n", r#"{"a":2}"#),
        ("csv", "\u{feff}a;b;;\r\n;;;\r\n2;1,5;;", r#"{"a":"2","b":"1,5"}"#),
    ] {
        check(flags, text.as_bytes(), "2", value);
        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            let file: Vec<u8> = text.encode_utf16().flat_map(order).collect();
            check(flags, &file, "2", value);
        }
    }
    let file = b"a,b\n\"x,y\",\"\"\"\r\n\"";
    let value = r#"{"a":"x,y","b":"\"\r\n"}"#;
    check("csv", file, "x,y", value);
    check("csv --key a,a", file, r#""x,y","x,y""#, value);
    check("csv --delimiter tab", b"a,b\tc\n1\t2", "1", r#"{"a,b":"1","c":"2"}"#);
}

#[test]
fn a_bad_row_is_named_and_the_rows_before_it_are_stored() {
    let cluster = single_server();
    let directory = tempfile::tempdir().unwrap();
    let load = |flags: &str, file: &[u8]| {
        let path = directory.path().join("rows");
        std::fs::write(&path, file).unwrap();
        let line = format!("load {} -t t --format {flags}", path.display());
        run(&cluster, &line, "")
    };
    let done = load("csv", b"a,b\r\n1,x\r\n\r\n2,y\r\n3,y,y\r\n4,z\r\n");
    assert_refused(&done, "line 5: the heading has 2 fields, but this row has 3");
    assert_refused(&done, "rows stored: 2,");
    assert_eq!(printed(&cluster, "scan t").lines().count(), 2);

    let endless = format!("a\n\"{}", "a long row\n".repeat(100_000));
    let long = vec![b'x'; (8 << 20) + 1];
    for (flags, file, words) in [
        ("csv", &b"a,a\n1,2"[..], "two columns are named \"a\""),
        ("csv", b"a\n\"1\n2\n", "line 2: a quote opens here and never"),
        ("csv", b"a\n\"1\n\"2\"", "inside a field, on line 3"),
        ("csv", endless.as_bytes(), "line 2: a quote opens here and is"),
        ("csv", b"a\n\xe9", "line 2: byte 1 is not UTF-8"),
        ("csv", b"a,b;c", "--delimiter"),
        ("csv", b"a,b\n,1", "line 2: the key has 0 bytes"),
        ("csv --key c", b"a,b", "no column \"c\""),
        ("jsonl", b"{}\nnope", "line 2: not JSON"),
        ("jsonl --key a", b"{}", "line 1: no field \"a\""),
        ("jsonl --key a", b"{\"a\":1e30}", "exact key"),
        ("lines", b"\xff\xfea\0\n\0b", "line 2: damaged UTF-16"),
        ("lines", &long[..=1 << 20], "the value has 1048577 bytes"),
        ("lines", &long, "line 1: more than 8388608 bytes"),
    ] {
        assert_refused(&load(flags, file), words);
    }
}

#[test]
fn an_export_is_loaded_back_with_bytes_counters_and_times_to_live() {
    let cluster = single_server();
    let directory = tempfile::tempdir().unwrap();
    let binary = r#"{"key_base64":"/wA=","value_base64":"/go=","version":9}"#;
    run(&cluster, "load - -t t --json", binary).json();
    // In JSON this value is longer than a value may be.
    run(&cluster, "put t zeros - --json", vec![0; 200_000]).json();
    for line in [
        "put t dash - --literal",
        "put t a\tb \u{1b}\r\n\u{9b} --ttl 1h",
        "incr t small -5",
        "incr t large 9007199254740993",
    ] {
        printed(&cluster, line);
    }
    let file = directory.path().join("saved");
    printed(&cluster, &format!("export t {}", file.display()));
    printed(&cluster, &format!("load {} -t copy", file.display()));
    let lasting = |line: &str| {
        let mut object: Value = line.parse().unwrap();
        object["version"].take();
        object["ttl_ms"] = json!(object["ttl_ms"].as_u64().map(|ms| ms.div_ceil(3_600_000)));
        object.to_string()
    };
    let objects = |line| -> BTreeSet<_> { printed(&cluster, line).lines().map(lasting).collect() };
    let copy = objects("export copy");
    assert_eq!(copy, objects("scan t --json"));
    assert_eq!(copy.len(), 6);
    assert!(copy.contains(&lasting(binary)));
    assert_refused(&run(&cluster, "get copy a\nb", ""), r"no key a\nb");
    assert_eq!(printed(&cluster, "get copy dash"), "-");
    assert_eq!(printed(&cluster, "get copy a\tb"), "\u{1b}\r\n\u{9b}");
}

#[test]
fn a_quota_stops_a_load_until_it_is_removed() {
    let cluster = single_server();
    let quota = || cluster.json(&["table", "quota", "t"])["quota_bytes"].as_u64();
    printed(&cluster, "table create t");
    printed(&cluster, "table quota t 10B");
    assert_eq!(quota(), Some(10));
    let load = || run(&cluster, "load - -t t --json", "one\nfar too long\nthree");
    let done = load();
    assert_refused(&done, "ramkeep table quota");
    assert_refused(&done, "all 1 before this line, and 1 after it");
    printed(&cluster, "table quota t none");
    assert_eq!(quota(), None);
    assert_eq!(load().json()["stored"], 3);
}

#[test]
#[ignore = "slow"]
fn an_export_of_many_pages_has_the_last_row_of_each_key_once() {
    const KEYS: usize = 7_000;
    let cluster = Cluster::start(&["--coordinators", "1", "--servers", "2", "--replicas", "1"]);
    let row = |n: usize| json!({ "k": n % KEYS, "n": format!("{n:0200}") }).to_string();
    let rows = Vec::from_iter((0..3 * KEYS).map(row));
    let loaded = run(&cluster, "load - -t t --format jsonl --key k --json", rows.join("\n"));
    assert_eq!(loaded.json()["stored"], KEYS);
    let value = |line: &str| line.parse::<Value>().unwrap()["value"].as_str().unwrap().to_owned();
    let mut found = Vec::from_iter(printed(&cluster, "export t").lines().map(value));
    let mut last = rows[2 * KEYS..].to_vec();
    found.sort();
    last.sort();
    assert!(found == last, "{} objects are exported", found.len());
}

/// If each survey of the quota waited for that server, these writes would take minutes.
#[test]
#[ignore = "long"]
fn a_cache_at_its_quota_does_not_wait_for_a_server_that_joins_out_of_reach() {
    let cluster = Cluster::start(&["--servers=3", "--poll=never"]);
    for line in ["table create c", "table quota c 2MiB", "table evict c all"] {
        cluster.json(&Vec::from_iter(line.split(' ')));
    }
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let mut command = ramkeep();
    command.args([
        "server",
        "--listen=127.0.0.1:0",
        "--memory=64MiB",
        "--coordinators",
        &cluster.coordinators,
    ]);
    command.arg("--advertise").arg(silent.local_addr().unwrap().to_string());
    command.arg("--data").arg(directory.path().join("data"));
    let _joining = Supervised::start_logging(&mut command, Stdio::piped()).unwrap();
    await_that("it joins", || cluster.json(&["status"])["servers"][3]["state"] == "joining");
    let client = BlockingClient::connect([&cluster.coordinators]).unwrap();
    let cache = client.table("c").unwrap();
    let began = Instant::now();
    for key in 0..300 {
        cache.write(key.to_string(), vec![0; 30_000]).unwrap();
        assert!(began.elapsed() < WAIT_TIMEOUT, "stuck after {key} writes");
    }
}

#[test]
fn the_use_of_a_quota_is_the_sum_over_all_owners_or_unknown() {
    let cluster = Cluster::start(&["--coordinators", "1", "--servers", "2", "--replicas", "0"]);
    for table in ["t", "other"] {
        cluster.create_spread_table(table);
        let line = format!("load - -t {table} --json");
        run(&cluster, &line, "row\n".repeat(99)).json();
    }
    let used = || cluster.json(&["table", "quota", "t"])["used_bytes"].as_u64();
    assert_eq!(used(), Some(9 + 90 * 2 + 99 * 3));
    cluster.of_role("server")[0].kill();
    assert_eq!(used(), None);
}
