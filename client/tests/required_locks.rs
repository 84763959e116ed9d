//! Many transactions that require the same lock.

use std::time::{Duration, Instant};

use futures_util::future::{join, join_all};
use ramkeep_client::{Client, Error, LockGuard, Table};
use ramkeep_testkit::Cluster;

use crate::transactions::{LONG_DEADLINE, open};

async fn add(
    client: &Client,
    guards: &[&LockGuard],
    table: &Table,
    key: u16,
) -> Result<i64, Error> {
    let adding = client.transact(async |tx| {
        guards.iter().for_each(|guard| tx.require_lock(guard));
        tx.increment(table, key.to_le_bytes(), 1).await
    });
    adding.await
}

#[tokio::test]
#[ignore = "long"]
async fn transactions_on_separate_keys_have_no_conflict_through_a_renewal() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let (client, table) = open(&cluster).await;
    let guard = table.lock("lock", Duration::from_secs(9)).await?;
    let tasks = (0..200).map(async |key| {
        let mut count = 0;
        while table.read("lock").await.unwrap().unwrap().version.0 == guard.token() {
            count += 1;
            assert_eq!(add(&client, &[&guard], &table, key).await, Ok(count));
        }
        count
    });
    assert!(join_all(tasks).await.iter().sum::<i64>() >= 200);
    assert_eq!(client.counters().conflicts, 0);
    assert!(guard.release().await?);
    Ok(())
}

#[tokio::test]
async fn a_bad_commit_fails_alone() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let (client, table) = open(&cluster).await;
    let dropped = client.create_table("dropped").await?;
    let guard = table.lock("lock", LONG_DEADLINE).await?;
    let mut commits = Vec::new();
    for key in 0..100 {
        let mut tx = client.transaction();
        tx.require_lock(&guard);
        tx.increment(if key == 70 { &dropped } else { &table }, [key], 1).await?;
        commits.push(tx.commit());
    }
    table.increment([50], 1).await?;
    client.drop_table("dropped").await?;
    let failures =
        (0..).zip(join_all(commits).await).filter_map(|(key, end)| Some((key, end.err()?)));
    assert_eq!(Vec::from_iter(failures), [(50, Error::Conflict), (70, Error::TableNotFound)]);
    let stored = table.multi_read(&Vec::from_iter((0..100).map(|key| [key]))).await?;
    assert_eq!(Vec::from_iter(stored.iter().flatten().map(|one| one.counter())), [Some(1); 99]);
    Ok(())
}

#[tokio::test]
async fn increments_of_shared_keys_count_once_through_a_crash_and_the_loss_of_a_lock()
-> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let (client, table) = open(&cluster).await;
    let one = table.lock("one", LONG_DEADLINE).await?;
    let other = table.lock("other", LONG_DEADLINE).await?;
    let tasks = (0..60).map(async |task| {
        let guards = if task % 2 == 0 { [&one, &other] } else { [&other, &one] };
        let mut count = 0;
        loop {
            match add(&client, &guards, &table, task % 40).await {
                Ok(_) => count += 1,
                Err(Error::LockLost) => return count,
                Err(error) => panic!("{error}"),
            }
        }
    });
    let sum = async || {
        let stored =
            table.multi_read(&Vec::from_iter((0..40).map(u16::to_le_bytes))).await.unwrap();
        stored.iter().flatten().map(|one| one.counter().unwrap()).sum::<i64>()
    };
    let faults = async {
        cluster.crash_server().await.unwrap();
        let before = sum().await;
        while sum().await < before + 200 {}
        table.remove("other").await.unwrap();
        sum().await
    };
    let (counts, at_the_loss) = join(join_all(tasks), faults).await;
    assert_eq!([counts.iter().sum(), sum().await], [at_the_loss; 2]);
    Ok(())
}

/// The commit's last step must end within the lock's time to live, so this test needs the cores for itself.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "slow"]
async fn a_large_commit_and_the_renewals_of_its_lock_do_not_starve_each_other() -> Result<(), Error>
{
    const KEYS: u32 = 60_000;
    let cluster = Cluster::builder().memory(256 << 20).start().await?;
    // Unoptimised servers pause for seconds if they move a table in the middle of such a commit.
    cluster.client().keep_together("t", true).await?;
    let (client, table) = open(&cluster).await;
    // The time to live follows the machine's speed: the commit outlasts it, but the commit's last step does not.
    let mut unguarded = client.transaction();
    (KEYS..2 * KEYS).for_each(|key| unguarded.write(&table, key.to_string(), ""));
    let begin = Instant::now();
    unguarded.commit().await?;
    let guard = table.lock("the lock", begin.elapsed() * 3 / 4).await?;
    let writing = client.transact(async |tx| {
        tx.require_lock(&guard);
        (0..KEYS).for_each(|key| tx.write(&table, key.to_string(), ""));
        Ok::<_, Error>(())
    });
    writing.await?;
    assert!(table.read((KEYS - 1).to_string()).await?.is_some());

    let mut late = client.transaction();
    late.require_lock(&guard);
    (0..10_000).for_each(|key| late.remove(&table, key.to_string()));
    assert!(guard.is_held());
    let (committed, stolen) = join(late.commit(), table.write("the lock", "another's")).await;
    assert_eq!(stolen.and(committed), Err(Error::LockLost));
    assert!(table.read("0").await?.is_some());
    Ok(())
}
