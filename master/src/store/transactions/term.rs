//! A span of time by the wall clock, which may jump.

use std::time::Duration;

use ramkeep_wire::WallTime;

/// A step of the clock backwards by more than this ends a term. So no step makes a term much longer.
const MAX_STEP_BACK: Duration = Duration::from_millis(500);

/// A span of wall time that also ends if the clock jumps far back. The default is over.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::store) struct WallTerm {
    began: WallTime,
    until: WallTime,
}

impl WallTerm {
    pub(in crate::store) fn new(now: WallTime, length: Duration) -> Self {
        Self { began: now, until: now + length }
    }

    pub(in crate::store) fn lasts(self, now: WallTime) -> bool {
        now < self.until && self.began <= now + MAX_STEP_BACK
    }

    pub(in crate::store) fn end_by(&mut self, latest: WallTime) {
        self.until = self.until.min(latest);
    }
}
