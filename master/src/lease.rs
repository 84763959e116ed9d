//! The end of the master lease. The control plane publishes it, and each reader compares it with
//! the clock after its lookup (rule `reads-need-lease`).
//!
//! # Invariants
//! 1. The published end is never later than the grants allow. It is lowered before the master sends
//!    a message that makes another grant necessary.
//! 2. Once fenced, a master never holds the lease again.
//! 3. An unused lease is *suspended*: it is not renewed, and expires. The next reader waits for a
//!    grant.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_utils::CachePadded;
use ramkeep_wire::Micros;

/// Whether this master may answer reads (rule `reads-need-lease`). Checked between the lookup and the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterLease {
    /// All necessary grants are valid.
    Held,
    /// The lease has expired; replies wait for a renewal.
    Lost,
    /// The lease expired too long ago; clients are told to ask another server.
    Gone,
}

/// The end of the lease, shared with readers. Written under the control lock.
#[derive(Debug, Default)]
pub(crate) struct LeaseEnd {
    /// The lease is held before this time, microseconds.
    until: CachePadded<AtomicU64>,
    /// Without a lease, replies wait for it until this time.
    wait_deadline: AtomicU64,
    fenced: AtomicBool,
    /// Whether a reader has checked the lease since [`LeaseEnd::take_used`].
    used: AtomicBool,
    is_lease_suspended: AtomicBool,
}

impl LeaseEnd {
    /// The state of the lease at `now`. Read the clock after the lookup.
    #[inline]
    pub(crate) fn at(&self, now: Micros) -> MasterLease {
        // A store on every read would pass this cache line between all workers.
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
        }
        let may_renew =
            || self.is_lease_suspended() || now.0 < self.wait_deadline.load(Ordering::Acquire);
        let held = now.0 < self.until.load(Ordering::Acquire) && !self.is_fenced();
        planted::hook!(READ_WITHOUT_LEASE => let held = true);
        if held {
            MasterLease::Held
        } else if may_renew() && !self.is_fenced() {
            MasterLease::Lost
        } else {
            MasterLease::Gone
        }
    }

    /// Publishes that the lease ends at `until`. After that, replies wait for `grace`; then
    /// clients are told to ask another server.
    pub(crate) fn publish(&self, now: Micros, until: Micros, grace: Duration) {
        let before = Micros(self.until.load(Ordering::Relaxed));
        if before == until {
            return;
        }
        let ends = until.max(now);
        // A lease that was over and stays over does not extend the wait of its readers.
        if before > now || until > now {
            self.wait_deadline.store((ends + grace).0, Ordering::Release);
        }
        self.until.store(until.0, Ordering::Release);
    }

    /// Whether a reader has asked for the lease since the last call.
    pub(crate) fn take_used(&self) -> bool {
        self.used.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn is_lease_suspended(&self) -> bool {
        self.is_lease_suspended.load(Ordering::Acquire)
    }

    pub(crate) fn suspend(&self) {
        self.is_lease_suspended.store(true, Ordering::Release);
    }

    /// Resumes renewal. Replies wait for the first grants until `deadline`.
    pub(crate) fn resume(&self, deadline: Micros) {
        if self.is_lease_suspended() {
            self.wait_deadline.fetch_max(deadline.0, Ordering::AcqRel);
            self.is_lease_suspended.store(false, Ordering::Release);
        }
    }

    #[inline]
    pub(crate) fn is_fenced(&self) -> bool {
        self.fenced.load(Ordering::Acquire)
    }

    pub(crate) fn fence(&self) {
        self.fenced.store(true, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_micros(200);

    #[test]
    fn a_lease_is_held_then_waited_for_then_given_up() {
        let end = LeaseEnd::default();
        assert_eq!(end.at(Micros(5)), MasterLease::Gone, "none was ever held");
        end.publish(Micros(10), Micros(110), GRACE);
        assert_eq!(end.at(Micros(109)), MasterLease::Held);
        assert_eq!(end.at(Micros(110)), MasterLease::Lost);
        assert_eq!(end.at(Micros(310)), MasterLease::Gone);
        end.publish(Micros(400), Micros(500), GRACE);
        assert_eq!(end.at(Micros(499)), MasterLease::Held);
    }

    #[test]
    fn a_lease_that_is_cut_short_is_waited_for_from_then_on() {
        let end = LeaseEnd::default();
        end.publish(Micros(10), Micros(110), GRACE);
        end.publish(Micros(50), Micros(0), GRACE);
        assert_eq!(end.at(Micros(50)), MasterLease::Lost);
        assert_eq!(end.at(Micros(249)), MasterLease::Lost);
        // An update without a new grant does not extend the grace period.
        end.publish(Micros(240), Micros(1), GRACE);
        assert_eq!(end.at(Micros(250)), MasterLease::Gone);
    }

    #[test]
    fn the_fenced_hold_no_lease() {
        let end = LeaseEnd::default();
        end.publish(Micros(10), Micros(110), GRACE);
        end.fence();
        assert_eq!(end.at(Micros(50)), MasterLease::Gone);
        end.publish(Micros(60), Micros(160), GRACE);
        assert_eq!(end.at(Micros(70)), MasterLease::Gone);
    }
}
