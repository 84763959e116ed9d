//! Each increment that is acknowledged was applied exactly once, whichever process died meanwhile.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use ramkeep_client::Client;
use rustix::process::Signal;

use crate::harness::{Apart, Cluster, await_that, send, suspend};
use crate::support::add_server;

/// So few would take long to use up the results that a master may save.
const FEW_CALLERS: i64 = 100;
/// Increments of each task after the failover.
const ROUNDS: i64 = 10;

/// Starts a master of 32 MiB that is nobody's backup, so that its death stops no other master.
fn add_master(cluster: &Cluster, data: &Path) -> Apart {
    let master = add_server(cluster, data, "--no-backup --memory 32MiB");
    await_that("all servers are up", || {
        let status = cluster.json(&["status"]);
        let servers = status["servers"].as_array().unwrap();
        servers.iter().all(|server| server["state"] == "up")
    });
    master
}

#[tokio::test]
async fn open_calls_go_on_after_a_failover_and_count_once() {
    count_through_a_failover(FEW_CALLERS).await;
}

/// These are about as many calls as a master of 32 MiB saves results.
#[tokio::test]
#[ignore = "slow"]
async fn thousands_of_open_calls_go_on_after_a_failover_and_count_once() {
    count_through_a_failover(10_000).await;
}

/// Each of the `callers` keeps one call open.
async fn count_through_a_failover(callers: i64) {
    let flags = ["--servers", "3", "--coordinators", "1"];
    let cluster = Cluster::start_with(32 << 20, &flags);
    let folder = tempfile::tempdir().unwrap();
    let victim = add_master(&cluster, &folder.path().join("data"));
    let client = Client::connect(&cluster.addresses).await.unwrap();
    // A cluster that admits one call per retry needs 80 s for each round.
    let client = client.with_deadline(Duration::from_secs(40));
    let table = client.create_spread_table("t").await.unwrap();
    let done = Arc::new(AtomicI64::new(0));
    let recovers = Arc::new(AtomicI64::new(0));
    let count = |task: i64| {
        let table = table.clone();
        let done = done.clone();
        let recovers = recovers.clone();
        tokio::spawn(async move {
            let mut sum = 0;
            let mut left = ROUNDS;
            while left > 0 {
                sum += 1;
                assert_eq!(table.increment(task.to_le_bytes(), 1).await, Ok(sum));
                done.fetch_add(1, Ordering::Relaxed);
                left -= recovers.load(Ordering::Relaxed);
            }
            assert_eq!(table.increment(task.to_le_bytes(), 0).await, Ok(sum));
        })
    };
    let tasks: Vec<_> = (0..callers).map(count).collect();
    while done.load(Ordering::Relaxed) < 2 * callers && !tasks[0].is_finished() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    // The recovery waits until the other masters have saved all results that they may.
    let coordinator = cluster.of_role("coordinator")[0].pid;
    suspend(coordinator);
    victim.member.kill();
    let mut seen = 0;
    while callers > FEW_CALLERS && seen < done.load(Ordering::Relaxed) {
        seen = done.load(Ordering::Relaxed);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    send(coordinator, Signal::CONT);
    recovers.store(1, Ordering::Relaxed);
    for task in tasks {
        task.await.unwrap();
    }
}
