//! Replaces tables atomically with other tables.
//!
//! # Invariants
//! 1. One command drops the old tables and promises their names to their successors. All else follows
//!    without the sender.
//! 2. The successors get their names in the step in which the old tables go, all at once. By then no
//!    master serves an old table (rule `drop-before-replacing`).
//! 3. Until then nothing else takes a promised name, and a successor is neither renamed nor dropped.
//! 4. Clients learn of a successor only when the old table is gone, and never of one for a table that was
//!    dropped (rule `follow-only-restored-tables`).

use std::collections::BTreeMap;

use ramkeep_wire::TableId;
use ramkeep_wire::coordinator::Refused;
use serde::{Deserialize, Serialize};

use super::{Moves, Tables, check_renames};

/// The replacements of one table that are remembered. A client that has missed more of them finds no successor.
const MAX_PREDECESSORS: usize = 1_024;

/// For each table, the tables that it has replaced directly or through others, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Predecessors(BTreeMap<TableId, Vec<TableId>>);

impl Predecessors {
    pub(super) fn record(&mut self, old: TableId, successor: TableId) {
        let earlier = self.0.remove(&old).unwrap_or_default();
        let all = self.0.entry(successor).or_default();
        all.extend(earlier);
        all.push(old);
        all.drain(..all.len().saturating_sub(MAX_PREDECESSORS));
    }

    /// Forgets what a table that is being dropped has replaced.
    pub(super) fn forget(&mut self, table: TableId) {
        self.0.remove(&table);
    }

    pub(super) fn successor_of(&self, old: TableId) -> Option<TableId> {
        self.0.iter().find_map(|(table, replaced)| replaced.contains(&old).then_some(*table))
    }
}

/// The promised names, each with the table that gets it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Successors(BTreeMap<String, TableId>);

impl Successors {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &TableId)> {
        self.0.iter()
    }

    pub(super) fn is_promised(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Refuses a table that waits for a name.
    pub(super) fn check_not_successor(&self, table: TableId) -> Result<(), Refused> {
        match self.iter().find(|(_, successor)| **successor == table) {
            Some((name, _)) => {
                Err(Refused::Invalid(format!("that table is about to replace table {name}")))
            }
            None => Ok(()),
        }
    }

    /// Refuses a name that a table waits for.
    pub(super) fn check_not_promised(&self, name: &str) -> Result<(), Refused> {
        if self.is_promised(name) {
            return Err(Refused::Invalid(format!("table {name} is being replaced")));
        }
        Ok(())
    }
}

/// Promises each name to its table, and aborts the moves of the tables that have these names.
/// Returns those tables, which the caller drops, or `None` if the command is a repeat.
pub(super) fn promise_names(
    names: &[(TableId, String)],
    tables: &mut Tables,
    moves: &mut Moves,
) -> Result<Option<Vec<TableId>>, Refused> {
    check_renames(names)?;
    let mut promised = Vec::new();
    let mut replaced = Vec::new();
    // A later name may be refused, and a refused command must abort no move.
    let mut moves_after = moves.clone();
    for (table, name) in names {
        let record = tables.kept(*table)?;
        if record.table.name == *name || tables.successors.0.get(name) == Some(table) {
            continue;
        }
        tables.successors.check_not_successor(*table)?;
        tables.successors.check_not_promised(name)?;
        promised.push((name.clone(), *table));
        let old = tables.by_name(name);
        if let Some(old) = old.filter(|old| old.dropping.is_none()) {
            let old = old.table.table;
            if names.iter().any(|(successor, _)| *successor == old) {
                let why = format!("table {name} would both replace a table and be replaced");
                return Err(Refused::Invalid(why));
            }
            tables.successors.check_not_successor(old)?;
            moves_after.drop_table(old)?;
            replaced.push(old);
        }
    }
    if promised.is_empty() {
        return Ok(None);
    }
    *moves = moves_after;
    tables.successors.0.extend(promised);
    Ok(Some(replaced))
}
