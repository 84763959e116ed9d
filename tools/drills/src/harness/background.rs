//! Runs load on a separate thread and runtime, so that it does not delay the drill's measurements.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ramkeep_cluster::watch::WAIT_TIMEOUT;
use ramkeep_command_runtime::{Failure, runtime};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// Pause between two checks of the stop flag.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The flag that tells a load to stop.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stop(Arc<AtomicBool>);

impl Stop {
    pub(crate) fn set(&self) {
        self.0.store(true, Relaxed);
    }

    /// Whether the load must stop.
    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Relaxed)
    }

    /// Waits until the load must stop.
    pub(crate) async fn wait(&self) {
        while !self.is_set() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// A running load. Dropping it sets the stop flag.
#[derive(Debug)]
pub(crate) struct Background<T> {
    stop: Stop,
    end: oneshot::Receiver<Result<T, Failure>>,
}

impl<T: Send + 'static> Background<T> {
    /// Starts the load on a new thread.
    pub(crate) fn start<F>(load: impl FnOnce(Stop) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let stop = Stop::default();
        let (sender, end) = oneshot::channel();
        let until = stop.clone();
        std::thread::spawn(move || {
            // The receiver is gone if the drill has failed.
            let _ = sender.send(runtime::block_on(load(until)));
        });
        Self { stop, end }
    }

    /// Stops the load, and returns its result.
    pub(crate) async fn finish(&mut self) -> Result<T, Failure> {
        self.stop.set();
        let ended = (&mut self.end).await;
        ended.unwrap_or_else(|_| Err(Failure::new("the load of the drill ended by a panic")))
    }
}

impl<T> Drop for Background<T> {
    fn drop(&mut self) {
        self.stop.set();
    }
}

/// Counts of a repeated action.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RepeatCounts {
    pub(crate) done: u64,
    /// The part of `done` that failed.
    pub(crate) failed: u64,
    pub(crate) slowest: Duration,
}

/// Calls `once` repeatedly in `loops` concurrent loops, with a pause of `interval` after each call. The
/// argument of `once` is the number of the loop.
pub(crate) fn repeat<F>(
    loops: u32,
    interval: Duration,
    once: impl Fn(u32) -> F + Clone + Send + 'static,
) -> Background<RepeatCounts>
where
    F: Future<Output = Result<(), Failure>> + Send,
{
    Background::start(move |stop| async move {
        let mut running = JoinSet::new();
        for number in 0..loops {
            let once = once.clone();
            let stop = stop.clone();
            running.spawn(async move {
                let mut times = RepeatCounts::default();
                while !stop.is_set() {
                    let began = Instant::now();
                    if let Err(failure) = once(number).await {
                        tracing::warn!(%failure, "a background operation failed");
                        times.failed += 1;
                    }
                    times.done += 1;
                    times.slowest = times.slowest.max(began.elapsed());
                    tokio::time::sleep(interval).await;
                }
                times
            });
        }
        let all = running.join_all().await;
        Ok(all.into_iter().fold(RepeatCounts::default(), |sum, counts| RepeatCounts {
            done: sum.done + counts.done,
            failed: sum.failed + counts.failed,
            slowest: sum.slowest.max(counts.slowest),
        }))
    })
}

/// Checks `is_done` at intervals of `interval` until it holds. The error names `what`.
pub(crate) async fn until(
    what: &str,
    interval: Duration,
    is_done: impl Fn() -> bool,
) -> Result<(), Failure> {
    let began = Instant::now();
    while !is_done() {
        if began.elapsed() > WAIT_TIMEOUT {
            return Err(Failure::new(format!("waited {WAIT_TIMEOUT:?} for {what}")));
        }
        tokio::time::sleep(interval).await;
    }
    Ok(())
}
