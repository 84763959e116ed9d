//! Divides bulk work into slices, with pauses in which clients are served (`docs/design/latency.md`).
//!
//! # Invariants
//! 1. A whole slice follows each pause, so the work advances under any load.

use std::time::Duration;

use ramkeep_wire::Micros;

/// The time for which bulk work runs while clients send requests.
pub const SLICE: Duration = Duration::from_micros(100);
/// The pause after a slice. Other threads and processes need the core too, so a yield is not enough.
const PAUSE: Duration = Duration::from_micros(500);

/// The slices of one scan, transfer or background thread.
#[derive(Clone, Copy, Debug, Default)]
pub struct SlicePace {
    spent: Duration,
    paused_until: Micros,
}

impl SlicePace {
    /// Records a step that has taken `spent` until `now`. Returns the end of the pause, if one begins.
    pub fn charge(&mut self, now: Micros, spent: Duration, gives_way: bool) -> Option<Micros> {
        self.spent += spent;
        if self.spent < SLICE {
            return None;
        }
        self.spent = Duration::ZERO;
        if gives_way {
            self.paused_until = now + PAUSE;
        }
        gives_way.then_some(self.paused_until)
    }

    /// Whether the next step must wait.
    #[must_use]
    #[inline]
    pub fn is_paused(&self, now: Micros) -> bool {
        now < self.paused_until
    }
}

#[cfg(test)]
#[test]
fn work_pauses_after_each_whole_slice_and_only_while_it_gives_way() {
    let mut pace = SlicePace::default();
    let mut now = Micros(0);
    for _ in 0..3 {
        assert_eq!(pace.charge(now, SLICE * 9, false), None);
        assert_eq!(pace.charge(now, SLICE / 2, true), None);
        assert!(!pace.is_paused(now));
        assert_eq!(pace.charge(now, SLICE / 2, true), Some(now + PAUSE));
        assert!(pace.is_paused(now));
        now = now + PAUSE;
    }
}
