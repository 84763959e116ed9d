//! A table's *trail* lists the ranges that balancing has moved off each master, so that no range returns.
//!
//! The planner estimates a range by its width. Say that a range holds a list of 40 MiB, and little else.
//! Whichever master has it is too full, and without this record the range would move back and forth for ever.
//!
//! A trail ends in these cases:
//! - The table's size has changed by more than an eighth, so its ranges may have other sizes too. Growth and
//!   shrinkage add up, as the masters report them. Overwrites that leave the size alone do not count.
//! - The table is dropped.
//! - The table is kept together, and the number, size or rate of all kept tables has changed. Such a table
//!   is placed by what the other kept tables need.
//! - The planner forgets all trails, because the servers or an operator's settings have changed.

use std::collections::BTreeMap;

use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{ServerId, TableId};

use crate::core::moves::sizes::TableSize;
use crate::core::moves::thresholds::{HISTORY_EXPIRY_DIVISOR, HOT_RATE};

#[derive(Debug, Default)]
struct TableHistory {
    /// The table's [`TableSize::written`] when the trail began: the sum of its changes of size.
    written: u64,
    /// The ranges that each master has given away.
    given: BTreeMap<ServerId, Vec<TabletGrant>>,
    /// Whether a range has moved for its load. Giving all masters equal widths would undo that move.
    has_hot_range: bool,
}

/// The totals of all tables that are kept together: their number, bytes and operations per second.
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

    /// A rate fluctuates, so it must double or halve, and change by more than half of [`HOT_RATE`].
    fn differs_from(self, other: Self) -> bool {
        self.tables != other.tables
            || self.bytes.abs_diff(other.bytes) > other.bytes / HISTORY_EXPIRY_DIVISOR
            || self.rate.abs_diff(other.rate) > (self.rate.max(other.rate) / 2).max(HOT_RATE / 2)
    }
}

/// The trails of the tables that balancing has moved.
#[derive(Debug, Default)]
pub(in crate::core::moves) struct MoveHistory {
    by_table: BTreeMap<TableId, TableHistory>,
    /// The totals of the kept tables when their trails were last ended.
    kept: KeptBurden,
}

impl MoveHistory {
    /// Ends the trails of the kept tables, if their `burden` has changed.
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

    /// Ends the trails of tables that are dropped, or whose size has changed enough.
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

    /// Whether a part of `range` would return to a master that has given that part away.
    pub(in crate::core::moves) fn would_return(&self, to: ServerId, range: &TabletGrant) -> bool {
        planted::hook!(RANGES_RETURN => return false);
        let given = self.by_table.get(&range.table).and_then(|history| history.given.get(&to));
        given.into_iter().flatten().any(|old| old.first <= range.last && range.first <= old.last)
    }

    pub(super) fn has_hot_range(&self, table: TableId) -> bool {
        self.by_table.get(&table).is_some_and(|history| history.has_hot_range)
    }
}
