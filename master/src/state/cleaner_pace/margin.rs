//! Turns a margin into the cleaner's share of time and the writers' rate.
//!
//! The *margin* is the number of bytes by which a log can still grow, and the cleaner tries to keep it at a
//! *target*. As the margin falls, the cleaner's share grows in steps of the form 1/n, and is its whole thread
//! below three quarters of the target. Below half of the target, the margin is *short*, and the writers are
//! throttled too. Say that the target is 8 MiB:
//!
//! ```text
//!  margin, MiB                  8     7     6     5     4     3     2     1    0.1
//!  the cleaner's share          -   1/4   1/2   all   all   all   all   all   all
//!  writers' limit, MiB/s        -     -     -     -     -    48    16   5.3   0.4
//! ```
//!
//! This is a feedback loop, which needs no measurement of the write rate, the cost of cleaning or the speed
//! of the disks. Whatever makes the cleaner fall behind shrinks the margin. The cleaner then speeds up and
//! the writers slow down, until the cleaner frees as much as clients write.

use std::time::Duration;

use crate::share::Share;

/// With a very short margin, the writers' rate is about the margin divided by this time, which is longer than
/// a slow disk sync. The rate falls with the margin, so writers slow down gradually instead of hitting the
/// limit and stopping.
const HORIZON: Duration = Duration::from_millis(250);
/// The writers' rate has a minimum. It is reached at `1 / MIN_MARGIN_DIVISOR` of the margin at which the
/// throttle begins.
const MIN_MARGIN_DIVISOR: u64 = 64;
/// A recovery leaves the writers `1 / LAST_MARGIN_DIVISOR` of the margin at which the throttle begins.
const LAST_MARGIN_DIVISOR: u64 = 16;

/// The bytes by which a log can still grow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Margin {
    pub(super) bytes: u64,
    /// The margin that the cleaner aims at.
    pub(super) target: u64,
}

impl Margin {
    pub(super) const UNLIMITED: Self = Self { bytes: u64::MAX, target: 0 };

    /// Whether writers are limited.
    pub(super) fn is_short(self) -> bool {
        self.bytes < self.target / 2
    }

    /// Whether recoveries are limited too.
    pub(crate) fn is_nearly_used_up(self) -> bool {
        self.bytes < self.target / 2 / LAST_MARGIN_DIVISOR
    }

    /// The minimum share of its thread's time that the cleaner needs: the bytes missing from the target,
    /// divided by half of the target. It is rounded up to a share of the form 1/n.
    pub(super) fn share(self) -> Share {
        Share::at_least(self.target.saturating_sub(self.bytes), self.target / 2)
    }

    /// The time that the writers must take for `written` bytes:
    /// `HORIZON * (written / margin - written / half)`, where `half` is half of the target. The second term
    /// makes the time start from zero when the margin becomes short.
    pub(super) fn time_for(self, written: u64) -> Duration {
        if !self.is_short() {
            return Duration::ZERO;
        }
        let half = self.target / 2;
        let margin = self.bytes.max(half.div_ceil(MIN_MARGIN_DIVISOR));
        let horizons = written as f64 / margin as f64 - written as f64 / half as f64;
        HORIZON.mul_f64(horizons)
    }
}

#[cfg(test)]
#[test]
fn the_cleaner_speeds_up_first_and_then_the_writers_slow_down() {
    const MIB: u64 = 1 << 20;
    let margins = [8, 7, 6, 4, 3, 2, 1, 0].map(|mib| Margin { bytes: mib * MIB, target: 8 * MIB });
    let quarter = Share::at_least(1, 4);
    assert_eq!(
        margins.map(Margin::share)[..5],
        [Share::NONE, quarter, Share::HALF, Share::ALL, Share::ALL]
    );
    let millis_per_mib = margins.map(|margin| margin.time_for(MIB).as_millis());
    assert_eq!(millis_per_mib, [0, 0, 0, 0, 20, 62, 187, 3_937]);
}
