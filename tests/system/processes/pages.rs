//! A cluster keeps its data on machines with pages of 4, 16 and 64 KiB.

#[path = "../../../base/memory/tests/page_sizes/kernel.rs"]
mod kernel;

use std::time::Duration;

use ramkeep_client::{Client, Table};

use crate::harness::{Cluster, await_that};

async fn load(client: &Client, name: &str, keys: u32) -> Table {
    let table = client.create_table(name).await.unwrap();
    let keys = (0..keys).map(u32::to_le_bytes);
    let items: Vec<_> = keys.map(|key| (key, key)).collect();
    for written in table.multi_write(&items).await {
        written.unwrap();
    }
    table
}

async fn found_in(table: &Table, keys: u32) -> u32 {
    let keys: Vec<_> = (0..keys).map(u32::to_le_bytes).collect();
    let objects = table.multi_read(&keys).await.unwrap().into_iter();
    let is_right = |(object, key): &(Option<ramkeep_client::Object>, &[u8; 4])| {
        object.as_ref().is_some_and(|found| found.value == key[..])
    };
    objects.zip(&keys).filter(is_right).count() as u32
}

/// Runs `test` on a cluster with these flags, once for each page size.
fn with_each_page_size(flags: &[&str], test: impl AsyncFnOnce(&Cluster, &Client)) {
    kernel::with_each_page_size(|_| {
        let cluster = Cluster::start(&[flags, &["--coordinators", "1"]].concat());
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build().unwrap().block_on(async {
            let client = Client::connect(&cluster.addresses).await.unwrap();
            test(&cluster, &client.with_deadline(Duration::from_secs(300))).await;
        });
    });
}

#[test]
#[ignore = "slow"]
fn keys_outlast_a_much_larger_table() {
    const KEPT: u32 = 20_000;
    /// Enough that the shrinking index gives back a part of a level, and not only whole levels.
    const DROPPED: u32 = 250_000;
    let flags = ["--servers", "1", "--replicas", "0"];
    with_each_page_size(&flags, async |cluster, client| {
        let memory = |field: &str| {
            let status = cluster.json(&["status"]);
            status["servers"][0]["memory"][field].as_u64().unwrap()
        };
        let kept = load(client, "kept", KEPT).await;
        load(client, "dropped", DROPPED).await;
        await_that("all keys are counted", || memory("objects") == u64::from(KEPT + DROPPED));
        let grown = memory("index");
        client.drop_table("dropped").await.unwrap();
        await_that("the index has shrunk", || {
            memory("objects") == u64::from(KEPT) && memory("index") < grown / 2
        });
        assert_eq!(found_in(&kept, KEPT).await, KEPT);
    });
}

#[test]
#[ignore = "long"]
fn keys_are_recovered_from_frames() {
    const KEYS: u32 = 5_000;
    let flags = ["--servers", "3", "--replicas", "1"];
    with_each_page_size(&flags, async |cluster, client| {
        let table = load(client, "t", KEYS).await;
        cluster.of_role("server")[0].kill();
        assert_eq!(found_in(&table, KEYS).await, KEYS);
    });
}
