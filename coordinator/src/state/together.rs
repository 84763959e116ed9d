//! The tables that lie together on one master, so that their transactions take one phase.
//!
//! # Invariants
//! 1. The property belongs to a name. So it can precede its table, and passes to a table that replaces it.
//! 2. It counts only while balancing is on, because nothing else spreads a table that grows.

use ramkeep_wire::coordinator::{MappedTable, Refused};
use ramkeep_wire::limits::MAX_TABLES_TOGETHER;
use ramkeep_wire::moves::Balancing;
use ramkeep_wire::{ServerId, TableId};

use super::State;
use crate::command::{Applied, CommandOutcome, Principal};

impl State {
    /// The tables that the leader keeps together.
    pub fn tables_together(&self) -> impl Iterator<Item = &MappedTable> {
        let names = self.together.iter().filter(|_| self.keeps_tables_together());
        names.filter_map(|name| Some(&self.tables.by_name(name)?.table))
    }

    fn keeps_tables_together(&self) -> bool {
        self.moves.balancing() == Some(Balancing::On)
    }

    /// Narrows the `owners` of a new table to one, if it lies together with others.
    pub(super) fn place_together(&self, name: &str, owners: &mut Vec<ServerId>) {
        if self.keeps_tables_together() && self.together.contains(name) {
            let mut others = self.tables_together().map(|table| table.tablets[0].owner);
            if let Some(home) = others.find(|owner| owners.contains(owner)) {
                owners[0] = home;
            }
            owners.truncate(1);
        }
    }

    /// Lets a table spread if it evicts and has no quota. A full master evicts without waiting for a move,
    /// so such a table must not begin to spread only when it is large.
    pub(super) fn spread_cache(&mut self, table: TableId) {
        if !self.access.eviction(table).is_none() && self.access.quota(table).is_none() {
            self.together.retain(|name| {
                self.tables.by_name(name).is_none_or(|record| record.table.table != table)
            });
        }
    }

    pub(super) fn set_together(
        &mut self,
        name: &str,
        is_together: bool,
        by: &Principal,
    ) -> CommandOutcome {
        let table = self.tables.by_name(name).map(|record| record.table.table);
        self.check_admin(by, table, "place that table")?;
        if !is_together {
            self.together.remove(name);
        } else if !self.together.contains(name) {
            if self.together.len() >= MAX_TABLES_TOGETHER {
                self.together.retain(|name| self.tables.by_name(name).is_some());
            }
            if self.together.len() >= MAX_TABLES_TOGETHER {
                return Err(Refused::Limit(format!(
                    "{MAX_TABLES_TOGETHER} tables that lie together"
                )));
            }
            self.together.insert(name.to_owned());
        }
        Ok(Applied::Done)
    }
}
