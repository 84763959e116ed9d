//! `load --keep-versions` against real processes.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::harness::{Cluster, CommandOutput, await_that, run};
use crate::support::single_server;

fn load(cluster: &Cluster, table: &str, flags: &[&str], input: &str) -> CommandOutput {
    let load = ["load", "-", "--table", table, "--keep-versions", "--json"];
    cluster.run_with(&[&load, flags].concat(), input.as_bytes())
}

/// The rows that a load has restored, and those that were there already.
fn counts(done: &CommandOutput) -> [u64; 2] {
    ["restored", "already_there"].map(|name| done.json()[name].as_u64().unwrap())
}

fn line(key: &str, value: &str, version: u64) -> String {
    json!({ "key": key, "value": value, "version": version }).to_string() + "\n"
}

fn scan(cluster: &Cluster, table: &str) -> BTreeSet<String> {
    let scanned = cluster.run(&["scan", table, "--json"]).stdout();
    scanned.lines().map(|line| format!("{line}\n")).collect()
}

#[test]
fn a_load_that_was_cut_short_fails_and_is_completed_by_the_next() {
    let cluster = Cluster::start(&["--coordinators", "1", "--servers", "2", "--replicas", "1"]);
    // Falling versions, in several batches.
    let lines = (0..1_500).map(|n| line(&format!("key {n}"), "value", 9_000 - n));
    let lines: Vec<String> = lines.collect();
    let whole = lines.concat();
    let before = lines[..700].concat().len();
    let inside = load(&cluster, "t", &[], &whole[..before + 9]);
    inside.assert_failed(5, "line 701: the input ends without a line break");
    inside.assert_failed(5, "700 restored, 0 there already");
    load(&cluster, "t", &[], &whole[..before - 1]).assert_failed(5, "0 restored, 699 there");

    assert_eq!(counts(&load(&cluster, "t", &[], &whole)), [800, 700]);
    assert_eq!(counts(&load(&cluster, "t", &[], &whole)), [0, 1_500]);
    assert_eq!(scan(&cluster, "t"), lines.into_iter().collect());
    let version = cluster.json(&["put", "t", "key 0", "later"])["version"].as_u64();
    assert!(version > Some(9_000), "{version:?}");
}

#[test]
fn a_load_says_when_it_replaces_an_object_of_a_lower_version() {
    let cluster = single_server();
    let first = load(&cluster, "t", &[], &line("k", "precious", 3));
    assert_eq!((&first.json()["replaced"], &*first.stderr()), (&json!(0), ""));
    let second = load(&cluster, "t", &[], &(line("k", "other", 5) + &line("new", "v", 5)));
    assert_eq!((counts(&second), &second.json()["replaced"]), ([2, 0], &json!(1)));
    assert_eq!(second.json()["overwritten"], 1);
    assert!(second.stderr().contains("1 row replaced"), "{second:?}");
}

#[test]
fn bytes_counters_and_times_to_live_arrive_with_their_versions() {
    let cluster = single_server();
    let kept = [
        json!({ "key_base64": "/wA=", "value_base64": "AP8=", "version": 3 }),
        json!({ "key": "empty", "value": "", "version": 1_u64 << 60 }),
        json!({ "key": "n", "value": i64::MIN.to_string(), "counter": true, "version": 5 }),
        json!({ "key": "text", "value": "12345678", "version": 6 }),
    ];
    let lines: BTreeSet<String> = kept.iter().map(|json| format!("{json}\n")).collect();
    let input: String = lines.iter().cloned().collect();
    assert_eq!(counts(&load(&cluster, "t", &[], &input)), [4, 0]);
    assert_eq!(scan(&cluster, "t"), lines);

    let living = |key, ms| json!({ "key": key, "value": "v", "version": 8, "ttl_ms": ms });
    let input = format!("{}\n{}\n", living("long", 3_600_000), living("short", 1));
    assert_eq!(counts(&load(&cluster, "ttl", &[], &input)), [2, 0]);
    let left = cluster.json(&["ttl", "ttl", "long"])["ttl_ms"].as_u64();
    assert!((3_000_000..=3_600_000).contains(&left.unwrap()), "{left:?}");
    await_that("an object has expired", || cluster.run(&["get", "ttl", "short"]).code() == 1);
    assert_eq!(counts(&load(&cluster, "ttl", &[], &input)), [0, 2]);

    // 5 is text in a scan without marks, and -1 is not.
    let minus_one = json!({ "key": "b", "value_base64": "//////////8=", "version": 2 });
    let five = line("a", "\u{5}\0\0\0\0\0\0\0", 7);
    let input = format!("{five}{minus_one}\n{}", line("c", "1234567", 3));
    assert_eq!(counts(&load(&cluster, "n", &["--counters"], &input)), [3, 0]);
    load(&cluster, "n", &[], &input).assert_failed(3, "version 7, but as a counter");
    assert_eq!(cluster.json(&["incr", "n", "a"])["value"], 6);
    assert_eq!(cluster.json(&["incr", "n", "b"])["value"], 0);
    assert_eq!(cluster.json(&["get", "n", "c"])["counter"], Value::Null);
}

#[test]
fn a_key_that_has_reached_the_version_in_another_way_fails_the_load_and_stays() {
    let cluster = single_server();
    let input = line("a", "first", 4) + &line("a", "kept", 5) + &line("b", "gone", 7);
    assert_eq!(counts(&load(&cluster, "t", &[], &input)), [3, 0]);
    cluster.json(&["rm", "t", "b"]);
    for (row, words) in [
        (line("a", "old", 4), "line 1: the key a has version 5, which"),
        (line("a", "other", 5), "version 5 with another value"),
        (line("b", "gone", 7), "removed"),
    ] {
        load(&cluster, "t", &[], &row).assert_failed(3, words);
    }
    assert_eq!(scan(&cluster, "t"), [line("a", "kept", 5)].into());
}

#[test]
fn input_that_is_no_scan_is_refused_with_its_line() {
    let cluster = single_server();
    for (bad, words) in [
        (r#"{"key":"b","value":"v"}"#, "it has no `version`"),
        (r#"{"key":"b","value":"v","version":0}"#, "`version` must"),
        (r#"{"key":"b","value":"v","version":"7"}"#, "`version` must"),
        (r#"{"key":"b","version":7}"#, "it needs one key, one value"),
        ("b\tv", "not JSON"),
    ] {
        let input = format!("{}{bad}\n{}", line("a", "v", 1), line("c", "v", 1));
        load(&cluster, "t", &[], &input).assert_failed(5, &format!("line 2: {words}"));
        load(&cluster, "never", &[], &format!("{bad}\n")).assert_failed(5, "nothing is stored");
    }
    load(&cluster, "t", &[], &line("b", "v", u64::MAX)).assert_failed(5, "line 1: a restored");
    assert_eq!(scan(&cluster, "t"), [line("a", "v", 1)].into());
    assert_eq!(cluster.run(&["scan", "never"]).code(), 5);

    let empty = load(&cluster, "empty", &[], "");
    assert_eq!(counts(&empty), [0, 0]);
    assert!(empty.stderr().contains(r#""warning":"empty""#), "{empty:?}");
    assert_eq!(cluster.run(&["scan", "empty"]).code(), 0);

    run(&["load", "-", "-t", "t", "--counters"]).assert_failed(2, "needs --keep-versions");
    let keyed = ["load", "a.jsonl", "-t", "t", "--keep-versions", "--key=id"];
    run(&keyed).assert_failed(2, "leave out --key");
}
