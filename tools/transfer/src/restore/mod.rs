//! Makes tables from a snapshot, in any cluster.
//!
//! A restore can take minutes and fail at any point, while programs use the cluster. They must never
//! see half a table. So it fills *staging* tables as an ordinary client, and renames them at the end.
//! Say that it replaces `orders`, which is table 4:
//!
//! ```text
//!  step                                     `orders` is   after a failure
//!  choose the snapshot, verify its files    table 4       nothing has changed
//!  check the memory, make staging table 9   table 4       9 is dropped
//!  versions, indexes, objects               table 4       9 is dropped
//!  wait for the backups' disks              table 4       9 is dropped
//!  the saved quota, the grants of table 4   table 4       9 is dropped
//!  rename 9, drop 4                         table 9       the coordinators finish what they decided
//! ```
//!
//! If the process is killed, table 9 stays until the next restore of `orders` drops it. Grants on
//! all tables and blocked names are not staged: once restored, they stay after a failure.
//!
//! # Invariants
//! 1. The cluster is not changed before all files that the tables need are read and found whole.
//! 2. A table has its name only once it is complete and synced, with its rights and its quota.
//! 3. A table that exists is never written to, except for the registry of the fronts. Only
//!    `--replace` drops it, when its successor is complete.

mod capacity;
mod choice;
mod disks;
mod filling;
mod fronts;
mod indexes;
mod objects;
mod rights;
mod staging;

use std::collections::BTreeMap;
use std::ffi::OsStr;

use ramkeep_client::{Client, Error, TableId};
use ramkeep_command_runtime::connect::operation_failed;
use ramkeep_command_runtime::dropping::{refusal_to_drop, settles_drops};
use ramkeep_command_runtime::shortages::write_failed;
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, Failure, FailureKind};
use ramkeep_snapshot::restore::TableHistory;
use ramkeep_snapshot::shell::{
    Contents, Error as SnapshotError, Label, Location, Manifest, SavedTable, choose, is_staging,
};
use ramkeep_wire::ClusterId;
use ramkeep_wire::coordinator::{MappedTable, Replacement};
use ramkeep_wire::limits::is_table_name;

use self::choice::Alternatives;
use self::filling::{FilledTables, Filling};
use self::fronts::is_front_table;
pub use self::objects::RestoreTotals;
use self::rights::{ClusterRights, GrantSource};
use self::staging::Staging;
use crate::snapshots::{admit, failure};
use crate::{Observer, unless_stopped};

/// What to restore. The default is all tables of the newest snapshot.
#[derive(Debug, Default)]
pub struct RestoreOptions {
    /// An id or a name.
    pub snapshot: Option<String>,
    pub tables: Vec<String>,
    /// Another name for the only one of `tables`.
    pub new_name: Option<String>,
    /// Whether to drop the tables that have the same names.
    pub replace: bool,
    /// Whether to drop them even while tablets are down, which may tear transactions.
    pub accept_torn_transactions: bool,
    /// Whether objects keep their saved versions, even where those may have named other values.
    pub keep_versions: bool,
    /// Whether tables get their saved grants, even in a cluster in use.
    pub saved_rights: bool,
    /// Whether to restore all grants and the blocked names, even in a cluster in use.
    pub cluster_rights: bool,
}

#[derive(Debug)]
pub struct RestoredSnapshot {
    pub label: Label,
    pub manifest: Manifest,
    /// The names that the restored tables have in the cluster.
    pub names: Vec<String>,
    pub written: RestoreTotals,
    /// Those of `names` whose objects have a fresh version, and not their saved ones.
    pub renumbered: Vec<String>,
    /// Those of `names` that have the present grants, which may be none, and not the saved ones.
    pub with_present_rights: Vec<String>,
    /// Whether the grants on all tables are those of the snapshot.
    pub has_cluster_rights: bool,
}

/// Staging tables that lack only their names.
struct ReadyTables<'a> {
    filled: FilledTables<'a>,
    with_present_rights: Vec<String>,
    has_cluster_rights: bool,
}

/// A table of the snapshot, and the name that it gets.
struct WantedTable<'a> {
    saved: &'a SavedTable,
    name: &'a str,
    /// Whether it is left out if the cluster has a table of that name.
    is_optional: bool,
}

impl WantedTable<'_> {
    /// Whether it gets another name than it had.
    fn is_copy(&self) -> bool {
        self.name != self.saved.name
    }
}

/// The cluster that is restored into.
struct TargetCluster<'a> {
    connect: &'a ConnectArgs,
    cluster: ClusterId,
    client: Client,
    coordinators: CoordinatorClient,
    observer: &'a dyn Observer,
}

impl RestoreOptions {
    /// Restores from `location`, which is a directory or an S3 URL.
    pub async fn restore(
        &self,
        location: &OsStr,
        connect: &ConnectArgs,
        observer: &dyn Observer,
    ) -> Result<RestoredSnapshot, Failure> {
        self.check_new_name()?;
        let location = Location::open(location).map_err(failure)?;
        let chosen = choose(&location, self.snapshot.as_deref()).await;
        let (label, manifest) = chosen.map_err(failure)?;
        let alternatives = Alternatives::find(self, &location, &manifest).await?;
        let wanted = self.wanted(&label, &manifest).map_err(|why| alternatives.advise(why))?;
        alternatives.check_tables(&label, wanted.len())?;
        let target = TargetCluster::connect(connect, observer).await?;
        alternatives.check_cluster(&label, &manifest, &target, self.replace)?;
        let existing = target.coordinators.tables().await?;
        let stays = |it: &WantedTable<'_>| it.is_optional && holder_of(it, &existing).is_some();
        let (kept, wanted): (Vec<_>, Vec<_>) = wanted.into_iter().partition(stays);
        self.check_names(&target, &wanted, &existing)?;
        let contents = read(&target, &location, &manifest, &wanted).await?;
        alternatives.check_objects(&label, contents.usage().objects)?;
        // Nothing has changed so far, so until here a signal may simply end the process.
        let mut stops = observer.stop_requests()?;
        let is_own_snapshot = target.has_taken(&manifest);
        let staging = Staging::new(&target, &wanted, &existing)?;
        let prepare = async {
            // This comes first, because the leftovers may hold the memory that is needed.
            staging.drop_leftovers().await?;
            let filling = Filling {
                options: self,
                target: &target,
                staging: &staging,
                contents: &contents,
                before: &existing,
                masters: capacity::check(&target, contents.usage()).await?,
                is_own_snapshot,
            };
            self.prepare(&filling, &manifest).await
        };
        let ready = unless_stopped(&mut stops, prepare).await;
        let ready = match ready.map_err(|failure| failure.because("no table is restored")) {
            Ok(ready) => ready,
            Err(failure) => return Err(staging.abandon(failure, &mut stops).await),
        };
        let replacement = self.replacement(&ready);
        let ReadyTables { filled, mut with_present_rights, has_cluster_rights } = ready;
        let FilledTables { tables, written, collections, mut renumbered, .. } = filled;
        // A request to stop is not heeded here: it could leave only some tables renamed.
        let left_out = match staging.publish(tables, replacement).await {
            Ok(left_out) => left_out,
            Err(failure) => return Err(staging.abandon(failure, &mut stops).await),
        };
        staging.keep_together(&left_out, is_own_snapshot).await;
        let names = restored_names(&wanted, &left_out);
        with_present_rights.retain(|name| names.contains(name));
        renumbered.retain(|name| names.contains(name));
        collections.register(&target).await;
        if has_cluster_rights {
            rights::restore_for_kept(&target, kept.iter().chain(left_out)).await?;
        }
        Ok(RestoredSnapshot {
            label,
            manifest,
            names,
            written,
            renumbered,
            with_present_rights,
            has_cluster_rights,
        })
    }

    /// The options of `--replace` for the coordinators. `None` if the tables are only renamed.
    fn replacement(&self, ready: &ReadyTables<'_>) -> Option<Replacement> {
        Some(Replacement {
            names: Vec::new(),
            is_forced: self.accept_torn_transactions,
            narrows_rights: !ready.with_present_rights.is_empty(),
            versions: ready.filled.reserved_versions.filter(|_| self.replace)?,
        })
    }

    /// Makes the staging tables, and returns when they lack only their names.
    async fn prepare<'a>(
        &self,
        filling: &Filling<'_, 'a>,
        manifest: &Manifest,
    ) -> Result<ReadyTables<'a>, Failure> {
        let target = filling.target;
        let empty = filling.create().await?;
        let is_in_use = filling.is_own_snapshot || has_had_user_tables(&empty.history);
        let cluster_rights = self.cluster_rights(target, manifest, is_in_use).await?;
        rights::restore_for_cluster(target, manifest, cluster_rights).await?;
        let filled = filling.fill(empty).await?;
        // After the objects, so that no quota refuses them and no policy evicts them meanwhile.
        rights::restore_limits(target, &filled.tables).await?;
        let grants = if self.saved_rights || self.cluster_rights || !is_in_use {
            GrantSource::Snapshot
        } else if filling.is_own_snapshot {
            GrantSource::ReplacedOrOriginal
        } else {
            // A table of another cluster has nothing to do with the saved one of the same name.
            GrantSource::Replaced
        };
        // Last, so that a right that was revoked while the restore ran stays revoked.
        let with_present_rights = rights::restore_grants(target, &filled.tables, grants).await?;
        let has_cluster_rights = cluster_rights == ClusterRights::All;
        Ok(ReadyTables { filled, with_present_rights, has_cluster_rights })
    }

    /// Decides which rights beyond the restored tables are restored.
    async fn cluster_rights(
        &self,
        target: &TargetCluster<'_>,
        manifest: &Manifest,
        is_in_use: bool,
    ) -> Result<ClusterRights, Failure> {
        Ok(if self.cluster_rights {
            ClusterRights::All
        } else if is_in_use || !self.tables.is_empty() {
            ClusterRights::Nothing
        } else if rights::would_widen(target, manifest).await? {
            ClusterRights::BlockedNames
        } else {
            ClusterRights::All
        })
    }

    /// Fails if a table has a wanted name, and may not be replaced.
    fn check_names(
        &self,
        target: &TargetCluster<'_>,
        wanted: &[WantedTable<'_>],
        existing: &[MappedTable],
    ) -> Result<(), Failure> {
        let mut holders = wanted.iter().filter_map(|table| holder_of(table, existing));
        if !self.replace {
            return check_free(holders);
        }
        if self.accept_torn_transactions || !settles_drops(&target.coordinators) {
            return Ok(());
        }
        holders.find_map(refusal_to_drop).map_or(Ok(()), Err)
    }

    fn check_new_name(&self) -> Result<(), Failure> {
        match &self.new_name {
            Some(_) if self.tables.len() != 1 => {
                Err(Failure::usage("--as needs exactly one --table"))
            }
            Some(name) if !is_table_name(name) => Err(Error::InvalidTableName.into()),
            Some(name) if is_staging(name) => {
                Err(Failure::usage("--as names a table that a restore would drop as unfinished"))
            }
            _ => Ok(()),
        }
    }

    fn wanted<'a>(
        &'a self,
        label: &Label,
        of: &'a Manifest,
    ) -> Result<Vec<WantedTable<'a>>, Failure> {
        if let Some(name) = self.tables.iter().find(|name| !of.has_table(name)) {
            return Err(FailureKind::NoTable.with_message(format_args!(
                "snapshot {label} has no table {name}; `ramkeep snapshot list --json` shows the \
                 tables of each snapshot"
            )));
        }
        let is_wanted = |saved: &&SavedTable| {
            if self.tables.is_empty() {
                !is_staging(&saved.name)
            } else {
                self.tables.contains(&saved.name)
            }
        };
        let has_user_table =
            of.tables.iter().filter(is_wanted).any(|saved| !is_front_table(&saved.name));
        let named = |saved: &'a SavedTable| WantedTable {
            saved,
            name: self.new_name.as_ref().unwrap_or(&saved.name),
            is_optional: !self.replace && has_user_table && is_front_table(&saved.name),
        };
        Ok(of.tables.iter().filter(is_wanted).map(named).collect())
    }
}

impl<'a> TargetCluster<'a> {
    async fn connect(
        connect: &'a ConnectArgs,
        observer: &'a dyn Observer,
    ) -> Result<Self, Failure> {
        let coordinators = CoordinatorClient::of(connect)?;
        let cluster = admit(&coordinators).await?;
        Ok(Self { connect, cluster, client: connect.client().await?, coordinators, observer })
    }

    /// Whether the snapshot is this cluster's own.
    fn has_taken(&self, manifest: &Manifest) -> bool {
        manifest.cluster.0 == self.cluster.0
    }

    async fn table_ids(&self) -> Result<BTreeMap<String, TableId>, Failure> {
        let tables = self.coordinators.tables().await?;
        Ok(tables.into_iter().map(|table| (table.name, table.table)).collect())
    }

    /// Explains the error of an operation for the table that will be called `name`.
    async fn explain<T>(&self, name: &str, result: Result<T, Error>) -> Result<T, Failure> {
        Err(match result {
            Ok(value) => return Ok(value),
            Err(Error::TableNotFound | Error::UnknownTable(_)) => FailureKind::Rejected.with_message(format_args!(
                "the unfinished copy of table {name} was dropped, perhaps by another restore of it"
            )),
            Err(error @ Error::Unavailable { .. }) => operation_failed(name, &error),
            Err(error) => {
                write_failed(self.connect, name, &error).await.within(format_args!("table {name}"))
            }
        })
    }
}

/// Fronts make their own tables as soon as a new cluster runs, and a killed restore leaves its tables.
fn has_had_user_tables(history: &TableHistory) -> bool {
    history.is_in_use(|name| is_staging(name) || is_front_table(name))
}

/// The table among `existing` that has the name which `wanted` gets.
fn holder_of<'m>(wanted: &WantedTable<'_>, existing: &'m [MappedTable]) -> Option<&'m MappedTable> {
    existing.iter().find(|table| table.name == wanted.name)
}

fn check_free<'m>(mut taken: impl Iterator<Item = &'m MappedTable>) -> Result<(), Failure> {
    let Some(first) = taken.next() else {
        return Ok(());
    };
    let which = match taken.count() {
        0 => format!("table {} exists", first.name),
        more => format!("table {} and {more} more exist", first.name),
    };
    Err(FailureKind::Rejected.with_message(format_args!(
        "{which}, so nothing is restored; restore beside a table with --table and --as, or in its \
         place with --replace, as in `--table {} --replace`",
        first.name
    )))
}

async fn read<'a>(
    target: &TargetCluster<'_>,
    location: &'a Location,
    manifest: &'a Manifest,
    wanted: &[WantedTable<'_>],
) -> Result<Contents<'a>, Failure> {
    let step = target.observer.counted_step("verifying");
    let tables = wanted.iter().map(|table| table.saved.id).collect();
    let progress = |done, total| step.show(done, total);
    let contents = Contents::read(location, manifest, &tables, &progress).await;
    let advice = "the cluster is unchanged. Give --snapshot one that `ramkeep snapshot verify` does not name";
    contents.map_err(|error| match error {
        SnapshotError::Damaged { .. } => failure(error).because(advice),
        _ => failure(error).because("the cluster is unchanged"),
    })
}

fn restored_names(wanted: &[WantedTable<'_>], left_out: &[&WantedTable<'_>]) -> Vec<String> {
    let names = wanted.iter().map(|table| table.name);
    names
        .filter(|name| left_out.iter().all(|table| table.name != *name))
        .map(str::to_owned)
        .collect()
}
