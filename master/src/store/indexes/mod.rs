//! Sorted indexes: each master sorts its own objects, in memory only (`docs/design/ranges.md`).
//!
//! # Invariants
//! 1. A built index has the sort key of every object of its table that the hash index has, also of
//!    those that are replayed or not yet swept. Both change under one hold of the writer's lock.
//! 2. Their memory counts against the budget, like that of the hash index.

mod build;
mod range;
mod set;
mod sort_key;

use std::collections::BTreeMap;

use ramkeep_wire::entry::Object;
use ramkeep_wire::indexes::SortedBy;
use ramkeep_wire::{Spot, TableId};

use self::set::SortedSet;
use self::sort_key::{MAX_PREFIX, sort_key};
use crate::mutants;

/// How far an index is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BuildState {
    /// The objects from this spot on may be missing.
    Walking(Spot),
    Built,
    /// It did not fit, and is empty. It is built again once the master has so much room.
    NoRoom(u64),
}

#[derive(Debug)]
struct SortedIndex {
    name: String,
    by: SortedBy,
    set: SortedSet,
    state: BuildState,
}

/// The indexes of all tables.
#[derive(Debug, Default)]
pub(super) struct SortedIndexes {
    tables: BTreeMap<TableId, Vec<SortedIndex>>,
    /// Sets that are freed bit by bit.
    unused: Vec<SortedSet>,
    /// Bytes of memory of all sets.
    bytes: u64,
}

/// About the most memory that an object takes in these indexes.
pub(super) fn cost_in(all: &[SortedBy], key: &[u8], value: &[u8]) -> u64 {
    let keys = all.iter().filter_map(|by| sort_key(by, key, value));
    keys.map(|one| SortedSet::cost(one.len())).sum()
}

impl SortedIndex {
    /// Changes the set, and keeps the sum of all sets' bytes.
    fn change(&mut self, bytes: &mut u64, change: impl FnOnce(&mut SortedSet)) {
        *bytes -= self.set.bytes();
        change(&mut self.set);
        *bytes += self.set.bytes();
    }
}

impl SortedIndexes {
    #[inline]
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether a table has an index.
    #[inline]
    pub(super) fn covers(&self, table: TableId) -> bool {
        !self.tables.is_empty() && self.tables.contains_key(&table)
    }

    /// What the indexes of a table sort by.
    pub(super) fn of(&self, table: TableId) -> Vec<SortedBy> {
        let all = self.tables.get(&table).into_iter().flatten();
        all.map(|index| index.by.clone()).collect()
    }

    /// No object with such a key takes more in the indexes of a table.
    pub(super) fn most_for(key: &[u8]) -> u64 {
        ramkeep_wire::limits::MAX_INDEXES_PER_TABLE as u64 * SortedSet::cost(MAX_PREFIX + key.len())
    }

    /// A key of `table` had the object `old`, and has `new`.
    pub(super) fn changed(
        &mut self,
        table: TableId,
        old: Option<&Object<'_>>,
        new: Option<&Object<'_>>,
    ) {
        let all = self.tables.get_mut(&table).into_iter().flatten();
        for index in all.filter(|index| !matches!(index.state, BuildState::NoRoom(_))) {
            let [old, new] = [old, new].map(|one| sort_key(&index.by, one?.key, one?.value));
            if old == new || (old.is_some() && mutants::INDEX_KEEPS_OLD_VALUE.is_planted()) {
                continue;
            }
            index.change(&mut self.bytes, |set| {
                old.iter().for_each(|sort_key| set.remove(sort_key));
                new.iter().for_each(|sort_key| set.insert(sort_key));
            });
        }
    }
}
