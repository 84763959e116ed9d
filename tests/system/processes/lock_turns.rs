//! The values and the commits of a lock's holder take turns.

use std::cell::Cell;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use futures_util::future::{join, join_all, poll_immediate};
use ramkeep_client::blocking::BlockingClient;
use ramkeep_client::{Client, Error, LockGuard, Table, Transaction};
use ramkeep_cluster::blocking::WAIT_TIMEOUT;

use super::waiting::{LONG, with_table};
use crate::harness::Cluster;

/// The tasks that change a lock's value in a loop.
const SETTERS: usize = 4;
const ROUNDS: i64 = 20;

/// A cluster whose table lies on one master. Its commits have one phase, so no late message can fail them.
fn with_one_master() -> Cluster {
    let cluster = Cluster::start(&["--coordinators", "1", "--servers", "3", "--poll", "never"]);
    let client = BlockingClient::connect([&cluster.coordinators]).unwrap();
    client.with_deadline(WAIT_TIMEOUT).create_table("t").unwrap();
    cluster
}

async fn open(cluster: &Cluster) -> (Client, Table) {
    let client = Client::connect([&cluster.coordinators]).await.unwrap();
    let client = client.with_deadline(WAIT_TIMEOUT);
    let table = client.open_table("t").await.unwrap();
    (client, table)
}

fn under(client: &Client, guards: &[&LockGuard]) -> Transaction {
    let mut tx = client.transaction();
    guards.iter().for_each(|guard| tx.require_lock(guard));
    tx
}

/// Runs `work` while the values of `guards` change without a pause.
async fn amid_values(guards: &[&LockGuard], work: impl Future<Output = ()>) {
    let is_done = Cell::new(false);
    let setters = guards.iter().cycle().take(guards.len() * SETTERS).map(async |guard| {
        while !is_done.get() {
            guard.set_value("value").await.unwrap();
        }
    });
    let work = async {
        work.await;
        is_done.set(true);
    };
    join(join_all(setters), work).await;
}

#[tokio::test]
async fn no_later_value_passes_a_commit() {
    /// The setters give up after so many, so that a commit that starves ends the test soon.
    const MAX_PASSED: u32 = 50;
    let cluster = with_one_master();
    let (client, table) = open(&cluster).await;
    let guard = table.lock("lock", LONG).await.unwrap();
    table.increment("commits", 0).await.unwrap();
    let begun = Cell::new(0);
    let passed = Cell::new(0);
    let setters = (0..SETTERS).map(async |_| {
        while begun.get() < ROUNDS && passed.get() < MAX_PASSED {
            let earlier = begun.get();
            guard.set_value("value").await.unwrap();
            let applied = table.read("commits").await.unwrap().unwrap().counter().unwrap();
            passed.set(passed.get() + u32::from(applied < earlier));
        }
    });
    let commits = async {
        for round in 1..=ROUNDS {
            let mut tx = under(&client, &[&guard]);
            tx.increment(&table, "commits", 1).await.unwrap();
            begun.set(round);
            tx.commit().await.unwrap();
        }
    };
    join(join_all(setters), commits).await;
    assert_eq!(passed.get(), 0);
    assert_eq!(guard.release().await, Ok(true));
}

#[tokio::test]
#[ignore = "long"]
async fn amid_values_of_two_locks_each_kind_of_transaction_ends() {
    /// If a master stalls, the others abort the commits that wait for it. A stall can fail one commit of each writer.
    /// If values failed commits, nearly all would fail.
    const MAX_CONFLICTS: u32 = 16;
    let (cluster, _) = with_table("3");
    let (client, table) = open(&cluster).await;
    let one = table.lock("one", LONG).await.unwrap();
    // This lock has another keeper.
    let other = open(&cluster).await.1.lock("other", LONG).await.unwrap();
    let conflicts = Cell::new(0);
    let writers = (0..8_u8).map(async |task| {
        let guards = if task % 2 == 0 { [&one, &other] } else { [&other, &one] };
        let mut committed = 0;
        while committed < ROUNDS {
            let mut tx = under(&client, &guards);
            assert_eq!(tx.increment(&table, [task], 1).await, Ok(committed + 1));
            match tx.commit().await {
                Ok(()) => committed += 1,
                Err(Error::Conflict) if conflicts.get() < MAX_CONFLICTS => {
                    conflicts.update(|count| count + 1);
                }
                Err(error) => panic!("{error:?}, after {} conflicts", conflicts.get()),
            }
        }
    });
    let readers = async {
        for _ in 0..ROUNDS {
            let mut reader = under(&client, &[&one, &other]);
            reader.read(&table, "read").await.unwrap();
            reader.commit().await.unwrap();
        }
        let mut stale = [(); 2].map(|()| under(&client, &[&one, &other]));
        for tx in &mut stale {
            tx.read(&table, "read").await.unwrap();
        }
        stale[0].write(&table, "never", "");
        table.write("read", "changed").await.unwrap();
        for tx in stale {
            assert_eq!(tx.commit().await, Err(Error::Conflict));
        }
    };
    amid_values(&[&one, &other], async { drop(join(join_all(writers), readers).await) }).await;

    let reader = under(&client, &[&one, &other]);
    table.write("other", "another's").await.unwrap();
    assert_eq!(reader.commit().await, Err(Error::LockLost));
}

#[tokio::test]
async fn a_call_that_is_dropped_late_or_not_polled_holds_up_no_other() {
    let cluster = with_one_master();
    let (client, table) = open(&cluster).await;
    let guard = table.lock("lock", LONG).await.unwrap();
    let commit = |client: &Client, key: &str| {
        let mut tx = under(client, &[&guard]);
        tx.write(&table, key, "");
        tx.commit()
    };
    let calls = async {
        let mut parked = pin!(commit(&client, "parked"));
        let early = poll_immediate(&mut parked).await;
        let mut parked_value = pin!(guard.set_value("parked"));
        poll_immediate(&mut parked_value).await;
        poll_immediate(commit(&client, "dropped")).await;
        poll_immediate(guard.set_value("dropped")).await;
        let late = commit(&client.with_deadline(Duration::from_micros(50)), "late").await;
        assert!(matches!(late, Ok(()) | Err(Error::Timeout { .. })), "{late:?}");
        guard.set_value("last").await.unwrap();
        assert!(table.read("parked").await.unwrap().is_some());
        commit(&client, "last").await.unwrap();
        match early {
            Some(result) => result.unwrap(),
            None => parked.await.unwrap(),
        }
    };
    amid_values(&[&guard], calls).await;
    assert_eq!(guard.release().await, Ok(true));
}

#[test]
#[ignore = "long"]
fn a_thread_commits_while_others_change_a_leaders_value() {
    let cluster = with_one_master();
    let client = BlockingClient::connect([&cluster.coordinators]).unwrap();
    let client = client.with_deadline(WAIT_TIMEOUT);
    let table = client.open_table("t").unwrap();
    let guard = table.election("leader").campaign("elected", LONG).unwrap();
    let is_done = AtomicBool::new(false);
    let committed = thread::scope(|scope| {
        for _ in 0..SETTERS {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    guard.set_value("value").unwrap();
                }
            });
        }
        let committed = (0..ROUNDS).try_for_each(|_| {
            let mut tx = client.transaction();
            tx.require_lock(&guard);
            tx.increment(&table, "commits", 1)?;
            tx.commit()
        });
        is_done.store(true, Ordering::Relaxed);
        committed
    });
    assert_eq!(committed, Ok(()));
    assert_eq!(table.increment("commits", 0), Ok(ROUNDS));
    assert_eq!(guard.release(), Ok(true));
}
