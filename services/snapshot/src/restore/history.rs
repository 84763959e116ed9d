//! What a restore can know about the earlier tables of a cluster.
//!
//! The coordinators forget a dropped table and its name. But they number the tables from 1, so a
//! missing id reveals that *some* table is gone. Say that a restore creates table 6, and finds:
//!
//! ```text
//!  1 users   2 orders   4 stock   5 prices
//! ```
//!
//! Table 3 is gone, and may have had any name. No table after 3 is gone. So if table 3 was `carts`,
//! no later table has had that name.

use std::collections::BTreeSet;

use ramkeep_wire::TableId;
use ramkeep_wire::coordinator::MappedTable;

/// The tables that a restore has seen before it created its own.
#[derive(Debug)]
pub struct TableHistory {
    seen: BTreeSet<(TableId, String)>,
    /// The restore's first table, if it has any.
    first_staged: Option<TableId>,
}

impl TableHistory {
    /// `seen` may list a table several times. It must include a map from after the `staged` tables
    /// were created.
    pub fn new<'a>(seen: impl IntoIterator<Item = &'a MappedTable>, staged: &[TableId]) -> Self {
        let others = seen.into_iter().filter(|table| !staged.contains(&table.table));
        Self {
            seen: others.map(|table| (table.table, table.name.clone())).collect(),
            first_staged: staged.iter().copied().min(),
        }
    }

    /// Whether the cluster has ever had a table for which `is_incidental` is false. An operator may
    /// then have revoked a right, even if the table is gone (rule `restore-revives-no-right`).
    pub fn is_in_use(&self, is_incidental: impl Fn(&str) -> bool) -> bool {
        self.seen.iter().any(|(_, name)| !is_incidental(name)) || self.has_unseen_after(TableId(0))
    }

    /// The tables that were seen with this name.
    pub(super) fn holders_of(&self, name: &str) -> impl Iterator<Item = TableId> {
        self.seen.iter().filter(move |(_, seen)| seen == name).map(|(table, _)| *table)
    }

    /// Whether a table that was created after `table` is gone, so that its name is unknown.
    pub(super) fn has_unseen_after(&self, table: TableId) -> bool {
        planted::hook!(RESTORE_FORGETS_DROPS => return false);
        let Some(first_staged) = self.first_staged else {
            return true;
        };
        let seen = BTreeSet::from_iter(self.seen.iter().map(|(table, _)| table.0));
        (table.0 + 1..first_staged.0).any(|id| !seen.contains(&id))
    }
}
