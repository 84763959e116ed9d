//! Chooses the versions of restored objects, and of the writes after them.
//!
//! A program remembers a version under a table's name, and later uses it as a condition. Say that it
//! has read `apple` at version 1 in `prices`, and `staging` is then restored as `prices`. If `apple` of
//! `staging` kept its version 1, the condition would match a value that the program never saw.
//!
//! So the objects keep their saved versions only if no other table can have had the name since the saved
//! one. Otherwise they all get one *fresh* version, which no key of the cluster has had.
//!
//! # Invariants
//! 1. A restored object has a version that named the same value under this name, or named none
//!    (rule `keep-only-own-versions`).
//! 2. A write after the restore gets a version above all of the snapshot and of the replaced tables
//!    (rule `restore-reuses-no-version`).

use std::collections::BTreeSet;

use ramkeep_wire::coordinator::ReservedVersions;
use ramkeep_wire::{TableId, Version};

use super::{MasterVersions, RestoreHost, TableHistory};

/// Maximum number of reservations that the replaced tables may overtake.
const MAX_RESERVATIONS: usize = 8;

/// A table that a restore fills.
#[derive(Clone, Copy, Debug)]
pub struct PlannedTable<'a> {
    pub staged: TableId,
    /// The name that it will get.
    pub name: &'a str,
    /// The saved table, if that had the same name in this cluster.
    pub original: Option<TableId>,
}

impl PlannedTable<'_> {
    /// Whether `holder` is the original, or has replaced it. Its keys then agree with the saved versions.
    async fn continues_in<H: RestoreHost>(
        &self,
        host: &H,
        holder: TableId,
    ) -> Result<bool, H::Error> {
        planted::hook!(RESTORE_TRUSTS_NAME => return Ok(true));
        Ok(match self.original {
            Some(original) => original == holder || host.successor(original).await? == Some(holder),
            None => false,
        })
    }

    async fn may_keep_versions<H: RestoreHost>(
        &self,
        host: &H,
        history: &TableHistory,
    ) -> Result<bool, H::Error> {
        let holders = Vec::from_iter(history.holders_of(self.name));
        for holder in &holders {
            if !self.continues_in(host, *holder).await? {
                return Ok(false);
            }
        }
        Ok(!holders.is_empty() || !history.has_unseen_after(self.original.unwrap_or(TableId(0))))
    }
}

/// The versions of one restore.
#[derive(Debug)]
pub struct VersionPlan<'a> {
    tables: Vec<PlannedTable<'a>>,
    /// The staged tables whose objects get `fresh`.
    renumbered: BTreeSet<TableId>,
    /// `None` if all tables keep their versions.
    fresh: Option<Version>,
    /// A version above all of the snapshot.
    saved: Version,
    /// The name for a table that lives for a moment.
    scratch: String,
}

impl<'a> VersionPlan<'a> {
    /// A plan in which all tables keep their versions. `saved` is above all versions of the snapshot, and
    /// `scratch` is the name for a table that lives for a moment.
    #[must_use]
    pub fn new(tables: Vec<PlannedTable<'a>>, saved: Version, scratch: String) -> Self {
        Self { tables, renumbered: BTreeSet::new(), fresh: None, saved, scratch }
    }

    /// Gives a fresh version to each table whose saved versions are not safe. Call it before any object
    /// is written.
    pub async fn renumber_where_unsafe<H: RestoreHost>(
        &mut self,
        host: &H,
        history: &TableHistory,
    ) -> Result<(), H::Error> {
        for table in &self.tables {
            if !table.may_keep_versions(host, history).await? {
                self.renumbered.insert(table.staged);
            }
        }
        if !self.renumbered.is_empty() {
            self.fresh = Some(MasterVersions(host).take_fresh(self.saved, &self.scratch).await?);
        }
        Ok(())
    }

    /// The version of all objects of this table, or `None` if they keep theirs.
    #[must_use]
    pub fn fresh_version_of(&self, staged: TableId) -> Option<Version> {
        self.fresh.filter(|_| self.renumbered.contains(&staged))
    }

    /// Reserves the versions of later writes. Call it when all objects are written.
    /// `until_synced` waits until all that the masters have acknowledged would outlive a power failure.
    pub async fn reserve_and_sync<H: RestoreHost>(
        &self,
        host: &H,
        until_synced: impl AsyncFn() -> Result<(), H::Error>,
    ) -> Result<ReservedVersions, H::Error> {
        let map = host.map_version().await?;
        let masters = MasterVersions(host);
        let staged = self.tables.iter().map(|table| table.staged).collect();
        let fresh = match self.fresh {
            Some(fresh) => fresh,
            None => masters.take_fresh(self.saved, &self.scratch).await?,
        };
        let mut highest = fresh.max(self.highest_of_replaced(host).await?);
        for _ in 0..MAX_RESERVATIONS {
            let first = masters.reserve_above(highest, &staged).await?;
            until_synced().await?;
            // A recovery or a move during that wait has made a master use the reservation for all its
            // tables, perhaps also for a replaced one.
            highest = self.highest_of_replaced(host).await?;
            if highest < first {
                return Ok(ReservedVersions { map, reserved: first });
            }
        }
        Err(H::error(
            "recoveries or moves keep raising the versions of the old tables; try again after \
             `ramkeep balance off`",
        ))
    }

    /// Whether another table has meanwhile taken the name of one that keeps its versions. The restore
    /// must then begin again.
    pub async fn is_outdated<H: RestoreHost>(&self, host: &H) -> Result<bool, H::Error> {
        let map = host.tables().await?;
        for table in self.tables.iter().filter(|table| !self.renumbered.contains(&table.staged)) {
            if let Some(holder) = map.iter().find(|holder| holder.name == table.name)
                && !table.continues_in(host, holder.table).await?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The highest version of a new key in the tables that have the names which the staged ones will get.
    async fn highest_of_replaced<H: RestoreHost>(&self, host: &H) -> Result<Version, H::Error> {
        let names = BTreeSet::from_iter(self.tables.iter().map(|table| table.name));
        let map = host.tables().await?.into_iter();
        let replaced = map.filter(|table| names.contains(&*table.name)).map(|table| table.table);
        MasterVersions(host).of_tables(&replaced.collect()).await
    }
}
