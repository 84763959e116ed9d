//! The replay of a standby after its master's crash: steps 4 and 5 of the takeover in `standby/mod.rs`.
//!
//! The standby adopts the segments that its follower has indexed, and replays only the *unindexed* ones: the
//! last head, and any closed segments that the follower had not reached.
//!
//! 1. [`Replay::adopt`] divides the crashed master's digest into the two groups, and begins the adoption.
//! 2. For each unindexed segment, [`Replay::keep_tombstones`] logs which adopted objects the segment removes
//!    or overwrites. [`Replay::step`] then copies the segment's live objects into this master's log.
//! 3. [`Replay::finish`] copies the saved results of calls and the records of transactions, and appends a
//!    digest that names the adopted segments.
//!
//! Say that segment 1 is adopted and has `x`, `y` and `z`, all at version 4. The head is unindexed:
//!
//! ```text
//!  the crashed master's head     the standby appends to its own log         a read finds
//!  x, version 5                  a tombstone for x, 4; then x, version 5    x in the standby's log
//!  tombstone of y, version 4     a tombstone for y, 4                       no y
//!  nothing about z               nothing                                    z in segment 1
//! ```
//!
//! The tombstones are for a second crash. The standby's digest names segment 1, but not the crashed master's
//! head. So a recovery of the standby would find `y` in segment 1, and without the tombstone it would bring
//! `y` back.
//!
//! # Invariants
//! 1. Each unindexed entry that may remove or overwrite an adopted object leaves a tombstone in this master's
//!    log (rule `keep-adopted-tombstones`).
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
    /// Adopts the segments of `digest` that `follower` has indexed, and returns the unindexed ones, which the
    /// caller must replay. Reserves memory for those segments, and for the `end` bytes of the last head.
    /// `last` is the crashed master's last report of its size.
    ///
    /// Returns `None` if this master cannot adopt. The caller must then replay the whole log.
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

    /// Appends a tombstone for each adopted object that an unindexed segment removes or overwrites. Handles
    /// one batch of the segment's entries, from `offset` on.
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
        // A transaction's lock or commit record is written only once. If its tombstone names this same
        // segment, no adopted segment has the record.
        Entry::Tombstone(dead)
            if dead.table.is_shadow() && dead.segment == segment.claim().segment =>
        {
            None
        }
        // Every other tombstone is kept, even if the segment that it names is not adopted. It may name a
        // survivor that no digest lists yet, while the survivor's source is adopted and has the same object.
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
