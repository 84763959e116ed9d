//! A hash index over replicas of another master's log, which stay in this server's frames.
//!
//! The follower builds this index while that master lives, and the adoption uses it after the crash. Unlike a
//! master's own index, it also holds tombstones. Segments can arrive late, and a tombstone keeps a removed
//! object in such a segment from coming back.
//!
//! # Invariants
//! 1. The index names at most one entry of a key: that of the highest version. At equal versions a
//!    tombstone wins, and then the later copy. So the order of indexing does not matter.
//! 2. Only verified copies of entries are used, even to compare or hash a key (rule `copy-then-verify`).
//! 3. The sorted indexes follow the objects that the index names.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::io;

use ramkeep_memory::Slot;
use ramkeep_wire::entry::{Entry, Object};
use ramkeep_wire::indexes::Indexes;
use ramkeep_wire::{KeyHash, KeyHasher, SegmentId, Spot, TableId, Version};

use super::lent::{CopyBuffer, LentReplica, VerifiedEntry};
use crate::index::{EntrySpots, Index, IndexWriter, Reference};
use crate::state::entries::{LINE, PREFETCHED_LINES};
use crate::state::sorted::SortedIndexes;

/// Pairs of buckets that one step merges.
const MERGES: usize = 64;
/// Buckets that one step adds to a new sorted index.
const SORTED_BUCKETS: usize = 16;

/// The lent replica of this segment is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedLoan(pub SegmentId);

/// A replica with a slot in the index.
#[derive(Debug)]
pub(crate) struct IndexedReplica {
    pub(crate) id: SegmentId,
    pub(crate) replica: LentReplica,
    /// Number of its entries that the index references.
    pub(crate) references: u32,
}

/// A copy of an object or tombstone, with the fields that the index needs.
#[derive(Clone, Debug)]
pub(crate) struct KeyEntry {
    pub(crate) table: TableId,
    pub(crate) version: Version,
    pub(crate) is_tombstone: bool,
    pub(super) reference: Reference,
    pub(crate) copy: VerifiedEntry,
}

impl KeyEntry {
    /// Returns `None` if the entry has no key.
    pub(crate) fn of(copy: VerifiedEntry, reference: Reference) -> Option<Self> {
        let entry = copy.entry();
        let (table, _, version) = keyed(&entry)?;
        let is_tombstone = matches!(entry, Entry::Tombstone(_));
        Some(Self { table, version, is_tombstone, reference, copy })
    }

    fn key(&self) -> &[u8] {
        keyed(&self.copy.entry()).expect("it was made of an entry with a key").1
    }

    pub(super) fn hash(&self, hasher: &KeyHasher) -> KeyHash {
        hasher.hash(self.table, self.key())
    }

    pub(super) fn spot(&self, hash: KeyHash) -> Spot {
        Spot::of_entry(self.table, self.key(), hash)
    }

    /// `None` for a tombstone.
    fn object(&self) -> Option<Object<'_>> {
        self.copy.object()
    }
}

/// An object or tombstone that is about to be indexed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewKeyEntry<'a> {
    pub(crate) entry: Entry<'a>,
    pub(crate) spot: Spot,
    pub(crate) reference: Reference,
    /// The slot of the replica that has the key's previous entry, if the caller knows it.
    pub(crate) last_in: Option<Slot>,
}

/// The fields of an object or tombstone by which the newest entry of a key is found (invariant 1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct EntryRank {
    version: Version,
    is_tombstone: bool,
    /// At equal versions a survivor's copy wins, so its source loses its references and can be dropped.
    segment: SegmentId,
    offset: usize,
}

/// The table, key and version of an object or tombstone.
fn keyed<'a>(entry: &Entry<'a>) -> Option<(TableId, &'a [u8], Version)> {
    match entry {
        Entry::Object(object) => Some((object.table, object.key, object.version)),
        Entry::Tombstone(dead) => Some((dead.table, dead.key, dead.version)),
        Entry::Completion(_)
        | Entry::SafeVersion(_)
        | Entry::SegmentHeader(_)
        | Entry::Digest(_)
        | Entry::Active(_) => None,
    }
}

/// The replicas, by their slots.
#[derive(Debug)]
pub(crate) struct ReplicaSlots {
    hasher: KeyHasher,
    slots: Vec<Option<IndexedReplica>>,
    buffer: RefCell<CopyBuffer>,
}

impl ReplicaSlots {
    pub(crate) fn at(&self, slot: Slot) -> Option<&IndexedReplica> {
        self.slots.get(slot.0 as usize)?.as_ref()
    }

    pub(crate) fn at_mut(&mut self, slot: Slot) -> Option<&mut IndexedReplica> {
        self.slots.get_mut(slot.0 as usize)?.as_mut()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Slot, &IndexedReplica)> {
        let all = (0..).map(Slot).zip(&self.slots);
        all.filter_map(|(slot, indexed)| Some((slot, indexed.as_ref()?)))
    }

    pub(crate) fn add(&mut self, id: SegmentId, replica: LentReplica) -> Slot {
        let free = self.slots.iter().position(Option::is_none).unwrap_or(self.slots.len());
        if free == self.slots.len() {
            self.slots.push(None);
        }
        self.slots[free] = Some(IndexedReplica { id, replica, references: 0 });
        Slot(free as u32)
    }

    /// Releases a replica. Its entries that are still indexed count as absent. If there are any,
    /// the slot must not be reused.
    pub(crate) fn release(&mut self, slot: Slot) {
        self.slots[slot.0 as usize] = None;
    }

    /// The entry at `reference`. `None` if its replica was released.
    pub(crate) fn entry(&self, reference: Reference) -> Result<Option<KeyEntry>, DamagedLoan> {
        let Some(indexed) = self.at(reference.slot()) else {
            return Ok(None);
        };
        let copy = indexed.replica.entry_at(reference.offset(), &mut self.buffer.borrow_mut());
        let found = copy.and_then(|copy| KeyEntry::of(copy, reference));
        found.map(Some).ok_or(DamagedLoan(indexed.id))
    }

    /// Prefetches all of a small entry.
    pub(crate) fn prefetch(&self, reference: Reference) {
        if let Some(indexed) = self.at(reference.slot()) {
            indexed.replica.prefetch(reference.offset(), PREFETCHED_LINES * LINE);
        }
    }

    fn rank(&self, entry: &Entry<'_>, reference: Reference) -> Option<EntryRank> {
        Some(EntryRank {
            version: keyed(entry)?.2,
            is_tombstone: matches!(entry, Entry::Tombstone(_)),
            segment: self.segment_of(reference),
            offset: reference.offset(),
        })
    }

    fn segment_of(&self, reference: Reference) -> SegmentId {
        self.at(reference.slot()).map(|indexed| indexed.id).unwrap_or_default()
    }

    /// Corrupts a replica for tests.
    pub(crate) fn flip(&mut self, segment: SegmentId, offset: usize) -> Option<()> {
        let (slot, _) = self.iter().find(|(_, indexed)| indexed.id == segment)?;
        self.at_mut(slot)?.replica.flip(offset)
    }
}

impl EntrySpots for ReplicaSlots {
    /// Verifies the whole entry before it hashes the key. The index notices a wrong hash only if that hash
    /// belongs to another bucket. A damaged key that hashes to the same bucket would get a wrong tag, and the
    /// key would seem absent even after the repair.
    fn spot_of(&self, reference: Reference) -> Option<Spot> {
        let entry = self.entry(reference).ok()??;
        Some(entry.spot(entry.hash(&self.hasher)))
    }

    fn prefetch_key(&self, reference: Reference) {
        self.prefetch(reference);
    }
}

/// The newest entry of each key in some replicas.
#[derive(Debug)]
pub(crate) struct ReplicaIndex {
    index: IndexWriter,
    pub(crate) slots: ReplicaSlots,
    /// The locks and commit records among the objects.
    pub(crate) records: BTreeSet<Reference>,
    /// The sort keys of the objects.
    pub(crate) sorted: SortedIndexes,
    /// The tables that have ever had an entry in the index.
    tables: BTreeSet<TableId>,
    /// Holds the copy of the entry that a new one is compared with.
    compared: Vec<u8>,
}

impl ReplicaIndex {
    /// The memory of the hash index and the sorted ones.
    pub(crate) fn bytes(&self) -> u64 {
        self.index.index().bytes() + self.sorted.bytes
    }

    pub(crate) fn new(hasher: KeyHasher, max_buckets: usize) -> io::Result<Self> {
        let (_, index) = Index::new(max_buckets)?;
        let slots = ReplicaSlots { hasher, slots: Vec::new(), buffer: RefCell::default() };
        Ok(Self {
            index,
            slots,
            records: BTreeSet::new(),
            sorted: SortedIndexes::default(),
            tables: BTreeSet::new(),
            compared: Vec::new(),
        })
    }

    pub(crate) fn index(&self) -> &Index {
        self.index.index()
    }

    /// Whether the index references this entry.
    pub(crate) fn has(&self, spot: Spot, reference: Reference) -> bool {
        self.index.has(spot, reference)
    }

    /// Prefetches the entry that probably belongs to a key whose bucket was prefetched.
    pub(crate) fn prefetch_likely(&self, spot: Spot) {
        if let Some(likely) = self.index().likely(spot) {
            self.slots.prefetch_key(likely);
        }
    }

    /// The newest entry of a key.
    pub(crate) fn find(
        &self,
        table: TableId,
        key: &[u8],
        spot: Spot,
    ) -> Result<Option<KeyEntry>, DamagedLoan> {
        let mut found = Ok(None);
        self.index().lookup(spot, |reference| match self.slots.entry(reference) {
            Ok(Some(entry)) if entry.table == table && entry.key() == key => {
                found = Ok(Some(entry));
                true
            }
            Ok(_) => false,
            // The damaged entry may be another key's. An intact match later in the chain still
            // counts.
            Err(damaged) => {
                found = Err(damaged);
                false
            }
        });
        found
    }

    /// Indexes `new`, unless its key has a newer entry. Returns false if the index is full.
    pub(crate) fn record(&mut self, new: &NewKeyEntry<'_>) -> Result<bool, DamagedLoan> {
        let (table, key, _) = keyed(&new.entry).expect("it is an object or a tombstone");
        let is_sorted = self.sorted.covers(table);
        // Sort keys are derived from the old object, so that must be read.
        let old = match self.only_candidate(new).filter(|_| !is_sorted) {
            Some(old) => Some(old),
            None => match self.compare(new, table, key)? {
                Some((_, Ordering::Greater | Ordering::Equal)) => return Ok(true),
                found => found.map(|(old, _)| old),
            },
        };
        if is_sorted {
            let old = old.map(|old| self.slots.entry(old)).transpose()?.flatten();
            let new = if let Entry::Object(object) = &new.entry { Some(object) } else { None };
            self.sorted.changed(table, old.as_ref().and_then(KeyEntry::object).as_ref(), new);
        }
        match old {
            Some(old) => {
                let replaced = self.index.replace(new.spot, old, new.reference);
                assert!(replaced, "the index lost the entry that was found in it");
                self.drop_reference(old);
            }
            None if self.index.insert(new.spot, new.reference, &self.slots).is_err() => {
                return Ok(false);
            }
            None => {
                self.tables.insert(table);
                self.check_moved_entries()?;
            }
        }
        if let Some(indexed) = self.slots.at_mut(new.reference.slot()) {
            indexed.references += 1;
        }
        if table.is_shadow() && matches!(new.entry, Entry::Object(_)) {
            self.records.insert(new.reference);
        }
        Ok(true)
    }

    /// Finds the entry that `new` replaces, without reading it (rule `replace-unread-only-if-unique`).
    ///
    /// The index stores a *tag*, a few bits of the key's hash, with each reference. If exactly one reference
    /// into the slot `new.last_in` has the key's tag, it must be the key's previous entry. Comparing the keys
    /// instead would mean a random read in the frames for each overwrite, which would take most of a
    /// standby's time.
    fn only_candidate(&self, new: &NewKeyEntry<'_>) -> Option<Reference> {
        let slot = new.last_in?;
        let mut first = None;
        let second = self.index().lookup(new.spot, |reference| {
            reference.slot() == slot && *first.get_or_insert(reference) != reference
        });
        planted::hook!(FOLLOW_FIRST_CANDIDATE => return first);
        let only = first.filter(|_| second.is_none())?;
        debug_assert!(self.precedes(only, new), "{only:?} is not what {new:?} replaces");
        Some(only)
    }

    /// Whether `old` has the key of `new` and a lower rank, as far as it can be read.
    fn precedes(&self, old: Reference, new: &NewKeyEntry<'_>) -> bool {
        let Ok(Some(found)) = self.slots.entry(old) else {
            return true;
        };
        let name = keyed(&new.entry).map(|(table, key, _)| (table, key));
        name == Some((found.table, found.key()))
            && self.slots.rank(&found.copy.entry(), old)
                < self.slots.rank(&new.entry, new.reference)
    }

    /// The newest entry of a key, and how its rank compares with that of `new`. Unlike [`Self::find`], it keeps no copy.
    fn compare(
        &mut self,
        new: &NewKeyEntry<'_>,
        table: TableId,
        key: &[u8],
    ) -> Result<Option<(Reference, Ordering)>, DamagedLoan> {
        let Self { index, slots, compared, .. } = self;
        let mut rank = None;
        let mut damaged = None;
        let found = index.index().lookup(new.spot, |reference| {
            let Some(indexed) = slots.at(reference.slot()) else {
                return false;
            };
            let read = indexed.replica.visit_entries(reference.offset(), 0, compared, |_, old| {
                if keyed(&old).is_some_and(|found| (found.0, found.1) == (table, key)) {
                    rank = slots.rank(&old, reference);
                }
            });
            damaged = damaged.or(read.is_none().then_some(DamagedLoan(indexed.id)));
            rank.is_some()
        });
        match (found, damaged) {
            (Some(old), _) => Ok(Some((old, rank.cmp(&slots.rank(&new.entry, new.reference))))),
            (None, Some(damaged)) => Err(damaged),
            (None, None) => Ok(None),
        }
    }

    /// Takes an entry out of the index, if it is there.
    pub(crate) fn forget(&mut self, spot: Spot, reference: Reference) {
        if !self.index.remove(spot, reference) {
            return;
        }
        self.drop_reference(reference);
        // A damaged entry leaves its sort keys behind, which does no harm.
        if self.sorted.bytes > 0
            && let Ok(Some(entry)) = self.slots.entry(reference)
            && let Some(object) = entry.object()
        {
            self.sorted.changed(object.table, Some(&object), None);
        }
    }

    /// Creates the new sorted indexes in `wanted`, and drops those that it lacks.
    pub(crate) fn define_sorted(&mut self, wanted: &Indexes) {
        self.sorted.define(wanted, |table| self.tables.contains(&table));
    }

    /// Does one step of building or freeing a sorted index. Returns whether work may remain.
    pub(crate) fn sort(&mut self) -> Result<bool, DamagedLoan> {
        let mut bucket = Vec::new();
        for _ in 0..SORTED_BUCKETS {
            let Some((table, from)) = self.sorted.unbuilt() else {
                return Ok(self.sorted.free_unused());
            };
            let spots = self.index().bucket_at(from, &mut bucket);
            bucket.iter().for_each(|reference| self.slots.prefetch_key(*reference));
            for &reference in &bucket {
                if let Some(entry) = self.slots.entry(reference)?
                    && let Some(object) = entry.object().filter(|object| object.table == table)
                {
                    let spot = self.slots.hasher.hash(table, object.key).spot();
                    self.sorted.add_walked(&object, spot);
                }
            }
            self.sorted.walked(table, spots.end().next());
        }
        Ok(true)
    }

    /// Does one step of shrinking a sparse index. Returns whether work remains.
    pub(crate) fn shrink(&mut self) -> Result<bool, DamagedLoan> {
        let has_more = self.index.shrink(MERGES, &self.slots);
        self.check_moved_entries().map(|()| has_more)
    }

    fn check_moved_entries(&mut self) -> Result<(), DamagedLoan> {
        let corrupt = self.index.take_corrupt();
        corrupt.map_or(Ok(()), |corrupt| Err(DamagedLoan(self.slots.segment_of(corrupt))))
    }

    fn drop_reference(&mut self, reference: Reference) {
        if let Some(indexed) = self.slots.at_mut(reference.slot()) {
            indexed.references -= 1;
        }
        self.records.remove(&reference);
    }
}
