//! The length beyond which a log makes its writers wait for the cleaner.
//!
//! Writers assist the cleaner, but only a little at a time, and not while another thread cleans. So hundreds
//! of writers of large values outrun it. Their connections then pause, before they read the next request.
//!
//! # Invariants
//! 1. The ceiling stops growth. It never asks a log to shrink, so writers do not pay for a mass expiry.
//! 2. There is no ceiling while the cleaner frees nothing, whatever holds it up.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ramkeep_wire::Micros;

/// The segments by which a log may exceed the limit at which writers assist. They cover the heads, and the
/// cleaned segments that wait for a digest.
const SPARE_SEGMENTS: usize = 16;
/// A cleaner that has freed nothing for this long is held up.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct LogCeiling {
    /// The most segments, once they are known.
    segments: Option<usize>,
    /// The bytes that the cleaner had emptied when the log went above the ceiling or it last made progress.
    progress: (u64, Micros),
    /// Whether the log is above the ceiling. Connections read it without the writer's lock.
    is_exceeded: Arc<AtomicBool>,
}

impl LogCeiling {
    pub(crate) fn new(is_exceeded: Arc<AtomicBool>) -> Self {
        Self { is_exceeded, ..Self::default() }
    }

    /// Sets the ceiling of a log with `length` segments. Writers assist beyond `limit`, if there is one. The
    /// cleaner has `emptied` so many bytes in all.
    pub(super) fn update(
        &mut self,
        now: Micros,
        length: usize,
        limit: Option<usize>,
        emptied: u64,
    ) {
        let is_above = limit.is_some_and(|limit| length > limit + SPARE_SEGMENTS);
        if !is_above || emptied != self.progress.0 {
            self.progress = (emptied, now);
        }
        let longest = self.segments.unwrap_or(usize::MAX).min(length + SPARE_SEGMENTS);
        let limit = limit.filter(|_| now.since(self.progress.1) < STALL_TIMEOUT);
        self.segments = limit.map(|limit| longest.max(limit + SPARE_SEGMENTS));
        self.review(length);
    }

    /// Takes the log's new length.
    #[inline]
    pub(crate) fn review(&self, length: usize) {
        let is_exceeded = self.segments.is_some_and(|segments| length > segments);
        // A store would take the cache line from all workers.
        if self.is_exceeded.load(Ordering::Relaxed) != is_exceeded {
            self.is_exceeded.store(is_exceeded, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether writers wait after each of these seconds: the log's length, the limit and the emptied bytes.
    fn waits<const N: usize>(seconds: [(usize, Option<usize>, u64); N]) -> [bool; N] {
        let mut ceiling = LogCeiling::default();
        let mut now = Micros(0);
        seconds.map(|(length, limit, emptied)| {
            now = now + Duration::from_secs(1);
            ceiling.update(now, length, limit, emptied);
            ceiling.is_exceeded.load(Ordering::Relaxed)
        })
    }

    #[test]
    fn writers_wait_while_the_log_grows_beyond_its_limit() {
        let limit = Some(50);
        let seconds =
            [(10, limit, 0), (66, limit, 1), (67, limit, 2), (90, limit, 3), (60, limit, 4)];
        assert_eq!(waits(seconds), [false, false, true, true, false]);
    }

    #[test]
    fn writers_do_not_wait_for_a_log_whose_data_has_died() {
        let seconds =
            [(900, Some(1_000), 0), (900, Some(50), 1), (500, Some(50), 2), (520, Some(50), 3)];
        assert_eq!(waits(seconds), [false, false, false, true]);
    }

    #[test]
    fn writers_do_not_wait_for_a_cleaner_that_is_held_up_or_has_no_limit() {
        let limit = Some(50);
        let seconds =
            [(10, limit, 0), (70, limit, 0), (70, limit, 0), (300, limit, 0), (300, limit, 1)];
        assert_eq!(waits(seconds), [false, true, false, false, false]);
        assert_eq!(waits([(10, limit, 0), (70, limit, 1), (70, None, 2)]), [false, true, false]);
    }
}
