//! The rate of writes before and after a failover, while thousands of calls are open.
#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use clap::Parser;
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::process::Cores;
use ramkeep_benches::{BenchResult, end, short};
use ramkeep_client::{Client, Table};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

/// How long the tasks run before the first measurement.
const WARM_UP: Duration = Duration::from_secs(2);
/// How long the rate before the failure is measured.
const BEFORE: Duration = Duration::from_secs(2);
/// The interval of the rates after the recovery.
const STEP: Duration = Duration::from_millis(250);
/// The rate after the recovery leaves out this many steps, and is the mean of those that follow.
const SETTLING_STEPS: u32 = 4;
const MEASURED_STEPS: u32 = 8;
/// Keys that are read to see the end of the recovery: enough to meet every tablet.
const PROBES: u32 = 256;

/// Lets tasks increment their own counters, takes a server away, and shows the rates.
#[derive(Debug, Parser)]
struct FailoverArgs {
    /// Memory of each of the four masters
    #[arg(long, default_value = "32MiB")]
    memory: String,
    /// Clients
    #[arg(long, default_value_t = 1)]
    clients: u32,
    /// Tasks of each client
    #[arg(long, default_value_t = 10_000)]
    tasks: u32,
    /// Send SIGSTOP to the server, not SIGKILL
    #[arg(long)]
    stop: bool,
    /// The path of ramkeep, and further flags of `up` [default: the one beside this program]
    #[arg(long)]
    ramkeep: Option<String>,
}

/// What all tasks share.
#[derive(Debug, Default)]
struct FailoverCounts {
    done: AtomicU64,
    failed: AtomicU64,
    /// Increments whose result was not the number of increments so far.
    wrong: AtomicU64,
    is_over: AtomicBool,
}

impl FailoverCounts {
    /// Calls a second during the next `time`.
    async fn rate(&self, time: Duration) -> f64 {
        let began = Instant::now();
        let before = self.done.load(Relaxed);
        sleep(time).await;
        (self.done.load(Relaxed) - before) as f64 / began.elapsed().as_secs_f64()
    }
}

fn main() -> ExitCode {
    end("failover", run(&FailoverArgs::parse()))
}

fn run(args: &FailoverArgs) -> BenchResult<()> {
    let flags = format!("--servers 4 --memory {}", args.memory);
    let cluster = BenchCluster::start_from(args.ramkeep.as_deref(), Cores::choose(false)?, &flags)?;
    let victim = Pid::from_raw(cluster.pids("server")[0].try_into()?).ok_or("no server")?;
    let measured = tokio::runtime::Runtime::new()?.block_on(measure(args, &cluster, victim));
    if args.stop {
        kill_process(victim, Signal::CONT)?;
    }
    measured
}

async fn measure(args: &FailoverArgs, cluster: &BenchCluster, victim: Pid) -> BenchResult<()> {
    let observer = Client::connect(&cluster.up.coordinators).await?;
    let observed = observer.create_table("counters").await?;
    let counts = Arc::new(FailoverCounts::default());
    let mut tasks = Vec::new();
    for number in 0..args.clients {
        let client = Client::connect(&cluster.up.coordinators).await?;
        let table = client.table("counters").await?;
        let task = |task| count(table.clone(), format!("{number}-{task}"), counts.clone());
        tasks.extend((0..args.tasks).map(task).map(tokio::spawn));
    }
    sleep(WARM_UP).await;
    let before = counts.rate(BEFORE).await;
    println!("before the failure: {} calls a second", short(before));

    kill_process(victim, if args.stop { Signal::STOP } else { Signal::KILL })?;
    let failed_at = Instant::now();
    // A signal takes a moment to reach all threads.
    sleep(Duration::from_millis(20)).await;
    let probes: Vec<_> = (0..PROBES).map(u32::to_le_bytes).collect();
    observed.multi_read(&probes).await?;
    println!("all tablets are served after {:.2?}", failed_at.elapsed());

    let mut after = 0.0;
    for step in 1..=SETTLING_STEPS + MEASURED_STEPS {
        let rate = counts.rate(STEP).await;
        println!("until {:.2?} later: {}", STEP * step, short(rate));
        if step > SETTLING_STEPS {
            after += rate / f64::from(MEASURED_STEPS);
        }
    }
    counts.is_over.store(true, Relaxed);
    for task in tasks {
        task.await?;
    }
    let settled = STEP * SETTLING_STEPS;
    let ratio = after / before;
    println!("from {settled:?} after the recovery, over the rate before the failure: {ratio:.2}");
    match (counts.failed.load(Relaxed), counts.wrong.load(Relaxed)) {
        (0, 0) => Ok(()),
        (failed, wrong) => {
            Err(format!("{failed} calls failed, {wrong} counters were wrong").into())
        }
    }
}

/// Increments one counter until the measurement is over, or a call fails.
async fn count(table: Table, key: String, counts: Arc<FailoverCounts>) {
    let mut expected = 0;
    while !counts.is_over.load(Relaxed) {
        let Ok(found) = table.increment(&key, 1).await else {
            counts.failed.fetch_add(1, Relaxed);
            return;
        };
        if found != expected + 1 {
            counts.wrong.fetch_add(1, Relaxed);
        }
        expected = found;
        counts.done.fetch_add(1, Relaxed);
    }
}
