//! Each increment that is acknowledged was applied exactly once, whoever died meanwhile.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use ramkeep_client::Client;
use rustix::process::Signal;

use crate::harness::{Apart, Cluster, await_that, send};

const CALLERS: usize = 16;
const COUNTERS: usize = 8;
/// Increments by all callers together before the server is killed, and by each after it.
const BEFORE: i64 = 2_000;
const AFTER: i64 = 200;

/// What each caller adds to; all callers share them, so that a repeated one can't hide.
fn counter(number: usize) -> Vec<u8> {
    format!("counter {}", number % COUNTERS).into_bytes()
}

#[tokio::test]
async fn counters_are_what_was_acknowledged_after_a_server_was_killed_under_increments() {
    let cluster = Cluster::start(&["--servers", "4", "--replicas", "2"]);
    let client = Client::connect(&cluster.addresses).await.unwrap();
    let table = client.create_table("t").await.unwrap();
    let owner = cluster.json(&["status"])["tablets"][0]["owner"].as_u64();
    let servers = cluster.of_role("server");
    let victim = servers.iter().find(|server| Some(server.id) == owner).unwrap();
    let done = Arc::new(AtomicI64::new(0));
    let killed = Arc::new(AtomicI64::new(0));
    let callers: Vec<_> = (0..CALLERS)
        .map(|caller| {
            let table = table.clone();
            let done = done.clone();
            let killed = killed.clone();
            tokio::spawn(async move {
                let mut sums = [0; COUNTERS];
                let mut number = caller;
                let mut left = AFTER;
                while left > 0 {
                    table.increment(&counter(number), 1).await.unwrap();
                    sums[number % COUNTERS] += 1;
                    number += 1;
                    done.fetch_add(1, Ordering::Relaxed);
                    left -= killed.load(Ordering::Relaxed);
                }
                sums
            })
        })
        .collect();
    while done.load(Ordering::Relaxed) < BEFORE {
        tokio::task::yield_now().await;
    }
    victim.kill();
    killed.store(1, Ordering::Relaxed);
    let mut acknowledged = [0; COUNTERS];
    for caller in callers {
        let sums = caller.await.unwrap();
        (0..COUNTERS).for_each(|number| acknowledged[number] += sums[number]);
    }
    for (number, wanted) in acknowledged.iter().enumerate() {
        let found = table.increment(&counter(number), 0).await.unwrap();
        assert_eq!(found, *wanted, "counter {number}");
    }
}

/// Each keeps one call open: about as many as a master of 32 MiB saves results.
const TASKS: i64 = 10_000;
/// Increments of each task after the failover.
const ROUNDS: i64 = 10;

/// Starts a master of 32 MiB that is nobody's backup, so that its death stops no other master.
fn add_master(cluster: &Cluster, data: &Path) -> Apart {
    let flags = "server --no-backup --listen 127.0.0.1:0 --memory 32MiB --coordinators";
    let values = [&cluster.coordinators, "--data", data.to_str().unwrap()];
    let master = Apart::start(&flags.split(' ').chain(values).collect::<Vec<_>>());
    await_that("all servers are up", || {
        let status = cluster.json(&["status"]);
        let servers = status["servers"].as_array().unwrap();
        servers.iter().all(|server| server["state"] == "up")
    });
    master
}

#[tokio::test]
async fn thousands_of_open_calls_go_on_after_a_failover_and_count_once() {
    let flags = ["--servers", "3", "--coordinators", "1"];
    let cluster = Cluster::start_with(32 << 20, &flags);
    let folder = tempfile::tempdir().unwrap();
    let victim = add_master(&cluster, &folder.path().join("data"));
    let client = Client::connect(&cluster.addresses).await.unwrap();
    // A cluster that admits one call per retry needs 80 s for each round.
    let client = client.with_deadline(Duration::from_secs(40));
    let table = client.create_table("t").await.unwrap();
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
    let tasks: Vec<_> = (0..TASKS).map(count).collect();
    while done.load(Ordering::Relaxed) < 2 * TASKS && !tasks[0].is_finished() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    // The recovery waits until the other masters have saved all results that they may.
    let coordinator = cluster.of_role("coordinator")[0].pid;
    send(coordinator, Signal::STOP);
    victim.member.kill();
    let mut seen = 0;
    while seen < done.load(Ordering::Relaxed) {
        seen = done.load(Ordering::Relaxed);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    send(coordinator, Signal::CONT);
    recovers.store(1, Ordering::Relaxed);
    for task in tasks {
        task.await.unwrap();
    }
}
