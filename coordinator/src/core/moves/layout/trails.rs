//! Remembers which masters have given which ranges away, so that none gets them back.
//!
//! The planner estimates a range by its width. Say that a range holds a list of 40 MiB, and little else.
//! Whichever master has it is too full, and without this record the range would go to and fro for ever.
//!
//! A table's trail ends when writes have changed an eighth of it, because its ranges may then weigh
//! something else. The planner ends all trails when the servers or an operator's settings change.

use std::collections::BTreeMap;

use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{ServerId, TableId};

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

/// The trails of the tables that balancing has moved.
#[derive(Debug, Default)]
pub(in crate::core::moves) struct Trails(BTreeMap<TableId, Trail>);

impl Trails {
    /// Records that a master has given away a range of a table with this `size`.
    pub(in crate::core::moves) fn record(
        &mut self,
        from: ServerId,
        range: TabletGrant,
        size: &TableSize,
        is_hot: bool,
    ) {
        let new = || Trail { written: size.written, ..Trail::default() };
        let trail = self.0.entry(range.table).or_insert_with(new);
        trail.given.entry(from).or_default().push(range);
        trail.has_hot_range |= is_hot;
    }

    /// Ends the trails of tables that are gone or have changed.
    pub(in crate::core::moves) fn expire<'a>(
        &mut self,
        size_of: impl Fn(TableId) -> Option<&'a TableSize>,
    ) {
        self.0.retain(|table, trail| {
            size_of(*table).is_some_and(|size| {
                size.written - trail.written <= size.bytes.unwrap_or(0) / CHANGE_DIVISOR
            })
        });
    }

    /// Whether a part of `range` would return to this master.
    pub(in crate::core::moves) fn bars(&self, to: ServerId, range: &TabletGrant) -> bool {
        planted::hook!(RANGES_RETURN => return false);
        let given = self.0.get(&range.table).and_then(|trail| trail.given.get(&to));
        given.into_iter().flatten().any(|old| old.first <= range.last && range.first <= old.last)
    }

    pub(super) fn has_hot_range(&self, table: TableId) -> bool {
        self.0.get(&table).is_some_and(|trail| trail.has_hot_range)
    }
}
