//! Reuses the closed replicas that a restarted backup has inherited, instead of copying them again.
//!
//! # Invariants
//! 1. Only a replica that counted as closed when its backup crashed is offered. So none is that was
//!    known to be damaged, or whose disk had failed (SAFETY 115).
//! 2. The offer is the last message of a copy, without bytes. A backup that lacks the replica, or is of
//!    an earlier release, refuses it, and the segment is healed as usual.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::disk::DiskState;
use ramkeep_wire::{SegmentId, ServerId};

use super::Replication;

/// No further replica is offered while this many segments are active.
const MAX_ACTIVE: usize = 16;

/// The replicas in the directories of crashed backups.
#[derive(Debug, Default)]
pub(super) struct LeftReplicas {
    /// The segments, by the first known owner of the frames.
    by_frames: BTreeMap<ServerId, BTreeSet<SegmentId>>,
    /// The servers that have connected with such frames, and are still to get offers.
    heirs: BTreeSet<ServerId>,
    /// The offered replicas that scrubbing has not begun to read.
    unverified: BTreeSet<(SegmentId, ServerId)>,
}

impl LeftReplicas {
    /// Whether offers are still to be made. Healing waits for them.
    pub(super) fn is_offering(&self) -> bool {
        !self.heirs.is_empty()
    }

    /// Forgets a segment that has left the log.
    pub(super) fn forget(&mut self, id: SegmentId) {
        self.by_frames.retain(|_, segments| !(segments.remove(&id) && segments.is_empty()));
        self.unverified
            .extract_if((id, ServerId(0))..=(id, ServerId(u64::MAX)), |_| true)
            .for_each(drop);
    }
}

impl Replication {
    /// Remembers the replica of a backup that has crashed, if it can be reused.
    pub(super) fn remember_left(&mut self, server: ServerId, id: SegmentId) {
        if self.is_closed_on(id, server) && self.backups.disk(server) != DiskState::Failed {
            let frames = self.frames(server);
            self.left.by_frames.entry(frames).or_default().insert(id);
        }
    }

    /// Schedules the offers to a backup that has connected.
    pub(super) fn offer_left(&mut self, server: ServerId) {
        if self.left.by_frames.contains_key(&self.frames(server)) {
            self.left.heirs.insert(server);
        }
    }

    /// Begins to reattach some replicas of segments that lack one.
    pub(super) fn reattach(&mut self) {
        while self.active.len() < MAX_ACTIVE
            && let Some(&heir) = self.left.heirs.first()
        {
            let frames = self.frames(heir);
            let left =
                self.left.by_frames.get_mut(&frames).filter(|_| self.backups.is_connected(heir));
            let Some(id) = left.and_then(BTreeSet::pop_first) else {
                self.left.heirs.remove(&heir);
                self.left.by_frames.retain(|_, segments| !segments.is_empty());
                continue;
            };
            if let Some(segment) = self.segments.get_mut(&id)
                && segment.replicas.len() < self.config.replicas
                && !segment.is_on(heir)
            {
                segment.reattach(heir);
                self.lacking.remove(id);
                self.active.insert(id);
                self.left.unverified.insert((id, heir));
            }
        }
    }

    /// Whether reattached replicas wait for scrubbing.
    #[must_use]
    pub fn has_unverified(&self) -> bool {
        !self.left.unverified.is_empty()
    }

    /// The next reattached replica that scrubbing should read.
    pub fn take_unverified(&mut self) -> Option<(ServerId, SegmentId)> {
        while let Some(&(id, server)) = self.left.unverified.first() {
            let is_closed = self.is_closed_on(id, server);
            if !is_closed && self.segments.get(&id).is_some_and(|segment| segment.is_on(server)) {
                // The offer is still in flight.
                break;
            }
            self.left.unverified.pop_first();
            if is_closed {
                return Some((server, id));
            }
        }
        None
    }
}
