//! The tables that a restore fills, under names that no application uses.
//!
//! # Invariants
//! 1. Each run has tables of its own, and begins with empty ones. So a repeated restore gives
//!    exactly the snapshot, and two restores never mix.
//! 2. A table with a [`StagingName`] is unfinished or replaced, so the next restore may drop it. The
//!    coordinators refuse that for one that is about to get its name.
//! 3. A saved request for a placement changes the placement of no table that exists.

use std::cell::Cell;
use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use ramkeep_client::{Error, Table, TableId};
use ramkeep_command_runtime::dropping::{WAITING_DROP, refusal_to_drop, settles_drops};
use ramkeep_command_runtime::{Failure, FailureKind};
use ramkeep_snapshot::shell::{StagingName, is_staging};
use ramkeep_wire::coordinator::{MAX_RENAMED, MappedTable, Replacement, Request};

use super::capacity::MastersNeeded;
use super::{TargetCluster, WantedTable, holder_of};
use crate::{StopRequests, unless_stopped};

const PREFIX: &str = StagingName::PREFIX;
/// Maximum number of tables that are created or dropped concurrently.
pub(super) const MAX_CONCURRENT_TABLES: usize = 16;

/// A table that is being filled.
pub(super) struct StagedTable<'a> {
    pub(super) wanted: &'a WantedTable<'a>,
    pub(super) table: Table,
}

impl StagedTable<'_> {
    fn with_name(&self) -> (TableId, String) {
        (self.table.id(), self.wanted.name.to_owned())
    }
}

/// The tables of one run.
pub(super) struct Staging<'a> {
    target: &'a TargetCluster<'a>,
    wanted: &'a [WantedTable<'a>],
    /// The cluster's tables when the restore began.
    existing: &'a [MappedTable],
    run: u32,
    /// Whether a rename was requested. The coordinators may then finish it at any time.
    has_requested_rename: Cell<bool>,
}

impl<'a> Staging<'a> {
    pub(super) fn new(
        target: &'a TargetCluster<'a>,
        wanted: &'a [WantedTable<'a>],
        existing: &'a [MappedTable],
    ) -> Result<Self, Failure> {
        let run = getrandom::u32()?;
        Ok(Self { target, wanted, existing, run, has_requested_rename: Cell::new(false) })
    }

    /// The name of a wanted table while it is filled.
    fn name(&self, index: usize) -> StagingName<'a> {
        StagingName::new(self.run, index, self.wanted[index].name)
    }

    /// The name for a table that lives only for a moment. If it is left, it is dropped like the others.
    pub(super) fn scratch_name(&self) -> String {
        let target = self.wanted.first().map_or("", |table| table.name);
        StagingName::new(self.run, self.wanted.len(), target).to_string()
    }

    /// Drops what other restores of the wanted tables have left.
    pub(super) async fn drop_leftovers(&self) -> Result<(), Failure> {
        let wanted = BTreeSet::from_iter((0..self.wanted.len()).map(|at| self.name(at).target));
        let leftovers =
            self.existing.iter().map(|table| table.name.clone()).filter(|name| is_staging(name));
        let is_ours = |name: &String| {
            StagingName::parse(name).is_some_and(|name| wanted.contains(name.target))
        };
        let (ours, others): (Vec<_>, Vec<_>) = leftovers.partition(is_ours);
        if let Some(name) = others.first() {
            let text = format!(
                "table {name} belongs to another restore; if that was interrupted, `ramkeep table \
                 drop` frees its memory"
            );
            self.target.observer.warn("unfinished", &text);
        }
        // The other restore may still run, and rename a table. It cannot finish one that is down.
        self.drop_all(&ours, |table| refusal_to_drop(table).is_some()).await
    }

    /// Makes the empty tables, in the order of the wanted ones.
    pub(super) async fn create(
        &self,
        masters: MastersNeeded,
    ) -> Result<Vec<StagedTable<'a>>, Failure> {
        let _step = self.target.observer.step("making the tables");
        let create = |(index, wanted): (usize, &'a WantedTable<'a>)| async move {
            let target = self.target;
            let name = self.name(index).to_string();
            // A table that replaces another gets that table's placement from the coordinators. If that
            // table is spread, beginning spread saves the moves after the rename.
            let is_spread =
                |old: &MappedTable| old.tablets.iter().any(|it| it.owner != old.tablets[0].owner);
            let was_spread =
                wanted.saved.spread && holder_of(wanted, self.existing).is_none_or(is_spread);
            let created = if masters == MastersNeeded::All || was_spread {
                target.client.create_spread_table(&name).await
            } else {
                target.client.create_table(&name).await
            };
            let table = target.explain(wanted.name, created).await?;
            Ok(StagedTable { wanted, table })
        };
        let all = stream::iter(self.wanted.iter().enumerate()).map(create);
        all.buffered(MAX_CONCURRENT_TABLES).try_collect().await
    }

    /// Gives the tables their names. With a `replacement`, whose names are left empty, drops those that had them.
    /// Returns the optional
    /// tables that are left out, because a front has taken their names meanwhile.
    pub(super) async fn publish(
        &self,
        mut tables: Vec<StagedTable<'a>>,
        replacement: Option<Replacement>,
    ) -> Result<Vec<&'a WantedTable<'a>>, Failure> {
        let _step = self.target.observer.step("naming the tables");
        let mut left_out = Vec::new();
        self.has_requested_rename.set(true);
        while let Err(failure) = self.rename(&tables, replacement.as_ref()).await {
            let Some(index) = self.find_superseded(&tables).await else {
                return Err(failure);
            };
            let staged = tables.remove(index);
            self.drop_all(&[staged.table.name().to_owned()], |_| false).await?;
            left_out.push(staged.wanted);
        }
        Ok(left_out)
    }

    /// Restores the marks of the tables that lie together. A mark belongs to a name, so it comes last.
    /// No result depends on it, so a failure is only a warning.
    pub(super) async fn keep_together(&self, left_out: &[&WantedTable<'_>], is_own_snapshot: bool) {
        if let Err(failure) = self.mark_together(left_out, is_own_snapshot).await {
            let text = format!(
                "some tables do not lie together as in the snapshot: {failure}; see `ramkeep table \
                 together`"
            );
            self.target.observer.warn("together", &text);
        }
    }

    /// All marked tables share one master, and the largest spreads when they outgrow it. So only a table
    /// that was one of them comes back among them: no copy, and no table of another cluster. A replaced
    /// table keeps the mark that its name has.
    async fn mark_together(
        &self,
        left_out: &[&WantedTable<'_>],
        is_own_snapshot: bool,
    ) -> Result<(), Failure> {
        let returns = |wanted: &&WantedTable<'_>| {
            !wanted.is_copy()
                && holder_of(wanted, self.existing).is_none()
                && left_out.iter().all(|other| other.name != wanted.name)
        };
        let marked = self.wanted.iter().filter(|wanted| wanted.saved.together).filter(returns);
        let names = Vec::from_iter(marked.map(|wanted| wanted.name));
        if names.is_empty() {
            return Ok(());
        }
        let together = self.target.coordinators.tables_together().await?;
        let is_restored = |name: &String| self.wanted.iter().any(|wanted| wanted.name == name);
        if is_own_snapshot || together.iter().all(is_restored) {
            for name in names {
                self.target.client.keep_together(name, true).await?;
            }
        }
        Ok(())
    }

    /// The index of an optional table whose name another table has.
    async fn find_superseded(&self, tables: &[StagedTable<'a>]) -> Option<usize> {
        if !tables.iter().any(|staged| staged.wanted.is_optional) {
            return None;
        }
        let existing = self.target.coordinators.tables().await.ok()?;
        tables.iter().position(|StagedTable { wanted, table }| {
            wanted.is_optional
                && existing
                    .iter()
                    .any(|other| other.name == wanted.name && other.table != table.id())
        })
    }

    async fn rename(
        &self,
        tables: &[StagedTable<'a>],
        replacement: Option<&Replacement>,
    ) -> Result<(), Failure> {
        let coordinators = &self.target.coordinators;
        for group in tables.chunks(MAX_RENAMED) {
            let names = group.iter().map(StagedTable::with_name).collect();
            let request = match replacement {
                Some(options) if settles_drops(coordinators) => {
                    Request::Replace(Replacement { names, ..*options })
                }
                Some(_) => Request::ReplaceTables(names),
                None => Request::RenameTables(names),
            };
            if let Err(failure) = coordinators.ask(&request).await {
                let is_settling = replacement.is_some_and(|options| !options.is_forced);
                let refusal = if is_settling { self.find_refusal(group).await } else { None };
                let failure = refusal.unwrap_or_else(|| match failure.kind() {
                    FailureKind::Unavailable | FailureKind::Timeout if is_settling => FailureKind::Timeout.with_message(format_args!("no answer in time, and this or an earlier restore may wait for its drop: {WAITING_DROP}")),
                    _ => failure,
                });
                return Err(failure.within("cannot give the restored tables their names").because(
                    "what the coordinators have decided goes on by itself, and `ramkeep doctor` shows \
                     what is unfinished",
                ));
            }
        }
        Ok(())
    }

    /// Why a table that one of these would replace cannot be dropped.
    async fn find_refusal(&self, tables: &[StagedTable<'a>]) -> Option<Failure> {
        let map = self.target.coordinators.tables().await.ok()?;
        tables.iter().filter_map(|staged| holder_of(staged.wanted, &map)).find_map(refusal_to_drop)
    }

    /// Drops the unfinished tables after `failure`, which it returns.
    pub(super) async fn abandon(&self, failure: Failure, stops: &mut StopRequests) -> Failure {
        let _step = self.target.observer.step("dropping the unfinished tables");
        match unless_stopped(stops, self.drop_own()).await {
            Ok(()) => failure,
            Err(_) => failure.because(format_args!(
                "tables named {PREFIX}... may be left, which the next restore drops"
            )),
        }
    }

    /// Drops the tables of this run that do not have their final names.
    pub(super) async fn drop_own(&self) -> Result<(), Failure> {
        let names = (0..self.wanted.len()).map(|index| self.name(index).to_string());
        let names = Vec::from_iter(names.chain([self.scratch_name()]));
        self.drop_all(&names, |_| !self.has_requested_rename.get()).await
    }

    /// Drops the tables that have these names. Staging tables have no transactions, so a forced drop tears
    /// none, and it works while a tablet is down. But it names its table by id, and would also hit a table
    /// that has just been renamed. So `may_force` must rule that out.
    async fn drop_all(
        &self,
        names: &[String],
        may_force: impl Fn(&MappedTable) -> bool,
    ) -> Result<(), Failure> {
        let TargetCluster { client, coordinators, .. } = self.target;
        let names = BTreeSet::from_iter(names);
        let mut tables = coordinators.tables().await?;
        tables.retain(|table| names.contains(&table.name));
        let drop_one = async |table: &MappedTable| {
            if settles_drops(coordinators) && may_force(table) {
                return coordinators.ask(&Request::ForceDrop(table.table)).await.map(drop);
            }
            match client.drop_table(&table.name).await {
                Err(Error::TableNotFound) => Ok(()),
                dropped => self.target.explain(&table.name, dropped).await,
            }
        };
        let all = stream::iter(&tables).map(drop_one);
        all.buffer_unordered(MAX_CONCURRENT_TABLES).try_collect().await
    }
}
