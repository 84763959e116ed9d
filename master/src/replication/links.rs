//! The backups to which a master needs a connection: its copyset, and every other backup that may hold one of
//! its replicas.
//!
//! # Invariants
//! 1. A backup outside the copyset stays connected until it has been told to free its last replica, and for a
//!    while after that. The same holds for a restarted server that has inherited the frames of such a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::{Micros, ServerId};

use super::backups::Health;
use super::map::ReplicaMap;
use super::segment_lists::SegmentLists;
use super::spreading::Spreading;

/// Interval between checks for unused connections of a bounded copyset.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// The connections beyond the copyset.
#[derive(Debug, Default)]
pub(crate) struct Links {
    /// The frames that may hold replicas, each named by its first known owner.
    used: BTreeSet<ServerId>,
    /// The live servers that own those frames. The value is true if the server held no replica at the last
    /// check.
    kept: BTreeMap<ServerId, bool>,
    /// Grows whenever [`Self::wanted`] may have changed.
    version: u64,
    next_review: Micros,
}

impl Links {
    pub(super) fn copyset_changed(&mut self) {
        self.version += 1;
    }

    /// Makes the draining backups available as a fallback, because the backup `refusing` has a failed disk or
    /// no free frame.
    pub(super) fn prepare_stand_ins(
        &mut self,
        map: &mut ReplicaMap,
        spreading: &mut Spreading,
        refusing: ServerId,
        health: Health,
    ) {
        match health {
            Health::DiskFailed { .. } if map.backups.copyset.record_failed_disk(refusing) => {
                self.version += 1;
                spreading.examine_all(map);
            }
            Health::Full { .. } => {
                for &server in map.backups.copyset.draining() {
                    if self.kept.insert(server, false).is_none() {
                        self.version += 1;
                    }
                }
            }
            _ => {}
        }
    }

    /// The backups to keep a connection to.
    pub(crate) fn wanted(&self, map: &ReplicaMap) -> BTreeSet<ServerId> {
        let members = map.backups.copyset.members().iter();
        members.chain(self.kept.keys()).copied().collect()
    }

    /// Changes whenever [`Self::wanted`] does.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Keeps the connection to a backup that may receive replicas.
    pub(super) fn keep(&mut self, map: &ReplicaMap, server: ServerId) {
        self.used.insert(map.backups.frames(server));
        self.kept.insert(server, false);
    }

    /// Keeps the connection to a server whose inherited frames may hold replicas.
    pub(super) fn keep_if_used(&mut self, map: &ReplicaMap, server: ServerId) {
        if self.used.contains(&map.backups.frames(server)) {
            self.kept.insert(server, false);
        }
    }

    pub(super) fn forget(&mut self, server: ServerId) {
        self.kept.remove(&server);
    }

    /// Widens a copyset that is short of frames, and disconnects from backups that hold nothing.
    pub(super) fn review(
        &mut self,
        now: Micros,
        map: &mut ReplicaMap,
        spreading: &mut Spreading,
        lists: &SegmentLists,
    ) {
        if !map.backups.copyset.is_bounded() {
            return;
        }
        if map.backups.copyset.can_widen() && map.backups.is_copyset_half_full() {
            map.backups.copyset.widen();
            self.version += 1;
            spreading.examine_all(map);
        }
        if now < self.next_review {
            return;
        }
        self.next_review = now + REVIEW_INTERVAL;
        let kept = self.kept.keys().copied();
        let outside: Vec<_> = kept.filter(|id| map.backups.copyset.excludes(*id)).collect();
        for server in outside {
            let is_idle = map.backups.is_connected(server) && !needs_link_to(map, lists, server);
            // Disconnect only after two idle checks in a row, so that the last request to free a replica has
            // time to arrive.
            if self.kept.insert(server, is_idle) == Some(true) && is_idle {
                self.used.remove(&map.backups.frames(server));
                self.kept.remove(&server);
                self.version += 1;
            }
        }
    }
}

fn needs_link_to(map: &ReplicaMap, lists: &SegmentLists, server: ServerId) -> bool {
    let mut segments = map.segments.values();
    lists.is_owed_to(server)
        || map.abandoned.are_on(server)
        || segments.any(|segment| segment.is_on(server) || segment.granters.contains(&server))
}
