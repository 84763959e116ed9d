//! The rule of the pace: how hard the cleaner works, and how much writers wait, for the distance between a log
//! and its limit.
//!
//! That distance is the *margin*. Say that the cleaner aims at a margin of 8 MiB:
//!
//! ```text
//!  margin, MiB                  8     7     6     4     3     2     1    0.1
//!  the cleaner's share          -   1/4   1/2   all   all   all   all   all
//!  writers' limit, MiB/s        -     -     -     -    48    16   5.3   0.4
//! ```
//!
//! Nothing measures the rate of writes, the cost of cleaning or the disks. Each of them shrinks the margin, until
//! the cleaner frees as much as clients write. The margin then stays, and so does the pace.

use std::time::Duration;

use crate::share::Share;

/// Writers may use up a small margin in this time, which is longer than a slow sync. As the margin shrinks, so does
/// their rate. So they slow down evenly, instead of running into the limit and stopping there.
const HORIZON: Duration = Duration::from_millis(250);
/// The writers' rate stops falling at this fraction of the margin at which they begin to wait.
const MIN_MARGIN_DIVISOR: u64 = 64;

/// The bytes by which a log can still grow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Margin {
    pub(super) bytes: u64,
    /// The margin that the cleaner aims at.
    pub(super) target: u64,
}

impl Margin {
    pub(super) const UNLIMITED: Self = Self { bytes: u64::MAX, target: 0 };

    /// Whether the cleaner needs a whole thread, and writers are limited.
    pub(super) fn is_short(self) -> bool {
        self.bytes < self.target / 2
    }

    /// The least share of its thread that the cleaner needs.
    pub(super) fn share(self) -> Share {
        Share::at_least(self.target.saturating_sub(self.bytes), self.target / 2)
    }

    /// The time that the writers must take for `written` bytes.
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
