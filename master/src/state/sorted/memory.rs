//! The memory of sorted indexes: data comes first, because an index can be built again.
//!
//! # Invariants
//! 1. A replay or restore that would fit without the indexes always fits: they are evicted, the
//!    largest first (rule `indexes-yield-memory`). A client's write never evicts an index.
//! 2. An evicted index counts as free space at once. The log grows into it as it is freed.
//! 3. An evicted index is rebuilt only after free space has grown or its table has shrunk.

use ramkeep_wire::TableId;
use ramkeep_wire::limits::MAX_INDEXES_PER_TABLE;
use ramkeep_wire::report::IndexReport;

use super::set::SortedSet;
use super::sort_key::{MAX_PREFIX, SortKeys};
use super::{BuildState, SortedIndex, SortedIndexes};
use crate::state::memory::Account;
use crate::state::quotas::Quotas;

/// Leaves of an unused set that are freed under one hold of the writer's lock. Each takes a system call.
const LEAVES: usize = 8;
/// A build leaves `1 / HEADROOM_DIVISOR` of the memory to clients. An evicted index is rebuilt when
/// free space has grown by the same amount.
const HEADROOM_DIVISOR: u64 = 32;

/// The thresholds for rebuilding an evicted index. Either one suffices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RebuildCondition {
    /// Rebuild once the master has at least these free bytes.
    pub(crate) room: u64,
    /// Rebuild once the table has fewer bytes than this on the master.
    pub(crate) table_bytes: u64,
}

/// An approximate upper bound on the memory for these sort keys.
pub(crate) fn cost_of_sort_keys(sort_keys: &SortKeys<'_>) -> u64 {
    let all = sort_keys.keys.iter().flatten();
    all.map(|sort_key| SortedSet::cost(sort_key.len())).sum()
}

impl SortedIndexes {
    /// An upper bound on the memory that an object with this key uses in a table's indexes.
    pub(crate) fn max_cost(key: &[u8]) -> u64 {
        MAX_INDEXES_PER_TABLE as u64 * SortedSet::cost(MAX_PREFIX + key.len())
    }

    /// Discards a set. [`Self::free_unused`] frees it.
    pub(crate) fn discard(&mut self, set: SortedSet) {
        self.bytes -= set.bytes();
        self.unused_bytes += set.bytes();
        self.unused.extend((set.bytes() > 0).then_some(set));
    }

    /// Frees a part of a discarded set. Returns false if there is none.
    pub(crate) fn free_unused(&mut self) -> bool {
        let Some(mut set) = self.unused.pop() else {
            return false;
        };
        self.unused_bytes -= set.bytes();
        set.free(LEAVES);
        self.unused_bytes += set.bytes();
        self.unused.extend((set.bytes() > 0).then_some(set));
        true
    }

    /// The table and position of the largest index for which `counts` returns true.
    pub(crate) fn largest(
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

    pub(crate) fn at(&mut self, table: TableId, at: usize) -> &mut SortedIndex {
        &mut self.tables.get_mut(&table).expect("it was just found")[at]
    }

    /// Restarts the builds that may fit in `room` bytes. Returns whether there were any.
    pub(crate) fn resume_builds(&mut self, room: u64, quotas: &Quotas) -> bool {
        let mut has_resumed = false;
        for (&table, all) in &mut self.tables {
            for index in all {
                if let BuildState::NoRoom(awaited) = index.state
                    && (room >= awaited.room || quotas.used(table) < awaited.table_bytes)
                {
                    index.state = BuildState::new(quotas.used(table) > 0);
                    has_resumed = true;
                }
            }
        }
        has_resumed
    }

    pub(crate) fn report(&self) -> IndexReport {
        let mut waiting = Vec::new();
        for (table, all) in &self.tables {
            let lacking = all.iter().filter(|index| !index.is_maintained());
            waiting.extend(lacking.map(|index| (*table, index.name.clone())));
        }
        IndexReport { bytes: self.bytes, waiting }
    }
}

/// The free bytes that a build leaves to clients.
pub(crate) fn build_headroom(account: &Account) -> u64 {
    account.budget() / HEADROOM_DIVISOR
}
