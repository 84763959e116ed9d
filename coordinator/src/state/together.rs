//! The tables that lie together on one master, so that their transactions take one phase.
//!
//! # Invariants
//! 1. The mark belongs to a name. So it can be set before the table exists, and a replacement keeps it.
//! 2. It counts only while balancing is on, because nothing else spreads a table that grows.

use std::collections::BTreeSet;

use ramkeep_wire::access::Access;
use ramkeep_wire::coordinator::{MappedTable, Refused};
use ramkeep_wire::limits::MAX_TABLES_TOGETHER;
use ramkeep_wire::moves::Balancing;
use ramkeep_wire::{ServerId, TableId};
use serde::{Deserialize, Serialize};

use super::access::check_admin;
use super::{Moves, Tables};
use crate::command::Principal;

/// The names of the co-located tables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Together(BTreeSet<String>);

impl Together {
    /// The tables that the leader keeps together.
    pub(super) fn iter<'a>(
        &'a self,
        tables: &'a Tables,
        moves: &'a Moves,
    ) -> impl Iterator<Item = &'a MappedTable> {
        let names = self.0.iter().filter(|_| is_in_force(moves));
        names.filter_map(|name| Some(&tables.by_name(name)?.table))
    }

    /// Narrows the `owners` of a new table to one, if it lies together with others.
    pub(super) fn place(
        &self,
        name: &str,
        owners: &mut Vec<ServerId>,
        tables: &Tables,
        moves: &Moves,
    ) {
        if is_in_force(moves) && self.0.contains(name) {
            let mut others = self.iter(tables, moves).map(|table| table.tablets[0].owner);
            if let Some(home) = others.find(|owner| owners.contains(owner)) {
                owners[0] = home;
            }
            owners.truncate(1);
        }
    }

    /// Lets a table spread if it evicts and has no quota. A full master evicts without waiting for a move,
    /// so such a table must not begin to spread only when it is large.
    pub(super) fn spread_cache(&mut self, table: TableId, access: &Access, tables: &Tables) {
        if !access.eviction(table).is_none() && access.quota(table).is_none() {
            self.0.retain(|name| {
                tables.by_name(name).is_none_or(|record| record.table.table != table)
            });
        }
    }

    pub(super) fn set(
        &mut self,
        name: &str,
        is_together: bool,
        by: &Principal,
        access: &Access,
        tables: &Tables,
    ) -> Result<(), Refused> {
        let table = tables.by_name(name).map(|record| record.table.table);
        check_admin(access, by, table, "place that table")?;
        if !is_together {
            self.0.remove(name);
        } else if !self.0.contains(name) {
            if self.0.len() >= MAX_TABLES_TOGETHER {
                // Names whose tables were never created must not use up the limit.
                self.0.retain(|name| tables.by_name(name).is_some());
            }
            if self.0.len() >= MAX_TABLES_TOGETHER {
                return Err(Refused::Limit(format!(
                    "{MAX_TABLES_TOGETHER} tables that lie together"
                )));
            }
            self.0.insert(name.to_owned());
        }
        Ok(())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains(name)
    }

    pub(super) fn forget(&mut self, name: &str) {
        self.0.remove(name);
    }
}

pub(super) fn is_in_force(moves: &Moves) -> bool {
    moves.balancing() == Some(Balancing::On)
}
