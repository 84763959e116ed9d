//! The master lease: until when this master may answer reads.
//!
//! A read asks no backup, so a master that was replaced would not notice, and would return old
//! values. Therefore each acknowledgement carries a *grant*: the backup promises to help no recovery
//! for a while. With grants of 100 ms:
//!
//! ```text
//!  backup   asked at   answered at   the master counts until
//!  B        20 ms      21 ms         120 ms
//!  C        10 ms      45 ms         110 ms   <- the end of the lease
//! ```
//!
//! # Invariants
//! 1. A grant counts from when the request that it answers was *sent*, by the master's own clock.
//!    The margin for the rates of two clocks is on the side of the backup, which waits longer than
//!    it granted (`wire::limits::CLOCK_RATE_PARTS`): nothing is taken off here.
//! 2. The lease needs a grant from every lease granter of every head that is not durably closed. A
//!    lease granter is a backup from which a recovery could get the head. A backup is a lease granter from the
//!    first message that would complete its replica until an epoch without it is recorded. So old
//!    and new backups both count during a change (rule `record-backup-change`), and both heads during a roll over.
//! 3. Replicas of closed segments need no grant: they cannot be the log's end.
//!
//! With k = 0 there is no backup; the coordinator grants the lease (rule `leases-allow-for-drift`, `core/reports.rs`).
//!
//! # A backup is lost
//! If there is no replacement, the head continues with fewer backups, for reads only. This makes
//! one replica outdated. So the master first waits until the missing backup is declared crashed and
//! its grant is about to end.
//!
//! # Without backups
//! With k = 0, the leader grants the lease in its answers to heartbeats. It waits a full lease
//! after it declares a crash, so a new leader need not know the last grant. If the lease ends
//! during a write, the answer waits. The write has taken effect, so the client must not send it to
//! another master.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::{Micros, ServerId};

use super::map::ReplicaMap;

/// Renewals per lease length while no replication message renews the lease.
pub(crate) const RENEWALS_PER_LEASE: u64 = 8;
/// A backup becomes suspect after this many eighths of a lease without an answer. That leaves time
/// to record its replacement before the lease runs out.
pub(crate) const SUSPECT_EIGHTHS: u64 = 3;

// The last grant counts from one renewal before the message that is not answered; half of the lease
// is left for the change itself.
const _: () = assert!((1 + SUSPECT_EIGHTHS) * 2 <= RENEWALS_PER_LEASE && RENEWALS_PER_LEASE == 8);

/// Multiplies the renewal interval while the lease is suspended. The remaining replies reveal a
/// shortage of frames.
const IDLE_RENEWAL_FACTOR: u64 = 40;

#[derive(Clone, Copy, Debug, Default)]
struct BackupGrant {
    /// When the backup was last asked.
    requested: Micros,
    /// When the grant expires.
    until: Micros,
}

#[derive(Debug, Default)]
pub(crate) struct Leases {
    grants: BTreeMap<ServerId, BackupGrant>,
    /// Whether the master is so idle that it lets its lease run out.
    is_suspended: bool,
}

impl Leases {
    pub(crate) fn set_suspended(&mut self, is_suspended: bool) {
        self.is_suspended = is_suspended;
    }

    /// Records that a lease request was sent.
    pub(super) fn requested(&mut self, now: Micros, backup: ServerId) {
        if let Some(grant) = self.grants.get_mut(&backup) {
            grant.requested = now;
            return;
        }
        // Drop expired grants.
        self.grants.retain(|_, grant| grant.until > now || grant.requested >= now);
        self.grants.entry(backup).or_default().requested = now;
    }

    /// Whether a backup was not asked for `interval_us` microseconds.
    pub(super) fn due(&self, now: Micros, backup: ServerId, interval_us: u64) -> bool {
        let grant = self.grants.get(&backup).copied().unwrap_or_default();
        now.0.saturating_sub(grant.requested.0) >= interval_us
    }

    /// Records a grant of `lease_us` for the request sent at `sent`.
    pub(super) fn granted(&mut self, now: Micros, backup: ServerId, sent: Micros, lease_us: u32) {
        // The backup counts from its receipt of the request. The time of sending is certainly no
        // later, so the master's lease ends first.
        let from = sent;
        planted::hook!(LEASE_FROM_RECEIPT => let from = now);
        if let Some(grant) = self.grants.get_mut(&backup)
            && lease_us > 0
        {
            let until = from + Duration::from_micros(lease_us.into());
            grant.until = grant.until.max(until);
        }
    }

    pub(super) fn until(&self, backup: ServerId) -> Micros {
        self.grants.get(&backup).map_or(Micros(0), |grant| grant.until)
    }

    /// The time between two requests to an idle replica.
    pub(super) fn renew_us(&self, map: &ReplicaMap) -> u64 {
        map.config.renew_us * if self.is_suspended { IDLE_RENEWAL_FACTOR } else { 1 }
    }
}
