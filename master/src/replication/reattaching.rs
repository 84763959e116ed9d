//! Reuses the closed replicas that a restarted backup has inherited, instead of copying them again.
//!
//! A server that restarts gets a new id, but its directory still has the replicas of its crashed predecessor.
//! That server is the predecessor's *heir*. For each segment that the predecessor held, the master sends the
//! heir an *offer*: the last message of a copy, with the certificate but without bytes. If the inherited
//! replica matches, the heir acknowledges, and the replica is *reattached*. So a segment of 8 MiB costs one
//! small message.
//!
//! # Invariants
//! 1. The master offers only a replica that counted as closed when its backup crashed. It offers no replica
//!    that was known to be damaged, or whose disk had failed (rule `reattach-only-certified`).
//! 2. An heir that lacks the replica refuses the offer, and the segment is healed as usual.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::disk::DiskState;
use ramkeep_wire::{SegmentId, ServerId};

use super::map::ReplicaMap;

/// No further replica is offered while this many segments are active.
const MAX_ACTIVE: usize = 16;

/// The replicas in the directories of crashed backups.
#[derive(Debug, Default)]
pub(crate) struct Reattaching {
    /// The segments, by the first known owner of the frames.
    by_frames: BTreeMap<ServerId, BTreeSet<SegmentId>>,
    /// The servers that have connected with such frames, and are still to get offers.
    heirs: BTreeSet<ServerId>,
    /// The offered replicas that scrubbing has not begun to read.
    unverified: BTreeSet<(SegmentId, ServerId)>,
}

impl Reattaching {
    /// Whether offers are still to be made.
    pub(super) fn is_offering(&self) -> bool {
        !self.heirs.is_empty()
    }

    /// Whether healing should wait for offers. An heir that has yet to connect may be unreachable, so it is
    /// awaited only while a recovery has priority.
    pub(super) fn delays_healing(&self, map: &ReplicaMap) -> bool {
        let is_about_to_connect = |server: &ServerId| {
            !map.backups.is_connected(*server)
                && self.by_frames.contains_key(&map.backups.frames(*server))
        };
        self.is_offering()
            || (map.is_recovering()
                && map.backups.copyset.members().iter().any(is_about_to_connect))
    }

    /// Forgets a segment that has left the log.
    pub(super) fn forget(&mut self, id: SegmentId) {
        self.by_frames.retain(|_, segments| !(segments.remove(&id) && segments.is_empty()));
        self.unverified
            .extract_if((id, ServerId(0))..=(id, ServerId(u64::MAX)), |_| true)
            .for_each(drop);
    }

    /// Remembers the replica of a backup that has crashed, if it can be reused.
    pub(super) fn remember(&mut self, map: &ReplicaMap, server: ServerId, id: SegmentId) {
        if map.is_closed_on(id, server) && map.backups.disk(server) != DiskState::Failed {
            let frames = map.backups.frames(server);
            self.by_frames.entry(frames).or_default().insert(id);
        }
    }

    /// Schedules the offers to a backup that has connected.
    pub(super) fn connected(&mut self, map: &ReplicaMap, server: ServerId) {
        if self.by_frames.contains_key(&map.backups.frames(server)) {
            self.heirs.insert(server);
        }
    }

    /// Begins to reattach some replicas of segments that lack one.
    pub(super) fn run(&mut self, map: &mut ReplicaMap) {
        while map.active.len() < MAX_ACTIVE
            && let Some(&heir) = self.heirs.first()
        {
            let frames = map.backups.frames(heir);
            let left = self.by_frames.get_mut(&frames).filter(|_| map.backups.is_connected(heir));
            let Some(id) = left.and_then(BTreeSet::pop_first) else {
                self.heirs.remove(&heir);
                self.by_frames.retain(|_, segments| !segments.is_empty());
                continue;
            };
            // Healing may have replaced the replica while its backup was away.
            if let Some(segment) = map.segments.get_mut(&id)
                && segment.replicas.len() < map.config.replicas
                && !segment.is_on(heir)
            {
                segment.reattach(heir);
                map.lacking.remove(id);
                map.active.insert(id);
                self.unverified.insert((id, heir));
            }
        }
    }

    /// Whether reattached replicas wait for scrubbing.
    pub(crate) fn has_unverified(&self) -> bool {
        !self.unverified.is_empty()
    }

    /// The next reattached replica that scrubbing should read.
    pub(crate) fn take_unverified(&mut self, map: &ReplicaMap) -> Option<(ServerId, SegmentId)> {
        while let Some(&(id, server)) = self.unverified.first() {
            let is_closed = map.is_closed_on(id, server);
            if !is_closed && map.segments.get(&id).is_some_and(|segment| segment.is_on(server)) {
                // The offer is still in flight.
                break;
            }
            self.unverified.pop_first();
            if is_closed {
                return Some((server, id));
            }
        }
        None
    }
}
