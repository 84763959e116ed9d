//! Replicas left behind on backups: freed once their segments are whole without them.
//!
//! # Invariants
//! 1. A replica is freed only while its segment is closed on k other backups, or has left the log.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::{SegmentId, ServerId};

use super::output::ReplicationOutput;
use super::placement::Backups;
use super::segment::Replicated;

/// Segments freed by one message.
const MAX_FREES: usize = 256;

/// Replicas left behind, by backup.
#[derive(Debug, Default)]
pub(super) struct Orphans {
    left: BTreeMap<ServerId, BTreeSet<SegmentId>>,
    /// The last of them that was complete when it was left, and its backup.
    relocated: Option<(SegmentId, ServerId)>,
    /// Whether some replicas may have become ready to free.
    pub(super) due: bool,
}

impl Orphans {
    /// A replica may have been left on a backup.
    pub(super) fn add(&mut self, server: ServerId, id: SegmentId) {
        self.left.entry(server).or_default().insert(id);
        self.relocated.take_if(|one| *one == (id, server));
    }

    /// The replica that was just left on a backup is complete.
    pub(super) fn relocates(&mut self, server: ServerId, id: SegmentId) {
        self.relocated = Some((id, server));
    }

    /// The backup that still has a complete replica of a segment that is being relocated.
    pub(super) fn relocated(&self, id: SegmentId) -> Option<ServerId> {
        let (_, server) = self.relocated.filter(|(segment, _)| *segment == id)?;
        self.left.get(&server)?.contains(&id).then_some(server)
    }

    pub(super) fn are_on(&self, server: ServerId) -> bool {
        self.left.contains_key(&server)
    }

    /// The backups on which a replica of this segment may be left.
    pub(super) fn of(&self, id: SegmentId) -> impl Iterator<Item = ServerId> {
        let left = self.left.iter().filter(move |(_, ids)| ids.contains(&id));
        left.map(|(server, _)| *server)
    }

    /// Forgets the replicas of a crashed backup.
    pub(super) fn forget(&mut self, server: ServerId) {
        self.left.remove(&server);
    }

    /// Frees the replicas of segments that are `whole` without them.
    pub(super) fn free(
        &mut self,
        segments: &BTreeMap<SegmentId, Replicated>,
        backups: &Backups,
        whole: impl Fn(&SegmentId) -> bool,
        send: &mut impl FnMut(ReplicationOutput),
    ) {
        if !std::mem::take(&mut self.due) {
            return;
        }
        self.left.retain(|to, ids| {
            ids.retain(|id| !segments.get(id).is_some_and(|segment| segment.is_on(*to)));
            if backups.is_connected(*to) {
                let due: Vec<SegmentId> = ids.iter().filter(|id| whole(id)).copied().collect();
                ids.retain(|id| !whole(id));
                for some in due.chunks(MAX_FREES) {
                    send(ReplicationOutput::Free { to: *to, segments: some.to_vec() });
                }
            }
            !ids.is_empty()
        });
    }
}
