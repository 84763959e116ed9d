//! Transactions on separate keys, with and without a lock that all of them require.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::rounds::in_turns;
use ramkeep_benches::{BenchResult, print_head, short};
use ramkeep_client::{Client, Error, LockGuard, Table};
use tokio::task::JoinSet;

/// Short, so that each round has renewals.
const LOCK_TTL: Duration = Duration::from_secs(2);
const ROUNDS: u32 = 3;
const TURN: Duration = Duration::from_secs(1);

/// The commits a second of tasks that each increment their own `keys`.
async fn measure(
    client: &Client,
    table: &Table,
    guard: Option<&Arc<LockGuard>>,
    tasks: u32,
    keys: u32,
) -> BenchResult<f64> {
    let began = Instant::now();
    let mut running = JoinSet::new();
    for task in 0..tasks {
        let client = client.clone();
        let table = table.clone();
        let guard = guard.cloned();
        running.spawn(async move {
            let mut commits = 0.0;
            while began.elapsed() < TURN {
                let increments = client.transact(async |tx| {
                    guard.iter().for_each(|guard| tx.require_lock(guard));
                    for key in task * keys..(task + 1) * keys {
                        tx.increment(&table, key.to_le_bytes(), 1).await?;
                    }
                    Ok::<_, Error>(())
                });
                increments.await?;
                commits += 1.0;
            }
            Ok(commits)
        });
    }
    let commits: Result<f64, Error> = running.join_all().await.into_iter().sum();
    Ok(commits? / began.elapsed().as_secs_f64())
}

/// Prints the commits a second of both kinds.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run() -> BenchResult<()> {
    let cluster = BenchCluster::start("--servers 3 --transport tcp")?;
    let builder = Client::builder().coordinators(&cluster.up.coordinators);
    let client = builder.transport("tcp".parse()?).connect().await?;
    let table = client.create_spread_table("accounts").await?;
    let guard =
        Arc::new(client.create_spread_table("locks").await?.lock("leader", LOCK_TTL).await?);
    print_head("tasks | keys | without the lock, op/s | with it, op/s | ratio | conflicts");
    for (tasks, keys) in [(1_000, 1), (2_000, 1), (1_000, 2), (2_000, 2)] {
        let before = client.counters().conflicts;
        let all = in_turns(ROUNDS, &[None, Some(&guard)], async |guard| {
            measure(&client, &table, *guard, tasks, keys).await
        })
        .await?;
        let rates = [0, 1].map(|kind| all[kind].median(|rate| *rate));
        let conflicts = client.counters().conflicts - before;
        println!(
            "| {tasks} | {keys} | {} | {:.2} | {conflicts} |",
            rates.map(short).join(" | "),
            rates[1] / rates[0]
        );
    }
    Ok(())
}
