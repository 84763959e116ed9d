//! The thread of a server's cleaner.

use std::time::Duration;

use ramkeep_master::share::SlicePace;
use ramkeep_master::store::Cleaned;
use ramkeep_server::core::DataPlane;
use ramkeep_wire::Micros;

use crate::connections::OutboundCarrier;

/// What one step takes in a thread that keeps to its share, and how long that thread sleeps without work.
const STEP_TIME: Duration = Duration::from_micros(200);
const IDLE_SLEEP: Duration = Duration::from_millis(5);

/// How the log is cleaned.
#[derive(Debug)]
pub(super) struct Cleaning {
    /// How many segments to keep free; `None` for the default.
    pub(super) free: Option<usize>,
    pub(super) steps: usize,
    pub(super) pace: Duration,
    /// The time of the next turn; `None` while the cleaner is idle.
    pub(super) next: Option<Micros>,
    /// Set if the thread keeps to the share that its master gives it, instead of `steps` and `pace`.
    pub(super) slices: Option<SlicePace>,
}

impl Cleaning {
    /// A few steps of the cleaner.
    pub(super) fn act(&mut self, now: Micros, plane: &DataPlane<OutboundCarrier>) {
        if let Some(slices) = &mut self.slices {
            if self.next.is_none_or(|next| next <= now) {
                self.next = Some(match step(now, plane, None) {
                    Cleaned::Waits | Cleaned::Idle => now + IDLE_SLEEP,
                    Cleaned::Worked | Cleaned::Sealed => {
                        let share = plane.master().share_of_cleaning(now);
                        slices.charge(now + STEP_TIME, STEP_TIME, share).unwrap_or(now + STEP_TIME)
                    }
                });
            }
            return;
        }
        self.next = Some(now + self.pace);
        for _ in 0..self.steps {
            match step(now, plane, self.free) {
                Cleaned::Worked | Cleaned::Sealed => {}
                Cleaned::Waits => return,
                Cleaned::Idle => return self.next = None,
            }
        }
    }
}

fn step(now: Micros, plane: &DataPlane<OutboundCarrier>, free: Option<usize>) -> Cleaned {
    let cleaned = plane.master().clean(free);
    if cleaned == Cleaned::Sealed {
        plane.drive_replication(now);
    }
    cleaned
}
