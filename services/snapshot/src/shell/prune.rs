//! Removes snapshots, and then the files that nothing needs any more.
//!
//! Snapshots share files, and a location has no locks. So a prune finds out from the manifests and
//! the markers of running `create` commands which files are needed. With `--keep 1`:
//!
//! ```text
//!  Monday's manifest     files 1 2 3       removed
//!  Tuesday's manifest    files   2 3 4     verified, and kept
//!  a create's marker     files   2 3 4 5   kept
//! ```
//!
//! Only file 1 is removed.
//!
//! # Invariants
//! 1. Manifests go before their files, so an interrupted prune leaves only whole snapshots.
//! 2. A `create` that runs meanwhile loses no file. If it is so old that it counts as interrupted,
//!    its marker goes first, and it fails.
//! 3. No file is removed while a manifest cannot be read, for that may name any file.
//! 4. A cluster's older snapshots are removed only after a newer one was read and found whole.
//!    The snapshots of one cluster never count for another.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::catalog::{Catalog, Unfinished, find};
use super::layout::{Label, RunId, RunKind, segment_folder};
use super::verify::{Finding, lost_manifests, verify};
use super::{Error, Location, MAX_CONCURRENT_FILES};

/// Which snapshots to remove.
#[derive(Clone, Copy, Debug)]
pub enum Selection<'a> {
    /// All snapshots older than each cluster's newest N that have all their files.
    AllBut(NonZeroUsize),
    /// The one with this id or name.
    One(&'a str),
}

#[derive(Debug)]
pub struct Pruned {
    /// The snapshots that it removed.
    pub removed: Vec<Label>,
    /// The number of snapshots that are left.
    pub kept: usize,
    /// The number of clusters that the remaining snapshots belong to.
    pub clusters: usize,
    /// The bytes of the files that it removed.
    pub bytes: u64,
    /// The runs that may still be running, whose files stay.
    pub unfinished: Vec<Unfinished>,
    /// The lost manifests that were detected. Their files are removed.
    pub lost_manifests: Vec<Finding>,
}

/// Removes the selected snapshots, and the runs that have been unfinished for `abandoned_after`.
///
/// # Errors
/// If the location fails, or a manifest that stays cannot be read.
pub async fn prune(
    location: &Location,
    selection: Selection<'_>,
    abandoned_after: Duration,
) -> Result<Pruned, Error> {
    let before = Catalog::survey(location).await?;
    let removed = match selection {
        Selection::AllBut(kept) => older(location, &before, kept).await?,
        Selection::One(wanted) => vec![find(location, Some(wanted)).await?],
    };
    let lost_manifests = match check_readable(&before) {
        Ok(()) => lost_manifests(location, &before).await?,
        Err(_) => Vec::new(),
    };
    let marker = RunKind::Prune.marker(&RunId::after(None)?);
    // The marker only explains the unused files to `verify`. A full location must be pruned without
    // it.
    drop(location.put(&marker, Bytes::new()).await);
    for label in &removed {
        location.remove(&label.path()).await?;
    }
    let is_abandoned = |run: &&Unfinished| {
        run.work == RunKind::Prune || run.since.elapsed().unwrap_or_default() >= abandoned_after
    };
    let abandoned: Vec<_> = before.unfinished.iter().filter(is_abandoned).collect();
    for run in &abandoned {
        location.remove(&run.marker).await?;
    }
    // Listed again, because a `create` may have begun to share files of a removed snapshot.
    let after = Catalog::survey(location).await?;
    check_readable(&after)?;
    let unused = stream::iter(after.unused()).map(|(file, _)| location.remove(&file.path));
    let unused = unused.buffer_unordered(MAX_CONCURRENT_FILES);
    unused.try_collect::<()>().await?;
    let writers = after.unused().map(|(_, writer)| writer);
    for id in BTreeSet::from_iter(writers.chain(abandoned.iter().map(|run| &run.id))) {
        location.remove_folder(&segment_folder(id));
    }
    location.remove(&marker).await?;
    let creates = after.leftovers().filter(|run| run.work == RunKind::Create);
    Ok(Pruned {
        removed,
        kept: after.snapshots.len(),
        clusters: after.newest_of_each_cluster(|_| true).len(),
        bytes: after.unused().map(|(file, _)| file.bytes).sum(),
        unfinished: creates.cloned().collect(),
        lost_manifests,
    })
}

async fn older(
    location: &Location,
    catalog: &Catalog,
    kept: NonZeroUsize,
) -> Result<Vec<Label>, Error> {
    check_readable(catalog)?;
    if catalog.snapshots.is_empty() && catalog.unfinished.is_empty() {
        return Err(super::catalog::none(location, None));
    }
    let incomplete = catalog.incomplete(location).await?;
    let removes = catalog.snapshots.len() > kept.get();
    let mut newer = BTreeMap::<_, usize>::new();
    let mut older = Vec::new();
    for (label, manifest) in catalog.readable().rev() {
        match newer.entry(&manifest.cluster).or_default() {
            count if *count == kept.get() => older.push(label.clone()),
            _ if incomplete.contains(label) => {}
            // One snapshot that stays is read in full, so that a damaged one never displaces the
            // last good one.
            count if *count == 0 && removes && !is_intact(location, label).await? => {}
            count => *count += 1,
        }
    }
    older.reverse();
    Ok(older)
}

async fn is_intact(location: &Location, label: &Label) -> Result<bool, Error> {
    let verified = verify(location, Some(&label.id.to_string()), &|_, _| ()).await?;
    Ok(verified.findings.is_empty())
}

fn check_readable(catalog: &Catalog) -> Result<(), Error> {
    let mut all = catalog.snapshots.iter();
    match all.find_map(|(label, manifest)| Some((&label.id, manifest.as_ref().err()?))) {
        Some((id, damage @ Error::Damaged { .. })) => Err(Error::Conflict(format!(
            "{damage}, so no segment is removed; remove that snapshot with `ramkeep snapshot prune \
             --snapshot {id}`"
        ))),
        Some((_, other)) => Err(other.clone()),
        None => Ok(()),
    }
}
