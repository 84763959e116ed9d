//! The placement of each table: on one master, or spread (`docs/design/placement.md`).
//!
//! ```text
//! created ──> OneMaster ──size, load, request──> Spreading ──each master has a part──> Spread
//! ```
//!
//! # Invariants
//! 1. Only `table together` leads back to one master, so no table flaps.
//! 2. `CreateTable` adds no entry by itself. So a table from a journal that has only that command stays where it is.

use std::collections::{BTreeMap, VecDeque};

use ramkeep_wire::TableId;
use ramkeep_wire::placement::{Placement, SpreadCause};
use serde::{Deserialize, Serialize};

/// The requests to spread a table that are kept until it is created. Beyond that the oldest is
/// forgotten, because its table may never come.
const MAX_REQUESTED_NAMES: usize = 4_096;

/// The replicated placements.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placements {
    tables: BTreeMap<TableId, Placement>,
    /// The names of tables that do not exist yet and shall begin spread, oldest first.
    requested: VecDeque<String>,
}

impl Placements {
    /// The tables that have a placement, by id.
    pub fn iter(&self) -> impl Iterator<Item = (TableId, Placement)> {
        self.tables.iter().map(|(table, placement)| (*table, *placement))
    }

    #[must_use]
    pub fn of(&self, table: TableId) -> Option<Placement> {
        self.tables.get(&table).copied()
    }

    /// The placement of a new table, if the cluster `allows_one_master`.
    pub(super) fn for_new(&self, name: &str, allows_one_master: bool) -> Option<Placement> {
        if self.requested.iter().any(|requested| requested == name) {
            Some(Placement::Spread(SpreadCause::Requested))
        } else {
            allows_one_master.then_some(Placement::OneMaster)
        }
    }

    pub(super) fn set(&mut self, table: TableId, placement: Placement) {
        self.tables.insert(table, placement);
    }

    /// Spreads the `table` of this name, or the next one that is created under it.
    pub(super) fn request_spread(&mut self, name: &str, table: Option<TableId>) {
        self.forget_request(name);
        match table {
            Some(table) => self.set(table, Placement::Spreading(SpreadCause::Requested)),
            None => self.requested.push_back(name.to_owned()),
        }
        if self.requested.len() > MAX_REQUESTED_NAMES {
            self.requested.pop_front();
        }
    }

    /// Undoes the spreading of a table that is to lie together with others.
    pub(super) fn cancel_spread(&mut self, name: &str, table: Option<TableId>) {
        self.forget_request(name);
        if let Some(placement) = table.and_then(|table| self.tables.get_mut(&table)) {
            *placement = Placement::OneMaster;
        }
    }

    /// Passes a request to spread the `old` table on to the table that replaces it.
    pub(super) fn inherit_request(&mut self, old: TableId, successor: TableId) {
        let cause = SpreadCause::Requested;
        if [Placement::Spreading(cause), Placement::Spread(cause)].map(Some).contains(&self.of(old))
        {
            self.set(successor, Placement::Spreading(cause));
        }
    }

    pub(super) fn forget_request(&mut self, name: &str) {
        self.requested.retain(|requested| requested != name);
    }

    pub(super) fn forget(&mut self, table: TableId) {
        self.tables.remove(&table);
    }
}
