//! Keeps as many batches of writes in flight as fill the link, for `load` and `snapshot restore`.
//!
//! One batch at a time leaves a long link idle, and too many wait in a queue while their deadlines run.
//! `TransferPace` derives a *window* of bytes from the latencies. With a window of 4 MiB, batches of
//! 1 MiB and a latency of 40 ms, a batch starts every 10 ms:
//!
//! ```text
//!  ms   0    10   20   30   40   50   60   70
//!       |-------------------|--------------
//!            |-------------------|---------
//!                 |-------------------|----
//!                      |-------------------|
//! ```
//!
//! # Invariants
//! 1. Results come in the order in which their batches began. The writes run in any order.

use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesOrdered;
use ramkeep_wire::TransferPace;
use ramkeep_wire::limits::MAX_ITEMS;

/// Maximum size of a batch, in bytes. The last object may exceed it.
const MAX_BATCH: usize = 1 << 20;
/// Maximum size of the window, in bytes.
const MAX_WINDOW: usize = 16 << 20;
/// Maximum number of objects in a batch that is alone in the window.
const MAX_WINDOW_OBJECTS: usize = 4 * MAX_ITEMS;
/// Approximate protocol overhead per object, in bytes.
const OBJECT_OVERHEAD: usize = 48;
/// Round trips per write: one to the master, and one from there to the backups.
const ROUND_TRIPS: u32 = 2;
/// Number of initial batches that are sent one at a time, to measure the link without queueing.
const PROBE_BATCHES: u64 = 4;
/// Approximate number of batches in the moving average of the latency.
const SMOOTHING: u32 = 8;
/// Minimum latency at which batches are paced, because the timer counts whole milliseconds.
const PACING_THRESHOLD: Duration = Duration::from_millis(16);
/// Maximum delay between the starts of two batches.
const MAX_SPACING: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BatchSize {
    objects: usize,
    bytes: usize,
}

impl BatchSize {
    /// Adds an object whose key and value total `bytes`.
    pub(crate) fn add(&mut self, bytes: usize) {
        self.objects += 1;
        self.bytes += bytes + OBJECT_OVERHEAD;
    }
}

struct CompletedBatch<T> {
    result: T,
    bytes: usize,
    /// The bytes in flight when it began.
    in_flight: usize,
    elapsed: Duration,
}

/// The batches in flight. They advance only while the caller awaits [`WritePipeline::next`].
pub(crate) struct WritePipeline<'a, T> {
    batches: FuturesOrdered<LocalBoxFuture<'a, CompletedBatch<T>>>,
    pace: TransferPace,
    in_flight: usize,
    ended: u64,
    /// The moving average of the batches' latency.
    mean_latency: Duration,
    next_start: Instant,
}

impl<'a, T: 'a> WritePipeline<'a, T> {
    pub(crate) fn new() -> Self {
        let pace = TransferPace::new(MAX_BATCH, MAX_WINDOW, ROUND_TRIPS);
        Self {
            batches: FuturesOrdered::new(),
            pace,
            in_flight: 0,
            ended: 0,
            mean_latency: Duration::ZERO,
            next_start: Instant::now(),
        }
    }

    /// Whether a batch of this size should take no more objects.
    pub(crate) fn fills_batch(&self, size: BatchSize) -> bool {
        size.objects >= MAX_ITEMS || size.bytes >= self.pace.piece()
    }

    /// Whether a batch that starts only after all others have completed is full.
    pub(crate) fn fills_window(&self, size: BatchSize) -> bool {
        size.objects >= MAX_WINDOW_OBJECTS || size.bytes >= self.pace.limit()
    }

    /// Whether another batch may begin.
    pub(crate) fn has_capacity(&self) -> bool {
        self.is_empty() || (self.ended >= PROBE_BATCHES && self.in_flight < self.pace.limit())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// The numbers of the batches in flight. The next batch gets the number at the end.
    pub(crate) fn numbers(&self) -> std::ops::Range<u64> {
        self.ended..self.ended + self.batches.len() as u64
    }

    pub(crate) fn begin(&mut self, size: BatchSize, write: impl Future<Output = T> + 'a) {
        let bytes = size.bytes;
        self.in_flight += bytes;
        let in_flight = self.in_flight;
        let due = self.schedule(bytes);
        self.batches.push_back(Box::pin(async move {
            if due > Instant::now() {
                tokio::time::sleep_until(due.into()).await;
            }
            let start = Instant::now();
            let result = write.await;
            CompletedBatch { result, bytes, in_flight, elapsed: start.elapsed() }
        }));
    }

    /// Returns the start time of the next batch. The batches of a window are paced over their
    /// latency, because a burst also completes together and leaves the link idle.
    fn schedule(&mut self, bytes: usize) -> Instant {
        let due = self.next_start.max(Instant::now());
        if !self.pace.is_near() && self.mean_latency >= PACING_THRESHOLD {
            let share = bytes as f64 / self.pace.limit().max(bytes) as f64;
            self.next_start = due + self.mean_latency.mul_f64(share).min(MAX_SPACING);
        }
        due
    }

    /// The result of the oldest batch, or `None` if no batch is in flight. It is cancel safe.
    pub(crate) async fn next(&mut self) -> Option<T> {
        let batch = self.batches.next().await?;
        self.ended += 1;
        self.in_flight -= batch.bytes;
        self.mean_latency = match self.ended <= PROBE_BATCHES {
            true => batch.elapsed,
            // One wait for a recovery must not slow the batches after it.
            false => {
                (self.mean_latency * (SMOOTHING - 1) + batch.elapsed.min(2 * self.mean_latency))
                    / SMOOTHING
            }
        };
        self.pace.answered(batch.bytes, batch.in_flight, batch.elapsed);
        Some(batch.result)
    }
}
