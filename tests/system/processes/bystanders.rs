//! One caller's trouble stays its own, although callers share a client and a lock.

use std::time::Duration;

use futures_util::future::join_all;
use ramkeep_client::{Client, Error, LockGuard, Table};
use ramkeep_cluster::blocking::WAIT_TIMEOUT;
use tokio::time::timeout;

use crate::harness::{Cluster, suspend};

const DEADLINE: Duration = Duration::from_secs(4);
const TASKS: u8 = 30;

async fn write_under(
    client: &Client,
    guard: &LockGuard,
    table: &Table,
    key: u8,
) -> Result<(), Error> {
    let writing = client.transact(async |tx| {
        tx.require_lock(guard);
        tx.write(table, [key], [0; 100]);
        Ok(())
    });
    writing.await
}

#[tokio::test]
#[ignore = "long"]
async fn a_bystander_works_beside_callers_that_are_refused_conflict_cancel_or_wait_for_a_dead_master()
 {
    let flags = "--servers 3 --coordinators 1 --replicas 0 --suspect-after 60s --poll never";
    let cluster = Cluster::start(&Vec::from_iter(flags.split(' ')));
    let client = Client::connect(&cluster.addresses).await.unwrap().with_deadline(WAIT_TIMEOUT);
    cluster.json(&["balance", "off"]);
    let table = async |name, server| {
        let table = client.create_table(name).await.unwrap();
        cluster.json(&["move", name, "--to", server]);
        table.read("k").await.unwrap();
        table.with_deadline(DEADLINE)
    };
    let [near, far] = [table("near", "1").await, table("far", "2").await];
    let [full, dead] = [table("full", "1").await, table("dead", "3").await];
    cluster.json(&["table", "quota", "full", "50"]);
    let client = &client.with_deadline(DEADLINE);
    let guard = &near.lock("lock", Duration::from_secs(600)).await.unwrap();
    let master = cluster.owners_of("dead")[0];

    let troubles = async {
        for result in join_all((0..TASKS).map(|key| write_under(client, guard, &full, key))).await {
            assert_eq!(result, Err(Error::QuotaExceeded));
        }
        for _ in 0..5 {
            let mut stale = client.transaction();
            stale.require_lock(guard);
            stale.increment(&far, "hot", 1).await.unwrap();
            far.increment("hot", 1).await.unwrap();
            assert_eq!(stale.commit().await, Err(Error::Conflict));
            let _ = timeout(Duration::ZERO, write_under(client, guard, &far, u8::MAX)).await;
        }
        suspend(master.pid);
        let late = (0..TASKS).map(async |key| {
            tokio::time::sleep(Duration::from_millis(10) * key.into()).await;
            let (commit, write) =
                tokio::join!(write_under(client, guard, &dead, key), dead.write("k", "v"));
            assert!(commit.is_err() && write.is_err());
        });
        join_all(late).await;
    };
    let hurried = &client.with_deadline(DEADLINE / 2);
    let bystanders = (0..TASKS).map(async |key| {
        let table = if key % 2 == 0 { &near } else { &far };
        loop {
            write_under(if key < 4 { hurried } else { client }, guard, table, key).await.unwrap();
            table.increment([key, 0], 1).await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    tokio::select! {
        () = troubles => {}
        _ = join_all(bystanders) => unreachable!(),
    }
    master.kill();
    assert!(guard.is_held());
}
