//! Divides bulk work into slices, with pauses in which clients are served (`docs/design/latency.md`).
//!
//! # Invariants
//! 1. A whole slice follows each pause, so the work advances under any load.
//!
//! # What a pause does
//! During the pause of a scan, the connection's other requests run. The page ends early, so that
//! sending it is short too. In a move or a snapshot, the next request waits, which also paces the
//! receiver. The threads of the cleaner and the standby sleep, unless the standby has been several
//! segments behind for a second.
//!
//! # Limits
//! - Only a server's own clients make it pause. The writes that it stores for other masters do not.
//! - A long batch of one client, or a page of a range, runs until its budget of work is spent.

use std::time::Duration;

use ramkeep_master::core::Pause;
use ramkeep_wire::Micros;

/// The time for which bulk work runs while clients send requests.
pub const SLICE: Duration = Duration::from_micros(100);
/// The pause after a slice. Other threads and processes need the core too, so a yield is not enough.
const SHORT_PAUSE: Duration = Duration::from_micros(500);
/// A long pause takes this many times as long as its slice, whose last step may have overrun it. The
/// slice also makes work for backups, a standby or the target of a move, which its time does not show.
const LONG_PAUSE_FACTOR: u32 = 20;
/// A slice that has lost its core must not stop the work for long.
const MAX_PAUSE: Duration = Duration::from_millis(5);

/// The slices of one scan, transfer or background thread.
#[derive(Clone, Copy, Debug, Default)]
pub struct SlicePace {
    spent: Duration,
    paused_until: Micros,
}

impl SlicePace {
    /// Records a step that has taken `spent` until `now`. Returns the end of the pause, if one begins.
    pub fn charge(&mut self, now: Micros, spent: Duration, pause: Pause) -> Option<Micros> {
        self.spent += spent;
        if self.spent < SLICE {
            return None;
        }
        let slice = std::mem::take(&mut self.spent);
        let length = match pause {
            Pause::None => return None,
            Pause::Short => SHORT_PAUSE,
            Pause::Long => (slice * LONG_PAUSE_FACTOR).min(MAX_PAUSE),
        };
        self.paused_until = now + length;
        Some(self.paused_until)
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
        assert_eq!(pace.charge(now, SLICE * 9, Pause::None), None);
        assert_eq!(pace.charge(now, SLICE / 2, Pause::Short), None);
        assert!(!pace.is_paused(now));
        assert_eq!(pace.charge(now, SLICE / 2, Pause::Short), Some(now + SHORT_PAUSE));
        assert!(pace.is_paused(now));
        now = now + SHORT_PAUSE;
    }
    assert_eq!(pace.charge(now, SLICE, Pause::Long), Some(now + SLICE * LONG_PAUSE_FACTOR));
    assert_eq!(pace.charge(now, SLICE * 1000, Pause::Long), Some(now + MAX_PAUSE));
}
