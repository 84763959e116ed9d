//! The memory of sorted indexes: data comes first, because an index can be built again.
//!
//! # Invariants
//! 1. A replay or a restore that would fit without the indexes fits with them: they give way, the
//!    largest first (SAFETY 84). A client's write never makes an index give way.
//! 2. What an index gives up counts as room at once. The log grows into it as it is freed.
//! 3. An index that has given way is tried again only after something has changed in its favour.

use ramkeep_memory::Guard;
use ramkeep_wire::TableId;
use ramkeep_wire::limits::MAX_INDEXES_PER_TABLE;
use ramkeep_wire::report::IndexReport;

use super::sort_key::{MAX_PREFIX, SortKeys};
use super::{BuildState, SortedIndex, SortedIndexes, SortedSet};
use crate::index::Reference;
use crate::mutants;
use crate::store::answer::RefusedOp;
use crate::store::entries::Entries;
use crate::store::{Owned, Store, Writer};

/// Leaves of an unused set that are freed under one hold of the writer's lock.
const LEAVES: usize = 1_024;
/// A build leaves one in so many bytes of the memory to clients. An index that has given way is built
/// again when as much more is free.
const SPARED_PART: u64 = 32;

/// What an index without memory waits for. One of the two is enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AwaitedRoom {
    /// The master has so much room.
    room: u64,
    /// Its table has fewer bytes here.
    table_bytes: u64,
}

/// About the most memory that these sort keys take.
fn cost(sort_keys: &SortKeys<'_>) -> u64 {
    let all = sort_keys.keys.iter().flatten();
    all.map(|one| SortedSet::cost(one.len())).sum()
}

impl SortedIndexes {
    /// No object with such a key takes more in the indexes of a table.
    pub(in crate::store) fn most_for(key: &[u8]) -> u64 {
        MAX_INDEXES_PER_TABLE as u64 * SortedSet::cost(MAX_PREFIX + key.len())
    }

    /// Gives up a set. [`Self::free_unused`] frees it.
    pub(super) fn discard(&mut self, set: SortedSet) {
        self.bytes -= set.bytes();
        self.unused_bytes += set.bytes();
        self.unused.extend((set.bytes() > 0).then_some(set));
    }

    /// Frees a little of what was given up. Returns whether there was any.
    pub(in crate::store) fn free_unused(&mut self) -> bool {
        let Some(mut set) = self.unused.pop() else {
            return false;
        };
        self.unused_bytes -= set.bytes();
        set.free(LEAVES);
        self.unused_bytes += set.bytes();
        self.unused.extend((set.bytes() > 0).then_some(set));
        true
    }

    /// The table and the place of the largest index for which `counts` holds.
    pub(super) fn largest(
        &self,
        counts: impl Fn(TableId, &SortedIndex) -> bool,
    ) -> Option<(TableId, usize)> {
        let mut largest = None;
        for (&table, all) in &self.tables {
            for (at, index) in all.iter().enumerate() {
                let found = counts(table, index).then_some((index.set.bytes(), table, at));
                largest = largest.max(found);
            }
        }
        largest.map(|(_, table, at)| (table, at))
    }

    fn at(&mut self, table: TableId, at: usize) -> &mut SortedIndex {
        &mut self.tables.get_mut(&table).expect("it was just found")[at]
    }
}

impl Writer {
    /// The room that a build leaves to clients.
    pub(super) fn spared(&self) -> u64 {
        self.account.budget() / SPARED_PART
    }

    /// Lets indexes give way until there is room for `data` bytes in the log, and for `more` if that
    /// can be. They stay if the data would not fit anyway.
    #[inline]
    pub(in crate::store) fn make_room(&mut self, data: u64, more: u64) {
        if self.indexes.bytes > 0 && !mutants::INDEXES_BEFORE_DATA.is_planted() {
            self.give_way_to(data, more);
        }
    }

    #[inline(never)]
    fn give_way_to(&mut self, data: u64, more: u64) {
        while self.room(data) < data + more
            && self.room_for_data(data) >= data
            && let Some((table, at)) = self.indexes.largest(|_, one| one.set.bytes() > 0)
        {
            self.give_way(table, at);
        }
    }

    /// Empties an index, which then waits for memory.
    pub(super) fn give_way(&mut self, table: TableId, at: usize) {
        let set = std::mem::take(&mut self.indexes.at(table, at).set);
        self.indexes.discard(set);
        let awaited = AwaitedRoom {
            room: self.room(0) + self.spared(),
            table_bytes: self.quotas.used(table).div_ceil(2),
        };
        let index = self.indexes.at(table, at);
        index.state = BuildState::NoRoom(awaited);
        let name = &index.name;
        tracing::warn!(%table, name, "no memory for an index: add a server, or drop the index");
    }

    /// Begins the builds again for which there may be room. Returns whether there were any.
    pub(super) fn resume_builds(&mut self) -> bool {
        if self.indexes.tables.is_empty() {
            return false;
        }
        let room = self.room(0);
        let mut has_resumed = false;
        for (&table, all) in &mut self.indexes.tables {
            for index in all {
                if let BuildState::NoRoom(awaited) = index.state
                    && (room >= awaited.room || self.quotas.used(table) < awaited.table_bytes)
                {
                    index.state = BuildState::new(self.quotas.used(table) > 0);
                    has_resumed = true;
                }
            }
        }
        has_resumed
    }

    /// Refuses a client's value whose sort keys do not fit. It replaces the object at `old`.
    #[inline(never)]
    pub(in crate::store) fn admit_to_indexes(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
        old: Option<Reference>,
        value: &[u8],
    ) -> Result<(), RefusedOp> {
        let room = self.room(0);
        if room >= SortedIndexes::most_for(owned.key()) {
            return Ok(());
        }
        let sort_keys = |value| self.indexes.sort_keys(owned.table(), owned.key(), value);
        let entries = Entries::new(&self.hasher, self.log.memory(), guard);
        let old = old.and_then(|old| entries.object(old));
        let old = old.map(|old| sort_keys(old.value)).unwrap_or_default();
        let new = sort_keys(value);
        self.charge(old.parsed + new.parsed);
        match cost(&new) <= room + cost(&old) {
            true => Ok(()),
            false => Err(self.no_memory()),
        }
    }
}

impl Store {
    /// The bytes that clients may still write. [`Store::stats`] has the room for a replay, which
    /// includes the memory of the sorted indexes and the reserve for restarts.
    #[must_use]
    pub fn room_for_writes(&self) -> u64 {
        self.writer().room(0)
    }

    /// What this master reports of its sorted indexes.
    #[must_use]
    pub fn index_report(&self) -> IndexReport {
        let indexes = &self.writer().indexes;
        let mut waiting = Vec::new();
        for (table, all) in &indexes.tables {
            let lacking = all.iter().filter(|index| !index.is_kept());
            waiting.extend(lacking.map(|index| (*table, index.name.clone())));
        }
        let bytes = indexes.bytes;
        IndexReport { bytes, waiting }
    }
}
