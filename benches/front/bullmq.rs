//! How soon a waiter learns of a change, what idle waiters cost, and how fast a job queue runs.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use futures_util::stream::{FuturesUnordered, StreamExt};
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::process::connect;
use ramkeep_benches::resp::{Connection, ReplyExt};
use ramkeep_benches::rounds::{in_turns, repeat};
use ramkeep_benches::{BenchResult, print_head, redis};
use ramkeep_client::Client;
use ramkeep_cluster::cpu_time;
use tokio::time::sleep;

use crate::ramkeep::FrontedCluster;
use crate::store::KilledStore;

const CHANGES: u32 = 1_000;
/// The rest before each change, in which its waiter blocks.
const IDLE_DELAY: Duration = Duration::from_millis(1);
const IDLE_WAITERS: usize = 10_000;
/// Twice the time after which a master answers every wait.
const IDLE_TIME: Duration = Duration::from_secs(20);

/// The microseconds from the start of a change to the end of a wait. Without a wait, to its own end.
async fn delay(
    wait: Option<impl Future<Output = bool>>,
    change: impl Future<Output = bool>,
) -> BenchResult<f64> {
    let waiting = async { Some((wait?.await, Instant::now())) };
    let changing = async {
        sleep(IDLE_DELAY).await;
        (Instant::now(), change.await, Instant::now())
    };
    let (woken, (began, is_changed, changed)) = tokio::join!(waiting, changing);
    let (is_seen, ended) = woken.unwrap_or((true, changed));
    Ok((is_seen && is_changed)
        .then(|| (ended - began).as_secs_f64() * 1e6)
        .ok_or("an operation has failed")?)
}

/// Prints the CPU time of the cluster and of this process while `waits` stay open.
async fn idle(name: &str, store: &FrontedCluster, waits: impl Future) -> BenchResult<()> {
    let pids = [store.all_pids(), vec![std::process::id()]].concat();
    let measure = async {
        sleep(IDLE_TIME / 2).await;
        let before = cpu_time(&pids)?;
        sleep(IDLE_TIME).await;
        println!(
            "| {name} | {:.1} |",
            100.0 * (cpu_time(&pids)? - before).div_duration_f64(IDLE_TIME)
        );
        Ok(())
    };
    tokio::select! {
        _ = waits => Err("a wait has ended".into()),
        measured = measure => measured,
    }
}

pub(crate) async fn run() -> BenchResult<()> {
    let store = FrontedCluster::start()?;
    let open = async |front| Connection::over(connect(store.address(front).await?)?);
    let near = open(0).await?;
    let far = open(1).await?;
    let table =
        Client::connect(store.cluster.up.coordinators.clone()).await?.create_table("waits").await?;
    let mut watch = table.watch("watched");
    watch.next().await.transpose()?;
    let write = async |key| table.write(key, [0; 100]).await.is_ok();
    let send = async |command| near.ask(command).await.is_ok_and(|reply| reply.bytes().is_ok());
    let alone = || None::<std::future::Ready<bool>>;
    let times = repeat(CHANGES, async || {
        let change = async { matches!(watch.next().await, Some(Ok(_))) };
        let element =
            async { far.ask("BRPOP jobs 0").await.is_ok_and(|reply| reply.items().is_ok()) };
        Ok([
            [delay(Some(change), write("watched")).await?, delay(alone(), write("plain")).await?],
            [
                delay(Some(element), send("LPUSH jobs x")).await?,
                delay(alone(), send("SET plain x")).await?,
            ],
        ])
    })
    .await?;
    print_head(&["median, µs", "until the waiter has it", "a write or a SET", "ratio"]);
    for (row, name) in ["write to watch", "LPUSH to BRPOP at another front"].iter().enumerate() {
        let [woken, plain] = [0, 1].map(|at| times.median(|rows| rows[row][at]));
        println!("| {name} | {woken:.0} | {plain:.0} | {:.2} |", woken / plain);
    }

    print_head(&["waiters, each for a key of its own", "% of a core"]);
    idle("none", &store, std::future::pending::<()>()).await?;
    let watch = async |key: usize| {
        let mut states = table.watch(key.to_le_bytes());
        states.next().await;
        states.next().await
    };
    idle(
        "10,000 watches",
        &store,
        FuturesUnordered::from_iter((0..IDLE_WAITERS).map(watch)).next(),
    )
    .await?;
    let mut connections = Vec::new();
    for front in 0..IDLE_WAITERS {
        connections.push(open(front).await?);
    }
    let pop = async |key: usize| connections[key].ask(&format!("BLPOP idle{key} 0")).await;
    idle("10,000 BLPOP", &store, FuturesUnordered::from_iter((0..IDLE_WAITERS).map(pop)).next())
        .await
}

pub(crate) async fn bullmq() -> BenchResult<()> {
    let cluster = BenchCluster::start_unchanged(None, "--resp --servers 3 --transport tcp")?;
    let (primary, _processes) = redis::start(2)?;
    print_head(&["concurrency", "Ramkeep, jobs/s", "redis", "ratio"]);
    for concurrency in ["1", "10", "100"] {
        let rate = async |address: &SocketAddr| {
            let mut node = Command::new("node");
            node.args([
                concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/system/redis/applications/rate.js"),
                concurrency,
            ]);
            let done = node
                .env("REDIS_URL", format!("redis://{address}"))
                .stderr(Stdio::inherit())
                .output()?;
            Ok(String::from_utf8(done.stdout)?.trim().parse::<f64>()?)
        };
        let rates = in_turns(3, &[cluster.front()?, primary], rate).await?;
        let [ours, theirs] = [0, 1].map(|at| rates[at].median(|rate| *rate));
        println!("| {concurrency} | {ours:.0} | {theirs:.0} | {:.2} |", ours / theirs);
    }
    Ok(())
}
