//! The replay of a standby. It adopts the segments that its follower has indexed, and replays only
//! the *unindexed* ones.
//!
//! # Invariants
//! 1. After a second crash, only the adopted segments of that log are replayed. So each unindexed entry
//!    that may kill an adopted object leaves a tombstone in this master's log (rule `keep-adopted-tombstones`).
//! 2. An unindexed object is copied only if the index of the replicas has nothing newer.

use ramkeep_wire::data::Status;
use ramkeep_wire::entry::{DigestItem, Entry, Tombstone};
use ramkeep_wire::order::LastReport;
use ramkeep_wire::segment::VerifiedSegment;
use ramkeep_wire::{CertificateKey, LogPosition};

use super::{Replay, ReplayStep};
use crate::state::{Adoption, Adoptions, DAMAGED, MemoryNeed, RefusedOp, ReplayError};
use crate::store::engine::Store;
use crate::store::follower::Follower;

/// Entries of the unindexed segments that are processed under one hold of the writer's lock.
const BATCH_ENTRIES: usize = 256;

impl Replay {
    /// Adopts the segments of `digest` that `follower` has indexed. Admits the replay of the others
    /// and of `end` further bytes, and returns the others. `None` if the whole log must be replayed.
    pub fn adopt(
        &mut self,
        store: &Store,
        follower: Follower,
        key: CertificateKey,
        digest: &[DigestItem],
        end: u64,
        last: Option<LastReport>,
    ) -> Option<Vec<DigestItem>> {
        let master = follower.master();
        let mut data = follower.into_data(digest, &self.scope.tablets)?;
        let bytes = data.unindexed.iter().map(|item| u64::from(item.length)).sum::<u64>() + end;
        let mut writer = store.writer();
        if !writer.adoptions.may_adopt(writer.log(), data.indexed.len()) {
            return None;
        }
        writer.admit(self.id, MemoryNeed::worst_case(bytes, last)).ok()?;
        let tablets = self.scope.tablets.clone();
        let adoption = Adoption::new(master, key, self.id, tablets, data.replicas, data.remainder);
        writer.begin_adoption(store, self.id, adoption, &data.indexed);
        drop(writer);
        self.adopts = true;
        self.removals = data.removals;
        planted::hook!(ADOPT_FORGETS_CALLS => return Some(data.unindexed));
        while let Some(completion) = data.calls.pop() {
            let is_here = self.scope.tablets.tablet_of(completion.table, completion.hash).is_some();
            if self.calls.apply_ack(&completion) && is_here {
                self.calls.replayed(&completion, LogPosition::ZERO, None);
            }
        }
        Some(data.unindexed)
    }

    /// Whether this replay has adopted segments. Each segment then needs [`Self::keep_tombstones`]
    /// before its replay.
    pub fn adopts(&self) -> bool {
        self.adopts
    }

    /// Logs tombstones for the adopted objects that an unindexed segment's entries from `offset` remove.
    ///
    /// # Errors
    /// If memory runs out, or the replay was ended.
    pub fn keep_tombstones(
        &mut self,
        store: &Store,
        segment: &VerifiedSegment<'_>,
        offset: usize,
    ) -> Result<ReplayStep, ReplayError> {
        let id = segment.claim().segment;
        let mut writer = store.writer();
        writer.replays().phase(self.id)?;
        let budget = writer.budget();
        for (count, (at, entry)) in segment.entries_from(offset).enumerate() {
            if count == BATCH_ENTRIES || writer.has_spent(budget) {
                parking_lot::MutexGuard::unlock_fair(writer);
                return Ok(ReplayStep::At(at));
            }
            let Some(dead) = tombstone_for_adopted(&writer.adoptions, segment, &entry) else {
                continue;
            };
            let hash = store.hasher().hash(dead.table, dead.key);
            let position = LogPosition::new(id, segment.origin(at));
            let counts = self.scope.counts(dead.table.base(), hash, position) == Some(true);
            let owned = self.scope.tablets.owned_entry(dead.table, dead.key, hash);
            let Some(owned) = owned.filter(|_| counts) else { continue };
            match writer.keep_tombstone(owned, &dead) {
                Ok(()) => {}
                Err(RefusedOp(Status::RetryLater)) => return Ok(ReplayStep::Wait(at)),
                Err(DAMAGED) => return Err(ReplayError::Damaged),
                Err(_) => return Err(ReplayError::OutOfMemory),
            }
        }
        Ok(ReplayStep::Done)
    }
}

/// The tombstone that an unindexed entry implies, if the removed object may be adopted.
fn tombstone_for_adopted<'e>(
    adoptions: &Adoptions,
    segment: &VerifiedSegment<'_>,
    entry: &Entry<'e>,
) -> Option<Tombstone<'e>> {
    planted::hook!(TAIL_BURIES_NOTHING => return None);
    match entry {
        // A record is written once, so one that died in its own segment is in no other.
        Entry::Tombstone(dead)
            if dead.table.is_shadow() && dead.segment == segment.claim().segment =>
        {
            None
        }
        // A tombstone may name a survivor that no digest lists, while the original is adopted.
        Entry::Tombstone(dead) => {
            planted::hook!(TAIL_TRUSTS_VICTIM if !adoptions.has_segment(dead.segment) => return None);
            Some(*dead)
        }
        Entry::Object(object) => {
            planted::hook!(TAIL_FORGETS_REPLACES => return None);
            object.tombstone().filter(|dead| adoptions.has_segment(dead.segment))
        }
        Entry::Completion(_)
        | Entry::SafeVersion(_)
        | Entry::SegmentHeader(_)
        | Entry::Digest(_)
        | Entry::Active(_) => None,
    }
}
