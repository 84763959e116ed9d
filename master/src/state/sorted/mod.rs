//! Sorted indexes: each master sorts its own objects, in memory only (`docs/design/ranges.md`).
//!
//! # Invariants
//! 1. A built index has the sort key of every object of its table that the hash index has, also of
//!    those that are replayed or not yet swept. Both change under one hold of the writer's lock.
//! 2. Their memory counts against the budget, like that of the hash index. They are evicted when
//!    data needs the memory (`memory.rs`).
//!
//! # Limits
//! - A page waits while its table's locks on one master hold over 5 MiB of values.

mod build;
mod leaf;
mod memory;
mod set;
mod sort_key;

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};

use ramkeep_wire::data::{RangeRequest, Status};
use ramkeep_wire::entry::Object;
use ramkeep_wire::indexes::SortedBy;
use ramkeep_wire::limits::MAX_INDEXED_TEXT;
use ramkeep_wire::{Spot, TableId};

use crate::state::answer::RefusedOp;
use crate::state::work;

pub(crate) use memory::{RebuildCondition, build_headroom, cost_of_sort_keys};
pub(crate) use set::{SortedSet, union};
pub(crate) use sort_key::{Interval, SortKeys, intervals, split};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BuildState {
    /// The objects from this spot on may be missing.
    Walking(Spot),
    Built,
    /// The index did not fit in memory, and is empty.
    NoRoom(RebuildCondition),
}

#[derive(Debug)]
pub(crate) struct SortedIndex {
    pub(crate) name: String,
    pub(crate) by: SortedBy,
    pub(crate) set: SortedSet,
    pub(crate) state: BuildState,
}

/// The indexes of all tables.
#[derive(Debug, Default)]
pub(crate) struct SortedIndexes {
    pub(crate) tables: BTreeMap<TableId, Vec<SortedIndex>>,
    /// Discarded sets, which are freed incrementally.
    unused: Vec<SortedSet>,
    /// Bytes of memory of the sets that are in use.
    pub(crate) bytes: u64,
    /// Bytes of memory of the discarded sets.
    unused_bytes: u64,
}

impl SortedIndex {
    /// Whether writes keep it up to date.
    fn is_maintained(&self) -> bool {
        !matches!(self.state, BuildState::NoRoom(_))
    }

    /// Changes the set, and updates the total `bytes` of all sets.
    pub(crate) fn change(&mut self, bytes: &mut u64, change: impl FnOnce(&mut SortedSet)) {
        *bytes -= self.set.bytes();
        change(&mut self.set);
        *bytes += self.set.bytes();
    }
}

impl SortedIndexes {
    #[inline]
    pub(crate) fn unused_bytes(&self) -> u64 {
        self.unused_bytes
    }

    /// The memory that a table's sort keys take on any master. Unlike `bytes`, it does not depend on how full the
    /// leaves happen to be, so half of the keys weigh half as much.
    pub(crate) fn weight_of(&self, table: TableId) -> u64 {
        self.tables.get(&table).into_iter().flatten().map(|index| index.set.weight()).sum()
    }

    /// Whether a table has an index.
    #[inline]
    pub(crate) fn covers(&self, table: TableId) -> bool {
        !self.tables.is_empty() && self.tables.contains_key(&table)
    }

    /// The definitions of a table's indexes, except those that wait for memory.
    pub(crate) fn of(&self, table: TableId) -> Vec<&SortedBy> {
        let all = self.tables.get(&table).into_iter().flatten();
        let kept = all.filter(|index| index.is_maintained());
        kept.map(|index| &index.by).collect()
    }

    /// The sort keys of an object in the maintained indexes.
    pub(crate) fn sort_keys<'k>(
        &self,
        table: TableId,
        key: &'k [u8],
        value: &[u8],
    ) -> SortKeys<'k> {
        let all = self.tables.get(&table).into_iter().flatten();
        let kept = all.filter(|index| index.is_maintained());
        SortKeys::of(kept.map(|index| &index.by), key, value)
    }

    /// Updates the indexes after `new` has replaced `old`. Returns the work done.
    pub(crate) fn changed(
        &mut self,
        table: TableId,
        old: Option<&Object<'_>>,
        new: Option<&Object<'_>>,
    ) -> u64 {
        if old.map(|object| object.value) == new.map(|object| object.value) {
            return 0;
        }
        let [old, new] = [old, new].map(|object| match object {
            Some(object) => self.sort_keys(table, object.key, object.value),
            None => SortKeys::default(),
        });
        let mut done = old.parsed + new.parsed;
        let all = self.tables.get_mut(&table).into_iter().flatten();
        let kept = all.filter(|index| index.is_maintained());
        for (index, (old, new)) in kept.zip(old.keys.iter().zip(&new.keys)) {
            planted::hook!(INDEX_KEEPS_OLD_VALUE if old.is_some() => continue);
            if old == new {
                continue;
            }
            index.change(&mut self.bytes, |set| {
                old.iter().for_each(|sort_key| set.remove(sort_key));
                new.iter().for_each(|sort_key| set.insert(sort_key));
            });
            let both = old.iter().chain(new);
            done += both.map(|sort_key| work::of_index_change(sort_key)).sum::<u64>();
        }
        done
    }

    pub(crate) fn usable_index(
        &self,
        table: TableId,
        request: &RangeRequest,
    ) -> Result<&SortedIndex, RefusedOp> {
        let mut all = self.tables.get(&table).into_iter().flatten();
        let index = all.find(|index| index.name == request.index);
        let index = index.ok_or(RefusedOp(Status::NoIndex))?;
        let is_long = [&request.lower, &request.upper].into_iter().any(
            |bound| matches!(bound, Included(text) | Excluded(text) if text.len() >= MAX_INDEXED_TEXT),
        );
        match index.state {
            _ if is_long && index.by != SortedBy::Key => Err(RefusedOp(Status::TooLarge)),
            BuildState::Walking(_) => {
                planted::hook!(RANGE_OF_UNBUILT => return Ok(index));
                Err(RefusedOp(Status::RetryLater))
            }
            BuildState::NoRoom(_) => Err(RefusedOp(Status::NoRoomForIndex)),
            BuildState::Built => Ok(index),
        }
    }
}
