//! The tables that a restore fills, under names that no application uses.
//!
//! # Invariants
//! 1. Each run has tables of its own, and begins with empty ones. So a repeated restore gives
//!    exactly the snapshot, and two restores never mix.
//! 2. A table with a [`StagingName`] is unfinished or replaced, so the next restore may drop it. The
//!    coordinators refuse that for one that is about to get its name.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use ramkeep_client::{Error, Table, TableId};
use ramkeep_command_runtime::Failure;
use ramkeep_snapshot::shell::{StagingName, is_staging};
use ramkeep_wire::coordinator::{MAX_RENAMED, Request};

use super::capacity::MastersNeeded;
use super::{TargetCluster, WantedTable};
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
    run: u32,
}

impl<'a> Staging<'a> {
    pub(super) fn new(
        target: &'a TargetCluster<'a>,
        wanted: &'a [WantedTable<'a>],
    ) -> Result<Self, Failure> {
        Ok(Self { target, wanted, run: getrandom::u32()? })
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

    /// Drops what other restores of the wanted tables have left among `existing`.
    pub(super) async fn drop_leftovers(&self, existing: &BTreeSet<String>) -> Result<(), Failure> {
        let wanted = BTreeSet::from_iter((0..self.wanted.len()).map(|at| self.name(at).target));
        let leftovers = existing.iter().filter(|name| is_staging(name)).cloned();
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
        self.drop_all(ours).await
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
            let created = if masters == MastersNeeded::All || wanted.saved.spread {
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

    /// Gives the tables their names. With `replace`, drops those that had them. Returns the optional
    /// tables that are left out, because a front has taken their names meanwhile.
    pub(super) async fn publish(
        &self,
        mut tables: Vec<StagedTable<'a>>,
        replace: bool,
    ) -> Result<Vec<&'a WantedTable<'a>>, Failure> {
        let _step = self.target.observer.step("naming the tables");
        let mut left_out = Vec::new();
        while let Err(failure) = self.rename(&tables, replace).await {
            let Some(index) = self.find_superseded(&tables).await else {
                return Err(failure);
            };
            let staged = tables.remove(index);
            self.drop_all(vec![staged.table.name().to_owned()]).await?;
            left_out.push(staged.wanted);
        }
        self.keep_together(&tables).await;
        Ok(left_out)
    }

    /// Restores the marks of the tables that lie together. A mark belongs to a name, so it comes last.
    /// No result depends on it, so a failure is only a warning.
    async fn keep_together(&self, tables: &[StagedTable<'a>]) {
        for wanted in tables.iter().map(|staged| staged.wanted).filter(|it| it.saved.together) {
            let name = wanted.name;
            if let Err(error) = self.target.client.keep_together(name, true).await {
                let text = format!(
                    "table {name} and perhaps others do not lie together as in the snapshot: \
                     {error}; see `ramkeep table together`"
                );
                return self.target.observer.warn("together", &text);
            }
        }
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

    async fn rename(&self, tables: &[StagedTable<'a>], replace: bool) -> Result<(), Failure> {
        for group in tables.chunks(MAX_RENAMED) {
            let names = group.iter().map(StagedTable::with_name).collect();
            self.request_rename(&if replace {
                Request::ReplaceTables(names)
            } else {
                Request::RenameTables(names)
            })
            .await?;
        }
        Ok(())
    }

    async fn request_rename(&self, request: &Request) -> Result<(), Failure> {
        let asked = self.target.coordinators.ask(request).await;
        asked.map(drop).map_err(|failure| {
            failure.within("cannot give the restored tables their names").because(
                "what the coordinators have decided goes on by itself, and `ramkeep doctor` shows \
                 what is unfinished",
            )
        })
    }

    /// Drops the unfinished tables after `failure`, which it returns.
    pub(super) async fn abandon(&self, failure: Failure, stops: &mut StopRequests) -> Failure {
        let _step = self.target.observer.step("dropping the unfinished tables");
        let names = (0..self.wanted.len()).map(|index| self.name(index).to_string());
        let names = names.chain([self.scratch_name()]);
        match unless_stopped(stops, self.drop_all(names.collect())).await {
            Ok(()) => failure,
            Err(_) => failure.because(format_args!(
                "tables named {PREFIX}... may be left, which the next restore drops"
            )),
        }
    }

    async fn drop_all(&self, names: Vec<String>) -> Result<(), Failure> {
        let drop_one = |name: String| async move {
            match self.target.client.drop_table(&name).await {
                Err(Error::TableNotFound) => Ok(()),
                dropped => self.target.explain(&name, dropped).await,
            }
        };
        let all = stream::iter(names).map(drop_one);
        all.buffer_unordered(MAX_CONCURRENT_TABLES).try_collect().await
    }
}
