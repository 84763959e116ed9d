//! Fills the staging tables with their indexes and objects, and reserves the versions of later writes.

use ramkeep_client::TableId;
use ramkeep_command_runtime::Failure;
use ramkeep_snapshot::restore::{PlannedTable, TableHistory, VersionPlan};
use ramkeep_snapshot::shell::Contents;
use ramkeep_wire::coordinator::{MappedTable, ReservedVersions};

use super::capacity::MastersNeeded;
use super::fronts::RestoredCollections;
use super::staging::{StagedTable, Staging};
use super::{RestoreOptions, RestoreTotals, TargetCluster, disks, indexes, objects};
use crate::cluster_host::ClusterHost;

/// Staging tables without objects, and what the cluster had before them.
pub(super) struct EmptyTables<'a> {
    tables: Vec<StagedTable<'a>>,
    pub(super) history: TableHistory,
}

/// Staging tables whose objects are on the disks.
pub(super) struct FilledTables<'a> {
    pub(super) tables: Vec<StagedTable<'a>>,
    pub(super) written: RestoreTotals,
    pub(super) collections: RestoredCollections,
    /// The future names of the tables whose objects have a fresh version, and not their saved ones.
    pub(super) renumbered: Vec<String>,
    /// `None` if there are no tables.
    pub(super) reserved_versions: Option<ReservedVersions>,
}

/// What the filling of one restore needs.
pub(super) struct Filling<'f, 'a> {
    pub(super) options: &'f RestoreOptions,
    pub(super) target: &'f TargetCluster<'f>,
    pub(super) staging: &'f Staging<'a>,
    pub(super) contents: &'f Contents<'f>,
    /// The cluster's tables when the restore began.
    pub(super) before: &'f [MappedTable],
    pub(super) masters: MastersNeeded,
    pub(super) is_own_snapshot: bool,
}

impl<'a> Filling<'_, 'a> {
    pub(super) async fn create(&self) -> Result<EmptyTables<'a>, Failure> {
        let tables = self.staging.create(self.masters).await?;
        let staged = Vec::from_iter(tables.iter().map(|staged| staged.table.id()));
        let now = self.target.coordinators.tables().await?;
        let history = TableHistory::new(self.before.iter().chain(&now), &staged);
        Ok(EmptyTables { tables, history })
    }

    pub(super) async fn fill(
        &self,
        mut empty: EmptyTables<'a>,
    ) -> Result<FilledTables<'a>, Failure> {
        loop {
            if let Some(filled) = self.try_fill(empty).await? {
                return Ok(filled);
            }
            self.staging.drop_own().await?;
            empty = self.create().await?;
        }
    }

    /// Returns `None` if the objects have kept their versions, and that is no longer safe.
    async fn try_fill(&self, empty: EmptyTables<'a>) -> Result<Option<FilledTables<'a>>, Failure> {
        let Self { options, target, contents, .. } = *self;
        let EmptyTables { tables, history } = empty;
        let mut collections = RestoredCollections::new(&tables);
        let Some(StagedTable { table: handle, .. }) = tables.first() else {
            let written = RestoreTotals::default();
            return Ok(Some(FilledTables {
                tables,
                written,
                collections,
                renumbered: Vec::new(),
                reserved_versions: None,
            }));
        };
        let host =
            ClusterHost { client: &target.client, coordinators: &target.coordinators, handle };
        let explain = |failure: Failure| failure.within("cannot reserve versions");
        let planned = tables.iter().map(|staged| self.planned(staged)).collect();
        let mut plan =
            VersionPlan::new(planned, contents.safe_version(), self.staging.scratch_name());
        if !options.keep_versions {
            plan.renumber_where_unsafe(&host, &history).await.map_err(explain)?;
        }
        indexes::restore(target, &tables).await?;
        let written = objects::write(target, contents, &tables, &plan, &mut collections).await?;
        let until_synced = async || disks::until_synced(target).await;
        let reserved_versions =
            Some(plan.reserve_and_sync(&host, until_synced).await.map_err(explain)?);
        // Without `--replace`, a table that has taken a name makes the rename fail.
        if options.replace && !options.keep_versions && plan.is_outdated(&host).await? {
            return Ok(None);
        }
        let fresh = tables.iter().filter(|it| plan.fresh_version_of(it.table.id()).is_some());
        let renumbered = fresh.map(|staged| staged.wanted.name.to_owned()).collect();
        Ok(Some(FilledTables { tables, written, collections, renumbered, reserved_versions }))
    }

    fn planned(&self, staged: &StagedTable<'a>) -> PlannedTable<'a> {
        let wanted = staged.wanted;
        let is_original = self.is_own_snapshot && !wanted.is_copy();
        PlannedTable {
            staged: staged.table.id(),
            name: wanted.name,
            original: is_original.then_some(TableId(wanted.saved.id)),
        }
    }
}
