//! The length that a log stays below, however much memory is free.
//!
//! The cleaner begins at the limit of garbage. The *ceiling* lies above that by the margin that the cleaner aims
//! at. So the pace of `margin.rs` holds between the two.
//!
//! # Invariants
//! 1. The ceiling stops growth. It never asks a log to shrink, so writers do not pay for a mass expiry.
//! 2. There is no ceiling while the cleaner frees nothing, whatever holds it up.

use std::time::Duration;

use ramkeep_wire::Micros;

/// The segments between the limit of garbage and the ceiling. They cover the heads, and the cleaned segments that wait
/// for a digest. A long log gets `1 / SPARE_DIVISOR` of its limit instead.
const SPARE_SEGMENTS: usize = 24;
const SPARE_DIVISOR: usize = 12;
/// A cleaner that has freed nothing for this long is held up.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct LogCeiling {
    /// The most segments, while there is a ceiling.
    pub(super) segments: Option<usize>,
    /// The segments below the ceiling that the cleaner tries to keep unused.
    pub(super) spare: usize,
    /// The bytes that the cleaner had emptied when writers began to wait, or when it last made progress.
    progress: (u64, Micros),
}

impl LogCeiling {
    /// Sets the ceiling of a log with `length` segments. `limit` is its limit of garbage, if it has one. The
    /// cleaner has `emptied` so many bytes in all.
    pub(super) fn update(
        &mut self,
        now: Micros,
        length: usize,
        limit: Option<usize>,
        emptied: u64,
    ) {
        self.spare = SPARE_SEGMENTS.max(limit.unwrap_or(0) / SPARE_DIVISOR);
        let is_above = limit.is_some_and(|limit| length > limit + self.spare / 2);
        if !is_above || emptied != self.progress.0 {
            self.progress = (emptied, now);
        }
        let longest = self.segments.unwrap_or(usize::MAX).min(length + self.spare);
        let limit = limit.filter(|_| now.since(self.progress.1) < STALL_TIMEOUT);
        self.segments = limit.map(|limit| longest.max(limit + self.spare));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ceiling after each of these seconds: the log's length, the limit and the emptied bytes.
    fn ceilings<const N: usize>(seconds: [(usize, Option<usize>, u64); N]) -> [Option<usize>; N] {
        let mut ceiling = LogCeiling::default();
        let mut now = Micros(0);
        seconds.map(|(length, limit, emptied)| {
            now = now + Duration::from_secs(1);
            ceiling.update(now, length, limit, emptied);
            ceiling.segments
        })
    }

    #[test]
    fn the_ceiling_does_not_follow_a_log_that_grows() {
        let limit = Some(50);
        let seconds = [(10, limit, 0), (66, limit, 1), (90, limit, 2), (60, limit, 3)];
        assert_eq!(ceilings(seconds), [Some(74); 4]);
    }

    #[test]
    fn the_ceiling_follows_a_log_down_whose_data_has_died() {
        let seconds =
            [(900, Some(1_200), 0), (900, Some(50), 1), (500, Some(50), 2), (520, Some(50), 3)];
        assert_eq!(ceilings(seconds), [1_300, 924, 524, 524].map(Some));
    }

    #[test]
    fn there_is_no_ceiling_while_the_cleaner_is_held_up_or_has_no_limit() {
        let limit = Some(50);
        let seconds =
            [(10, limit, 0), (70, limit, 0), (70, limit, 0), (300, limit, 0), (300, limit, 1)];
        assert_eq!(ceilings(seconds), [Some(74), Some(74), None, None, Some(324)]);
        assert_eq!(ceilings([(70, limit, 1), (70, None, 2)]), [Some(94), None]);
    }
}
