//! Transactions of the async and the blocking client.

use std::process::Command;
use std::time::Duration;

use ramkeep_client::blocking::BlockingClient;
use ramkeep_client::limits::{MAX_TRANSACTION_BYTES, MAX_TRANSACTION_KEYS};
use ramkeep_client::{Client, Error, Object, Table};
use ramkeep_cluster::blocking::eventually;
use ramkeep_testkit::Cluster;
use ramkeep_wire::coordinator::TabletState;
use ramkeep_wire::limits::MAX_RESERVATION;
use tokio::task::JoinSet;

use crate::harness;

const HOUR: Duration = Duration::from_secs(3_600);
/// A deadline that an overloaded machine keeps.
const LONG_DEADLINE: Duration = Duration::from_secs(60);

async fn start() -> (Cluster, Client, Table) {
    let cluster = Cluster::start().await.unwrap();
    let client = cluster.client().with_deadline(LONG_DEADLINE);
    let table = client.create_spread_table("t").await.unwrap();
    (cluster, client, table)
}

fn number(object: &Option<Object>) -> i64 {
    object.as_ref().and_then(Object::counter).unwrap_or(0)
}

#[test]
fn a_transaction_reads_its_own_changes_and_commits_them_in_all_tables() -> Result<(), Error> {
    let cluster = Cluster::start_blocking()?;
    let client = cluster.blocking_client().with_deadline(LONG_DEADLINE);
    // These lie on two masters, and the crash hits the first.
    let one = client.create_table("one")?;
    let other = client.create_table("other")?;
    one.write_for("n", "41", HOUR)?;
    one.write("gone", "v")?;
    other.write_for("kept", "v", HOUR)?;
    let mut tx = client.transaction();
    assert_eq!(tx.increment(&one, "n", 1)?, 42);
    tx.remove(&one, "gone");
    tx.write(&other, "new", "text");
    assert!(tx.expire(&other, "new", HOUR)? && tx.persist(&other, "kept")?);
    assert!(!tx.expire(&one, "gone", HOUR)?);
    let refused = tx.increment(&other, "new", 1);
    assert!(matches!(refused, Err(Error::NotACounterAt { key, .. }) if key == "new"));
    assert!(tx.read(&one, "n")?.unwrap().ttl.is_some());
    assert_eq!(other.read("new")?, None);
    tx.commit()?;
    cluster.crash_server_blocking()?;
    let n = one.read("n")?.unwrap();
    assert_eq!((n.counter(), n.ttl.is_some(), one.read("gone")?), (Some(42), true, None));
    let [new, kept] = ["new", "kept"].map(|key| other.read(key).unwrap().unwrap());
    assert!(new.value == "text" && new.ttl.is_some() && kept.ttl.is_none());
    Ok(())
}

#[tokio::test]
async fn an_error_of_the_closure_is_returned_only_for_a_state_that_existed() -> Result<(), Error> {
    let (_cluster, client, table) = start().await;
    let runs = std::cell::Cell::new(0);
    let ended = client.transact(async |tx| {
        runs.set(runs.get() + 1);
        let a = tx.read(&table, "a").await?;
        if runs.get() == 1 {
            table.increment("a", 1).await?;
            table.increment("b", 1).await?;
        }
        tx.write(&table, "c", "never");
        match number(&a) == number(&tx.read(&table, "b").await?) {
            true => Err::<(), _>(Error::Overflow),
            false => Err(Error::NotACounter),
        }
    });
    assert_eq!(ended.await, Err(Error::Overflow));
    assert_eq!((runs.get(), client.counters().conflicts, table.read("c").await?), (2, 1, None));
    Ok(())
}

#[tokio::test]
#[ignore = "slow"]
async fn a_transaction_at_its_limits_commits_and_one_beyond_them_changes_nothing() {
    let cluster =
        crate::harness::Cluster::start_with(256 << 20, &["--coordinators", "1", "--servers", "3"]);
    let client = Client::connect([&cluster.coordinators]).await.unwrap();
    let client = client.with_deadline(std::time::Duration::from_secs(90));
    let table = client.create_spread_table("t").await.unwrap();
    let commit = async |keys: usize, bytes: usize| {
        let mut tx = client.transaction();
        (0..keys as u32).for_each(|key| tx.write(&table, key.to_le_bytes(), vec![1; bytes - 4]));
        tx.commit().await
    };
    for (keys, each) in [(MAX_TRANSACTION_KEYS + 1, 4), (64, MAX_TRANSACTION_BYTES / 64 + 1)] {
        let bytes = keys * each;
        assert_eq!(commit(keys, each).await, Err(Error::TransactionTooLarge { keys, bytes }));
    }
    assert_eq!(commit(2, 2 << 20).await, Err(Error::TooLarge));
    assert!(table.scan().next().await.is_none());
    assert_eq!(commit(64, MAX_TRANSACTION_BYTES / 64).await, Ok(()));
    let last = (MAX_TRANSACTION_KEYS as u32 - 1).to_le_bytes();
    let all = client.transact(async |tx| {
        (0..MAX_TRANSACTION_KEYS as u32).for_each(|key| tx.write(&table, key.to_le_bytes(), "v"));
        Ok::<_, Error>(())
    });
    assert_eq!(all.await, Ok(()));
    assert!(table.read(last).await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn on_two_hot_keys_every_task_gets_through_and_all_changes_count_once() -> Result<(), Error> {
    let (cluster, client, table) = start().await;
    let mut tasks = JoinSet::new();
    for task in 0..16 {
        let client = client.clone();
        let table = table.clone();
        tasks.spawn(async move {
            for _ in 0..20 {
                if task == 0 {
                    table.increment("a", 0).await?;
                    continue;
                }
                let sum = client.transact(async |tx| {
                    let a = tx.increment(&table, "a", 1).await?;
                    Ok::<_, Error>(a + tx.increment(&table, "b", -1).await?)
                });
                assert_eq!(sum.await?, 0);
            }
            Ok::<_, Error>(())
        });
    }
    cluster.crash_server().await?;
    tasks.join_all().await.into_iter().collect::<Result<(), _>>()?;
    assert_eq!(number(&table.read("a").await?), 15 * 20);
    Ok(())
}

#[tokio::test]
async fn readers_of_one_key_do_not_conflict_across_masters() -> Result<(), Error> {
    let (_cluster, client, table) = start().await;
    table.write("tenant", "settings").await?;
    let charge = async |number: u32| {
        let mut tx = client.transaction();
        assert!(tx.read(&table, "tenant").await?.is_some());
        tx.write(&table, format!("receipt/{number}"), "done");
        tx.commit().await
    };
    futures_util::future::try_join_all((0..128).map(charge)).await?;
    // A writer gets the key once the shared locks have ended.
    table.write("tenant", "other settings").await.map(drop)
}

#[tokio::test]
async fn a_dropped_table_or_one_of_another_cluster_fails_the_whole_commit() -> Result<(), Error> {
    let (_cluster, client, table) = start().await;
    let (_other, _, foreign) = start().await;
    let dropped = client.create_spread_table("dropped").await?;
    client.drop_table("dropped").await?;
    let commit = async |other| {
        let mut tx = client.transaction();
        tx.write(&table, "k", "v");
        tx.write(other, "k", "v");
        tx.commit().await
    };
    assert_eq!(commit(&dropped).await, Err(Error::TableNotFound));
    assert!(matches!(commit(&foreign).await, Err(Error::Config(_))));
    assert_eq!(table.read("k").await?, None);
    Ok(())
}

#[tokio::test]
async fn a_drop_beside_transactions_ends_and_tears_none_in_other_tables() -> Result<(), Error> {
    let (_cluster, client, table) = start().await;
    for _ in 0..4 {
        let dropped = client.create_spread_table("dropped").await?;
        let mut tasks = JoinSet::new();
        for task in 0..4_u8 {
            let client = client.clone();
            let tables = [dropped.clone(), table.clone()];
            tasks.spawn(async move {
                let transfer = async |tx: &mut ramkeep_client::Transaction| {
                    tx.write(&tables[0], [task, 0], "v");
                    tx.write(&tables[0], [task, 1], "v");
                    tx.increment(&tables[1], [task, 0], 1).await?;
                    tx.increment(&tables[1], [task, 1], -1).await
                };
                while client.transact(transfer).await.is_ok() {}
            });
        }
        while dropped.read([3, 1]).await?.is_none() {}
        client.drop_table("dropped").await?;
        tasks.join_all().await;
    }
    let keys = Vec::from_iter((0..8_u8).map(|at| [at / 2, at % 2]));
    assert_eq!(table.multi_read(&keys).await?.iter().map(number).sum::<i64>(), 0);
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_drop_ends_although_a_transaction_waits_for_a_crashed_server() {
    let cluster =
        harness::Cluster::start(&["--coordinators", "1", "--replicas", "1", "--poll", "never"]);
    let client = ramkeep_client::blocking::BlockingClient::connect(&cluster.addresses).unwrap();
    let table = client.create_spread_table("doomed").unwrap();
    (0..64_u8).for_each(|key| _ = table.write([key], "old").unwrap());
    let victim = cluster.owners_of("doomed")[0];
    harness::suspend(victim.pid);
    let mut tx = client.with_deadline(Duration::from_millis(300)).transaction();
    (0..64_u8).for_each(|key| tx.write(&table, [key], "new"));
    assert!(tx.commit().is_err());
    client.with_deadline(LONG_DEADLINE).drop_table("doomed").unwrap();
    victim.kill();
    assert!(!cluster.run(&["table", "list"]).stdout().contains("doomed"));
}

/// Groups of six counters in `kept` rise together, and each transaction's primary key is in `doomed`.
#[test]
#[ignore = "long"]
fn a_drop_beside_a_crash_waits_for_the_recovery_and_tears_nothing() -> Result<(), Error> {
    let cluster =
        harness::Cluster::start(&["--coordinators", "1", "--servers", "3", "--poll", "never"]);
    let client = BlockingClient::connect(&cluster.addresses).unwrap().with_deadline(LONG_DEADLINE);
    let [doomed, kept] = ["doomed", "kept"].map(|name| client.create_spread_table(name).unwrap());
    let victim = cluster.owners_of("doomed")[0];
    std::thread::scope(|scope| {
        for group in 0..24_u8 {
            let client = &client;
            let [doomed, kept] = [&doomed, &kept];
            scope.spawn(move || {
                let raise = || {
                    client.transact(|tx| {
                        tx.write(doomed, [group], "v");
                        (0..6).try_for_each(|at| tx.increment(kept, [group, at], 1).map(drop))
                    })
                };
                while raise().is_ok() {}
            });
        }
        while kept.read([23, 0]).unwrap().is_none() {}
        victim.kill();
        client.drop_table("doomed").unwrap();
    });
    for group in 0..24_u8 {
        let counters = kept.multi_read(&Vec::from_iter((0..6).map(|at| [group, at])))?;
        assert!(counters.iter().all(|it| number(it) == number(&counters[0])), "{counters:?}");
    }
    Ok(())
}

/// Without backups, a tablet stays down, and the locks on the other master wait for it.
#[test]
#[ignore = "long"]
fn an_operator_forces_a_drop_whose_transactions_cannot_end() {
    let cluster = harness::Cluster::start(&[
        "--coordinators",
        "1",
        "--servers",
        "2",
        "--replicas",
        "0",
        "--poll",
        "never",
    ]);
    let client = BlockingClient::connect(&cluster.addresses).unwrap().with_deadline(LONG_DEADLINE);
    let doomed = client.create_table("doomed").unwrap();
    let down = client.create_spread_table("down").unwrap();
    (0..64_u8).for_each(|key| _ = down.write([key], "old").unwrap());
    let home = cluster.owners_of("doomed")[0].pid;
    let victim = cluster.owners_of("down").into_iter().find(|it| it.pid != home).unwrap();
    harness::suspend(victim.pid);
    let mut tx = client.with_deadline(Duration::from_millis(300)).transaction();
    tx.write(&doomed, "k", "new");
    (0..64_u8).for_each(|key| tx.write(&down, [key], "new"));
    assert!(tx.commit().is_err());
    victim.kill();
    let is_down = || {
        let map = client.tablet_map().unwrap();
        map[1].tablets.iter().any(|it| it.state == TabletState::Down).then_some(())
    };
    eventually("a tablet is down", is_down).unwrap();

    // The command asks until its deadline. If that passes while a request is open, it cannot know of the refusal.
    let mut tries = (0..5).map(|_| cluster.run(&["table", "drop", "down", "--deadline=1s"]));
    let refused = tries.find(|output| !output.stderr().contains("may or may not")).unwrap();
    refused.assert_failed(4, "is left as it is");
    let waits = cluster.run(&["table", "drop", "doomed", "--deadline=1s"]);
    waits.assert_failed(4, "--accept-torn-transactions");
    let status = cluster.run(&["status"]).stdout();
    assert!(status.contains("\"doomed\" has begun"), "{status}");
    client.create_table("later").unwrap();
    for table in ["doomed", "down"] {
        cluster.json(&["table", "drop", table, "--accept-torn-transactions"]);
    }
    assert_eq!(client.tables().unwrap().len(), 1);
}

/// Tells a child of the test binary where its cluster is.
const CLUSTER_OF_CHILD: &str = "TEST_CLUSTER_OF_CHILD";

/// Reserves the key `k` for [`MAX_RESERVATION`], and exits in the attempt that has the reservation.
fn exit_in_a_second_attempt(coordinators: &str) -> Result<(), Error> {
    let client = BlockingClient::connect(coordinators.split(','))?.with_deadline(LONG_DEADLINE);
    let table = client.open_table("t")?;
    client.transact(|tx| {
        if tx.read(&table, "k")?.is_some() {
            std::process::exit(42);
        }
        tx.write(&table, "k", "never");
        table.write("k", "a rival's")?;
        // The next attempt reserves its keys for twice this time.
        std::thread::sleep(MAX_RESERVATION / 2);
        Ok(())
    })
}

#[test]
#[ignore = "long"]
fn a_process_that_exits_in_a_slow_transaction_leaves_no_reservation() -> Result<(), Error> {
    if let Ok(coordinators) = std::env::var(CLUSTER_OF_CHILD) {
        return exit_in_a_second_attempt(&coordinators);
    }
    let cluster = Cluster::start_blocking()?;
    let table = cluster.blocking_client().with_deadline(LONG_DEADLINE).create_table("t")?;
    let child = Command::new(std::env::current_exe().unwrap())
        .args(["--include-ignored", "--exact", std::thread::current().name().unwrap()])
        .env(CLUSTER_OF_CHILD, cluster.coordinators().join(","))
        .output();
    assert_eq!(child.as_ref().unwrap().status.code(), Some(42), "{child:?}");
    table.with_deadline(MAX_RESERVATION / 2).write("k", "at once").map(drop)
}
