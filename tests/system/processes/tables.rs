//! Many tables, and what `status` and `table` say about them.

use std::time::Duration;

use ramkeep_client::{Client, Error, PollMode};
use ramkeep_wire::limits::MAX_TABLE_NAME;
use tokio::task::JoinSet;

use crate::harness::{Cluster, await_that};
use crate::support::single_server;

async fn connect(cluster: &Cluster) -> Client {
    let builder = Client::builder().coordinators(cluster.addresses.clone());
    let builder = builder.poll_mode(PollMode::Never);
    builder.deadline(Duration::from_secs(120)).connect().await.unwrap()
}

fn name(number: usize) -> String {
    format!("{number:0>MAX_TABLE_NAME$}")
}

#[tokio::test]
#[ignore = "slow"]
async fn tables_of_several_pages_and_partitions_survive_a_crash_and_status_stays_short() {
    const TABLES: usize = 2_000;
    let cluster = Cluster::start(&["--coordinators", "1"]);
    // Without balancing each table is spread, so the victim has a tablet of each.
    cluster.json(&["balance", "off"]);
    let client = connect(&cluster).await;
    let mut makers = JoinSet::new();
    for first in 0..100 {
        let client = client.clone();
        makers.spawn(async move {
            for number in (first..TABLES).step_by(100) {
                let table = client.create_table(&name(number)).await.unwrap();
                table.write("key", number.to_string()).await.unwrap();
            }
        });
    }
    makers.join_all().await;
    let victim = cluster.of_role("server")[0];
    victim.kill();
    let client = connect(&cluster).await;
    for number in (0..TABLES).rev() {
        let table = client.open_table(&name(number)).await.unwrap();
        let found = table.read("key").await.unwrap().unwrap();
        assert_eq!(found.value, number.to_string());
    }
    let status = || cluster.run(&["status"]).stdout();
    await_that("the victim is hidden", || status().contains("crashed and recovered: 1"));
    let text = status();
    assert!(text.contains("Tables: 2000"), "{text}");
    assert!(text.lines().count() < 40, "{text}");
    let all = cluster.run(&["status", "--all"]).stdout();
    assert!(all.contains(&name(TABLES - 1)) && all.contains("master+backup  crashed"));
    let json = cluster.json(&["status"]);
    assert_eq!(json["tables"].as_array().unwrap().len(), TABLES);
}

#[tokio::test]
async fn a_name_gives_the_table_that_has_it_now_and_status_counts_the_last_write() {
    let cluster = single_server();
    let client = connect(&cluster).await;
    let create = || cluster.json(&["table", "create", "t"]);
    assert_eq!(create()["created"], true);
    assert_eq!(create()["created"], false);
    client.open_table("t").await.unwrap();
    cluster.json(&["table", "drop", "t"]);
    let again = create();
    let table = client.open_table("t").await.unwrap();
    assert_eq!(again["id"], table.id().0);
    for objects in 1..=5 {
        table.write(name(objects), "value").await.unwrap();
        assert_eq!(cluster.json(&["status"])["memory"]["objects"], objects);
    }
    cluster.json(&["table", "drop", "t"]);
    assert_eq!(client.open_table("t").await.err(), Some(Error::UnknownTable("t".to_owned())));
}
