//! Remembers which masters have given which ranges away, so that none gets them back.
//!
//! The planner estimates a range by its width. Say that a range holds a list of 40 MiB, and little else.
//! Whichever master has it is too full, and without this record the range would go to and fro for ever.
//!
//! A table's trail ends when writes have changed an eighth of it, because its ranges may then weigh
//! something else. A kept table moves because of the others, so its trail also ends when those change. The
//! planner ends all trails when the servers or an operator's settings change.

use std::collections::BTreeMap;

use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{ServerId, TableId};

use crate::core::moves::load::HOT_RATE;
use crate::core::moves::sizes::TableSize;

/// A trail ends when writes have changed `1 / CHANGE_DIVISOR` of its table.
const CHANGE_DIVISOR: u64 = 8;

#[derive(Debug, Default)]
struct Trail {
    /// The table's [`TableSize::written`] at its first move.
    written: u64,
    given: BTreeMap<ServerId, Vec<TabletGrant>>,
    /// Whether a range has moved for its load. Equal widths would undo that.
    has_hot_range: bool,
}

/// All kept tables together.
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

    /// A rate wavers, so only a large change of it counts.
    fn differs_from(self, other: Self) -> bool {
        self.tables != other.tables
            || self.bytes.abs_diff(other.bytes) > other.bytes / CHANGE_DIVISOR
            || self.rate.abs_diff(other.rate) > (self.rate.max(other.rate) / 2).max(HOT_RATE / 2)
    }
}

/// The trails of the tables that balancing has moved.
#[derive(Debug, Default)]
pub(in crate::core::moves) struct Trails {
    by_table: BTreeMap<TableId, Trail>,
    /// The kept tables when their trails began.
    kept: KeptBurden,
}

impl Trails {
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
        let new = || Trail { written: size.written, ..Trail::default() };
        let trail = self.by_table.entry(range.table).or_insert_with(new);
        trail.given.entry(from).or_default().push(range);
        trail.has_hot_range |= is_hot;
    }

    /// Ends the trails of tables that are gone or have changed.
    pub(in crate::core::moves) fn expire<'a>(
        &mut self,
        size_of: impl Fn(TableId) -> Option<&'a TableSize>,
    ) {
        self.by_table.retain(|table, trail| {
            size_of(*table).is_some_and(|size| {
                size.written - trail.written <= size.bytes.unwrap_or(0) / CHANGE_DIVISOR
            })
        });
    }

    /// Whether a part of `range` would return to this master.
    pub(in crate::core::moves) fn bars(&self, to: ServerId, range: &TabletGrant) -> bool {
        planted::hook!(RANGES_RETURN => return false);
        let given = self.by_table.get(&range.table).and_then(|trail| trail.given.get(&to));
        given.into_iter().flatten().any(|old| old.first <= range.last && range.first <= old.last)
    }

    pub(super) fn has_hot_range(&self, table: TableId) -> bool {
        self.by_table.get(&table).is_some_and(|trail| trail.has_hot_range)
    }
}
