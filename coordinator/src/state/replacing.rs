//! Replaces tables atomically with other tables.
//!
//! # Invariants
//! 1. One command begins the drop of the old tables, and promises their names to their successors. All else
//!    follows without the sender.
//! 2. The successors get their names in the step in which the old tables go, all at once. By then no
//!    master serves an old table (rule `drop-before-replacing`).
//! 3. Until then nothing else takes a promised name, and a successor is neither renamed nor dropped.
//! 4. Clients learn of a successor only when the old table is gone, and never of one for a table that was
//!    dropped (rule `follow-only-restored-tables`).

use std::collections::BTreeMap;

use ramkeep_wire::TableId;
use ramkeep_wire::coordinator::Refused;
use serde::{Deserialize, Serialize};

use super::{TableRecord, Tables, check_renames};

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

    pub(super) fn promise(&mut self, names: Vec<(String, TableId)>) {
        self.0.extend(names);
    }

    /// The table that waits for this name.
    pub(super) fn of(&self, name: &str) -> Option<TableId> {
        self.0.get(name).copied()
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

/// What a command changes. A repeated command changes nothing.
#[derive(Debug, Default)]
pub(super) struct ReplacementPlan {
    /// The names to promise, each with the table that gets it.
    pub(super) promised: Vec<(String, TableId)>,
    /// The tables that have these names, and that are not being dropped yet.
    pub(super) replaced: Vec<TableId>,
}

/// Checks that each table can get its name. `check_old` may refuse a table that has to go for that.
pub(super) fn plan(
    names: &[(TableId, String)],
    tables: &Tables,
    check_old: impl Fn(&TableRecord) -> Result<(), Refused>,
) -> Result<ReplacementPlan, Refused> {
    check_renames(names)?;
    let mut replacement = ReplacementPlan::default();
    for (table, name) in names {
        let record = tables.kept(*table)?;
        if record.table.name == *name || tables.successors.0.get(name) == Some(table) {
            continue;
        }
        tables.successors.check_not_successor(*table)?;
        tables.successors.check_not_promised(name)?;
        replacement.promised.push((name.clone(), *table));
        if let Some(record) = tables.by_name(name).filter(|_| !tables.is_dropping(name)) {
            let old = record.table.table;
            if names.iter().any(|(successor, _)| *successor == old) {
                let why = format!("table {name} would both replace a table and be replaced");
                return Err(Refused::Invalid(why));
            }
            tables.successors.check_not_successor(old)?;
            check_old(record)?;
            replacement.replaced.push(old);
        }
    }
    Ok(replacement)
}
