//! The thread of a standby. It works only on its own timer, and may be very slow. So followers lag, and
//! adoptions last long enough to meet other faults.

use std::time::Duration;

use ramkeep_master::store::StandbyStep;
use ramkeep_server::core::DataPlane;
use ramkeep_wire::Micros;

use super::ServerPaces;
use crate::connections::OutboundCarrier;
use crate::rng::Rng;

/// Steps of one turn.
const STEPS: [usize; 4] = [1, 1, 3, 20];
/// Pauses after a turn of indexing, and after one of copying, in microseconds.
const FOLLOWING_DELAYS: [u64; 4] = [100, 1_000, 1_000, 30_000];
const COPYING_DELAYS: [u64; 4] = [300, 8_000, 40_000, 100_000];
/// The steps and the pause of [`ServerPaces::Steady`].
const STEADY_STEPS: usize = 20;
const STEADY_DELAY: Duration = Duration::from_millis(1);
/// The least pause while the copying waits.
const WAIT: Duration = Duration::from_millis(2);

/// The pace of one server's thread.
#[derive(Debug)]
pub(crate) struct StandingBy {
    steps: usize,
    following: Duration,
    copying: Duration,
    /// Whether the thread stalls while the master has adopted segments.
    pub(crate) stalls_copying: bool,
    /// The time of the next turn; `None` while there is no work.
    pub(super) next: Option<Micros>,
}

impl StandingBy {
    pub(super) fn new(mut rng: Rng, paces: ServerPaces) -> Self {
        let steady = Self {
            steps: STEADY_STEPS,
            following: STEADY_DELAY,
            copying: STEADY_DELAY,
            stalls_copying: false,
            next: None,
        };
        match paces {
            ServerPaces::Steady => steady,
            ServerPaces::Drawn => Self {
                steps: *rng.choose(&STEPS),
                following: Duration::from_micros(*rng.choose(&FOLLOWING_DELAYS)),
                copying: Duration::from_micros(*rng.choose(&COPYING_DELAYS)),
                ..steady
            },
        }
    }

    /// Takes a turn, if one is due.
    pub(super) fn act(&mut self, now: Micros, plane: &DataPlane<OutboundCarrier>) {
        let master = plane.master();
        let is_stalled = self.stalls_copying && master.store().tablets().is_adopting();
        if is_stalled || !master.has_standby_work() {
            return self.next = None;
        }
        if now < *self.next.get_or_insert(now + self.following) {
            return;
        }
        let mut pause = self.following;
        for _ in 0..self.steps {
            match master.stand_by(now) {
                StandbyStep::Followed => {}
                StandbyStep::Absorbed { .. } => {
                    plane.drive_replication(now);
                    pause = self.copying;
                }
                StandbyStep::Waits | StandbyStep::Idle => {
                    pause = self.copying.max(WAIT);
                    break;
                }
            }
        }
        self.next = Some(now + pause);
    }
}
