//! Spaces out the writes of all connections while the log's margin is short.
//!
//! Each turn of a connection costs the time that `margin.rs` gives for its bytes. The costs queue up, and a connection
//! pauses until its own is paid. So connections take turns in the order in which they wrote.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ramkeep_wire::Micros;

/// Costs up to this cause no pause, because a light load comes in small bursts too.
const BURST: Duration = Duration::from_millis(5);
/// The longest pause. A connection carries reads too, and its client has a deadline.
const MAX_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct WriteThrottle {
    /// When the writes so far are paid for.
    paid_at: Micros,
    /// Whether the margin is short. Paused connections read it without the writer's lock.
    is_on: Arc<AtomicBool>,
}

impl WriteThrottle {
    pub(super) fn new(is_on: Arc<AtomicBool>) -> Self {
        Self { is_on, paid_at: Micros(0) }
    }

    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Switching it off ends all pauses.
    #[inline]
    pub(super) fn switch(&mut self, is_on: bool) {
        // A store would take the cache line from all workers.
        if self.is_on() != is_on {
            self.is_on.store(is_on, Ordering::Relaxed);
            self.paid_at = Micros(0);
        }
    }

    /// Charges the `cost` of one turn. Returns the end of the connection's pause, if it gets one.
    pub(crate) fn charge(&mut self, now: Micros, cost: Duration) -> Option<Micros> {
        self.paid_at = now + (self.paid_at.since(now) + cost).min(BURST + MAX_PAUSE);
        self.is_pausing(now).then(|| now + (self.paid_at.since(now) - BURST))
    }

    /// Whether any connection is paused.
    pub(crate) fn is_pausing(&self, now: Micros) -> bool {
        self.is_on() && self.paid_at > now + BURST
    }
}

#[cfg(test)]
#[test]
fn connections_pause_in_the_order_of_their_writes_until_the_margin_is_back() {
    let mut throttle = WriteThrottle::default();
    throttle.switch(true);
    let now = Micros(1_000);
    let pauses = [BURST, BURST, BURST, MAX_PAUSE].map(|cost| throttle.charge(now, cost));
    assert_eq!(pauses, [None, Some(now + BURST), Some(now + 2 * BURST), Some(now + MAX_PAUSE)]);
    throttle.switch(false);
    throttle.switch(true);
    assert_eq!(throttle.charge(now, BURST), None);
}
