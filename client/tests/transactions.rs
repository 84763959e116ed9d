//! Transactions with full memory, and beside each other.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

#[cfg(target_os = "linux")]
use ramkeep_client::internal::attempt_of;
use ramkeep_client::{Client, Error, Table, Transaction};
use ramkeep_testkit::Cluster;

/// A deadline that an overloaded machine keeps.
pub(crate) const LONG_DEADLINE: Duration = Duration::from_secs(60);

pub(crate) async fn open(cluster: &Cluster) -> (Client, Table) {
    let client = cluster.client().with_deadline(LONG_DEADLINE);
    let table = client.create_table("t").await.unwrap();
    (client, table)
}

/// Fills every master, with ever smaller objects. Returns the keys of those with 4,000 bytes.
#[cfg(target_os = "linux")]
async fn fill(table: &Table) -> Vec<[u8; 4]> {
    let mut keys = (0_u32..).map(u32::to_le_bytes);
    let mut written = Vec::new();
    for len in [4_000, 500] {
        let value = vec![0; len];
        loop {
            let some = Vec::from_iter(keys.by_ref().take(256).map(|key| (key, &value)));
            let results = table.multi_write(&some).await;
            let fitted = some.iter().zip(&results).filter(|(_, result)| result.is_ok());
            written.extend(fitted.map(|((key, _), _)| *key).filter(|_| len == 4_000));
            if results.iter().all(|result| *result == Err(Error::OutOfMemory)) {
                break;
            }
        }
    }
    written
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "long"]
async fn with_full_memory_a_transaction_commits_if_it_shrinks_as_a_whole() -> Result<(), Error> {
    let cluster = Cluster::builder().memory(16 << 20).start().await?;
    let (client, table) = open(&cluster).await;
    let old = fill(&table).await;
    let replace = |old: &[u8; 4], new: &str, len| {
        let mut tx = client.transaction();
        tx.remove(&table, old);
        tx.write(&table, new, vec![1; len]);
        tx
    };
    assert_eq!(replace(&old[0], "larger", 9_000).commit().await, Err(Error::OutOfMemory));
    assert!(table.read(old[0]).await?.is_some());
    let mut declared = replace(&old[0], "declared", 9_000);
    attempt_of(&mut declared).declare_shrinking();
    declared.commit().await?;
    for (at, old) in old.iter().enumerate().skip(1).take(20) {
        let new = format!("n{at:03}");
        let mut tx = client.transaction();
        // Without the read, the client has to measure the old object.
        if at % 2 == 0 {
            tx.read(&table, old).await?;
        }
        tx.remove(&table, old);
        tx.write(&table, &new, vec![1; 4_000]);
        tx.commit().await?;
        assert!(table.read(old).await?.is_none() && table.read(new).await?.is_some());
    }
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn a_long_closure_commits_in_its_second_run_beside_short_ones() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let (client, table) = open(&cluster).await;
    let is_over = AtomicBool::new(false);
    let short = async {
        let mut commits = 0;
        while !is_over.load(Ordering::Relaxed) {
            client.transact(async |tx| tx.increment(&table, "k", 1).await).await?;
            commits += 1;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok::<_, Error>(commits)
    };
    let runs = AtomicU32::new(0);
    let long = async {
        let ended = client.transact(async |tx| {
            runs.fetch_add(1, Ordering::Relaxed);
            tx.increment(&table, "k", 1_000_000).await?;
            tokio::time::sleep(Duration::from_millis(900)).await;
            Ok::<_, Error>(())
        });
        let ended = ended.await;
        is_over.store(true, Ordering::Relaxed);
        ended
    };
    let (commits, ()) = tokio::try_join!(short, long)?;
    assert!(runs.into_inner() <= 3, "a stalled machine may cost one more");
    assert_eq!(table.increment("k", 0).await?, 1_000_000 + commits);
    Ok(())
}

/// A body whose first run loses `k`, and whose second run has reserved it for seconds when it panics
/// or says that it hangs.
async fn stumble(
    tx: &mut Transaction,
    table: &Table,
    hangs: Option<&tokio::sync::Notify>,
) -> Result<(), Error> {
    if tx.increment(table, "k", 1).await? == 1 {
        tokio::time::sleep(Duration::from_millis(600)).await;
        return table.increment("k", 10).await.map(drop);
    }
    hangs.expect("the closure panics").notify_one();
    std::future::pending().await
}

#[tokio::test]
async fn a_dropped_or_panicking_transaction_gives_its_reservation_back() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let (client, table) = open(&cluster).await;
    for panics in [false, true] {
        let hangs = std::sync::Arc::new(tokio::sync::Notify::new());
        let task = tokio::spawn({
            let client = client.clone();
            let table = table.clone();
            let hangs = (!panics).then(|| hangs.clone());
            async move {
                let body = async |tx: &mut Transaction| stumble(tx, &table, hangs.as_deref()).await;
                client.transact(body).await
            }
        });
        if !panics {
            hangs.notified().await;
            task.abort();
        }
        assert_eq!(task.await.unwrap_err().is_panic(), panics);
        let retries = client.counters().retries;
        assert!(table.remove("k").await?.is_some());
        assert_eq!(client.counters().retries, retries, "the write has not waited");
    }
    Ok(())
}
