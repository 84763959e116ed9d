//! The *ceiling*: the length that a log stays below, however much memory is free.
//!
//! The garbage limit (`garbage_limit.rs`) only starts the cleaner. Writers that outrun the cleaner could
//! still grow the log until the memory is full. So the ceiling lies some segments above that limit, and
//! `margin.rs` slows the writers as the log nears it. With a garbage limit of 50 segments, the ceiling is 74,
//! and writers are throttled from about 62 segments on.
//!
//! # Invariants
//! 1. The ceiling only stops growth. If the garbage limit suddenly falls, as after a mass expiry, the ceiling
//!    follows the log down as the cleaner shrinks it. So writers are not throttled for garbage that they did
//!    not make.
//! 2. The ceiling is lifted once the cleaner has emptied no segment for [`STALL_TIMEOUT`] while writers were
//!    throttled, whatever the cause. Otherwise writers would stop although memory is free.

use std::time::Duration;

use ramkeep_wire::Micros;

/// The distance from the garbage limit to the ceiling, in segments. It leaves space for the heads, and for
/// emptied sources that wait for a digest. A long log gets `1 / SPARE_DIVISOR` of its limit, if that is more.
const SPARE_SEGMENTS: usize = 24;
const SPARE_DIVISOR: usize = 12;
/// The cleaner counts as stalled if it has emptied no segment for this long while writers were throttled.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct LogCeiling {
    /// The ceiling in segments. `None` while the log has no ceiling.
    pub(super) segments: Option<usize>,
    /// The target of the margin to the ceiling, in segments.
    pub(super) spare: usize,
    /// The cleaner's total of emptied bytes, and the time from which a stall is measured: the cleaner's last
    /// progress, or the last moment at which the ceiling throttled no writer.
    progress: (u64, Micros),
}

impl LogCeiling {
    /// Sets the ceiling of a log with `length` segments. `limit` is the garbage limit in segments, if one
    /// applies. `emptied` is the total bytes of all sources that the cleaner has emptied.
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

    /// Runs one update a second, each with the log's length, the garbage limit and the emptied bytes. Returns
    /// the ceiling after each update.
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
