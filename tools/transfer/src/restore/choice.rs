//! Checks that the newest snapshot is the one that is meant, when `--snapshot` names none.
//!
//! # Invariants
//! 1. A restore never takes another snapshot than the newest by itself.
//! 2. If the newest has nothing to restore and another may be meant, the restore fails and names it.

use ramkeep_command_runtime::Failure;
use ramkeep_snapshot::shell::{Catalog, Label, Location, Manifest, Summary};

use super::{RestoreOptions, TargetCluster};
use crate::snapshots::{failure, name_some};

/// Other snapshots that the user may have meant.
#[derive(Default)]
pub(super) struct Alternatives {
    /// Each cluster's newest snapshot that has the wanted tables.
    with_tables: Vec<Summary>,
    /// The subset from clusters other than that of the chosen snapshot.
    other_clusters: Vec<Summary>,
    /// The location has snapshots of several clusters.
    is_shared: bool,
}

impl Alternatives {
    /// Finds the alternatives. There are none if `--snapshot` is given.
    pub(super) async fn find(
        options: &RestoreOptions,
        location: &Location,
        chosen: &Manifest,
    ) -> Result<Self, Failure> {
        if options.snapshot.is_some() {
            return Ok(Self::default());
        }
        let catalog = Catalog::survey(location).await.map_err(failure)?;
        let has_wanted = |manifest: &Manifest| {
            if options.tables.is_empty() {
                manifest.finished_tables().next().is_some()
            } else {
                options.tables.iter().all(|name| manifest.has_table(name))
            }
        };
        let with_tables = catalog.newest_of_each_cluster(has_wanted);
        let mut other_clusters = with_tables.clone();
        other_clusters.retain(|summary| summary.cluster != chosen.cluster);
        Ok(Self {
            with_tables,
            other_clusters,
            is_shared: catalog.newest_of_each_cluster(|_| true).len() > 1,
        })
    }

    /// Adds the snapshots that have the wanted tables to the failure of one that lacks them.
    pub(super) fn advise(&self, failure: Failure) -> Failure {
        if self.with_tables.is_empty() {
            failure
        } else {
            failure.because(advice(&self.with_tables))
        }
    }

    /// Fails if the chosen snapshot has no tables, and another has some.
    pub(super) fn check_tables(&self, chosen: &Label, tables: usize) -> Result<(), Failure> {
        refuse_empty(tables == 0, chosen, "tables", &self.with_tables)
    }

    /// Fails if the chosen snapshot has only empty tables, and another cluster has saved tables. Fronts
    /// and programs make their tables as soon as a new cluster runs.
    pub(super) fn check_objects(&self, chosen: &Label, objects: u64) -> Result<(), Failure> {
        refuse_empty(objects == 0, chosen, "objects", &self.other_clusters)
    }

    /// Warns if another cluster's snapshot may be meant. Fails if tables would be replaced by those
    /// of a cluster that nobody has chosen.
    pub(super) fn check_cluster(
        &self,
        chosen: &Label,
        manifest: &Manifest,
        target: &TargetCluster<'_>,
        replace: bool,
    ) -> Result<(), Failure> {
        let is_own = target.has_taken(manifest);
        if !self.is_shared || (is_own && self.other_clusters.is_empty()) {
            return Ok(());
        }
        let text = format!(
            "the location has snapshots of several clusters, and the newest, {chosen}, is {} this \
             one; {}",
            if is_own { "of" } else { "not of" },
            advice(&self.with_tables)
        );
        if replace && !is_own {
            return Err(Failure::usage(text).because("--replace needs it here"));
        }
        target.observer.warn("several_clusters", &text);
        Ok(())
    }
}

fn refuse_empty(
    is_empty: bool,
    chosen: &Label,
    what: &str,
    others: &[Summary],
) -> Result<(), Failure> {
    if !is_empty || others.is_empty() {
        return Ok(());
    }
    Err(Failure::usage(format_args!(
        "the newest snapshot, {chosen}, has no {what} to restore, so the cluster is unchanged; {}",
        advice(others)
    )))
}

fn advice(snapshots: &[Summary]) -> String {
    match snapshots {
        [] => "--snapshot chooses one".to_owned(),
        _ => format!("--snapshot chooses one, such as {}", name_some(snapshots)),
    }
}
