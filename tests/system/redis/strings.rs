//! Which strings are ordinary objects, and which are in pieces.

use super::support::{Connection, cluster, connect, front, objects};
use crate::harness::{Cluster, await_that};

const LEN: usize = 100_000;

/// The value that a native client reads. `None` if it is told of the front's own format.
fn native(cluster: &Cluster, table: &str, key: &str) -> Option<String> {
    let done = cluster.run(&["get", table, key]);
    assert_eq!(done.code(), 0, "{done:?}");
    (!done.stderr().contains("the front's own format")).then(|| done.stdout())
}

/// Stores `text` under each key with a change in place.
fn patch(redis: &mut Connection, keys: &str, text: &str) {
    for key in keys.split(' ') {
        assert_eq!(redis.ask(&format!("SETRANGE {key} 0 {text}")), format!(":{}", text.len()));
    }
}

#[test]
fn a_string_of_at_most_1_mib_is_an_ordinary_object_whichever_command_wrote_it() {
    let (cluster, address) = cluster();
    let whole = front(&cluster, &["--whole-strings"]);
    let text = "x".repeat(LEN);
    for address in [&address, &whole.member.address] {
        let mut redis = connect(address);
        redis.ask(&format!("DEL a; APPEND a {text}; APPEND a y; SETRANGE a 0 z; SETBIT a 15 1"));
        redis.ask("BITFIELD a SET u8 16 119");
        assert!(native(&cluster, "db0", "a") == Some(format!("zyw{}y", &text[3..])));
        assert_eq!(objects(&cluster, "db0"), 1);
    }
    let mut redis = connect(&address);
    redis.ask("SETRANGE long 1048575 x");
    assert_eq!(native(&cluster, "db0", "long").map(|text| text.len()), Some(1 << 20));
    redis.ask("APPEND long x");
    assert_eq!(native(&cluster, "db0", "long"), None);
    assert!(cluster.run(&["scan", "db0"]).stderr().contains("the front's own format"));
    assert_eq!(cluster.json(&["resp", "check", "--repair"])["joined"], 0);
    redis.ask("BITOP OR long a");
    assert!(native(&cluster, "db0", "long") == native(&cluster, "db0", "a"));
    await_that("the pieces are removed", || objects(&cluster, "db0") == 2);
    assert!(!cluster.run(&["scan", "db0"]).stderr().contains("format"));
}

#[test]
#[ignore = "long"]
fn strings_in_pieces_become_whole_by_a_change_a_load_or_a_repair() {
    let (cluster, address) = cluster();
    let pieces = front(&cluster, &["--string-pieces"]);
    let text = "x".repeat(LEN);
    patch(&mut connect(&pieces.member.address), "changed renamed moved idle", &text);
    assert_eq!(native(&cluster, "db0", "idle"), None);
    let exported = cluster.run(&["export", "db0"]).stdout();

    let mut redis = connect(&address);
    assert!(redis.ask("GET idle") == text);
    redis.ask("EXPIRE changed 1000; EXPIRE renamed 1000; EXPIRE idle 1000");
    redis.ask("SETBIT changed 0 0; SETRANGE changed 5 x; RENAME renamed new; COPY idle copy");
    redis.ask("MOVE moved 1");
    cluster.run_with(&["load", "-", "--json", "--table", "db2"], exported.as_bytes()).json();
    let summary = |flags: &[&str]| -> serde_json::Value {
        let checked = cluster.run(&[&["resp", "check", "--json"], flags].concat());
        assert_eq!(checked.code(), 0, "{checked:?}");
        let printed = checked.stdout();
        assert!(!printed.contains("idle"), "a string in pieces is no finding: {printed}");
        printed.lines().last().unwrap().parse().unwrap()
    };
    assert_eq!(summary(&[])["in_pieces"], 1);
    assert_eq!(summary(&["--repair"])["joined"], 1);
    for (table, keys) in [("db0", "changed new copy idle"), ("db1", "moved"), ("db2", "idle moved")]
    {
        for key in keys.split(' ') {
            assert!(native(&cluster, table, key).as_ref() == Some(&text), "{table} {key}");
        }
    }
    assert_eq!(redis.ask("PERSIST changed; PERSIST new; PERSIST idle"), ":1; :1; :1");
    await_that("the pieces are removed", || objects(&cluster, "db0") == 4);
    assert_eq!(objects(&cluster, "db2"), 4);
}
