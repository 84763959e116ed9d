//! The versions that were removed from each table. A restore must stay above them: in a replay, a
//! tombstone kills every version of its key up to its own.
//!
//! # Invariants
//! 1. For a key without an object, [`Removals::of_key`] or [`Removals::of_table`] is at least the
//!    version of every entry of that key that a replay of this log would count.
//! 2. Memory is bounded: a version for each table, and [`MAX_REMOVED_KEYS`] keys.
//!
//! Only tables that have received a restore remember their removed keys. There an object that
//! expires during a load does not keep the other objects out.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::limits::MAX_REMOVED_KEYS;
use ramkeep_wire::{KeyHash, TableId, Version};

use crate::state::tablets::Owned;

/// The highest removed versions.
#[derive(Debug, Default)]
pub(crate) struct Removals {
    /// The removals whose keys are not remembered.
    tables: BTreeMap<TableId, Version>,
    keys: BTreeMap<(TableId, KeyHash), Version>,
    /// The tables whose removals go to `keys`.
    restored: BTreeSet<TableId>,
}

impl Removals {
    #[inline]
    pub(crate) fn record(&mut self, owned: Owned<'_>, version: Version) {
        if !self.restored.contains(&owned.table()) {
            return self.record_table(owned.table(), version);
        }
        let highest = self.keys.entry((owned.table(), owned.hash())).or_default();
        *highest = version.max(*highest);
        if self.keys.len() >= MAX_REMOVED_KEYS {
            self.forget_keys();
        }
    }

    /// Records a removal from a table, without its key.
    #[inline]
    pub(crate) fn record_table(&mut self, table: TableId, version: Version) {
        let highest = self.tables.entry(table).or_default();
        *highest = version.max(*highest);
    }

    /// Adds the removals that a replay has seen.
    pub(crate) fn add(&mut self, replayed: &Self) {
        debug_assert!(replayed.keys.is_empty());
        for (table, version) in &replayed.tables {
            self.record_table(*table, *version);
        }
    }

    /// Remembers the keys that are removed from this table from now on.
    pub(crate) fn remember_keys(&mut self, table: TableId) {
        self.restored.insert(table);
    }

    /// The highest version that is known to be removed from this key.
    pub(crate) fn of_key(&self, owned: Owned<'_>) -> Version {
        let known = self.keys.get(&(owned.table(), owned.hash()));
        known.copied().unwrap_or_default()
    }

    /// The highest version that may have been removed from any key of this table.
    pub(crate) fn of_table(&self, table: TableId) -> Version {
        self.tables.get(&table).copied().unwrap_or_default()
    }

    pub(crate) fn drop_table(&mut self, table: TableId) {
        self.tables.remove(&table);
        if self.restored.remove(&table) {
            self.keys.retain(|(of, _), _| *of != table);
        }
    }

    #[cold]
    fn forget_keys(&mut self) {
        self.restored.clear();
        for ((table, _), version) in std::mem::take(&mut self.keys) {
            self.record_table(table, version);
        }
    }
}
