//! The *move history* lists the ranges that balancing has moved off each master, so that no range returns.
//!
//! The planner estimates a range's bytes from its width. Say that a narrow range holds a list of 40 MiB, and the
//! table holds little else. Whichever master owns that range has too much of the table. Without the history, the
//! range would move back and forth for ever.
//!
//! A table's history is forgotten in these cases:
//! - The table's size has changed by more than an eighth, so its ranges may have other sizes too. Growth and
//!   shrinkage both count towards that eighth. Overwrites that leave the size alone do not count.
//! - The table is dropped.
//! - The table is kept, and the number, the total size or the total rate of the kept tables has changed. The best
//!   master for a kept table depends on the other kept tables.
//! - The servers, or a table's placement or eviction policy, have changed. All tables' history is then forgotten.
//! - The leader changes, because the history is not replicated.

use std::collections::BTreeMap;

use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{ServerId, TableId};

use crate::core::moves::sizes::TableSize;
use crate::core::moves::thresholds::{HISTORY_EXPIRY_DIVISOR, HOT_RATE};

#[derive(Debug, Default)]
struct TableHistory {
    /// The table's [`TableSize::written`] when this history began.
    written: u64,
    /// The ranges that each master has given away.
    given: BTreeMap<ServerId, Vec<TabletGrant>>,
    /// Whether a range has moved because it was hot. The planner then does not even out the table's widths,
    /// because that would undo the move.
    has_hot_range: bool,
}

/// The totals of all kept tables: their number, bytes and operations per second.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::core::moves) struct KeptBurden {
    tables: usize,
    bytes: u64,
    rate: u64,
}

impl KeptBurden {
    pub(in crate::core::moves) fn add(&mut self, bytes: u64, rate: u64) {
        self.tables += 1;
        self.bytes = self.bytes.saturating_add(bytes);
        self.rate = self.rate.saturating_add(rate);
    }

    /// Whether the totals have changed enough to forget the kept tables' history. Rates fluctuate, so the
    /// rate must double or halve, and also change by more than half of [`HOT_RATE`].
    fn differs_from(self, other: Self) -> bool {
        self.tables != other.tables
            || self.bytes.abs_diff(other.bytes) > other.bytes / HISTORY_EXPIRY_DIVISOR
            || self.rate.abs_diff(other.rate) > (self.rate.max(other.rate) / 2).max(HOT_RATE / 2)
    }
}

/// The history of each table that balancing has moved.
#[derive(Debug, Default)]
pub(in crate::core::moves) struct MoveHistory {
    by_table: BTreeMap<TableId, TableHistory>,
    /// The totals of the kept tables when their history was last forgotten.
    kept: KeptBurden,
}

impl MoveHistory {
    /// Forgets the history of all kept tables if their `burden` has changed enough.
    pub(in crate::core::moves) fn follow_kept(
        &mut self,
        burden: KeptBurden,
        is_kept: impl Fn(TableId) -> bool,
    ) {
        if burden.differs_from(self.kept) {
            self.kept = burden;
            self.by_table.retain(|table, _| !is_kept(*table));
        }
    }

    /// Records that a master has given away a range of a table with this `size`.
    pub(in crate::core::moves) fn record(
        &mut self,
        from: ServerId,
        range: TabletGrant,
        size: &TableSize,
        is_hot: bool,
    ) {
        let new = || TableHistory { written: size.written, ..TableHistory::default() };
        let history = self.by_table.entry(range.table).or_insert_with(new);
        history.given.entry(from).or_default().push(range);
        history.has_hot_range |= is_hot;
    }

    /// Forgets the history of each table that is dropped, or whose size has changed enough.
    pub(in crate::core::moves) fn expire<'a>(
        &mut self,
        size_of: impl Fn(TableId) -> Option<&'a TableSize>,
    ) {
        self.by_table.retain(|table, history| {
            size_of(*table).is_some_and(|size| {
                size.written - history.written <= size.bytes.unwrap_or(0) / HISTORY_EXPIRY_DIVISOR
            })
        });
    }

    /// Whether the master `to` has given away any key hash of `range`.
    pub(in crate::core::moves) fn would_return(&self, to: ServerId, range: &TabletGrant) -> bool {
        planted::hook!(RANGES_RETURN => return false);
        let given = self.by_table.get(&range.table).and_then(|history| history.given.get(&to));
        given.into_iter().flatten().any(|old| old.first <= range.last && range.first <= old.last)
    }

    pub(super) fn has_hot_range(&self, table: TableId) -> bool {
        self.by_table.get(&table).is_some_and(|history| history.has_hot_range)
    }
}
