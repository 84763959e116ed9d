//! Tablets move between real processes while clients go on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ramkeep_client::{Client, Table};
use serde_json::{Value, json};

use crate::harness::{Cluster, await_that};
use crate::support::add_server;

const KEYS: u32 = 3_000;
const COUNTERS: u32 = 16;

fn objects(status: &Value) -> Vec<u64> {
    let servers = status["servers"].as_array().unwrap().iter();
    servers.filter_map(|server| server["memory"]["objects"].as_u64()).collect()
}

/// Values on both sides of the size of a part.
fn value(key: u32) -> Vec<u8> {
    let is_large = key.is_multiple_of(200);
    vec![key as u8; if is_large { 300_000 } else { 8_000 }]
}

/// Counts until it is stopped, and checks each answer.
async fn count(table: Table, counter: u32, stops: Arc<AtomicBool>) -> i64 {
    let key = format!("n{counter}");
    let mut expected = 0;
    while !stops.load(Ordering::Relaxed) {
        expected += 1;
        assert_eq!(table.increment(&key, 1).await.unwrap(), expected);
    }
    expected
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_cluster_grows_and_shrinks_and_no_call_fails_or_runs_twice() {
    let flags = ["--servers=3", "--coordinators=3"];
    let cluster = Cluster::start_with(128 << 20, &flags);
    let client = Client::connect(&cluster.addresses).await.unwrap();
    let table = client.create_spread_table("t").await.unwrap();
    // The balancer must not begin a move of its own while the table fills.
    assert_eq!(cluster.json(&["balance", "status"])["balancing"], true);
    assert_eq!(cluster.json(&["balance", "off"])["balancing"], false);
    for key in 0..KEYS {
        table.write(key.to_string(), value(key)).await.unwrap();
    }
    let stops = Arc::new(AtomicBool::new(false));
    let count = |counter| tokio::spawn(count(table.clone(), counter, stops.clone()));
    let counters = Vec::from_iter((0..COUNTERS).map(count));

    let moved = cluster.json(&["move", "t", "--to", "1"]);
    assert_eq!(moved["moves"].as_array().unwrap().len(), 2, "{moved}");
    cluster.run(&["drain", "3"]).assert_failed(5, "add a server first");
    cluster.run(&["move", "t", "--to", "9"]).assert_failed(5, "server 9 is not a running master");

    let data = tempfile::tempdir().unwrap();
    let fourth = add_server(&cluster, data.path(), "--memory 128MiB");
    await_that("it has joined", || objects(&cluster.json(&["status"])).len() == 4);
    let balanced = cluster.json(&["balance", "now"]);
    assert!(balanced["even"] == true && balanced["balancing"] == false, "{balanced}");
    let each = objects(&cluster.json(&["status"]));
    assert!(each.iter().all(|count| *count > 300), "{each:?}");
    cluster.json(&["balance", "on"]);

    assert_eq!(cluster.json(&["drain", "4"])["drained"], true);
    let status = cluster.json(&["status"]);
    let tablets = status["tablets"].as_array().unwrap();
    assert!(!tablets.is_empty() && tablets.iter().all(|tablet| tablet["owner"] != 4));
    drop(fourth);
    await_that("it is gone", || objects(&cluster.json(&["status"])).len() == 3);

    stops.store(true, Ordering::Relaxed);
    for counter in counters {
        assert!(counter.await.unwrap() > 0);
    }
    for key in 0..KEYS {
        let object = table.read(key.to_string()).await.unwrap().unwrap();
        assert_eq!(object.value[..], value(key));
    }
}

#[test]
fn the_heads_of_idle_masters_leave_two_servers_that_drain() {
    let cluster = Cluster::start(&["--servers=5", "--coordinators=1"]);
    for server in ["1", "2"] {
        cluster.json(&["drain", server, "--no-wait"]);
    }
    await_that("both are drained", || {
        let each = &cluster.json(&["balance", "status"])["draining"];
        each[0]["drained"] == true && each[1]["drained"] == true
    });
    assert_eq!(cluster.json(&["status"])["draining"], json!([1, 2]));
    assert_eq!(cluster.json(&["undrain", "1"])["draining"], false);
    let text = cluster.run(&["status"]).stdout();
    assert!(text.contains("Draining: server 2"), "{text}");
}
