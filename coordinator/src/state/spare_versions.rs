//! Gives a restored table higher versions if its reserved ones may have reached the table that it replaces.
//!
//! A restore reserves the versions from R on for its table. A recovery or a move of one of that table's tablets makes
//! the next owner use R at once, for all its tables. So does the first write to another restored table with such a
//! reservation. If the old table still takes writes then, both tables would give a key version R. So in those cases
//! the replacement has a further step, when the old table takes no more writes:
//!
//! ```text
//! the old tables are dropped ──> the owners of the new table reserve its spare versions ──> it gets its name
//! ```
//!
//! # Invariants
//! 1. A table needs spare versions if its tablets have changed since its reservation, or if a master of the old table
//!    may have reached that reservation. It then gets its name only when each owner has them on the disks
//!    (rule `restore-reuses-no-version`).
//! 2. No master hears of spare versions while an old table may take writes.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::coordinator::{ReservedVersions, Tablet};
use ramkeep_wire::limits::{MAX_RESTORED_VERSION, VERSION_STEP};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{ServerId, TableId, Version};
use serde::{Deserialize, Serialize};

use super::{TableRecord, Tables, grant};

/// The versions of the replacement that is under way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Spares {
    /// The tables that wait for a name, each with the tablets that have confirmed their spare versions.
    waiting: BTreeMap<TableId, (ReservedVersions, BTreeSet<TabletGrant>)>,
    /// The highest safe version that a master had when it dropped an old table.
    reached: Version,
}

impl Spares {
    pub(super) fn add(&mut self, table: TableId, versions: ReservedVersions) {
        self.waiting.insert(table, (versions, BTreeSet::new()));
    }

    pub(super) fn has(&self, table: TableId) -> bool {
        self.waiting.contains_key(&table)
    }

    pub(super) fn confirm(&mut self, tablet: TabletGrant) {
        if let Some((_, confirmed)) = self.waiting.get_mut(&tablet.table) {
            confirmed.insert(tablet);
        }
    }

    pub(super) fn forget(&mut self, table: TableId) {
        self.waiting.remove(&table);
    }

    /// The lowest spare version. An old table can be one step above what is known, if a loss was accepted.
    fn first(&self, versions: &ReservedVersions) -> Version {
        let known = versions.reserved.max(self.reached).0.min(MAX_RESTORED_VERSION);
        Version(((known / VERSION_STEP + 2) * VERSION_STEP).min(MAX_RESTORED_VERSION))
    }
}

impl Tables {
    /// Records the safe version that a master had when it dropped these tables.
    pub(super) fn record_last_version(&mut self, dropped: &[TableId], safe: Version) {
        planted::hook!(OLD_VERSIONS_UNKNOWN => return);
        if self.replaced().any(|old| !old.is_released() && dropped.contains(&old.table.table)) {
            self.spares.reached = self.spares.reached.max(safe);
        }
    }

    /// A master that has crashed reports no safe version. If it still has a replaced table, it may have reached
    /// every reservation.
    pub(super) fn assume_last_version(&mut self, crashed: ServerId) {
        planted::hook!(OLD_VERSIONS_UNKNOWN => return);
        if self.replaced().any(|old| old.dropping.iter().any(|owners| owners.contains(&crashed))) {
            let reserved = self.spares.waiting.values().map(|(versions, _)| versions.reserved);
            self.spares.reached = reserved.fold(self.spares.reached, Version::max);
        }
    }

    /// The tablets whose owners must reserve spare versions, each with the lowest.
    ///
    /// A confirmation outlives a change of the owner, because the next owner learns the versions from the log.
    pub fn tablets_without_spares(&self) -> impl Iterator<Item = (&Tablet, Version)> {
        let are_dropped = self.replaced().all(TableRecord::is_released);
        planted::hook!(NO_SPARE_VERSIONS => let are_dropped = false);
        let due = self.spares.waiting.iter().filter(move |_| are_dropped);
        due.flat_map(|(table, (versions, confirmed))| {
            let needs_spares = |record: &&TableRecord| {
                self.spares.reached >= versions.reserved || !record.is_unchanged_since(versions.map)
            };
            let record = self.by_id(*table).filter(needs_spares);
            let tablets = record.into_iter().flat_map(|record| &record.table.tablets);
            tablets
                .filter(|tablet| !confirmed.contains(&grant(tablet)))
                .map(|tablet| (tablet, self.spares.first(versions)))
        })
    }
}
