//! Decides whether bulk work gives way to the requests of clients (`docs/design/latency.md`).
//!
//! # Invariants
//! 1. Work that frees memory gives way only while it keeps up with the writes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ramkeep_wire::Micros;

/// For this long after a request, the next one is expected.
const EXPECTED_FOR: Duration = Duration::from_millis(2);

/// The state that workers and background threads share for that decision.
#[derive(Debug, Default)]
pub struct ClientPriority {
    expected_until: AtomicU64,
    is_maintenance_urgent: AtomicBool,
}

impl ClientPriority {
    /// Records that a worker has run reads or mutations.
    #[inline]
    pub fn record_request(&self, now: Micros) {
        self.expected_until.store((now + EXPECTED_FOR).0, Relaxed);
    }

    /// Whether a scan should pause between its slices.
    #[must_use]
    #[inline]
    pub fn expects_requests(&self, now: Micros) -> bool {
        now.0 < self.expected_until.load(Relaxed)
    }

    /// Whether a request has come in about the last `period`.
    #[must_use]
    pub fn has_had_requests(&self, now: Micros, period: Duration) -> bool {
        now < Micros(self.expected_until.load(Relaxed)) + period
    }

    /// Whether cleaning, expiry, moves and snapshots should pause between their slices.
    #[must_use]
    #[inline]
    pub fn defers_maintenance(&self, now: Micros) -> bool {
        self.expects_requests(now) && !self.is_maintenance_urgent.load(Relaxed)
    }

    pub(super) fn set_maintenance_urgent(&self, is_urgent: bool) {
        self.is_maintenance_urgent.store(is_urgent, Relaxed);
    }
}

#[cfg(test)]
#[test]
fn bulk_work_gives_way_shortly_after_a_request_and_maintenance_only_unless_it_is_urgent() {
    let priority = ClientPriority::default();
    let at = |now| (priority.expects_requests(now), priority.defers_maintenance(now));
    assert_eq!(at(Micros(0)), (false, false));
    priority.record_request(Micros(5));
    assert_eq!(at(Micros(6)), (true, true));
    assert_eq!(at(Micros(5) + EXPECTED_FOR), (false, false));
    priority.set_maintenance_urgent(true);
    assert_eq!(at(Micros(6)), (true, false));
}
