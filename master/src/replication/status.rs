//! Answers the master's questions about replication that involve several tasks, such as the end of the lease.

use std::collections::BTreeSet;

use ramkeep_wire::{LogPosition, Micros, ReplicationEpoch, SegmentId};

use super::Replication;
use super::replica::Replica;
use super::segment::ReplicatedSegment;
use super::spreading::head_blocks_drain;

impl Replication {
    /// Expiry time of the lease, or [`Micros`] 0 without one. Valid only for k > 0.
    pub(crate) fn lease_until(&self) -> Micros {
        let of = |head: &ReplicatedSegment| {
            let granters = head.granters.iter();
            planted::hook!(LEASE_IGNORES_OLD_SET => return granters.filter(|backup| head.is_on(**backup)).map(|backup| self.leases.until(*backup)).min());
            // A recovery needs only one granter, so the first grant to expire ends the lease.
            granters.map(|backup| self.leases.until(*backup)).min()
        };
        // A shortcut for the usual case. Every head is active, so with one active segment there is no other
        // head.
        if let Some((_, head)) = self.map.segments.last_key_value()
            && !head.closed_everywhere
            && self.map.active.len() == 1
        {
            return of(head).unwrap_or_default();
        }
        let heads = self.map.heads();
        planted::hook!(LEASE_IGNORES_OLD_HEAD => return heads.filter(|(id, _)| Some(id) == self.map.active.last()).find_map(|(_, head)| of(head)).unwrap_or_default());
        heads.filter_map(|(_, head)| of(head)).min().unwrap_or_default()
    }

    /// Whether this master may receive tablets: its first head is open on all its backups, and synced (rule
    /// `head-before-tablets`).
    pub(crate) fn ready(&self) -> bool {
        let is_open = |s: &ReplicatedSegment| {
            s.closed_everywhere || s.open_on_all(self.map.target.required())
        };
        planted::hook!(READY_WITHOUT_HEAD => return true);
        self.map.config.replicas == 0
            || (self.map.segments.values().any(is_open)
                && self.syncing.position(&self.map) > LogPosition::ZERO)
    }

    /// The *recovery floor*: the segment and epoch below which a recovery ignores the open replicas of this
    /// log (rule `ignore-heads-below-floor`). Heartbeats carry it to the coordinators, which record it.
    /// Without it, a backup that returns with a long abandoned replica could make a recovery end the log at
    /// an old head.
    ///
    /// The floor is the oldest head that is not closed on all its backups. If the log is synced only into an
    /// older head, the floor is that older head, because a power failure may end the log there.
    pub(crate) fn floor(&self) -> Option<(SegmentId, ReplicationEpoch)> {
        let (id, head) = self.map.heads().next()?;
        let synced = self.syncing.position(&self.map).segment();
        planted::hook!(FLOOR_ABOVE_SYNCED => let synced = id);
        if synced < id {
            self.map.segments.get(&synced).map(|head| (synced, head.epoch))
        } else {
            Some((id, head.epoch))
        }
    }

    /// Whether the newest head should close before it is full. There are three reasons:
    ///
    /// - The head had fewer than k backups, and has k again. The coordinators count it as short until it
    ///   closes.
    /// - The head has more than k backups, so every write still waits for a backup that the master meant to
    ///   replace.
    /// - A draining backup has an abandoned replica of the head, which is freed only when the head is closed.
    pub(crate) fn wants_new_head(&self, head: SegmentId) -> bool {
        let has_surplus = |head: &ReplicatedSegment| head.open_on_all(self.map.config.replicas + 1);
        self.map.target.has_regained_backups(head)
            || self.map.segments.get(&head).is_some_and(has_surplus)
            || head_blocks_drain(&self.map, head)
    }

    /// Whether only lease renewals are left to do: nothing lacks a replica or awaits an answer.
    pub(crate) fn is_quiescent(&self) -> bool {
        let is_settled = |segment: &ReplicatedSegment| {
            segment.change.is_none()
                && !segment.is_short(self.map.target.required())
                && segment.replicas.iter().all(|replica| replica.in_flight.is_empty())
        };
        let mut heads = self.map.heads().map(|(_, head)| head);
        !self.syncing.waits()
            && self.map.lacking.is_idle()
            && self.map.active.len() <= 1
            && heads.all(is_settled)
    }

    /// Counts segments that lack a replica, whose replicas should be closed but are not, or that
    /// could have copies in more failure domains. New survivors do not count, since their sources
    /// are still replicated.
    pub(crate) fn under_replicated(&self) -> usize {
        let whole = |s: &ReplicatedSegment| {
            let closed = |r: &Replica| !s.closed_everywhere || r.acked.closed;
            s.change.is_none()
                && !s.is_short(self.map.config.replicas)
                && s.replicas.iter().all(closed)
        };
        // A segment that is being relocated to a newcomer or the standby lacks no copy, because its old
        // replica stays until the new one is complete.
        let has_its_copies = |id| self.map.relocation.is_some_and(|(copied, _)| copied == id);
        let known = |id| {
            self.map
                .segments
                .get(id)
                .filter(|segment| !segment.is_new_survivor && !has_its_copies(*id))
        };
        let active = self.map.active.iter().filter_map(known);
        let exposed = self.spreading.exposed().filter_map(known);
        // After a crash, most of the log may be in `lacking`. To avoid a lookup for each segment, take the
        // queue's length, and subtract the few segments that do not count.
        let copied = self.map.relocation.as_ref().map(|(id, _)| id);
        let suspects =
            self.map.lacking.urgent().chain(copied.filter(|id| self.map.lacking.contains(**id)));
        let exceptions = BTreeSet::from_iter(suspects.filter(|id| known(*id).is_none()));
        self.map.lacking.len() - exceptions.len()
            + active.filter(|segment| !whole(segment)).count()
            + exposed.filter(|segment| whole(segment)).count()
    }

    /// Whether the log is synced up to `position`. If not, the next replication passes ask the backups to sync.
    pub(crate) fn reaches_disks(&mut self, position: LogPosition) -> bool {
        self.syncing.reaches(&self.map, position)
    }
}
