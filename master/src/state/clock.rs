//! The wall clock, which may jump, and a timer that allows for that.

use std::time::Duration;

use ramkeep_wire::WallTime;
use ramkeep_wire::data::Attributes;
use ramkeep_wire::entry::Object;

/// A larger backward jump of the clock expires a timer, so no jump extends a timer by much.
const MAX_STEP_BACK: Duration = Duration::from_millis(500);

/// A timer that also expires if the wall clock jumps far back. The default is expired.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WallTimer {
    began: WallTime,
    until: WallTime,
}

impl WallTimer {
    pub(crate) fn new(now: WallTime, length: Duration) -> Self {
        Self { began: now, until: now + length }
    }

    pub(crate) fn is_active(self, now: WallTime) -> bool {
        now < self.until && self.began <= now + MAX_STEP_BACK
    }

    /// Like [`Self::is_active`], but a jump back restarts the timer. Use it where an early end would lose something.
    ///
    /// The time also seems to jump back without a wrong clock: a thread reads the clock, is paused for a second, and
    /// then meets a timer that another thread has started meanwhile.
    pub(crate) fn keeps_running(&mut self, now: WallTime) -> bool {
        if now < self.began {
            *self = Self::new(now, self.began.until(self.until).unwrap_or_default());
        }
        self.is_active(now)
    }

    pub(crate) fn end_by(&mut self, latest: WallTime) {
        self.until = self.until.min(latest);
    }
}

/// Reads the wall clock. The store calls it only where a deadline matters.
#[derive(Clone, Copy)]
pub struct WallClock<'c>(pub &'c dyn Fn() -> WallTime);

impl WallClock<'_> {
    /// A clock that stays in 1970, for callers whose objects do not expire.
    pub const STOPPED: Self = Self(&WallTime::default);

    pub(crate) fn now(self) -> WallTime {
        (self.0)()
    }

    /// The attributes that a client sees of an object. `None` if the object is overdue.
    #[inline]
    pub(crate) fn attributes(self, object: &Object<'_>) -> Option<Attributes> {
        let ttl = match object.expiry {
            Some(deadline) => Some(self.now().until(deadline)?),
            None => None,
        };
        let counter = object.counter;
        Some(Attributes { ttl, counter })
    }
}

impl std::fmt::Debug for WallClock<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WallClock")
    }
}
