//! Lists the contents of a location: snapshots, unfinished runs and unused files.
//!
//! # Invariants
//! 1. A snapshot exists exactly when its manifest does.
//! 2. No file that a running `create` needs counts as unused. A `create` has a marker from before it
//!    writes or shares a file until after its manifest exists. So a survey lists the files first,
//!    then the markers, and the manifests last.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use futures_util::{StreamExt, stream};

use super::layout::{Label, MANIFESTS, MARKERS, RunId, RunKind, SEGMENTS, writer_of};
use super::location::{ListedFile, PARTIAL};
use super::manifest::{Hex, MAX_MANIFEST, Manifest};
use super::{Error, Location, MAX_CONCURRENT_FILES};

/// A run that has not finished. It still runs, or was interrupted.
#[derive(Clone, Debug)]
pub struct Unfinished {
    pub id: RunId,
    /// Its command.
    pub work: RunKind,
    /// When it began, by the clock of the location.
    pub since: SystemTime,
    pub(super) marker: String,
    /// The files of earlier snapshots that it may share.
    shares: Vec<String>,
}

/// The details that identify a snapshot to a user.
#[derive(Clone, Debug)]
pub struct Summary {
    /// Its id and name.
    pub label: Label,
    /// The cluster that it was taken of.
    pub cluster: Hex<16>,
    /// The number of its tables.
    pub tables: usize,
}

/// The contents of a location.
#[derive(Debug)]
pub struct Catalog {
    /// The snapshots, oldest first, each with its manifest or why that is unreadable.
    pub snapshots: BTreeMap<Label, Result<Manifest, Error>>,
    /// The runs that have a marker.
    pub unfinished: Vec<Unfinished>,
    /// Segments and partly written files, with their writers.
    files: Vec<(ListedFile, RunId)>,
}

impl Catalog {
    /// Lists all files and reads all manifests.
    ///
    /// # Errors
    /// If the location cannot be read.
    pub async fn survey(location: &Location) -> Result<Self, Error> {
        let mut files = location.list(SEGMENTS).await?;
        files.extend(location.list(MANIFESTS).await?);
        let files = files.into_iter().filter_map(|file| {
            let writer = writer_of(&file.path)?;
            Some((file, writer))
        });
        // A `create` that wrote a listed file still has its marker now, or else its manifest below.
        // In another order, both could be missed.
        let unfinished = markers(location).await?;
        let read = |label| async move {
            let manifest = read_manifest(location, &label).await;
            Some((label, manifest.transpose()?))
        };
        let read = stream::iter(labels(location).await?).map(read);
        let read: Vec<_> = read.buffered(MAX_CONCURRENT_FILES).collect().await;
        Ok(Self {
            snapshots: read.into_iter().flatten().collect(),
            unfinished,
            files: files.collect(),
        })
    }

    /// The snapshots whose manifests can be read, oldest first.
    pub fn readable(&self) -> impl DoubleEndedIterator<Item = (&Label, &Manifest)> {
        let all = self.snapshots.iter();
        all.filter_map(|(label, manifest)| Some((label, manifest.as_ref().ok()?)))
    }

    /// Each cluster's newest readable snapshot that is `wanted`, newest first.
    pub fn newest_of_each_cluster(&self, wanted: impl Fn(&Manifest) -> bool) -> Vec<Summary> {
        let mut seen = BTreeSet::new();
        let all = self.readable().rev();
        let newest = all.filter(|(_, manifest)| wanted(manifest) && seen.insert(manifest.cluster));
        Vec::from_iter(newest.map(|(label, manifest)| Summary {
            label: label.clone(),
            cluster: manifest.cluster,
            tables: manifest.finished_tables().count(),
        }))
    }

    /// The unfinished runs that have made no snapshot.
    pub fn leftovers(&self) -> impl Iterator<Item = &Unfinished> {
        let is_done = |run: &Unfinished| self.snapshots.keys().any(|label| label.id == run.id);
        self.unfinished.iter().filter(move |run| !is_done(run))
    }

    /// The bytes of all segments, shared ones counted once.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|(file, _)| file.bytes).sum()
    }

    /// The bytes that one run has written.
    #[must_use]
    pub fn bytes_of(&self, run: &RunId) -> u64 {
        let own = self.files.iter().filter(|(_, writer)| writer == run);
        own.map(|(file, _)| file.bytes).sum()
    }

    /// The snapshots that lack a file, or have one of the wrong length. Contents are not read.
    ///
    /// # Errors
    /// If the location cannot be read.
    pub async fn incomplete(&self, location: &Location) -> Result<BTreeSet<&Label>, Error> {
        let files = self.files.iter().map(|(file, _)| (&file.path, file.bytes));
        let files = BTreeMap::from_iter(files);
        let mut incomplete = BTreeSet::new();
        for (label, manifest) in self.readable() {
            for segment in manifest.segments() {
                // A file may be newer than the listing.
                if files.get(&segment.file) != Some(&segment.bytes)
                    && location.length(&segment.file).await? != Some(segment.bytes)
                {
                    incomplete.insert(label);
                    break;
                }
            }
        }
        Ok(incomplete)
    }

    /// The files that no readable manifest names and no unfinished run may need.
    pub(super) fn unused(&self) -> impl Iterator<Item = &(ListedFile, RunId)> {
        let named = self.readable().flat_map(|(_, manifest)| manifest.segments());
        let shared = self.unfinished.iter().flat_map(|run| &run.shares);
        let needed: BTreeSet<_> = named.map(|segment| &segment.file).chain(shared).collect();
        let running: BTreeSet<_> = self.unfinished.iter().map(|run| &run.id).collect();
        let files = self.files.iter();
        files.filter(move |(file, by)| !needed.contains(&file.path) && !running.contains(by))
    }
}

/// The snapshot with this id or name, or else the newest. A damaged one is not passed over.
///
/// # Errors
/// If there is none, or its manifest cannot be read.
pub async fn choose(location: &Location, wanted: Option<&str>) -> Result<(Label, Manifest), Error> {
    let label = find(location, wanted).await?;
    let manifest = read_manifest(location, &label).await?;
    Ok((label, manifest.ok_or_else(|| none(location, wanted))?))
}

pub(super) async fn find(location: &Location, wanted: Option<&str>) -> Result<Label, Error> {
    let mut labels = labels(location).await?.into_iter();
    let found = labels.rfind(|label| wanted.is_none_or(|wanted| label.is(wanted)));
    found.ok_or_else(|| none(location, wanted))
}

pub(super) fn none(location: &Location, wanted: Option<&str>) -> Error {
    let name = wanted.map(|name| format!(" {name}")).unwrap_or_default();
    Error::NoSnapshot(format!(
        "there is no snapshot{name} in {location}: no manifest{name} is in {}; `ramkeep snapshot \
         list` shows what is there",
        location.show(MANIFESTS)
    ))
}

/// All snapshots, oldest first.
pub(super) async fn labels(location: &Location) -> Result<BTreeSet<Label>, Error> {
    let files = location.list(MANIFESTS).await?;
    let labels = files.iter().filter_map(|file| Label::of_path(&file.path));
    Ok(labels.collect())
}

/// Reads a manifest. `None` if the snapshot has been removed.
pub(super) async fn read_manifest(
    location: &Location,
    label: &Label,
) -> Result<Option<Manifest>, Error> {
    let path = label.path();
    let bytes = location.get(&path, MAX_MANIFEST).await?;
    let decoded = bytes.map(|bytes| Manifest::decode(&bytes, &location.show(&path)));
    decoded.transpose()
}

pub(super) async fn markers(location: &Location) -> Result<Vec<Unfinished>, Error> {
    let mut runs = Vec::new();
    for file in location.list(MARKERS).await? {
        let Some((work, id)) = RunKind::of_marker(&file.path) else {
            continue;
        };
        let text = match file.path.ends_with(PARTIAL) {
            true => None,
            false => location.get(&file.path, MAX_MANIFEST).await?,
        };
        let text = String::from_utf8_lossy(text.as_deref().unwrap_or_default());
        runs.push(Unfinished {
            id,
            work,
            since: file.written,
            marker: file.path,
            shares: text.lines().map(str::to_owned).collect(),
        });
    }
    runs.sort_by(|left, right| left.id.cmp(&right.id));
    Ok(runs)
}
