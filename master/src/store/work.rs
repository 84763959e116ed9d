//! Counts the work that is done under the writer's lock (`docs/design/write-path.md`).
//!
//! # Invariants
//! 1. A loop over objects under the lock stops after the object that spends its [`WorkBudget`]
//!    (SAFETY 83). So a hold does at most [`MAX_WORK`], and the work of one object.
//! 2. Work is charged where it is done, so no caller needs to know what an object will cost.

use std::cell::Cell;

use ramkeep_wire::KeyHash;

use super::entries::Entries;
use crate::index::{EntryHashes, Reference};

/// The work of one step of bulk work: about 50 to 100 small objects.
pub(super) const SLICE_WORK: u64 = 16 << 10;
/// The fixed cost of accessing an object: a cache miss.
pub(super) const LOOKUP: u64 = 24;
/// The cost of reading the header of an entry that follows the last one.
pub(super) const NEXT_ENTRY: u64 = 8;
/// The fixed cost of appending a tombstone, and of taking its object out of the index.
pub(super) const REMOVAL: u64 = 96;
/// The fixed cost of adding a sort key to an index or removing it.
const INDEX_CHANGE: u64 = 256;

/// The work of accessing an object and hashing its key.
#[inline]
pub(super) fn of_lookup(key: &[u8]) -> u64 {
    LOOKUP + key.len() as u64
}

/// The work of changing an entry of a sorted index.
pub(super) fn of_index_change(sort_key: &[u8]) -> u64 {
    INDEX_CHANGE + sort_key.len() as u64
}

/// The work that a step may do, as the count at which it must stop.
#[derive(Clone, Copy, Debug)]
pub struct WorkBudget(pub(super) u64);

/// Gives the hash index the hashes for its splits and merges, and counts that work.
pub(super) struct CountedHashes<'g> {
    entries: Entries<'g>,
    work: Cell<u64>,
}

impl<'g> CountedHashes<'g> {
    #[inline]
    pub(super) fn new(entries: Entries<'g>) -> Self {
        let work = Cell::new(0);
        Self { entries, work }
    }

    #[inline]
    pub(super) fn work(&self) -> u64 {
        self.work.get()
    }
}

impl EntryHashes for CountedHashes<'_> {
    fn hash_of(&self, reference: Reference) -> Option<KeyHash> {
        let object = self.entries.object(reference)?;
        self.work.set(self.work() + of_lookup(object.key));
        Some(self.entries.hash(&object))
    }

    #[inline]
    fn prefetch_key(&self, reference: Reference) {
        self.entries.prefetch_key(reference);
    }
}
