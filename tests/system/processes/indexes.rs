//! Restarts, drains and sorted indexes in full memory, and large documents in indexed tables.

use std::path::Path;
use std::time::Duration;

use ramkeep_client::blocking::{BlockingClient, BlockingTable};
use ramkeep_client::{Client, Error, PollMode};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::{Cluster, await_that, send, suspend};
use crate::support::single_server;

/// With long keys, an order takes as much memory as the objects, and few objects fill a cluster.
const KEY_LEN: usize = 4_000;
const BATCH: usize = 200;

fn up(data: &Path) -> Cluster {
    let data = data.to_str().unwrap();
    let flags = ["--data", data, "--coordinators", "1", "--suspect-after", "30s", "--lease", "2s"];
    Cluster::start_with(32 << 20, &flags)
}

fn restart(mut cluster: Cluster, data: &Path) -> Cluster {
    cluster.json(&["shutdown", "--deadline", "60s"]);
    cluster.up.process.child.wait().unwrap();
    up(data)
}

fn connect(cluster: &Cluster) -> BlockingClient {
    let builder = Client::builder().coordinators(cluster.addresses.clone());
    let builder = builder.poll_mode(PollMode::Never);
    let builder = builder.deadline(Duration::from_secs(120));
    BlockingClient::connect_with(builder).unwrap()
}

fn keys(numbers: std::ops::Range<usize>) -> Vec<String> {
    numbers.map(|number| format!("{number:0KEY_LEN$}")).collect()
}

/// Writes keys until `most` are written or one is refused. Returns how many are there.
fn fill(table: &BlockingTable, most: usize) -> usize {
    let mut written = 0;
    for first in (0..most).step_by(BATCH) {
        let keys = keys(first..first + BATCH).into_iter();
        let results = table.multi_write(&Vec::from_iter(keys.map(|key| (key, r#"{"n":1}"#))));
        written += results.iter().flatten().count();
        if let Some(error) = results.into_iter().find_map(Result::err) {
            assert_eq!(error, Error::OutOfMemory);
            break;
        }
    }
    written
}

fn count(table: &BlockingTable) -> usize {
    table.scan().map(Result::unwrap).count()
}

fn waiting(cluster: &Cluster) -> Vec<Value> {
    let status = cluster.json(&["status"]);
    status["waiting_indexes"].as_array().unwrap().clone()
}

/// Waits until `index list` shows this state for the first of its `indexes` or `orders`.
fn await_listed(cluster: &Cluster, kind: &str, state: &str) {
    await_that(state, || cluster.json(&["index", "list"])[kind][0]["state"] == state);
}

#[test]
#[ignore = "long"]
fn an_index_whose_master_does_not_answer_is_listed_as_waiting() {
    let cluster = single_server();
    connect(&cluster).create_table("t").unwrap().create_index("n", "n").unwrap();
    await_listed(&cluster, "indexes", "ready");
    let master = cluster.of_role("server")[0].pid;
    suspend(master);
    let listed = cluster.run(&["index", "list"]);
    send(master, Signal::CONT);
    assert!(listed.stdout().contains("waits for its build or a recovery"), "{listed:?}");
}

#[test]
#[ignore = "slow"]
fn a_cluster_that_refuses_all_writes_starts_again() {
    let data = tempfile::tempdir().unwrap();
    let cluster = up(data.path());
    let table = connect(&cluster).create_spread_table("t").unwrap();
    let batches = (0..).step_by(BATCH).map(|first| {
        let objects = keys(first..first + BATCH).into_iter().map(|key| (key, "v"));
        table.multi_write(&Vec::from_iter(objects)).iter().flatten().count()
    });
    let written: usize = batches.take_while(|&accepted| accepted > 0).sum();
    assert_eq!(table.write("x".repeat(KEY_LEN), "v"), Err(Error::OutOfMemory));
    let cluster = restart(cluster, data.path());
    assert_eq!(count(&connect(&cluster).open_table("t").unwrap()), written);
}

#[test]
#[ignore = "slow"]
fn a_drain_may_fill_the_others_to_more_than_four_fifths() {
    let data = tempfile::tempdir().unwrap();
    let cluster = up(data.path());
    let table = connect(&cluster).create_spread_table("t").unwrap();
    assert_eq!(fill(&table, 11_200), 11_200);
    cluster.json(&["drain", &cluster.of_role("server")[0].id.to_string()]);
    assert_eq!(count(&table), 11_200);
}

#[test]
#[ignore = "slow"]
fn an_order_that_does_not_fit_is_taken_back_and_the_cluster_starts_again() {
    let data = tempfile::tempdir().unwrap();
    let cluster = up(data.path());
    let table = connect(&cluster).create_spread_table("t").unwrap();
    assert_eq!(fill(&table, 10_000), 10_000);
    let ordered = cluster.run(&["table", "create", "t", "--ordered"]);
    ordered.assert_failed(5, "without an order");
    let indexed = cluster.run(&["index", "create", "t", "n"]);
    indexed.assert_failed(5, "the new index is dropped");
    assert_eq!(cluster.run(&["index", "list"]).stdout(), "no indexes\n");

    // The library does not wait for the order, so this one stays.
    connect(&cluster).create_ordered_table("t").unwrap();
    let cluster = restart(cluster, data.path());
    let table = connect(&cluster).open_table("t").unwrap();
    assert_eq!(count(&table), 10_000);
    assert_eq!(table.range(..).next(), Some(Err(Error::NoRoomForIndex)));
    let all = waiting(&cluster);
    assert_eq!((all.len(), &all[0]["table"], &all[0]["name"]), (1, &json!("t"), &Value::Null));
    let text = cluster.run(&["status"]).stdout();
    assert!(text.contains("the order of table t waits for memory"), "{text}");
    await_listed(&cluster, "orders", "no_memory");

    assert!(table.multi_remove(&keys(1_000..10_000)).iter().all(Result::is_ok));
    await_that("the order is built", || waiting(&cluster).is_empty());
    assert_eq!(table.range(..).map(Result::unwrap).count(), 1_000);
    await_listed(&cluster, "orders", "ready");
}

#[test]
#[ignore = "slow"]
fn a_cluster_that_an_indexed_table_has_filled_starts_again_and_can_lose_a_server() {
    let data = tempfile::tempdir().unwrap();
    let cluster = up(data.path());
    let table = connect(&cluster).create_spread_table("t").unwrap();
    table.create_index("n", "n").unwrap();
    let written = fill(&table, usize::MAX);
    let cluster = restart(cluster, data.path());
    let table = connect(&cluster).open_table("t").unwrap();
    assert_eq!(count(&table), written);

    // The other three have room for its objects, but not for their sort keys too.
    let leaving = cluster.of_role("server")[0].id.to_string();
    cluster.json(&["drain", &leaving]);
    assert_eq!(count(&table), written);
    assert_eq!(waiting(&cluster)[0]["name"], "n");
    await_listed(&cluster, "indexes", "no_memory");
    let found = cluster.run(&["find", "t", "n", "1"]);
    found.assert_failed(5, "no memory for the index");
    cluster.json(&["index", "drop", "t", "n"]);
    await_that("nothing waits", || waiting(&cluster).is_empty());
}

/// Each envelope takes its server many turns. `master/tests/store/work.rs` counts their work.
#[test]
#[ignore = "long"]
fn one_batch_removes_large_indexed_documents_each_once() -> Result<(), Error> {
    // Each cluster hashes keys differently, so one master must have room for all documents.
    let cluster = ramkeep_testkit::Cluster::builder().memory(96 << 20).start_blocking()?;
    let client = cluster.blocking_client().with_deadline(Duration::from_secs(120));
    let table = client.create_table("t")?;
    for name in ["a", "b", "c", "d", "e", "f", "g", "n"] {
        table.create_index(name, name)?;
    }
    let keys = Vec::from_iter((0..24).map(|number| number.to_string()));
    let document = format!(r#"{{"text":"{}","n":7}}"#, "x".repeat(900_000));
    let mut versions = Vec::new();
    for key in &keys {
        versions.push(Ok(Some(table.write(key, &document)?)));
    }
    assert!(table.find("n", "7").next().is_some_and(|found| found.is_ok()));
    assert_eq!(table.multi_remove(&keys), versions);
    assert!(table.find("n", "7").next().is_none());
    Ok(())
}
