//! Frees abandoned replicas.
//!
//! A replica is *abandoned* when the master takes its backup out of the segment's set, for example after a
//! timeout. The backup may still have the replica, and it may be the last good copy. So the master asks the
//! backup to free it only when the segment is fully replicated elsewhere.
//!
//! # Invariants
//! 1. A replica is freed only while its segment is closed on k other backups, or has left the log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::ReplicationOutput;
use super::backups::Backups;
use super::segment::ReplicatedSegment;

/// Segments freed by one message.
const MAX_FREES: usize = 256;
/// After a scan, the next one waits one [`SCAN_DELAY`] for each so many replicas that remain. A restarted
/// backup may keep thousands of replicas, whose segments heal one by one. Scanning all of them after each
/// segment would take quadratic time.
const REPLICAS_PER_DELAY: usize = 512;
const SCAN_DELAY: Duration = Duration::from_millis(10);

/// The abandoned replicas that are not freed yet, by backup.
#[derive(Debug, Default)]
pub(super) struct AbandonedReplicas {
    left: BTreeMap<ServerId, BTreeSet<SegmentId>>,
    /// The last replica that was abandoned for a relocation while it was complete. It still counts as a copy.
    relocated: Option<(SegmentId, ServerId)>,
    due: bool,
    next_scan: Micros,
}

impl AbandonedReplicas {
    /// Records that a backup may hold a replica that it should not keep.
    pub(super) fn add(&mut self, server: ServerId, id: SegmentId) {
        self.left.entry(server).or_default().insert(id);
        // A replica that is abandoned a second time may be incomplete.
        self.relocated.take_if(|replica| *replica == (id, server));
    }

    /// Records that the replica just abandoned is complete.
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

    /// Schedules a scan, because some replicas may have become ready to free.
    pub(super) fn wake(&mut self) {
        self.due = true;
    }

    /// Whether [`Self::free`] would scan the replicas.
    #[inline]
    pub(super) fn is_due(&self, now: Micros) -> bool {
        self.due && now >= self.next_scan
    }

    /// Asks the connected backups to free their abandoned replicas of each segment for which `whole` holds.
    pub(super) fn free(
        &mut self,
        now: Micros,
        segments: &BTreeMap<SegmentId, ReplicatedSegment>,
        backups: &Backups,
        whole: impl Fn(&SegmentId) -> bool,
        send: &mut impl FnMut(ReplicationOutput),
    ) {
        if !self.is_due(now) {
            return;
        }
        self.due = false;
        self.left.retain(|to, ids| {
            // A backup that was chosen again has a replica that counts, which must not be freed.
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
        let remaining: usize = self.left.values().map(BTreeSet::len).sum();
        // Without a pause, store 0 and not `now`. Threads read the clock before they take the lock, so the
        // next caller's time may be earlier than `now`, and its scan would be skipped.
        self.next_scan = match remaining / REPLICAS_PER_DELAY {
            0 => Micros(0),
            pauses => now + SCAN_DELAY * pauses as u32,
        };
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn healing_a_large_log_does_not_scan_all_orphans_for_each_segment() {
        const SEGMENTS: u64 = 4_096;
        let backup = ServerId(2);
        let mut backups = Backups::new(ServerId(1), 1, 0);
        backups.connected(backup);
        let mut abandoned = AbandonedReplicas::default();
        (1..=SEGMENTS).for_each(|id| abandoned.add(backup, SegmentId(id)));
        let visits = Cell::new(0);
        let mut freed = 0;
        for healed in 1..=SEGMENTS {
            let is_whole = |id: &SegmentId| {
                visits.set(visits.get() + 1);
                id.0 <= healed
            };
            let mut count = |output| {
                if let ReplicationOutput::Free { segments, .. } = output {
                    freed += segments.len() as u64;
                }
            };
            abandoned.wake();
            abandoned.free(
                Micros(healed * 1_000),
                &BTreeMap::new(),
                &backups,
                is_whole,
                &mut count,
            );
        }
        assert_eq!(freed, SEGMENTS);
        assert!(visits.get() < SEGMENTS * REPLICAS_PER_DELAY as u64, "{visits:?}");
    }
}
