//! Checks that no restore makes one version of a key name two values under one table name.
//!
//! Clients record each object that they read or write. The sightings of one name, key and version are
//! ordered by their tables, and the value must not change from one to the next. The exception is a table
//! that was created empty: it starts over, and promises nothing about a dropped table of its name.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ramkeep_wire::{TableId, Version};

/// A version of a key, as a program would remember it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NamedVersion {
    pub name: &'static str,
    pub key: &'static str,
    pub version: Version,
}

/// What the restores of a run have done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestoreCounts {
    /// Tables that were restored with their saved versions.
    pub kept: usize,
    /// Tables that were restored with a fresh version.
    pub renumbered: usize,
    /// Restores that have failed, or have had to begin again.
    pub failed: usize,
    /// Transactions that have committed a change of such a table.
    pub commits: usize,
}

impl RestoreCounts {
    pub fn add(&mut self, other: Self) {
        self.kept += other.kept;
        self.renumbered += other.renumbered;
        self.failed += other.failed;
        self.commits += other.commits;
    }
}

impl std::fmt::Display for RestoreCounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { kept, renumbered, failed, commits } = self;
        write!(
            f,
            "{kept} with saved versions, {renumbered} with fresh ones, and {failed} failed, beside \
             {commits} commits"
        )
    }
}

/// What the clients of restored tables have seen.
#[derive(Debug, Default)]
pub struct RestoreHistory {
    sightings: BTreeMap<NamedVersion, BTreeSet<(TableId, Bytes)>>,
    /// The tables that a restore has filled.
    pub restored: BTreeSet<TableId>,
    /// Two counters that differ, although each transaction adds to both.
    pub torn: Option<[i64; 2]>,
    pub counts: RestoreCounts,
}

impl RestoreHistory {
    pub fn record(&mut self, what: NamedVersion, table: TableId, value: Bytes) {
        self.sightings.entry(what).or_default().insert((table, value));
    }

    /// # Errors
    /// The first violation.
    pub fn check(&self) -> Result<(), String> {
        if let Some(twins) = self.torn {
            return Err(format!("a transaction is torn: its counters are {twins:?}"));
        }
        for (what, sightings) in &self.sightings {
            for (earlier, later) in sightings.iter().zip(sightings.iter().skip(1)) {
                let table = later.0;
                let is_promised = table == earlier.0 || self.restored.contains(&table);
                if earlier.1 != later.1 && is_promised {
                    return Err(format!("{what:?} names two values: {earlier:?} and {later:?}"));
                }
            }
        }
        Ok(())
    }
}
