//! Decides whether bulk work gives way to the requests of clients (`docs/design/latency.md`).
//!
//! # Invariants
//! 1. Work that frees memory gives way only as far as it keeps up with the writes.
//! 2. Long pauses are for a light load. Under a heavy one, requests wait for each other anyway, and a
//!    slow move would only prolong the overload that it is meant to end.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ramkeep_wire::Micros;

/// For this long after a request, bulk work pauses.
const PAUSES_FOR: Duration = Duration::from_millis(2);
/// The same for maintenance under a light load, whose gaps it must outlast: at 700 requests a second,
/// a quarter of them exceed 2 ms, and the request after a gap would meet work at full speed.
const LONG_PAUSES_FOR: Duration = Duration::from_millis(20);
/// A load is light if its requests have taken less than this percentage of the last period.
const LIGHT_LOAD_PERCENT: u64 = 5;
const LOAD_PERIOD: Duration = Duration::from_millis(250);

/// The pause that bulk work makes after each of its slices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// No client waits, or the work is urgent.
    None,
    /// The work keeps up with several MiB of writes a second.
    Short,
    /// The load is light, and clients write so little that the work cannot fall behind.
    Long,
}

/// The state that workers and background threads share for that decision.
#[derive(Debug, Default)]
pub struct ClientPriority {
    /// Zero until the first request.
    last_request: AtomicU64,
    /// The microseconds that requests have taken since `period_began`.
    busy_us: AtomicU64,
    period_began: AtomicU64,
    is_maintenance_urgent: AtomicBool,
    allows_long_pauses: AtomicBool,
}

impl ClientPriority {
    /// Records that a worker has run reads or mutations from `began` until `now`.
    #[inline]
    pub fn record_requests(&self, began: Micros, now: Micros) {
        self.last_request.store(now.0, Relaxed);
        self.busy_us.fetch_add(now.0.saturating_sub(began.0), Relaxed);
    }

    /// Whether a request has come in the last `period`.
    #[must_use]
    #[inline]
    pub fn has_had_requests(&self, now: Micros, period: Duration) -> bool {
        let last = self.last_request.load(Relaxed);
        last != 0 && now < Micros(last) + period
    }

    #[must_use]
    #[inline]
    pub fn scan_pause(&self, now: Micros) -> Pause {
        if self.has_had_requests(now, PAUSES_FOR) { Pause::Short } else { Pause::None }
    }

    /// Whether cleaning, expiry, moves and snapshots should pause between their slices.
    #[must_use]
    #[inline]
    pub fn defers_maintenance(&self, now: Micros) -> bool {
        let period =
            if self.allows_long_pauses.load(Relaxed) { LONG_PAUSES_FOR } else { PAUSES_FOR };
        self.has_had_requests(now, period) && !self.is_maintenance_urgent.load(Relaxed)
    }

    /// The pause of cleaning, expiry, moves and snapshots.
    #[must_use]
    pub fn maintenance_pause(&self, now: Micros) -> Pause {
        if !self.defers_maintenance(now) {
            Pause::None
        } else if self.allows_long_pauses.load(Relaxed) {
            Pause::Long
        } else {
            Pause::Short
        }
    }

    pub(super) fn set_maintenance_urgent(&self, is_urgent: bool) {
        self.is_maintenance_urgent.store(is_urgent, Relaxed);
    }

    /// Allows long pauses if the load is light and maintenance `has_time`.
    pub(super) fn review_load(&self, now: Micros, has_time: bool) {
        let began = Micros(self.period_began.load(Relaxed));
        if now >= began + LOAD_PERIOD {
            self.period_began.store(now.0, Relaxed);
            let busy_percent = self.busy_us.swap(0, Relaxed) * 100 / (now.0 - began.0);
            self.allows_long_pauses.store(has_time && busy_percent < LIGHT_LOAD_PERCENT, Relaxed);
        } else if !has_time {
            self.allows_long_pauses.store(false, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bulk_work_gives_way_after_a_request_and_maintenance_only_as_far_as_the_writes_allow() {
        let priority = ClientPriority::default();
        let at = |now| (priority.scan_pause(now), priority.maintenance_pause(now));
        let now = Micros(0) + LOAD_PERIOD;
        assert_eq!(at(now), (Pause::None, Pause::None));
        priority.record_requests(now, now);
        assert_eq!(at(now), (Pause::Short, Pause::Short));
        priority.review_load(now, true);
        assert_eq!(at(now + PAUSES_FOR), (Pause::None, Pause::Long));
        assert_eq!(at(now + LONG_PAUSES_FOR), (Pause::None, Pause::None));
        priority.review_load(now, false);
        assert_eq!(at(now), (Pause::Short, Pause::Short));
        assert_eq!(at(now + PAUSES_FOR), (Pause::None, Pause::None));
        priority.set_maintenance_urgent(true);
        assert_eq!(at(now), (Pause::Short, Pause::None));
    }

    #[test]
    fn pauses_are_long_only_while_the_load_is_light() {
        let priority = ClientPriority::default();
        let mut now = Micros(0);
        for (busy_ms, expected) in [(2, Pause::Long), (100, Pause::Short), (2, Pause::Long)] {
            now = now + LOAD_PERIOD;
            priority.record_requests(Micros(now.0 - busy_ms * 1000), now);
            priority.review_load(now, true);
            assert_eq!(priority.maintenance_pause(now), expected);
        }
    }
}
