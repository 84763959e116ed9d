//! Tracks the recent peak of memory demand. Releasing memory and allocating it again costs page
//! faults, so an owner keeps its peak amount for a short time.

use std::time::Duration;

/// Under writes, `1 / SPARE_DIVISOR` more segments than are needed stay resident, within these bounds.
const SPARE_DIVISOR: usize = 8;
const MIN_SPARE: usize = 12;
const MAX_SPARE: usize = 48;

/// How many segments or frames may stay resident beyond the `needed` ones while clients write. A log
/// grows and shrinks by about that much in each cycle of its cleaner, however slow the writes are.
#[must_use]
pub fn spare_under_writes(needed: usize) -> usize {
    (needed / SPARE_DIVISOR).clamp(MIN_SPARE, MAX_SPARE)
}

const PERIOD: Duration = Duration::from_secs(1);

/// The maximum of the amounts recorded in this period and in the previous one.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecentPeak {
    since: Duration,
    present: usize,
    previous: usize,
}

impl RecentPeak {
    /// Records the `amount` that is needed at the time `now`, and returns the peak.
    pub fn record(&mut self, now: Duration, amount: usize) -> usize {
        if now.saturating_sub(self.since) >= PERIOD {
            *self = Self { since: now, present: 0, previous: self.present };
        }
        self.present = self.present.max(amount);
        self.present.max(self.previous)
    }
}

#[cfg(test)]
#[test]
fn a_peak_lasts_for_one_to_two_periods() {
    let mut peak = RecentPeak::default();
    let notes = [(0, 2), (900, 9), (1_000, 3), (1_900, 4), (2_000, 1), (3_000, 1)];
    let peaks = notes.map(|(ms, amount)| peak.record(Duration::from_millis(ms), amount));
    assert_eq!(peaks, [2, 9, 9, 9, 4, 1]);
}
