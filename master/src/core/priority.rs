//! Decides whether bulk work gives way to the requests of clients (`docs/design/latency.md`).
//!
//! # Invariants
//! 1. Work that frees memory gives way only as far as it keeps up with the writes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ramkeep_wire::Micros;

/// For this long after a request, scans pause. They have a client that waits too.
const SCANS_PAUSE_FOR: Duration = Duration::from_millis(2);
/// The same for maintenance. It must outlast the gaps of a light load: at 700 requests a second,
/// a quarter of them exceed 2 ms, and the request after a gap would meet work at full speed.
const MAINTENANCE_PAUSES_FOR: Duration = Duration::from_millis(20);

/// The pause that bulk work makes after each of its slices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// No client waits, or the work is urgent.
    None,
    /// The work keeps up with several MiB of writes a second.
    Short,
    /// Clients write so little that the work cannot fall behind.
    Long,
}

/// The state that workers and background threads share for that decision.
#[derive(Debug, Default)]
pub struct ClientPriority {
    /// Zero until the first request.
    last_request: AtomicU64,
    is_maintenance_urgent: AtomicBool,
    allows_long_pauses: AtomicBool,
}

impl ClientPriority {
    /// Records that a worker has run reads or mutations.
    #[inline]
    pub fn record_request(&self, now: Micros) {
        self.last_request.store(now.0, Relaxed);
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
        if self.has_had_requests(now, SCANS_PAUSE_FOR) { Pause::Short } else { Pause::None }
    }

    /// Whether cleaning, expiry, moves and snapshots should pause between their slices.
    #[must_use]
    #[inline]
    pub fn defers_maintenance(&self, now: Micros) -> bool {
        self.has_had_requests(now, MAINTENANCE_PAUSES_FOR)
            && !self.is_maintenance_urgent.load(Relaxed)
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

    pub(super) fn allow_long_pauses(&self, allows: bool) {
        self.allows_long_pauses.store(allows, Relaxed);
    }
}

#[cfg(test)]
#[test]
fn bulk_work_gives_way_after_a_request_and_maintenance_only_as_far_as_the_writes_allow() {
    let priority = ClientPriority::default();
    let at = |now| (priority.scan_pause(now), priority.maintenance_pause(now));
    assert_eq!(at(Micros(0)), (Pause::None, Pause::None));
    priority.record_request(Micros(5));
    assert_eq!(at(Micros(6)), (Pause::Short, Pause::Short));
    priority.allow_long_pauses(true);
    assert_eq!(at(Micros(5) + SCANS_PAUSE_FOR), (Pause::None, Pause::Long));
    assert_eq!(at(Micros(5) + MAINTENANCE_PAUSES_FOR), (Pause::None, Pause::None));
    priority.set_maintenance_urgent(true);
    assert_eq!(at(Micros(6)), (Pause::Short, Pause::None));
}
