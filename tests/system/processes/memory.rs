//! How clients see a master whose memory is full, and how the system gets memory back.

use std::time::{Duration, Instant};

use ramkeep_client::{Client, Error, Table};

use ramkeep_server::shell::memory_of;

use crate::harness::{Cluster, MEMORY};

/// Values of this size fill a small master quickly.
const VALUE: [u8; 16 << 10] = [7; 16 << 10];
/// Objects of one batch.
const BATCH: u32 = 64;

async fn write(table: &Table, first: u32) -> usize {
    let keys = first..first + BATCH;
    let items: Vec<_> = keys.map(|key| (key.to_le_bytes(), VALUE)).collect();
    let written = table.multi_write(&items).await;
    let is_there = |result: &Result<_, Error>| match result {
        Ok(_) => true,
        Err(Error::OutOfMemory) => false,
        Err(error) => panic!("{error}"),
    };
    written.iter().filter(|result| is_there(result)).count()
}

/// Fills a table until an object is refused. How many there are.
async fn fill(table: &Table) -> u32 {
    let mut stored = 0;
    for first in (0..).step_by(BATCH as usize) {
        let written = write(table, first).await as u32;
        stored += written;
        if written < BATCH {
            break;
        }
    }
    stored
}

#[tokio::test]
#[ignore = "slow"]
async fn full_memory_has_room_again_for_as_much_as_is_removed_or_dropped() {
    let cluster = Cluster::start(&["--servers", "2", "--replicas", "1", "--coordinators", "1"]);
    // A round is over in the time of a few heartbeats, and a move in it changes what fits.
    cluster.json(&["balance", "off"]);
    let client = Client::connect(&cluster.addresses).await.unwrap();
    let mut fits = Vec::new();
    for round in 0..10 {
        let table = client.create_table("t").await.unwrap();
        let stored = fill(&table).await;
        fits.push(stored);
        if round == 0 {
            let removed: Vec<_> = (0..stored / 10).map(u32::to_le_bytes).collect();
            for removed in table.multi_remove(&removed).await {
                removed.unwrap();
            }
            let began = Instant::now();
            assert_eq!(write(&table, 1 << 20).await, BATCH as usize);
            // It takes milliseconds.
            assert!(began.elapsed() < Duration::from_secs(10));
        }
        client.drop_table("t").await.unwrap();
    }
    let least = fits.iter().min().unwrap();
    let most = fits.iter().max().unwrap();
    assert!(*least > 1_000 && least * 10 > most * 9, "{fits:?}");
}

#[tokio::test]
#[ignore = "long"]
async fn a_quiet_cluster_gives_the_memory_of_a_dropped_table_back_and_takes_it_again() {
    let cluster = Cluster::start(&["--servers", "2", "--replicas", "1", "--coordinators", "1"]);
    let resident = |kind| -> u64 {
        let servers = cluster.of_role("server").into_iter();
        let of = |pid: i32| memory_of(pid.try_into().unwrap(), kind).unwrap();
        servers.map(|server| of(server.pid)).sum()
    };
    let client = Client::connect(&cluster.addresses).await.unwrap();
    let kept = client.create_spread_table("kept").await.unwrap();
    assert_eq!(write(&kept, 0).await, BATCH as usize);
    fill(&client.create_spread_table("t").await.unwrap()).await;
    let logs = resident("RssAnon");
    let all = resident("VmRSS");
    client.drop_table("t").await.unwrap();
    let began = Instant::now();
    // The logs give back at least half of their memory, and the frames some of theirs.
    while resident("RssAnon") + MEMORY > logs
        || resident("VmRSS") - resident("RssAnon") + MEMORY / 8 > all - logs
    {
        assert!(began.elapsed() < Duration::from_secs(120));
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let object = kept.read(0_u32.to_le_bytes()).await.unwrap().unwrap();
    assert!(object.value[..] == VALUE);
    assert!(fill(&client.create_spread_table("t").await.unwrap()).await > 1_000);
}
