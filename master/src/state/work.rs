//! Counts the work that is done under the writer's lock (`docs/design/write-path.md`).
//!
//! # Invariants
//! 1. A loop over objects under the lock stops after the object that spends its [`WorkBudget`]
//!    (rule `budget-all-work`). So a hold does at most `MAX_WORK`, and the work of one object.
//! 2. Work is charged where it is done, so no caller needs to know what an object will cost.

use std::cell::Cell;

use ramkeep_wire::Spot;

use crate::index::{EntrySpots, Reference};
use crate::state::entries::Entries;

/// The work of one step of bulk work: about 50 to 100 small objects.
pub(crate) const SLICE_WORK: u64 = 16 << 10;
/// The fixed cost of accessing an object: a cache miss.
pub(crate) const LOOKUP: u64 = 24;
/// The cost of reading the header of an entry that follows the last one.
pub(crate) const NEXT_ENTRY: u64 = 8;
/// The fixed cost of appending a tombstone, and of taking its object out of the index.
pub(crate) const REMOVAL: u64 = 96;
/// The fixed cost of adding a sort key to an index or removing it.
const INDEX_CHANGE: u64 = 256;

/// The work of accessing an object and hashing its key.
#[inline]
pub(crate) fn of_lookup(key: &[u8]) -> u64 {
    LOOKUP + key.len() as u64
}

/// The work of changing an entry of a sorted index.
pub(crate) fn of_index_change(sort_key: &[u8]) -> u64 {
    INDEX_CHANGE + sort_key.len() as u64
}

/// The work that a step may do, as the count at which it must stop.
#[derive(Clone, Copy, Debug)]
pub struct WorkBudget(pub(crate) u64);

/// Gives the hash index the spots for its splits and merges, and counts that work.
pub(crate) struct CountedSpots<'g> {
    entries: Entries<'g>,
    work: Cell<u64>,
}

impl<'g> CountedSpots<'g> {
    #[inline]
    pub(crate) fn new(entries: Entries<'g>) -> Self {
        let work = Cell::new(0);
        Self { entries, work }
    }

    #[inline]
    pub(crate) fn work(&self) -> u64 {
        self.work.get()
    }
}

impl EntrySpots for CountedSpots<'_> {
    fn spot_of(&self, reference: Reference) -> Option<Spot> {
        let object = self.entries.object(reference)?;
        self.work.set(self.work() + of_lookup(object.key));
        Some(self.entries.spot(&object))
    }

    #[inline]
    fn prefetch_key(&self, reference: Reference) {
        self.entries.prefetch_key(reference);
    }
}

/// The outcome of one step of expiry or eviction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiryStep {
    /// Number of removed objects. Their tombstones need replication.
    pub removed: u64,
    /// The next step should follow without a pause.
    pub is_urgent: bool,
    /// Even an urgent step may wait while clients send requests, because they add little to this work.
    pub may_pause: bool,
}
