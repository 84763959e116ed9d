//! Counters and objects that expire, from the command line.

use serde_json::Value;

use crate::harness::{Cluster, await_that};
use crate::support::single_server;

fn with_table() -> Cluster {
    let cluster = single_server();
    cluster.json(&["table", "create", "t"]);
    cluster
}

#[test]
#[ignore = "long"]
fn a_counter_is_shown_as_a_number_and_only_an_integer_becomes_one() {
    let cluster = with_table();
    cluster.json(&["put", "t", "n", "12345678"]);
    assert_eq!(cluster.run(&["incr", "t", "n"]).stdout(), "12345679\n");
    assert_eq!(cluster.run(&["get", "t", "n"]).stdout(), "12345679");
    assert_eq!(cluster.run(&["scan", "t"]).stdout(), "n\t12345679\n");
    let found = cluster.json(&["scan", "t"]);
    assert!(found["value"] == 12_345_679 && found["counter"] == true);
    let large = "9007199254740993";
    assert_eq!(cluster.json(&["incr", "t", "big", large])["value"], large);
    assert_eq!(cluster.json(&["get", "t", "big"])["value"], large);
    cluster.json(&["put", "t", "n", "8 bytes!"]);
    let refused = cluster.run(&["incr", "t", "n"]);
    assert!(refused.stderr().contains("not a counter"), "{refused:?}");
}

#[test]
fn a_time_to_live_is_set_shown_changed_and_kept() {
    let cluster = with_table();
    cluster.json(&["put", "t", "k", "v", "--ttl", "1h"]);
    for command in [&["ttl", "t", "k"][..], &["get", "t", "k"], &["scan", "t"]] {
        let left = cluster.json(command)["ttl_ms"].as_u64().unwrap();
        assert!((1..=3_600_000).contains(&left), "{command:?}");
    }
    let ttl = || cluster.run(&["ttl", "t", "k"]).stdout().trim().to_owned();
    assert!((1..=3_600).contains(&ttl().parse::<u32>().unwrap()));
    cluster.json(&["persist", "t", "k"]);
    assert_eq!(ttl(), "none");
    assert_eq!(cluster.json(&["ttl", "t", "k"])["ttl_ms"], Value::Null);
    cluster.json(&["expire", "t", "k", "0s"]);
    for command in ["get", "ttl", "persist"] {
        let absent = cluster.run(&[command, "t", "k"]);
        assert!(absent.stderr().contains("has no key k"), "{absent:?}");
    }
}

#[test]
fn servers_remove_expired_objects_that_nobody_reads() {
    let cluster = with_table();
    let objects = || -> u64 {
        let status = cluster.json(&["status"]);
        let servers = status["servers"].as_array().unwrap().iter();
        servers.filter_map(|server| server["memory"]["objects"].as_u64()).sum()
    };
    cluster.json(&["put", "t", "k", "v"]);
    await_that("the object is counted", || objects() == 1);
    cluster.json(&["expire", "t", "k", "10ms"]);
    await_that("the object is removed", || objects() == 0);
}
