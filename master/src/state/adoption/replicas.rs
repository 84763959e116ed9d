//! An index over replicas of another master's log, which stay in this server's frames.
//!
//! # Invariants
//! 1. The index names at most one entry of a key: that of the highest version. At equal versions a
//!    tombstone wins, and then the later copy. So the order of indexing does not matter.
//! 2. No entry is used before its checksum is verified, not even to compare its key (SAFETY 101).
//! 3. The sorted indexes follow the objects that the index names.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use ramkeep_memory::Slot;
use ramkeep_wire::entry::{self, Entry, Object, object_in_memory};
use ramkeep_wire::indexes::Indexes;
use ramkeep_wire::{Certificate, KeyHash, KeyHasher, SegmentId, TableId, Version};

use crate::index::{EntryHashes, Index, IndexWriter, Reference};
use crate::state::entries::{LINE, PREFETCHED_LINES};
use crate::state::sorted::SortedIndexes;

/// Pairs of buckets that one step merges.
const MERGES: usize = 64;
/// Buckets that one step adds to a new sorted index.
const SORTED_BUCKETS: usize = 16;

/// A closed replica that this server's backup has lent. Its frame is not reused while this lives.
#[derive(Clone, Debug)]
pub struct LentReplica {
    /// The certificate that its master has sent.
    pub certificate: Certificate,
    pub contents: Bytes,
}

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

/// The fields of an object or tombstone that the index needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyEntry<'a> {
    pub(crate) table: TableId,
    pub(crate) key: &'a [u8],
    pub(crate) version: Version,
    pub(crate) is_tombstone: bool,
    pub(super) reference: Reference,
    pub(super) len: usize,
}

impl<'a> KeyEntry<'a> {
    /// Converts a log entry. Returns `None` if it has no key.
    pub(crate) fn of(entry: &Entry<'a>, reference: Reference, len: usize) -> Option<Self> {
        let (table, key, version) = match entry {
            Entry::Object(object) => (object.table, object.key, object.version),
            Entry::Tombstone(dead) => (dead.table, dead.key, dead.version),
            Entry::Completion(_)
            | Entry::SafeVersion(_)
            | Entry::SegmentHeader(_)
            | Entry::Digest(_)
            | Entry::Active(_) => return None,
        };
        let is_tombstone = matches!(entry, Entry::Tombstone(_));
        Some(Self { table, key, version, is_tombstone, reference, len })
    }
}

/// The replicas, by their slots.
#[derive(Debug)]
pub(crate) struct ReplicaSlots {
    hasher: KeyHasher,
    slots: Vec<Option<IndexedReplica>>,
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

    /// The verified entry at `reference`. `None` if its replica was released.
    pub(crate) fn entry(&self, reference: Reference) -> Result<Option<KeyEntry<'_>>, DamagedLoan> {
        let Some(indexed) = self.at(reference.slot()) else {
            return Ok(None);
        };
        let bytes = &indexed.replica.contents[reference.offset()..];
        let mut read = entry::read(bytes);
        planted::hook!(ADOPTED_UNVERIFIED => read = entry::read_unchecked(bytes));
        let found = read.ok().and_then(|(entry, len)| KeyEntry::of(&entry, reference, len));
        found.map(Some).ok_or(DamagedLoan(indexed.id))
    }

    /// Prefetches all of a small entry.
    pub(crate) fn prefetch(&self, reference: Reference) {
        let lines = self.bytes_from(reference).unwrap_or_default().chunks(LINE);
        lines.take(PREFETCHED_LINES).for_each(ramkeep_memory::prefetch_start);
    }

    /// The bytes of an entry of these replicas.
    pub(crate) fn bytes_of(&self, entry: &KeyEntry<'_>) -> Bytes {
        let indexed = self.at(entry.reference.slot()).expect("the entry borrows its replica");
        let start = entry.reference.offset();
        indexed.replica.contents.slice(start..start + entry.len)
    }

    /// The object of an entry that was verified; `None` for a tombstone.
    fn object(&self, verified: Reference) -> Option<Object<'_>> {
        object_in_memory(self.bytes_from(verified)?)
    }

    fn segment_of(&self, reference: Reference) -> SegmentId {
        self.at(reference.slot()).map(|indexed| indexed.id).unwrap_or_default()
    }

    fn bytes_from(&self, reference: Reference) -> Option<&[u8]> {
        self.at(reference.slot())?.replica.contents.get(reference.offset()..)
    }

    /// Corrupts a replica for tests. There it is a copy, which damage to its frame does not reach.
    pub(crate) fn flip(&mut self, segment: SegmentId, offset: usize) -> Option<()> {
        let (slot, _) = self.iter().find(|(_, indexed)| indexed.id == segment)?;
        let contents = &mut self.at_mut(slot)?.replica.contents;
        let mut damaged = contents.to_vec();
        *damaged.get_mut(offset)? ^= 1;
        *contents = damaged.into();
        Some(())
    }
}

impl EntryHashes for ReplicaSlots {
    /// The index itself notices a hash that does not belong to the entry's bucket.
    fn hash_of(&self, reference: Reference) -> Option<KeyHash> {
        let (entry, _) = entry::read_unchecked(self.bytes_from(reference)?).ok()?;
        entry.table_and_hash(&self.hasher).map(|(_, hash)| hash)
    }

    fn prefetch_key(&self, reference: Reference) {
        if let Some(bytes) = self.bytes_from(reference) {
            ramkeep_memory::prefetch_start(bytes);
        }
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
}

impl ReplicaIndex {
    pub(crate) fn new(hasher: KeyHasher, max_buckets: usize) -> io::Result<Self> {
        let (_, index) = Index::new(max_buckets)?;
        let slots = ReplicaSlots { hasher, slots: Vec::new() };
        Ok(Self {
            index,
            slots,
            records: BTreeSet::new(),
            sorted: SortedIndexes::default(),
            tables: BTreeSet::new(),
        })
    }

    pub(crate) fn index(&self) -> &Index {
        self.index.index()
    }

    /// Whether the index references this entry.
    pub(crate) fn has(&self, hash: KeyHash, reference: Reference) -> bool {
        self.index.has(hash, reference)
    }

    /// Prefetches the entry that probably belongs to a key whose bucket was prefetched.
    pub(crate) fn prefetch_likely(&self, hash: KeyHash) {
        if let Some(likely) = self.index().likely(hash) {
            self.slots.prefetch_key(likely);
        }
    }

    /// The newest entry of a key.
    pub(crate) fn find(
        &self,
        table: TableId,
        key: &[u8],
        hash: KeyHash,
    ) -> Result<Option<KeyEntry<'_>>, DamagedLoan> {
        let mut found = Ok(None);
        self.index().lookup(hash, |reference| match self.slots.entry(reference) {
            Ok(Some(entry)) if entry.table == table && entry.key == key => {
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
    pub(crate) fn record(
        &mut self,
        new: &KeyEntry<'_>,
        hash: KeyHash,
    ) -> Result<bool, DamagedLoan> {
        // At equal versions a survivor's copy wins, so its source loses its references and can be
        // dropped.
        let rank = |entry: &KeyEntry<'_>| {
            let segment = self.slots.segment_of(entry.reference);
            (entry.version, entry.is_tombstone, segment, entry.reference.offset())
        };
        let old = self.find(new.table, new.key, hash)?;
        if old.is_some_and(|old| rank(&old) >= rank(new)) {
            return Ok(true);
        }
        let old = old.map(|old| old.reference);
        match old {
            Some(old) => {
                let replaced = self.index.replace(hash, old, new.reference);
                assert!(replaced, "the index lost the entry that was found in it");
                self.drop_reference(old);
            }
            None if self.index.insert(hash, new.reference, &self.slots).is_err() => {
                return Ok(false);
            }
            None => {
                self.tables.insert(new.table);
                self.check_moved_entries()?;
            }
        }
        if self.sorted.covers(new.table) {
            let old = old.and_then(|old| self.slots.object(old));
            self.sorted.changed(new.table, old.as_ref(), self.slots.object(new.reference).as_ref());
        }
        if let Some(indexed) = self.slots.at_mut(new.reference.slot()) {
            indexed.references += 1;
        }
        if new.table.is_shadow() && !new.is_tombstone {
            self.records.insert(new.reference);
        }
        Ok(true)
    }

    /// Takes an entry out of the index, if it is there.
    pub(crate) fn forget(&mut self, hash: KeyHash, reference: Reference) {
        if !self.index.remove(hash, reference) {
            return;
        }
        self.drop_reference(reference);
        // A damaged entry leaves its sort keys behind, which does no harm.
        if self.sorted.bytes > 0
            && self.slots.entry(reference).is_ok()
            && let Some(object) = self.slots.object(reference)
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
                if self.slots.entry(reference)?.is_some_and(|entry| entry.table == table)
                    && let Some(object) = self.slots.object(reference)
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
