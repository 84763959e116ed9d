//! The clock that `TIME` shows.
//!
//! # Invariants
//! 1. Each reading is later than the one before, unless the wall clock is set back by more than
//!    [`MAX_LEAD_MICROS`]. So a script can use the time as a unique name for an entry.

use std::cell::Cell;

/// How far the readings may run ahead of the wall clock. The lead must stay small, because keys expire by the
/// wall clock.
const MAX_LEAD_MICROS: i64 = 1_000_000;

/// A strictly increasing clock. It stores its latest reading.
#[derive(Debug, Default)]
pub(super) struct RisingClock(Cell<i64>);

impl RisingClock {
    /// The reading for this time of the wall clock. Both are microseconds since 1970.
    pub(super) fn read(&self, wall: i64) -> i64 {
        let next = wall.max(self.0.get() + 1);
        self.0.set(if next - wall > MAX_LEAD_MICROS { wall } else { next });
        self.0.get()
    }
}

#[cfg(test)]
#[test]
fn readings_rise_unless_the_wall_clock_is_set_far_back() {
    let clock = RisingClock::default();
    let readings = [7, 7, 5, 5_000_000, 20].map(|wall| clock.read(wall));
    assert_eq!(readings, [7, 8, 9, 5_000_000, 20]);
}
