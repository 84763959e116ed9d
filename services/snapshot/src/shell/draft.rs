//! A snapshot that is being written.
//!
//! # Invariants
//! 1. The manifest is written last, when all its files are durable.
//! 2. The marker exists from before the first file until after the manifest, and names the files
//!    that may be shared. So a prune leaves all of them alone. If the marker is gone, a prune has
//!    taken this run for interrupted, and no manifest stays.
//! 3. A file of an earlier snapshot is shared only after a check. One that fails is copied again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use ramkeep_wire::{ClusterId, ServerId};

use super::catalog::{labels, read_manifest};
use super::layout::{Label, RunId, RunKind, segment_folder, segment_path};
use super::manifest::{Manifest, SavedSegment};
use super::segments::{check_length, hashed, read_segment};
use super::{Error, Location, MAX_CONCURRENT_FILES, Progress};
use crate::take::{Cut, SegmentName};

/// The check that an earlier file must pass before a new snapshot shares it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareCheck {
    /// Verify all its bytes against its hash.
    Contents,
    /// Check only that it exists and has the right length.
    Length,
}

/// A snapshot without a manifest yet. It ends with [`Draft::publish`] or [`Draft::discard`].
#[derive(Debug)]
pub struct Draft<'a> {
    location: &'a Location,
    label: Label,
    /// The files of the cluster's previous snapshot, unchecked.
    earlier: Vec<SavedSegment>,
    /// The segments that are stored, or shared and checked.
    files: Mutex<BTreeMap<SegmentName, SavedSegment>>,
}

impl<'a> Draft<'a> {
    /// Writes the marker of a new snapshot of `cluster`.
    ///
    /// # Errors
    /// If the name is taken, or the location cannot be written.
    pub async fn begin(
        location: &'a Location,
        cluster: ClusterId,
        name: Option<String>,
    ) -> Result<Self, Error> {
        let labels = labels(location).await?;
        if let Some(same) = labels.iter().find(|label| name.is_some() && label.name == name) {
            return Err(Error::Conflict(format!(
                "snapshot {same} has that name; choose another, or remove it with `ramkeep \
                 snapshot prune --snapshot {}`",
                same.id
            )));
        }
        let previous = previous(location, &labels, cluster).await?;
        let segments = previous.iter().flat_map(|(_, manifest)| manifest.segments());
        let mut earlier = Vec::from_iter(segments.cloned());
        let id = RunId::after(labels.last().map(|label| &label.id))?;
        let shares = String::from_iter(earlier.iter().flat_map(|segment| [&segment.file, "\n"]));
        location.put(&RunKind::Create.marker(&id), shares.into()).await?;
        // A prune that has not seen the marker may be removing the files.
        if let Some((label, _)) = previous
            && !matches!(location.length(&label.path()).await, Ok(Some(_)))
        {
            earlier.clear();
        }
        Ok(Self { location, label: Label { id, name }, earlier, files: Mutex::default() })
    }

    /// Its id and name.
    #[must_use]
    pub fn label(&self) -> &Label {
        &self.label
    }

    /// Checks the files of the cluster's previous snapshot, and returns what is wrong with those
    /// that cannot be shared.
    ///
    /// # Errors
    /// If the location cannot be read.
    pub async fn check_earlier(
        &self,
        how: ShareCheck,
        progress: Progress<'_>,
    ) -> Result<Vec<Error>, Error> {
        let check = |segment| async move {
            let checked = match how {
                ShareCheck::Contents => read_segment(self.location, segment).await.map(drop),
                ShareCheck::Length => check_length(self.location, segment).await,
            };
            (segment, checked)
        };
        let checks = stream::iter(&self.earlier).map(check);
        let mut checks = checks.buffered(MAX_CONCURRENT_FILES);
        let total = self.earlier.iter().map(|segment| segment.bytes).sum();
        let mut done = 0;
        let mut damage = Vec::new();
        while let Some((segment, checked)) = checks.next().await {
            match checked {
                Ok(()) => drop(self.files.lock().insert(segment.name(), segment.clone())),
                Err(error @ Error::Damaged { .. }) => damage.push(error),
                Err(error) => return Err(error),
            }
            done += segment.bytes;
            progress(done, total);
        }
        Ok(damage)
    }

    /// The segments that need not be fetched.
    pub(super) fn stored(&self) -> BTreeSet<SegmentName> {
        self.files.lock().keys().copied().collect()
    }

    pub(super) async fn store(
        &self,
        master: ServerId,
        name: SegmentName,
        bytes: Bytes,
    ) -> Result<(), Error> {
        let file = segment_path(&self.label.id, master.0, name.segment.0);
        let (hash, bytes) = hashed(bytes).await;
        self.location.put(&file, bytes).await?;
        let segment = SavedSegment::new(name, file, hash);
        self.files.lock().insert(name, segment);
        Ok(())
    }

    /// Writes the manifest, which completes the snapshot. All segments of `cut` must be stored.
    ///
    /// # Errors
    /// If the location fails, or a prune has removed the files.
    pub async fn publish(self, cut: &Cut, time: SystemTime) -> Result<Manifest, Error> {
        let manifest = Manifest::new(cut, time, &self.files.lock());
        let location = self.location;
        let path = self.label.path();
        // A prune may remove the marker, and then the files, while the manifest is written. So the
        // marker is checked afterwards too.
        let published = async {
            self.check_marker().await?;
            location.put(&path, manifest.encode().into()).await?;
            self.check_marker().await
        };
        if let Err(error) = published.await {
            // A failed write may still have taken effect.
            if location.remove(&path).await.is_ok() {
                drop(self.discard().await);
            }
            return Err(error);
        }
        // The snapshot is whole. If the marker stays, a prune removes it.
        drop(location.remove(&self.marker()).await);
        Ok(manifest)
    }

    /// Removes all files of this draft.
    ///
    /// # Errors
    /// If the location fails. The marker stays then.
    pub async fn discard(self) -> Result<(), Error> {
        let folder = segment_folder(&self.label.id);
        for file in self.location.list(&folder).await? {
            self.location.remove(&file.path).await?;
        }
        self.location.remove_folder(&folder);
        self.location.remove(&self.marker()).await
    }

    fn marker(&self) -> String {
        RunKind::Create.marker(&self.label.id)
    }

    async fn check_marker(&self) -> Result<(), Error> {
        let why = "a prune took this snapshot for interrupted, and removed its files; give the \
                   prune a longer --unfinished-for";
        let found = self.location.length(&self.marker()).await?;
        found.map(drop).ok_or(Error::Conflict(why.to_owned()))
    }
}

/// The newest snapshot of `cluster` whose manifest can be read.
async fn previous<'a>(
    location: &Location,
    labels: &'a BTreeSet<Label>,
    cluster: ClusterId,
) -> Result<Option<(&'a Label, Manifest)>, Error> {
    for label in labels.iter().rev() {
        match read_manifest(location, label).await {
            Ok(Some(found)) if found.cluster.0 == cluster.0 => return Ok(Some((label, found))),
            Ok(_) | Err(Error::Damaged { .. } | Error::TooNew { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}
