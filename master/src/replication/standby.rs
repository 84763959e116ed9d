//! Keeps one replica of each segment on the master's standby.
//!
//! # Invariants
//! 1. The standby is preferred only among equally good backups. So it never costs a failure domain, and
//!    no write waits for it.
//! 2. Segments that it lacks are relocated as for a newcomer: one at a time, and never with fewer than
//!    k copies. The oldest goes first, because a standby indexes in that order.

use std::time::Duration;

use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::Replication;
use super::members::has_pending_acks;
use super::segment::ReplicatedSegment;
use crate::mutants;

/// Interval between checks while the standby lacks nothing, or can accept nothing.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

impl Replication {
    /// Sets the backup that should hold a replica of every segment.
    pub fn set_standby(&mut self, standby: Option<ServerId>) {
        self.backups.standby = standby;
    }

    /// Records that a standby still follows. Outside a recovery this implies that it has enough
    /// frames. No acknowledgement would report that, because placement avoids a backup with few.
    pub fn standby_follows(&mut self, standby: ServerId) {
        if !self.awaits_recovery() {
            self.backups.set_few_frames(standby, false);
        }
    }

    /// The members of the copyset for which `is_fit` holds, and that share the least with this
    /// master's failure domain.
    pub fn farthest_backups(&self, is_fit: impl Fn(ServerId) -> bool) -> Vec<ServerId> {
        let copyset = &self.backups.copyset;
        let shared = |server: &ServerId| copyset.copies_in_domain(*server, std::iter::empty());
        let members =
            || copyset.members().iter().copied().filter(|backup| !copyset.drains(*backup));
        let min = members().map(|backup| shared(&backup)).min();
        members().filter(|backup| Some(shared(backup)) == min && is_fit(*backup)).collect()
    }

    /// Whether a standby may index a segment: it holds a closed replica, and no power failure can take
    /// the segment from the log (SAFETY 93).
    #[must_use]
    pub fn is_ready_on(&self, id: SegmentId, standby: ServerId) -> bool {
        let is_synced = self.segments.get(&id).is_some_and(|segment| segment.was_synced);
        self.is_closed_on(id, standby) && (is_synced || mutants::FOLLOW_UNSYNCED.is_planted())
    }

    pub(super) fn is_standby_due(&self, now: Micros) -> bool {
        self.backups.standby.is_some() && now >= self.next_standby_check
    }

    /// Begins to relocate a replica to the standby, if nothing else is being copied.
    pub(super) fn serve_standby(&mut self, now: Micros) {
        let Some(standby) = self.backups.standby.filter(|_| self.is_standby_due(now)) else {
            return;
        };
        let is_paced =
            |id: &SegmentId| self.segments.get(id).is_some_and(ReplicatedSegment::is_paced);
        if self.active.iter().any(is_paced) {
            return;
        }
        let is_ready = self.lacking.is_idle()
            && !self.is_recovering()
            && self.backups.is_healthy(now, standby)
            && !has_pending_acks(&self.late_acks, standby)
            && self.has_relocation_ended();
        match is_ready.then(|| self.next_for_standby(standby)).flatten() {
            Some((id, from)) => {
                self.relocate(id, from);
                self.newcomers.copy = Some((id, standby));
            }
            None => self.next_standby_check = now + CHECK_INTERVAL,
        }
    }

    /// The oldest segment that the standby lacks, and the backup that it leaves.
    fn next_for_standby(&self, standby: ServerId) -> Option<(SegmentId, ServerId)> {
        let copyset = &self.backups.copyset;
        let mut lacking = self.segments.iter().filter(|(id, segment)| {
            segment.closed_everywhere
                && !segment.is_on(standby)
                && !self.active.contains(id)
                && !self.syncing.closed.contains(id)
        });
        lacking.find_map(|(id, segment)| {
            let holders = || segment.replicas.iter().map(|replica| replica.backup);
            let beside = |server, from| {
                copyset.copies_in_domain(server, holders().filter(|backup| *backup != from))
            };
            let from = holders().min_by_key(|from| beside(standby, *from))?;
            (beside(standby, from) <= beside(from, from)).then_some((*id, from))
        })
    }
}
