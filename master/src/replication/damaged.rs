//! Frees the closed replicas that *scrubbing*, the periodic verification of replicas, has found damaged.
//!
//! # Invariants
//! 1. A damaged replica is freed at once, before the same backup can be sent a replacement.
//! 2. The request to free the replica may get lost. So the master repeats the request on each new connection,
//!    unless the backup has a new replica of the segment by then.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::{SegmentId, ServerId};

use super::ReplicationOutput;
use super::backups::Backups;
use super::segment::ReplicatedSegment;

#[derive(Debug, Default)]
pub(super) struct DamagedReplicas {
    all: BTreeSet<(ServerId, SegmentId)>,
    /// The replicas whose backup must still be told to free them.
    due: BTreeSet<(ServerId, SegmentId)>,
}

impl DamagedReplicas {
    /// Records a damaged replica, which its backup must free.
    pub(super) fn add(&mut self, server: ServerId, id: SegmentId) {
        self.all.insert((server, id));
        self.due.insert((server, id));
    }

    /// Whether a replica of the segment on that backup was damaged.
    pub(super) fn was_on(&self, server: ServerId, id: SegmentId) -> bool {
        self.all.contains(&(server, id))
    }

    /// Schedules a resend of the frees to a reconnected backup, which may have missed them.
    pub(super) fn connected(&mut self, server: ServerId) {
        let own = (server, SegmentId(0))..=(server, SegmentId(u64::MAX));
        self.due.extend(self.all.range(own));
    }

    /// Forgets the replicas of a crashed backup.
    pub(super) fn forget(&mut self, server: ServerId) {
        self.retain(|(of, _)| *of != server);
    }

    /// Forgets a segment that has left the log, since all its replicas are freed.
    pub(super) fn left_log(&mut self, id: SegmentId) {
        self.retain(|(_, of)| *of != id);
    }

    fn retain(&mut self, kept: impl Fn(&(ServerId, SegmentId)) -> bool) {
        self.all.retain(&kept);
        self.due.retain(&kept);
    }

    /// Whether a backup must still be told to free a replica.
    pub(super) fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Asks backups to free their damaged replicas.
    pub(super) fn free(
        &mut self,
        segments: &BTreeMap<SegmentId, ReplicatedSegment>,
        backups: &Backups,
        send: &mut impl FnMut(ReplicationOutput),
    ) {
        self.due.retain(|(to, id)| {
            // The request names only the segment, so it would free the new replica (invariant 2).
            if segments.get(id).is_some_and(|segment| segment.is_on(*to)) {
                return false;
            }
            let connected = backups.is_connected(*to);
            if connected {
                send(ReplicationOutput::Free { to: *to, segments: vec![*id] });
            }
            !connected
        });
    }
}
