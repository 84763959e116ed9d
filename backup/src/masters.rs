//! A backup's state per master: lease grants and fencing.
//!
//! A master that was declared crashed may still run, and answer reads until its lease ends. If a
//! recovery served writes by then, those reads would be stale. With a lease of 200 ms:
//!
//! ```text
//! 0 ms          50 ms                             202 ms
//! last grant    fenced: recovery gets `NotYet`    recovery may read the replicas
//! ```
//!
//! # Invariants
//! 1. A fenced master is fenced until this process ends, and is granted nothing any more.
//! 2. A grant counts from when its request was received, and is remembered until it has run out by
//!    the master's clock, whose rate may differ by one part in [`CLOCK_RATE_PARTS`].
//! 3. After a message on one connection of a master, its earlier connections are refused.
//! 4. A new process does not know the grants of its predecessor. It assumes that every master got
//!    one just before the start.
//! 5. The backup accepts replicas only from masters in the newest server list.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::backup::BackupResponse;
use ramkeep_wire::limits::{CLOCK_RATE_PARTS, MAX_SERVERS};
use ramkeep_wire::{Micros, Party, ServerId};

#[derive(Clone, Copy, Debug, Default)]
struct KnownMaster {
    fenced: bool,
    granted_until: Micros,
    /// The number of its newest connection.
    link: u64,
}

/// Leases and fences, by master.
#[derive(Clone, Debug)]
pub(crate) struct Masters {
    lease_us: u32,
    started: Micros,
    /// The longest lease that a former process with these frames, or this one, granted.
    max_lease_us: u32,
    known: BTreeMap<ServerId, KnownMaster>,
    /// The masters in the server list; `None` before the first list.
    listed: Option<BTreeSet<ServerId>>,
}

/// How long this backup must wait for a lease to end, with the margin for clock rates.
fn with_clock_margin(lease_us: u32) -> Duration {
    let lease = u64::from(lease_us);
    planted::hook!(NO_CLOCK_MARGIN => return Duration::from_micros(lease));
    Duration::from_micros(lease + lease.div_ceil(CLOCK_RATE_PARTS))
}

impl Masters {
    pub(crate) fn new(started: Micros, former_lease_us: u32) -> Self {
        Self {
            lease_us: 0,
            started,
            max_lease_us: former_lease_us,
            known: BTreeMap::new(),
            listed: None,
        }
    }

    pub(crate) fn set_lease(&mut self, lease_us: u32) {
        self.lease_us = lease_us;
        self.max_lease_us = self.max_lease_us.max(lease_us);
    }

    /// Sets the cluster's masters.
    pub(crate) fn list(&mut self, masters: BTreeSet<ServerId>) {
        self.listed = Some(masters);
    }

    /// Whether the list names `master`. True before the first list.
    pub(crate) fn is_listed(&self, master: ServerId) -> bool {
        let listed = self.listed.as_ref();
        listed.is_none_or(|listed| listed.contains(&master))
    }

    pub(crate) fn is_fenced(&self, master: ServerId) -> bool {
        self.known.get(&master).is_some_and(|known| known.fenced)
    }

    pub(crate) fn fenced(&self) -> impl Iterator<Item = ServerId> {
        self.known.iter().filter_map(|(master, known)| known.fenced.then_some(*master))
    }

    pub(crate) fn fence(&mut self, master: ServerId) {
        self.known.entry(master).or_default().fenced = true;
    }

    /// Grants a lease from `now`, in microseconds; the master is not fenced.
    pub(crate) fn grant(&mut self, now: Micros, master: ServerId) -> u32 {
        let until = now + with_clock_margin(self.lease_us);
        let known = self.remember(now, master);
        debug_assert!(!known.fenced, "a lease for a fenced master");
        known.granted_until = known.granted_until.max(until);
        self.lease_us
    }

    /// Forgets the grants to a master that has stopped serving permanently (rule `stop-before-returning-leases`).
    pub(crate) fn release_lease(&mut self, master: ServerId) {
        if let Some(known) = self.known.get_mut(&master) {
            known.granted_until = Micros::default();
        }
    }

    /// Records a message on `link`, and returns whether that is the master's newest connection.
    pub(crate) fn is_newest(&mut self, now: Micros, master: ServerId, link: u64) -> bool {
        let known = self.remember(now, master);
        known.link = known.link.max(link);
        known.link == link
    }

    fn remember(&mut self, now: Micros, master: ServerId) -> &mut KnownMaster {
        if self.known.len() >= 2 * MAX_SERVERS && !self.known.contains_key(&master) {
            // This bounds the table, and keeps what safety needs: fences and running grants.
            self.known.retain(|_, known| known.fenced || known.granted_until > now);
        }
        self.known.entry(master).or_default()
    }

    /// How long the master may still hold a lease granted here.
    fn lease_left(&self, now: Micros, master: ServerId) -> Duration {
        let mut forgotten = self.started + with_clock_margin(self.max_lease_us);
        planted::hook!(FORGET_GRANTS => forgotten = Micros::default());
        let known = self.known.get(&master);
        let mut granted = known.map_or(Micros::default(), |known| known.granted_until);
        planted::hook!(INVENTORY_BEFORE_WAITING => granted = Micros::default());
        granted.max(forgotten).since(now)
    }

    /// A master sees its own replicas. Anyone else sees them for recovery: the master is fenced
    /// here first, and the last lease granted to it has run out (rule `fence-before-listing`).
    pub(crate) fn check_access(
        &self,
        now: Micros,
        from: Party,
        master: ServerId,
    ) -> Result<(), BackupResponse> {
        if !self.is_fenced(master) {
            return if from.as_server() == Some(master) {
                Ok(())
            } else {
                Err(BackupResponse::Refused("this backup has not fenced the master".to_owned()))
            };
        }
        let left = self.lease_left(now, master);
        if left.is_zero() {
            return Ok(());
        }
        let wait_us = u64::try_from(left.as_micros()).unwrap_or(u64::MAX);
        Err(BackupResponse::NotYet { wait_us })
    }

    /// Only a live master may free its replicas. Recovery needs those of a fenced master.
    pub(crate) fn check_may_free(
        &self,
        from: Party,
        master: ServerId,
    ) -> Result<(), BackupResponse> {
        if from.as_server() != Some(master) {
            return Err(BackupResponse::Refused("only a master frees its own replicas".to_owned()));
        }
        if self.is_fenced(master) {
            return Err(BackupResponse::Refused("the master was declared crashed".to_owned()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MASTER: ServerId = ServerId(7);

    #[test]
    fn a_grant_is_waited_out_by_the_slower_clock() {
        let mut masters = Masters::new(Micros(0), 0);
        masters.set_lease(200_000);
        assert_eq!(masters.grant(Micros(1_000_000), MASTER), 200_000);
        let left = |now| masters.lease_left(Micros(now), MASTER).as_micros();
        assert_eq!(left(1_000_000), 202_000);
        assert_eq!(left(1_201_999), 1);
        assert_eq!(left(1_202_000), 0);
    }

    #[test]
    fn a_restarted_backup_waits_for_grants_it_has_forgotten() {
        let mut masters = Masters::new(Micros(5_000), 300_000);
        masters.set_lease(200_000);
        assert_eq!(masters.lease_left(Micros(5_000), MASTER).as_micros(), 303_000);
        assert_eq!(masters.lease_left(Micros(308_000), MASTER).as_micros(), 0);
    }

    #[test]
    fn what_is_left_of_an_earlier_connection_is_not_heard() {
        let mut masters = Masters::new(Micros(0), 0);
        let mut heard = |link| masters.is_newest(Micros(1), MASTER, link);
        assert!(heard(3) && heard(3) && heard(5));
        assert!(!heard(4) && !heard(3));
        assert!(heard(5));
        assert!(masters.is_newest(Micros(1), ServerId(8), 1));
    }

    #[test]
    fn a_fence_outlives_the_grant() {
        let mut masters = Masters::new(Micros(0), 0);
        masters.set_lease(10);
        masters.grant(Micros(0), MASTER);
        masters.fence(MASTER);
        for id in 100..100 + 3 * MAX_SERVERS as u64 {
            masters.grant(Micros(id), ServerId(id));
        }
        assert!(masters.is_fenced(MASTER));
        assert!(masters.known.len() <= 2 * MAX_SERVERS, "memory is bounded");
    }
}
