//! Removes unowned objects from the index, a few buckets at a time: those of dropped tables, of
//! abandoned replays, and of ranges that have moved away.
//!
//! Clients cannot reach these objects. They need no tombstones: a recovery skips tables that are
//! not in the tablet map, and entries before a tablet's takeover.
//!
//! # Invariants
//! 1. A pending range never overlaps an owned or replayed tablet: a table is dropped with all its
//!    tablets, and a replay begins only when its ranges are swept.
//! 2. A corrupt object is not swept before it is repaired, because its table is unknown. The sweep
//!    does all other objects and then waits.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_memory::Guard;
use ramkeep_wire::entry::Object;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::transaction::{Lock, Participant, RecordKind};
use ramkeep_wire::{KeyHash, Spot, TableId};

use super::Writer;
use super::objects::CurrentObject;
use crate::index::Reference;
use crate::state::{Entries, LocatedObject, Owned, WorkBudget, overlap, single_hash, work};

struct SweptBucket {
    /// Its last spot. `None`: the budget was spent first, and the bucket has to be swept again.
    end: Option<Spot>,
    /// The bucket has a corrupt object that waits for repair.
    waits: bool,
    /// Whether any object was removed.
    any: bool,
}

/// The ranges to sweep, and a cursor that cycles through the index.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// Disjoint ranges: (table, last hash) to (first hash, spot where its sweep began). A range is
    /// done when the cursor returns to that spot.
    ranges: BTreeMap<(TableId, KeyHash), (KeyHash, Spot)>,
    /// The spots at which a range may be done. Other buckets skip the scan of all ranges.
    ends: BTreeSet<Spot>,
    /// The cursor.
    at: Spot,
    /// The first bucket with a corrupt object since the sweep last made progress.
    first_waiting: Option<Spot>,
    /// Whether all remaining work waits for a repair.
    waits: bool,
    /// A buffer that is reused to save allocations.
    bucket: Vec<Reference>,
}

impl Sweep {
    pub(super) fn add(&mut self, mut range: TabletGrant) {
        // Merge with overlapping ranges, whose sweep starts over.
        while let Some(other) = self.overlapping(&range) {
            self.ranges.remove(&(other.table, other.last));
            range.first = range.first.min(other.first);
            range.last = range.last.max(other.last);
        }
        let TabletGrant { table, first, last } = range;
        self.ranges.insert((table, last), (first, self.at));
        self.ends.insert(self.at);
        self.first_waiting = None;
    }

    fn overlapping(&self, range: &TabletGrant) -> Option<TabletGrant> {
        let mut after = self.ranges.range((range.table, range.first)..);
        let (&(table, last), &(first, _)) = after.next()?;
        let next = TabletGrant { table, first, last };
        overlap(&next, range).then_some(next)
    }

    /// The ranges that are still to be swept.
    pub(super) fn pending(&self) -> impl Iterator<Item = TabletGrant> {
        let ranges = self.ranges.iter();
        ranges.map(|(&(table, last), &(first, _))| TabletGrant { table, first, last })
    }

    /// Whether something in this range is still to be swept.
    pub(super) fn is_pending(&self, range: &TabletGrant) -> bool {
        self.overlapping(range).is_some()
    }

    /// Whether the sweep is about to free memory.
    pub(super) fn will_free_memory(&self) -> bool {
        !self.ranges.is_empty() && !self.waits
    }

    pub(super) fn is_idle(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Resets the cursor. After buckets merge, only spot 0 is sure to be the start of one.
    pub(super) fn rewind(&mut self) {
        self.at = Spot(0);
    }

    /// Sweeps at most `buckets` buckets within one budget.
    pub(super) fn step(&mut self, writer: &mut Writer, guard: &Guard, buckets: usize) {
        let budget = writer.budget();
        for _ in 0..buckets {
            if self.is_idle() || writer.has_spent(budget) {
                break;
            }
            self.waits = self.sweep_next(writer, guard, budget).is_none();
            if self.waits {
                break;
            }
        }
    }

    /// Sweeps the next bucket. Returns `None` if all remaining work waits for a repair.
    fn sweep_next(&mut self, writer: &mut Writer, guard: &Guard, budget: WorkBudget) -> Option<()> {
        let at = self.at;
        let is_first = self.first_waiting == Some(at);
        let swept = self.sweep_bucket(writer, guard, at, budget);
        let Some(end) = swept.end else {
            self.first_waiting = None;
            return Some(());
        };
        // A whole round has removed nothing and ended at the same corrupt object.
        if swept.waits && is_first {
            return None;
        }
        // During a sweep buckets only split, so each range's start stays on a bucket boundary.
        let next = end.next().unwrap_or_default();
        let ranges = &mut self.ranges;
        if swept.waits {
            // The corrupt object may belong to any range, so all ranges need another round.
            ranges.values_mut().for_each(|(_, began)| *began = next);
            self.first_waiting.get_or_insert(at);
            self.ends = [next].into();
        } else if self.ends.remove(&next) {
            ranges.retain(|_, (_, began)| *began != next);
        }
        if swept.any || is_first {
            self.first_waiting = None;
        }
        self.at = next;
        Some(())
    }

    fn sweep_bucket(
        &mut self,
        writer: &mut Writer,
        guard: &Guard,
        at: Spot,
        budget: WorkBudget,
    ) -> SweptBucket {
        let mut bucket = std::mem::take(&mut self.bucket);
        let spots = writer.index().index().bucket_at(at, &mut bucket);
        let memory = writer.log().memory().clone();
        let hasher = writer.hasher();
        let entries = Entries::new(&hasher, &memory, guard);
        bucket.iter().for_each(|reference| entries.prefetch(*reference));
        let mut waits = false;
        let mut any = false;
        let mut end = Some(*spots.end());
        for &reference in &bucket {
            // An unfinished bucket starts over, so each visit must remove something before it may
            // stop.
            if any && writer.has_spent(budget) {
                end = None;
                break;
            }
            let found = entries.object(reference);
            writer.charge(found.map_or(0, |object| work::of_lookup(object.key)));
            let found =
                found.map(|object| (object, Owned::of_object(&object, entries.hash(&object))));
            // A corrupt key no longer hashes to its bucket.
            let is_there = |owned: Owned<'_>| writer.index().has(owned.spot(), reference);
            let Some((object, owned)) = found.filter(|(_, owned)| is_there(*owned)) else {
                waits |= writer.mark_corrupt(reference);
                continue;
            };
            if !self.is_pending(&single_hash(object.table.base(), owned.hash())) {
                continue;
            }
            // The index keeps only some bits of a record's spot, but the lock table needs its exact key.
            if object.table.is_shadow() && writer.verify(guard, reference).is_err() {
                waits = true;
                continue;
            }
            any = true;
            // A reader that finds no lock must not find the object that the lock was to change.
            if let Some(locked) = locked_key(&object, owned.hash())
                && let Some(current) = writer.current(guard, locked)
            {
                discard(writer, locked, &current);
                // That object may have been in this bucket.
                end = None;
                break;
            }
            discard(writer, owned, &CurrentObject::of(&LocatedObject { object, reference }));
        }
        self.bucket = bucket;
        SweptBucket { end, waits, any }
    }
}

/// The key that an object locks, if it is a lock.
fn locked_key<'a>(record: &Object<'a>, hash: KeyHash) -> Option<Owned<'a>> {
    planted::hook!(SWEEP_LOCK_FIRST => return None);
    if !record.table.is_shadow()
        || Participant::of_key(record.table, record.key)?.1 != RecordKind::Lock
    {
        return None;
    }
    let key = Lock::read(record.value)?.key;
    Some(Owned::of_object(&Object { table: record.table.base(), key, ..*record }, hash))
}

fn discard(writer: &mut Writer, owned: Owned<'_>, object: &CurrentObject) {
    writer.change_unserved(owned.table(), |writer| writer.discard_object(owned, object));
}
