//! `load`, `export`, `scan` and quotas against real processes.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::{Duration, Instant};

use ramkeep_client::blocking::BlockingClient;
use ramkeep_cluster::blocking::{Supervised, WAIT_TIMEOUT};
use serde_json::{Value, json};

use crate::harness::{Cluster, CommandOutput, await_that, ramkeep, spawn};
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
        object.as_object_mut().unwrap().remove("expires_at_ms");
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
fn what_has_expired_since_an_export_is_skipped_and_counted() {
    let cluster = single_server();
    printed(&cluster, "table create t");
    printed(&cluster, "put t long v --ttl 1h");
    printed(&cluster, "put t permanent v");
    let mut exported = String::new();
    await_that("an export has the brief object", || {
        printed(&cluster, "put t brief v --ttl 1s");
        exported = printed(&cluster, "export t");
        exported.contains("brief")
    });
    await_that("it has expired", || run(&cluster, "get t brief", "").code() == 1);
    let left = |table| cluster.json(&["ttl", table, "long"])["ttl_ms"].as_u64().unwrap();
    for (flags, table, count) in [("", "plain", "stored"), (" --keep-versions", "kept", "restored")]
    {
        let loaded = run(&cluster, &format!("load - --json -t {table}{flags}"), &exported).json();
        assert_eq!([&loaded["rows"], &loaded[count], &loaded["expired"]], [3, 2, 1]);
        assert_eq!(run(&cluster, &format!("get {table} brief"), "").code(), 1);
        assert!((3_000_000..3_599_500).contains(&left(table)), "{}", left(table));
    }
    let text = run(&cluster, "load - -t text", &exported).stdout();
    assert!(text.ends_with("; 2 stored, 0 replaced, 1 expired\n"), "{text}");

    // Earlier releases wrote only the time that was left.
    let old = r#"{"key":"long","ttl_ms":60000,"value":"v","version":1}"#;
    assert_eq!(run(&cluster, "load - --json -t old", old).json()["expired"], 0);
    assert!((1..=60_000).contains(&left("old")));
    let wrong = r#"{"key":"k","expires_at_ms":"soon","value":"v","version":1}"#;
    assert_refused(
        &run(&cluster, "load - -t old", wrong),
        "`expires_at_ms` must be a whole number",
    );
}

#[test]
#[ignore = "long"]
fn a_slow_reader_of_an_export_postpones_no_deadline() {
    const STALL: Duration = Duration::from_secs(3);
    let cluster = single_server();
    let deadline = 4_000_000_000_000_u64;
    let line = |key: usize| {
        let value = "v".repeat(200);
        json!({ "key": key.to_string(), "value": value, "version": 1, "expires_at_ms": deadline })
    };
    let lines = String::from_iter((0..3_000).map(|key| format!("{}\n", line(key))));
    run(&cluster, "load - -t t --keep-versions --json", lines).json();
    let mut command = ramkeep();
    command.args(["export", "t", "--coordinators", &cluster.coordinators]);
    let export = spawn(command.stdout(Stdio::piped()));
    // The pipe fills, and the export waits with pages that it has read.
    std::thread::sleep(STALL);
    let exported = CommandOutput(export.wait_with_output().unwrap()).stdout();
    assert_eq!(exported.lines().count(), 3_000);
    for line in exported.lines() {
        let shown = line.parse::<Value>().unwrap()["expires_at_ms"].as_u64().unwrap();
        assert!((deadline - 10_000..deadline + 10).contains(&shown), "{line}");
    }
}

#[test]
fn rows_whose_keys_are_positions_overwrite_other_data_only_with_a_flag() {
    let cluster = single_server();
    let counts = |done: CommandOutput| {
        let summary = done.json();
        ["stored", "already_there", "overwritten", "replaced"].map(|name| summary[name].clone())
    };
    for [format, january, february] in [
        ["jsonl", "1\n2\n", "1\n3\n4\n"],
        ["lines", "\na\nb\n", "new\na\nc\n"],
        ["json", "[1,2]", "[3,4,5]"],
        ["csv --key :line", "n\n1\n2\n", "n\n1\n3\n4\n"],
    ] {
        let table = format.split(' ').next().unwrap();
        let line = format!("load - -t {table} --json --format {format}");
        let objects = || {
            BTreeSet::from_iter(
                printed(&cluster, &format!("export {table}")).lines().map(String::from),
            )
        };
        assert_eq!(counts(run(&cluster, &line, january)), [2, 0, 0, 0]);
        let before = objects();
        assert_eq!(counts(run(&cluster, &line, january)), [2, 2, 0, 0]);
        let refused = run(&cluster, &line, february);
        refused.assert_failed(3, "or give --overwrite; nothing is stored");
        assert_eq!(objects(), before);
        assert_eq!(counts(run(&cluster, &format!("{line} --overwrite"), february)), [3, 0, 2, 0]);
    }
}

#[test]
fn a_load_by_position_completes_an_earlier_one_or_changes_nothing() {
    let cluster = single_server();
    let rows = |count: usize| String::from_iter((1..=count).map(|row| format!("{row}\n")));
    let load = |input: &str| run(&cluster, "load - -t t --format jsonl", input);
    let count = || printed(&cluster, "scan t").lines().count();
    assert_refused(&load(&(rows(10) + "broken\n")), "rows stored: 10,");
    assert_refused(&load(&(rows(20) + "broken\n")), "line 21: not JSON");
    assert_eq!(count(), 20);
    printed(&cluster, "put t 1500 other");
    load(&rows(2_000)).assert_failed(3, "line 1500: the keys are the rows' positions");
    assert_eq!(count(), 21);
    printed(&cluster, "rm t 1500");
    let text = load(&rows(2_000)).stdout();
    assert!(text.ends_with("; 2000 stored (20 there already), 0 replaced\n"), "{text}");
    assert_eq!((count(), &*printed(&cluster, "get t 1500")), (2_000, "1500"));
}

#[test]
fn a_summary_counts_the_objects_that_the_load_has_overwritten() {
    let cluster = single_server();
    let load = |flags: &str, rows: &str| {
        run(&cluster, &format!("load - -t t --format csv{flags}"), format!("k,v\n{rows}"))
    };
    assert!(load("", "a,1\nb,1\n").stdout().ends_with("; 2 stored, 0 replaced\n"));
    let text = load("", "b,2\nc,2\n").stdout();
    assert!(text.ends_with("; 2 stored, 1 replaced (1 overwritten in the table)\n"), "{text}");
    let summary = load(" --json", "a,3\na,4\nb,3\nd,3\nd,4\nd,5\n").json();
    assert_eq!([&summary["stored"], &summary["replaced"], &summary["overwritten"]], [3, 3, 2]);
    assert_eq!(printed(&cluster, "get t a"), r#"{"k":"a","v":"4"}"#);
    assert_refused(&load("", "a,5\nb,5,5\n"), "objects overwritten: 1");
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
    let cache = client.open_table("c").unwrap();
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
