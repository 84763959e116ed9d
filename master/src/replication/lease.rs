//! The master lease: until when this master may answer reads.
//!
//! A read asks no backup. So a master that was declared crashed and replaced would not notice, and would
//! return old values. Therefore each acknowledgement for a head carries a *grant*: the backup promises to
//! help no recovery of this master for a while. A recovery needs only one backup of the head, so the lease
//! ends with the first grant that expires. With grants of 100 ms:
//!
//! ```text
//!  backup   asked at   answered at   the master counts until
//!  B        20 ms      21 ms         120 ms
//!  C        10 ms      45 ms         110 ms   <- the end of the lease
//! ```
//!
//! A *lease granter* is a backup from which a recovery could get a head. A backup becomes a granter when the
//! master sends the message that would complete its replica. It remains one until the coordinators record an
//! epoch without it, or the head is closed on all its backups.
//!
//! # Invariants
//! 1. A grant counts from when the master *sent* its request, by the master's own clock. The master subtracts
//!    no margin for clock drift, because the backup adds one: it waits longer than it has granted
//!    (`wire::limits::CLOCK_RATE_PARTS`).
//! 2. The lease needs a grant from every granter of every head that is not closed on all its backups. So
//!    during a change of backups, both the old and the new backups must grant it (rule
//!    `record-backup-change`). During a roll over, the backups of both heads must.
//! 3. Replicas of closed segments need no grant, because they cannot be the log's end.
//!
//! # A backup is lost
//! A lost backup renews no grant, so reads need a recorded epoch without it. If no replacement exists, the
//! master has the smaller set recorded, which serves only reads. That record makes the lost backup's replica
//! invalid. So the master first waits until that backup is declared crashed and its grant is about to end
//! (`must_shrink` in `epochs.rs`).
//!
//! # Without backups
//! With k = 0, the leader grants the lease in its answers to heartbeats (rule `leases-allow-for-drift`,
//! `core/reports.rs`). The leader waits a full lease after it declares a crash, so a new leader need not know
//! the last grant. If the lease ends during a write, the reply waits. The write has taken effect, so the
//! client must not send it to another master.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::{Micros, ServerId};

use super::map::ReplicaMap;

/// Renewals per lease length while no replication message renews the lease.
pub(crate) const RENEWALS_PER_LEASE: u64 = 8;
/// A backup becomes suspect after this many eighths of a lease without an answer. That leaves time
/// to record its replacement before the lease runs out.
pub(crate) const SUSPECT_EIGHTHS: u64 = 3;

// When a backup times out, its last grant is up to one renewal interval plus the timeout old: 1/8 + 3/8 of a
// lease. That must leave half of the lease for the change of backups.
const _: () = assert!((1 + SUSPECT_EIGHTHS) * 2 <= RENEWALS_PER_LEASE && RENEWALS_PER_LEASE == 8);

/// An idle master lets its lease expire, and renews this many times less often. It does not stop entirely,
/// because the acknowledgements also tell it when backups run short of frames.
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
