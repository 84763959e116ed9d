//! Gives a restored table higher versions if its reserved ones may have reached the table that it replaces.
//!
//! A restore reserves the versions from R on for its table. A recovery or a move of one of that table's tablets makes
//! the next owner use R at once, for all its tables. If the old table still takes writes then, both tables would give
//! a key version R. So in that case the replacement has a further step, when the old table takes no more writes:
//!
//! ```text
//! the old tables are dropped ──> the owners of the new table reserve its spare versions ──> it gets its name
//! ```
//!
//! # Invariants
//! 1. A table whose tablets have changed since its reservation gets its name only when each owner has the spare
//!    versions on the disks (rule `restore-reuses-no-version`).
//! 2. No master hears of spare versions while an old table may take writes.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::coordinator::{SpareVersions, Tablet};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{TableId, Version};
use serde::{Deserialize, Serialize};

use super::{TableRecord, Tables, grant};

/// The spare versions of the tables that wait for a name, each with the tablets that have confirmed them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Spares(BTreeMap<TableId, (SpareVersions, BTreeSet<TabletGrant>)>);

impl Spares {
    pub(super) fn add(&mut self, table: TableId, versions: SpareVersions) {
        self.0.insert(table, (versions, BTreeSet::new()));
    }

    pub(super) fn has(&self, table: TableId) -> bool {
        self.0.contains_key(&table)
    }

    pub(super) fn confirm(&mut self, tablet: TabletGrant) {
        if let Some((_, confirmed)) = self.0.get_mut(&tablet.table) {
            confirmed.insert(tablet);
        }
    }

    pub(super) fn forget(&mut self, table: TableId) {
        self.0.remove(&table);
    }
}

impl Tables {
    /// The tablets whose owners must reserve spare versions, each with the lowest.
    ///
    /// A confirmation outlives a change of the owner, because the next owner learns the versions from the log.
    pub fn tablets_without_spares(&self) -> impl Iterator<Item = (&Tablet, Version)> {
        let are_dropped = self.replaced().all(TableRecord::is_released);
        planted::hook!(NO_SPARE_VERSIONS => let are_dropped = false);
        let due = self.spares.0.iter().filter(move |_| are_dropped);
        due.flat_map(|(table, (versions, confirmed))| {
            let changed =
                self.by_id(*table).filter(|record| !record.is_unchanged_since(versions.map));
            let tablets = changed.into_iter().flat_map(|record| &record.table.tablets);
            tablets
                .filter(|tablet| !confirmed.contains(&grant(tablet)))
                .map(|tablet| (tablet, versions.first))
        })
    }
}
