//! Transactions on separate keys, with and without a lock that all of them require.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::rounds::in_turns;
use ramkeep_benches::{BenchResult, median, print_head, short};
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
pub(crate) fn run() -> BenchResult<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let cluster = BenchCluster::start("--servers 3 --transport tcp")?;
    let builder = Client::builder().coordinators(&cluster.up.coordinators);
    let client = runtime.block_on(builder.transport("tcp".parse()?).connect())?;
    let table = runtime.block_on(client.create_spread_table("accounts"))?;
    let locks = runtime.block_on(client.create_spread_table("locks"))?;
    let guard = Arc::new(runtime.block_on(locks.lock("leader", LOCK_TTL))?);
    print_head("tasks | keys | without the lock, op/s | with it, op/s | ratio | conflicts");
    for (tasks, keys) in [(1_000, 1), (2_000, 1), (1_000, 2), (2_000, 2)] {
        let before = client.counters().conflicts;
        let all = in_turns(ROUNDS, &[None, Some(&guard)], |guard| {
            runtime.block_on(measure(&client, &table, *guard, tasks, keys))
        })?;
        let rates = [0, 1].map(|kind| median(all[kind].clone()));
        let conflicts = client.counters().conflicts - before;
        let ratio = rates[1] / rates[0];
        let rates = rates.map(short).join(" | ");
        println!("| {tasks} | {keys} | {rates} | {ratio:.2} | {conflicts} |");
    }
    Ok(())
}
