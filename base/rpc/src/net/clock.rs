//! The clock of a process. Only the deadlines of objects use another, [`wall`].
//!
//! [`now`] counts the time that a machine is suspended (`CLOCK_BOOTTIME`, rule `leases-allow-for-drift`): a lease must
//! run out while its holder sleeps. Read through the vDSO, it costs about as much as a cache miss.

use ramkeep_wire::{Micros, WallTime};

/// The time now, in microseconds since the machine's boot.
#[must_use]
#[inline]
pub fn now() -> Micros {
    Micros(super::platform::uptime_micros())
}

/// The time of day.
#[must_use]
pub fn wall() -> WallTime {
    WallTime(0) + std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_never_goes_back() {
        let mut last = now();
        for _ in 0..10_000 {
            let next = now();
            assert!(next >= last);
            last = next;
        }
    }
}
