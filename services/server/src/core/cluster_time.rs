//! The time by which a master sets deadlines and expires objects (rule `ignore-wrong-clock`).
//!
//! A wall clock that jumps two hours ahead would expire objects within milliseconds, long before the leader
//! could notice. So the master compares each reading of its wall clock with the *cluster's time*. That time
//! is the monotonic clock plus an offset, the *origin*, which the leader sets in its checkups. If the two
//! differ by more than a second, the master uses the cluster's time:
//!
//! ```text
//!  cluster's time   wall clock   the master uses
//!  12:00:00.0       12:00:00.2   12:00:00.2        the wall clock, which NTP keeps more exact
//!  12:00:00.0       14:00:00.0   12:00:00.0        the cluster's time
//! ```

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use ramkeep_wire::checkup::{CLOCK_TOLERANCE, ClockReading};
use ramkeep_wire::{Micros, WallTime};

/// The origin before the first checkup.
const UNSET: i64 = i64::MIN;

/// A server's estimate of the time that most servers show.
#[derive(Debug)]
pub struct ClusterTime {
    origin_us: AtomicI64,
    /// How far the objects' time is ahead of the clocks. Only the test kit sets it.
    advance_us: AtomicU64,
}

impl Default for ClusterTime {
    fn default() -> Self {
        Self { origin_us: AtomicI64::new(UNSET), advance_us: AtomicU64::new(0) }
    }
}

impl ClusterTime {
    /// The reading `wall` of the wall clock at `now`, or the cluster's time if that clock is wrong.
    #[must_use]
    #[inline]
    pub fn correct(&self, now: Micros, wall: WallTime) -> WallTime {
        let origin_us = self.origin_us.load(Ordering::Relaxed);
        let expected = now.0.saturating_add_signed(origin_us);
        let is_close = u128::from(wall.0.abs_diff(expected)) <= CLOCK_TOLERANCE.as_micros();
        planted::hook!(TRUST_WALL_CLOCK => return wall);
        let time = if is_close || origin_us == UNSET { wall.0 } else { expected };
        WallTime(time.saturating_add(self.advance_us.load(Ordering::Relaxed)))
    }

    /// Lets objects expire as if the clocks were `advance` ahead.
    pub fn set_advance(&self, advance: Duration) {
        self.advance_us
            .store(advance.as_micros().try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Takes the origin of a checkup, and returns the answer. The first origin is this machine's own.
    pub(super) fn set(&self, now: Micros, wall: WallTime, origin_us: Option<i64>) -> ClockReading {
        let known = Some(self.origin_us.load(Ordering::Relaxed)).filter(|known| *known != UNSET);
        let origin_us = origin_us.or(known).unwrap_or(wall.0.wrapping_sub(now.0).cast_signed());
        let seconds = origin_us.saturating_sub(known.unwrap_or(origin_us)) / 1_000_000;
        if seconds.unsigned_abs() > CLOCK_TOLERANCE.as_secs() {
            tracing::warn!(seconds, "the time by which this server expires objects has jumped");
        }
        self.origin_us.store(origin_us, Ordering::Relaxed);
        ClockReading { now, wall_us: wall.0, origin_us }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000_000;

    #[test]
    fn a_jump_of_the_wall_clock_counts_only_when_the_leader_confirms_it() {
        let time = ClusterTime::default();
        let at_9 = |wall| time.correct(Micros(9), WallTime(wall)).0;
        assert_eq!(at_9(14 * HOUR), 14 * HOUR);
        time.set(Micros(0), WallTime(12 * HOUR), None);
        assert_eq!(at_9(12 * HOUR + 200_000), 12 * HOUR + 200_000);
        assert_eq!([10 * HOUR, 14 * HOUR].map(at_9), [12 * HOUR + 9; 2]);
        time.set(Micros(5), WallTime(14 * HOUR), None);
        assert_eq!(at_9(14 * HOUR), 12 * HOUR + 9);
        time.set(Micros(5), WallTime(14 * HOUR), Some(14 * HOUR as i64));
        assert_eq!(at_9(14 * HOUR), 14 * HOUR);
    }
}
