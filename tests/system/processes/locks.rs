//! Locks in crowds, in outages and in transactions.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use futures_util::future::join_all;
use ramkeep_client::blocking::{BlockingClient, BlockingLockGuard};
use ramkeep_client::{Client, Error};
use ramkeep_cluster::blocking::WAIT_TIMEOUT;
use rustix::process::Signal;

use super::waiting::{LONG, await_waiters, next, start, with_table};
use crate::harness::{Cluster, await_that, send, suspend};

fn connect(cluster: &Cluster) -> BlockingClient {
    BlockingClient::connect([&cluster.coordinators]).unwrap().with_deadline(WAIT_TIMEOUT)
}

#[tokio::test]
#[ignore = "long"]
async fn hundreds_get_a_lock_one_at_a_time_and_leave_nothing() {
    let (cluster, _) = with_table("3");
    let mut tables = Vec::new();
    for _ in 0..3 {
        let client = Client::connect([&cluster.coordinators]).await.unwrap();
        tables.push(client.with_deadline(WAIT_TIMEOUT).open_table("t").await.unwrap());
    }
    let holder = AtomicU64::new(0);
    let turns = tables.iter().cycle().take(300).map(async |table| {
        let guard = table.lock("k", LONG).await.unwrap();
        assert!(holder.swap(guard.token(), Ordering::Relaxed) < guard.token());
        table.read("other").await.unwrap();
        assert_eq!(holder.load(Ordering::Relaxed), guard.token());
        assert!(guard.release().await.unwrap());
    });
    join_all(turns).await;
    assert_eq!(cluster.run(&["scan", "t"]).stdout(), "");
}

#[test]
#[ignore = "long"]
fn a_lock_that_is_granted_after_its_timeout_is_released() {
    let (cluster, table) = with_table("3");
    let warm = Vec::from_iter((100..140).map(|key| table.lock([key], LONG).unwrap()));
    // Without a coordinator, nobody replaces the backup. The other masters read, and their writes wait.
    let sleepers = [cluster.of_role("coordinator")[0].pid, cluster.of_role("server")[0].pid];
    sleepers.into_iter().for_each(suspend);
    let hasty = &table.with_deadline(Duration::from_secs(1));
    let errors = thread::scope(|scope| {
        let attempts =
            Vec::from_iter((0..40).map(|key| scope.spawn(move || hasty.lock([key], LONG))));
        Vec::from_iter(attempts.into_iter().map(|tried| tried.join().unwrap().unwrap_err()))
    });
    sleepers.into_iter().rev().for_each(|pid| send(pid, Signal::CONT));
    assert!(errors.contains(&Error::Timeout { maybe_applied: true }), "{errors:?}");
    drop(warm);
    await_that("all locks are free", || table.scan().next().is_none());
}

#[test]
fn all_keys_of_a_killed_waiter_expire() {
    let (cluster, table) = with_table("3");
    let guard = table.lock("k", LONG).unwrap();
    let mut waiter = start(&cluster, &["lock", "t", "k", "--", "true"]);
    await_waiters(&table, 1);
    waiter.end(Signal::KILL).unwrap();
    assert!(guard.release().unwrap());
    let ttls = Vec::from_iter(table.scan().map(|entry| entry.unwrap().1.ttl));
    assert!(!ttls.is_empty() && ttls.iter().all(Option::is_some), "{ttls:?}");
}

#[test]
fn a_lock_is_lost_with_its_table() {
    let (cluster, table) = with_table("3");
    let guard = table.lock("k", 10 * LONG).unwrap();
    cluster.json(&["table", "drop", "t"]);
    cluster.json(&["table", "create", "t"]);
    await_that("the holder notices the drop", || !guard.is_held());
    assert_eq!(guard.release(), Ok(false));
}

#[test]
fn the_first_watch_and_the_first_lock_need_no_coordinator() {
    let (cluster, table) = with_table("3");
    table.write("watched", "old").unwrap();
    cluster.of_role("coordinator")[0].kill();
    let mut watch = table.watch("watched");
    assert_eq!(next(&mut watch), "old");
    table.write("watched", "new").unwrap();
    assert_eq!(next(&mut watch), "new");
    let first = table.lock("k", LONG).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| assert!(table.lock("k", LONG).unwrap().release().unwrap()));
        await_waiters(&table, 1);
        assert!(first.release().unwrap());
    });
}

#[test]
#[ignore = "long"]
fn a_transaction_commits_through_renewals_of_its_lock_and_not_after_the_loss() {
    let (cluster, locks) = with_table("3");
    let client = connect(&cluster);
    let data = client.create_spread_table("data").unwrap();
    let write = |guard: &BlockingLockGuard, value: &str, meanwhile: &dyn Fn()| {
        client.transact(|transaction| {
            transaction.require_lock(guard);
            transaction.write(&data, "x", value);
            meanwhile();
            Ok::<_, Error>(())
        })
    };
    let first = locks.lock("k", Duration::from_secs(6)).unwrap();
    let is_renewed = || locks.read("k").unwrap().unwrap().version.0 > first.token();
    assert_eq!(write(&first, "first", &|| await_that("the lock is renewed", is_renewed)), Ok(()));
    assert_eq!(write(&first, "removed", &|| _ = locks.remove("k").unwrap()), Err(Error::LockLost));

    let second = locks.lock("k", LONG).unwrap();
    assert_eq!(write(&first, "stale", &|| {}), Err(Error::LockLost));
    let mut reader = client.transaction();
    reader.require_lock(&second);
    assert_eq!(
        write(&second, "replaced", &|| _ = locks.write("k", "other").unwrap()),
        Err(Error::LockLost)
    );
    assert_eq!(reader.read(&data, "x").unwrap().unwrap().value, "first");
    assert_eq!(reader.commit(), Err(Error::LockLost));
}
