//! Checks that this server's network paths carry real work: new connections, large messages, and replication
//! (`docs/design/failure-detection.md`).
//!
//! Testing every path would cost too many handshakes. So each server regularly tests only the path to its
//! next peer. When that test is late, the leader orders tests of all paths, and so learns which end is at
//! fault.
//!
//! Each server also tests its paths to all coordinators. Otherwise a bad link to a follower would go
//! unnoticed until that follower becomes the leader. The new leader would then declare this server crashed,
//! just when the cluster has lost the former leader's machine.
//!
//! # Limits
//! - The connections that a follower would open after it became the leader are not tested.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_rpc::outbound::PathTests;
use ramkeep_wire::{Micros, Party, ServerId};

use super::interface::OutboundPurpose;

/// How long a test of the next peer counts. Tests begin with checkups, so this is every third.
const PEER_TEST_TTL: Duration = Duration::from_millis(2_500);
const COORDINATOR_TEST_TTL: Duration = Duration::from_secs(30);
/// A test that fails for this long is reported as a failing link. A full link can lose a handshake.
const FAULT_AFTER: Duration = Duration::from_secs(2);
/// Replication without any acknowledgement puts its path in doubt after the first time, and is reported
/// after the second.
const STALL_DOUBT_AFTER: Duration = Duration::from_secs(1);
const STALL_FAULT_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct WorkPaths {
    pub(super) peers: PathTests<ServerId>,
    pub(super) coordinators: PathTests<String>,
    /// Since when each backup has acknowledged nothing, over however many connections.
    stalled: BTreeMap<ServerId, Micros>,
}

impl WorkPaths {
    pub(super) fn new() -> Self {
        Self {
            peers: PathTests::new(OutboundPurpose::PathTests as u8),
            coordinators: PathTests::of_handshakes(OutboundPurpose::CoordinatorChecks as u8),
            stalled: BTreeMap::new(),
        }
    }

    /// Tests the peers for which that is due, and returns those whose paths are not known to work. `anew`
    /// discounts all earlier tests.
    pub(super) fn check_peers(
        &mut self,
        now: Micros,
        peers: &[&(ServerId, Vec<String>)],
        anew: bool,
    ) -> Vec<ServerId> {
        let ids = || peers.iter().map(|(id, _)| *id);
        self.peers.retain(|peer| ids().any(|id| id == *peer));
        if anew {
            self.peers.forget_passes();
        }
        let next = ids().find(|id| self.peers.is_proven(now, id));
        for (id, addresses) in peers {
            let max_age = if Some(*id) == next { PEER_TEST_TTL } else { Duration::MAX };
            self.peers.test(now, id, addresses, Party::server(*id), max_age);
        }
        let unproven = ids().filter(|id| !self.peers.is_proven(now, id));
        unproven.chain(self.stalled_for(now, STALL_DOUBT_AFTER)).collect()
    }

    /// As [`Self::check_peers`], for the addresses of the coordinators.
    pub(super) fn check_coordinators(
        &mut self,
        now: Micros,
        addresses: &[String],
        anew: bool,
    ) -> Vec<String> {
        let tests = &mut self.coordinators;
        tests.retain(|address| addresses.contains(address));
        if anew {
            tests.forget_passes();
        }
        for address in addresses {
            tests.test(
                now,
                address,
                std::slice::from_ref(address),
                Party::NONE,
                COORDINATOR_TEST_TTL,
            );
        }
        addresses.iter().filter(|address| !tests.is_proven(now, address)).cloned().collect()
    }

    /// Takes the backups that the master waits for, each with the time of its last acknowledgement.
    pub(super) fn watch_replication(&mut self, now: Micros, awaited: &[(ServerId, Micros)]) {
        self.stalled.retain(|backup, _| awaited.iter().any(|(id, _)| id == backup));
        for &(backup, answered_at) in awaited {
            let since = self.stalled.entry(backup).or_insert(now);
            *since = answered_at.max(*since);
        }
    }

    fn stalled_for(&self, now: Micros, time: Duration) -> impl Iterator<Item = ServerId> {
        let old = self.stalled.iter().filter(move |(_, since)| now.since(**since) >= time);
        old.map(|(backup, _)| *backup)
    }

    /// The peers to which real work does not get through, each with the reason.
    pub(super) fn faults(&self, now: Micros) -> Vec<(ServerId, String)> {
        let mut faults = Vec::from_iter(self.peers.faults(now, FAULT_AFTER));
        for backup in self.stalled_for(now, STALL_FAULT_AFTER) {
            if faults.iter().all(|(peer, _)| *peer != backup) {
                faults.push((backup, "its replication gets no acknowledgement".to_owned()));
            }
        }
        faults
    }
}

#[cfg(test)]
#[test]
fn replication_is_stalled_only_while_no_acknowledgement_comes() {
    let mut paths = WorkPaths::new();
    let mut faults = |second: u64, answered: Option<u64>| {
        let now = Micros(second * 1_000_000);
        let awaited = answered.map(|second| (ServerId(2), Micros(second * 1_000_000)));
        paths.watch_replication(now, awaited.as_slice());
        paths.faults(now).len()
    };
    assert_eq!(faults(10, Some(1)), 0, "it was idle");
    assert_eq!(faults(13, Some(12)), 0, "its link is narrow");
    assert_eq!(faults(15, Some(0)), 1, "a new connection is no acknowledgement");
    assert_eq!(faults(16, None), 0);
}
