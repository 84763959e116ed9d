//! The client: one thread, as many tasks as commands are to be outstanding, the same for both
//! systems.
//!
//! # Invariants
//! 1. Every worker has one command outstanding, from the warm-up to the end.
//! 2. A command counts when it ends between the end of the warm-up and the end of the run; its
//!    latency is from before its request was made until its answer was checked.
//! 3. A run ends at its time, or when a command takes longer than [`SILENCE`]; a command that fails
//!    spoils it.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use ramkeep_benches::{BenchResult, System};
use ramkeep_cluster::cpu_time;
use ramkeep_wire::coordinator::GroupCounters;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};

/// A system that does not answer within this time has failed.
const SILENCE: Duration = Duration::from_secs(10);
/// The warm-up lasts a measurement's duration divided by this number.
const WARM_UP: u32 = 4;
/// Latencies above this count as this. Nanoseconds.
const HIGHEST: u64 = 60_000_000_000;

/// Issues commands, one at a time.
pub(crate) trait CommandIssuer: Send {
    /// One command, with its answer checked.
    fn command(&mut self) -> Pin<Box<dyn Future<Output = BenchResult<()>> + Send + '_>>;
}

/// Sixteen bytes that are unique in this run.
pub(crate) fn fresh_bytes() -> [u8; 16] {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    u128::from(NEXT.fetch_add(1, Ordering::Relaxed)).to_le_bytes()
}

/// Makes a worker that uses a connection together with others.
pub(crate) type NewWorker = Box<dyn Fn() -> Box<dyn CommandIssuer>>;

/// A group of processes that decide commands, and sync each to disk.
pub(crate) trait ConsensusGroup: System<Connection = NewWorker> {
    /// What the leader's log has cost so far, if the system counts that.
    fn syncs(&self) -> BenchResult<Option<Syncs>> {
        Ok(None)
    }

    /// What each coordinator of Ramkeep has counted so far.
    fn counters(&self) -> BenchResult<Vec<GroupCounters>> {
        Ok(Vec::new())
    }
}

/// What a leader's log has cost since it started, by its own count.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Syncs {
    /// Syncs of the log.
    pub(crate) count: f64,
    /// Seconds spent in them.
    pub(crate) seconds: f64,
}

/// One measurement.
#[derive(Clone, Debug)]
pub(crate) struct CommandSample {
    /// The system's name.
    pub(crate) system: &'static str,
    /// Commands outstanding.
    pub(crate) outstanding: u16,
    /// Commands that completed.
    pub(crate) commands: u64,
    /// The duration of the measurement.
    pub(crate) elapsed: Duration,
    /// Percentiles 50 and 99 of the latency, in nanoseconds.
    pub(crate) percentiles: [u64; 2],
    /// Processor time of this process meanwhile.
    pub(crate) client_cpu: Duration,
    /// Processor time of the servers meanwhile.
    pub(crate) server_cpu: Duration,
    /// Syncs of the leader's log meanwhile, if the system counts them.
    pub(crate) syncs: Option<Syncs>,
}

/// Measures a group with this many commands outstanding, over connections of this measurement's
/// own.
pub(crate) fn measure(
    runtime: &Runtime,
    group: &(dyn ConsensusGroup + '_),
    outstanding: u16,
    connections: u16,
    length: Duration,
) -> BenchResult<CommandSample> {
    let connections: BenchResult<Vec<NewWorker>> =
        (0..connections).map(|_| group.connect()).collect();
    let connections = connections?;
    let shared = connections.iter().cycle().take(outstanding.into());
    let workers = shared.map(|new_worker| new_worker()).collect();
    let own = [std::process::id()];
    let servers = group.pids();
    let used = || Ok((cpu_time(&own)?, cpu_time(&servers)?, group.syncs()?));
    let (latency, [before, after]) = runtime.block_on(drive(workers, length, used))?;
    Ok(CommandSample {
        system: group.name(),
        outstanding,
        commands: latency.len(),
        elapsed: length,
        percentiles: [50.0, 99.0].map(|p| latency.value_at_percentile(p)),
        client_cpu: after.0.saturating_sub(before.0),
        server_cpu: after.1.saturating_sub(before.1),
        syncs: before.2.zip(after.2).map(|(before, after)| Syncs {
            count: after.count - before.count,
            seconds: after.seconds - before.seconds,
        }),
    })
}

/// Drives the workers for the length of a run. Returns the latencies, and what `look` saw when the
/// counted part began and when it ended.
async fn drive<T>(
    workers: Vec<Box<dyn CommandIssuer>>,
    length: Duration,
    look: impl Fn() -> BenchResult<T>,
) -> BenchResult<(Histogram<u64>, [T; 2])> {
    let begin = Instant::now() + length / WARM_UP;
    let end = begin + length;
    let latency = Arc::new(Mutex::new(Histogram::new_with_bounds(1, HIGHEST, 3)?));
    let mut tasks = JoinSet::new();
    for worker in workers {
        tasks.spawn(work(worker, begin, end, latency.clone()));
    }
    sleep_until(begin).await;
    let before = look()?;
    sleep_until(end).await;
    let after = look()?;
    while let Some(done) = timeout_at(end + SILENCE, tasks.join_next())
        .await
        .map_err(|_| "the system stopped answering")?
    {
        done??;
    }
    let latency = latency.lock().clone();
    Ok((latency, [before, after]))
}

async fn work(
    mut worker: Box<dyn CommandIssuer>,
    begin: Instant,
    end: Instant,
    latency: Arc<Mutex<Histogram<u64>>>,
) -> BenchResult<()> {
    let mut start = Instant::now();
    while start < end {
        worker.command().await?;
        let now = Instant::now();
        if (begin..end).contains(&now) {
            let took = (now - start).as_nanos() as u64;
            latency.lock().saturating_record(took.max(1));
        }
        start = now;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Sleeper {
        left: u32,
    }

    impl CommandIssuer for Sleeper {
        fn command(&mut self) -> Pin<Box<dyn Future<Output = BenchResult<()>> + Send + '_>> {
            Box::pin(async {
                self.left = self.left.checked_sub(1).ok_or("worn out")?;
                tokio::time::sleep(Duration::from_millis(10)).await;
                Ok(())
            })
        }
    }

    fn run(left: u32) -> BenchResult<(Histogram<u64>, [u32; 2])> {
        let length = Duration::from_millis(500);
        let calls = std::cell::Cell::new(0);
        let edge = || {
            calls.set(calls.get() + 1);
            Ok(calls.get())
        };
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap()
            .block_on(drive(
                vec![Box::new(Sleeper { left }), Box::new(Sleeper { left })],
                length,
                edge,
            ))
    }

    #[test]
    fn only_what_ends_after_the_warm_up_and_before_the_end_counts() {
        let (latency, edges) = run(1_000).unwrap();
        // Two workers, a command each 10 ms, 500 ms; give or take the edges.
        assert!((96..=102).contains(&latency.len()), "{}", latency.len());
        assert!(latency.value_at_quantile(0.5) >= 9_900_000);
        assert_eq!(edges, [1, 2]);
    }

    #[test]
    fn a_command_that_fails_ends_the_run() {
        let error = run(20).unwrap_err().to_string();
        assert_eq!(error, "worn out");
    }
}
