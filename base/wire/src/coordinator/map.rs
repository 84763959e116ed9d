//! The tablet map, by which clients route requests. It travels as pages of changes.
//!
//! # Invariants
//! 1. A copy that has applied every page up to one without `more` equals the leader's map at that
//!    page's version, whatever changed between the pages.

use serde::{Deserialize, Serialize};

use crate::hash::{HashSeed, KeyHash};
use crate::ids::{LogPosition, MapVersion, ServerId, TableId};

/// State of a tablet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TabletState {
    /// Given to its owner, who has not confirmed yet.
    Assigning,
    /// Served by its owner.
    Normal,
    /// Its owner crashed; not served.
    Down,
    /// Being dropped; complete when the owner has confirmed.
    Dropping,
    /// Its owner crashed; a recovery master replays it.
    Recovering,
}

/// A contiguous range of key hashes of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tablet {
    /// The table.
    pub table: TableId,
    /// First hash.
    pub first: KeyHash,
    /// Last hash, inclusive.
    pub last: KeyHash,
    /// The master that owns it.
    pub owner: ServerId,
    /// The owner's log position when it took the tablet over; its earlier entries for the range
    /// don't count (rule `ignore-entries-before-takeover`).
    pub takeover: LogPosition,
    /// The tablet's state.
    pub state: TabletState,
}

/// A table with its tablets, in order of hashes, covering all of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MappedTable {
    /// Its id.
    pub table: TableId,
    /// Its name.
    pub name: String,
    /// Its tablets.
    pub tablets: Vec<Tablet>,
}

impl MappedTable {
    /// A tablet whose master has crashed, and that no other serves yet.
    #[must_use]
    pub fn down_tablet(&self) -> Option<&Tablet> {
        self.tablets
            .iter()
            .find(|it| matches!(it.state, TabletState::Down | TabletState::Recovering))
    }
}

/// A master that owns tablets, with its addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TabletOwner {
    pub server: ServerId,
    /// Where it listens.
    pub addresses: Vec<String>,
    /// The name in its certificate, if it has one.
    pub name: Option<String>,
}

/// One page of the changes to the tablet map since the requester's version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TabletMap {
    /// The version that the requester has after this page. Grows with every change.
    pub version: MapVersion,
    /// The secret of the key hashes; never changes.
    pub hash_seed: HashSeed,
    /// The tables that are new or changed, the oldest change first.
    pub tables: Vec<MappedTable>,
    /// The live owners of all tablets.
    pub owners: Vec<TabletOwner>,
    /// The ids of all tables in order, if a table was dropped since the requester's version.
    pub existing: Option<Vec<TableId>>,
    /// More changes follow. Until they arrive, a table that the requester lacks may exist.
    pub more: bool,
}

impl TabletMap {
    /// Whether this page says that the table does not exist.
    #[must_use]
    pub fn removes(&self, table: TableId) -> bool {
        let existing = self.existing.as_ref();
        existing.is_some_and(|ids| ids.binary_search(&table).is_err())
    }

    /// Applies this page to a copy of the tables, which is and stays sorted by id.
    pub fn apply_to(self, copy: &mut Vec<MappedTable>) {
        if self.existing.is_some() {
            copy.retain(|table| !self.removes(table.table));
        }
        // New tables arrive in the order of their changes, not of their ids. So only the old part
        // of the copy can be searched, and only the rest can be out of order.
        let known = copy.len();
        for table in self.tables {
            match copy[..known].binary_search_by_key(&table.table, |mapped| mapped.table) {
                Ok(at) => copy[at] = table,
                Err(_) => copy.push(table),
            }
        }
        if !copy[known.saturating_sub(1)..].is_sorted_by_key(|table| table.table) {
            copy.sort_by_key(|table| table.table);
        }
    }
}
