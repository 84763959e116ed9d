//! Keeps as many batches of writes in flight as fill the link, for `load` and `snapshot restore`.
//!
//! # Invariants
//! 1. Results come in the order in which their batches began. The writes run in any order.

use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesOrdered;
use ramkeep_wire::TransferPace;
use ramkeep_wire::limits::MAX_ITEMS;

/// The bytes after which the largest batch is full.
const MAX_BATCH: usize = 1 << 20;
/// The bytes of the largest window.
const MAX_WINDOW: usize = 16 << 20;
/// The objects of a batch that has the window to itself.
const MAX_LONE_OBJECTS: usize = 4 * MAX_ITEMS;
/// About so many bytes travel with each key and value.
const OBJECT_OVERHEAD: usize = 48;
/// A write goes to the master, and from there to the backups.
const ROUND_TRIPS: u32 = 2;
/// The first batches go one by one, and so measure the link without a queue.
const FIRST_BATCHES: u64 = 4;
/// The mean time follows about so many batches.
const SMOOTHING: u32 = 8;
/// Quicker batches are not spread, because the timer counts whole milliseconds.
const SPREAD_FROM: Duration = Duration::from_millis(16);
/// The longest pause between the starts of two batches.
const MAX_SPACING: Duration = Duration::from_millis(20);

/// How much a batch holds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BatchSize {
    objects: usize,
    bytes: usize,
}

impl BatchSize {
    /// Counts an object whose key and value have so many bytes.
    pub(crate) fn add(&mut self, bytes: usize) {
        self.objects += 1;
        self.bytes += bytes + OBJECT_OVERHEAD;
    }
}

struct EndedBatch<T> {
    result: T,
    bytes: usize,
    /// The bytes in flight when it began.
    in_flight: usize,
    elapsed: Duration,
}

/// The batches in flight. They advance only while the caller awaits [`WritePipeline::next`].
pub(crate) struct WritePipeline<'a, T> {
    batches: FuturesOrdered<LocalBoxFuture<'a, EndedBatch<T>>>,
    pace: TransferPace,
    in_flight: usize,
    ended: u64,
    /// The mean time of recent batches.
    usual: Duration,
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
            usual: Duration::ZERO,
            next_start: Instant::now(),
        }
    }

    /// Whether a batch of this size should take no more objects.
    pub(crate) fn fills_batch(&self, size: BatchSize) -> bool {
        size.objects >= MAX_ITEMS || size.bytes >= self.pace.piece()
    }

    /// The same for a batch that begins only when all others have ended.
    pub(crate) fn fills_window(&self, size: BatchSize) -> bool {
        size.objects >= MAX_LONE_OBJECTS || size.bytes >= self.pace.limit()
    }

    /// Whether another batch may begin.
    pub(crate) fn has_room(&self) -> bool {
        self.is_empty() || (self.ended >= FIRST_BATCHES && self.in_flight < self.pace.limit())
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
            EndedBatch { result, bytes, in_flight, elapsed: start.elapsed() }
        }));
    }

    /// When the next batch starts. The batches of a window are spread over their time in flight.
    /// Batches that start together also end together, and the link idles in between.
    fn schedule(&mut self, bytes: usize) -> Instant {
        let due = self.next_start.max(Instant::now());
        if !self.pace.is_near() && self.usual >= SPREAD_FROM {
            let share = bytes as f64 / self.pace.limit().max(bytes) as f64;
            self.next_start = due + self.usual.mul_f64(share).min(MAX_SPACING);
        }
        due
    }

    /// The result of the oldest batch, or `None` if no batch is in flight. It is cancel safe.
    pub(crate) async fn next(&mut self) -> Option<T> {
        let batch = self.batches.next().await?;
        self.ended += 1;
        self.in_flight -= batch.bytes;
        self.usual = match self.ended <= FIRST_BATCHES {
            true => batch.elapsed,
            // One wait for a recovery must not slow the batches after it.
            false => (self.usual * (SMOOTHING - 1) + batch.elapsed.min(2 * self.usual)) / SMOOTHING,
        };
        self.pace.answered(batch.bytes, batch.in_flight, batch.elapsed);
        Some(batch.result)
    }
}
