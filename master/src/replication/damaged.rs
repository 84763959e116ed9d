//! Closed replicas that scrubbing found damaged.
//!
//! # Invariants
//! 1. A damaged replica is freed at once, before the same backup can be sent a replacement.
//! 2. The request to free it may get lost, so each new connection repeats it, unless the backup has
//!    a new replica of the segment by then.

use std::collections::BTreeSet;

use ramkeep_wire::{SegmentId, ServerId};

use super::{Replication, ReplicationOutput};

/// Damaged replicas.
#[derive(Debug, Default)]
pub(super) struct DamagedReplicas {
    all: BTreeSet<(ServerId, SegmentId)>,
    /// The replicas whose backup must still be told to free them.
    due: BTreeSet<(ServerId, SegmentId)>,
}

impl DamagedReplicas {
    /// Whether a replica of the segment on that backup was damaged.
    pub(super) fn was_on(&self, server: ServerId, id: SegmentId) -> bool {
        self.all.contains(&(server, id))
    }

    /// A backup has reconnected and may have missed earlier requests.
    pub(super) fn connected(&mut self, server: ServerId) {
        let own = (server, SegmentId(0))..=(server, SegmentId(u64::MAX));
        self.due.extend(self.all.range(own));
    }

    /// A backup is dead.
    pub(super) fn forget(&mut self, server: ServerId) {
        self.retain(|(of, _)| *of != server);
    }

    /// A segment has left the log: all its replicas are freed.
    pub(super) fn left_log(&mut self, id: SegmentId) {
        self.retain(|(_, of)| *of != id);
    }

    fn retain(&mut self, kept: impl Fn(&(ServerId, SegmentId)) -> bool) {
        self.all.retain(&kept);
        self.due.retain(&kept);
    }
}

impl Replication {
    /// Replaces a damaged closed replica.
    pub fn replica_damaged(&mut self, id: SegmentId, server: ServerId) {
        if !self.is_closed_on(id, server) {
            return;
        }
        self.lose(id, server);
        self.damaged.all.insert((server, id));
        self.damaged.due.insert((server, id));
    }

    /// Tells backups to free what is damaged.
    pub(super) fn free_damaged(&mut self, send: &mut impl FnMut(ReplicationOutput)) {
        let (segments, backups) = (&self.segments, &self.backups);
        self.damaged.due.retain(|(to, id)| {
            if segments.get(id).is_some_and(|segment| segment.is_on(*to)) {
                return false;
            }
            let connected = backups.is_connected(*to);
            if connected {
                send(ReplicationOutput::Free {
                    to: *to,
                    segments: vec![*id],
                });
            }
            !connected
        });
    }

    /// Whether a backup holds a closed replica of a segment that is closed everywhere.
    #[must_use]
    pub fn is_closed_on(&self, id: SegmentId, server: ServerId) -> bool {
        self.segments.get(&id).is_some_and(|segment| {
            let on = segment.replicas.iter().find(|one| one.backup == server);
            segment.closed_everywhere && on.is_some_and(|replica| replica.acked.closed)
        })
    }

    /// The next closed replica of a wanted segment, ordered by backup and segment. Wraps around.
    #[must_use]
    pub fn next_closed(
        &self,
        after: (ServerId, SegmentId),
        is_wanted: impl Fn(SegmentId) -> bool,
    ) -> Option<(ServerId, SegmentId)> {
        let closed = || {
            let segments = self.segments.iter().filter(|(id, _)| is_wanted(**id));
            segments.flat_map(|(id, segment)| {
                let replicas = segment.replicas.iter();
                let closed = replicas.filter(|one| segment.closed_everywhere && one.acked.closed);
                closed.map(|replica| (replica.backup, *id))
            })
        };
        closed()
            .filter(|replica| *replica > after)
            .min()
            .or_else(|| closed().min())
    }
}
