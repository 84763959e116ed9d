//! The objects of a snapshot. One pass over its files finds the live ones, and another yields them.
//!
//! # Invariants
//! 1. Both passes check each file against its hash.
//! 2. Memory holds the keys of one log, four bytes for each object, and a few segments.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use ramkeep_wire::entry::Object;
use ramkeep_wire::limits::MAX_ITEMS;
use ramkeep_wire::{Version, WallTime};

use super::manifest::{Manifest, SavedSegment};
use super::segments::read_segment;
use super::{Error, Location, MAX_CONCURRENT_FILES, Progress, blocking};
use crate::take::{LiveObjects, MasterCut, ReadError, Survey, settle};

/// Bytes of keys and values after which a batch is full.
const BATCH_BYTES: usize = 1 << 20;
/// Segments that are read ahead of the batches.
const SEGMENTS_AHEAD: usize = 2;

/// An object. Its key and value share the memory of its segment.
#[derive(Clone, Debug)]
pub struct SavedObject {
    pub key: Bytes,
    pub value: Bytes,
    pub version: Version,
    /// Its deadline, which may have passed.
    pub expiry: Option<WallTime>,
    /// Whether the value is a counter.
    pub counter: bool,
}

/// Some objects of one table.
#[derive(Clone, Debug)]
pub struct Batch {
    /// The table's id in the snapshot.
    pub table: u32,
    pub objects: Vec<SavedObject>,
}

/// The number and size of objects.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub objects: u64,
    /// The bytes of their keys and values.
    pub bytes: u64,
    /// The bytes that they take in a log.
    pub log_bytes: u64,
}

/// The positions of the live objects of some tables.
#[derive(Debug)]
pub struct Contents<'a> {
    location: &'a Location,
    /// The segments that have live objects, each with the survey result of its log.
    segments: Vec<(&'a SavedSegment, Arc<LiveObjects>)>,
    /// The objects of transactions that were under way.
    committed: Vec<Batch>,
    usage: Usage,
    safe_version: Version,
}

impl<'a> Contents<'a> {
    /// Reads and checks all logs that have a part of `tables`.
    ///
    /// # Errors
    /// If one of their files is damaged, or the location cannot be read.
    pub async fn read(
        location: &'a Location,
        manifest: &'a Manifest,
        tables: &BTreeSet<u32>,
        progress: Progress<'_>,
    ) -> Result<Self, Error> {
        let cut = manifest.cut();
        let files = BTreeMap::from_iter(manifest.segments().map(|file| (file.name(), file)));
        let survey = |log| (log, Survey::new(&cut, log, |id| tables.contains(&id.0)));
        let mut surveys = Vec::from_iter(cut.masters.iter().map(survey));
        // Logs with wanted tablets come first. The others are read only if those show an unfinished
        // transaction, whose outcome any log may hold.
        surveys.sort_by_key(|(_, survey)| !survey.has_tablets());
        let bytes =
            |log: &MasterCut| log.segments.iter().map(|name| u64::from(name.length)).sum::<u64>();
        let wanted = surveys.iter().filter(|(_, survey)| survey.has_tablets());
        let mut done = 0;
        let mut total = wanted.map(|(log, _)| bytes(log)).sum();
        let mut logs = Vec::new();
        for (log, mut survey) in surveys {
            if !survey.has_tablets() {
                if !logs.iter().any(LiveObjects::is_unsettled) {
                    break;
                }
                total += bytes(log);
            }
            let segments = stream::iter(&log.segments).map(|name| files[name]);
            let read = |file| async move { (file, read_segment(location, file).await) };
            let mut segments = segments.map(read).buffered(MAX_CONCURRENT_FILES);
            while let Some((file, bytes)) = segments.next().await {
                let name = file.name();
                let bytes = bytes?;
                let read = blocking(move || survey.read(&name, &bytes).map(|()| survey));
                survey = read.await.map_err(|why| unreadable(location, file, why))?;
                done += file.bytes;
                progress(done, total);
            }
            let live = blocking(move || survey.finish()).await;
            logs.push(live.map_err(|why| Error::damaged(location, why))?);
        }
        settle(&mut logs);
        let mut contents = Self {
            location,
            segments: Vec::new(),
            committed: Vec::new(),
            usage: Usage::default(),
            safe_version: Version(1),
        };
        for live in logs.into_iter().map(Arc::new) {
            contents.usage.objects += live.count();
            contents.usage.bytes += live.bytes();
            contents.usage.log_bytes += live.log_bytes();
            contents.safe_version = contents.safe_version.max(live.safe_version());
            let segments = live.segments().map(|name| (files[name], live.clone()));
            contents.segments.extend(segments);
            let committed = batches(Bytes::copy_from_slice, live.committed().collect());
            contents.committed.extend(committed);
        }
        Ok(contents)
    }

    /// The number and size of the objects, including expired ones.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.usage
    }

    /// A version above all that the tables had used, also for removed objects.
    #[must_use]
    pub fn safe_version(&self) -> Version {
        self.safe_version
    }

    /// Streams every object exactly once.
    pub fn batches(&self) -> impl Stream<Item = Result<Batch, Error>> {
        let location = self.location;
        let read = move |(file, live): (&'a SavedSegment, Arc<LiveObjects>)| async move {
            let name = file.name();
            let bytes = read_segment(location, file).await?;
            let read = blocking(move || {
                Ok(batches(|part| bytes.slice_ref(part), live.read(&name, &bytes)?))
            });
            let batches = read.await.map_err(|why| unreadable(location, file, why))?;
            Ok::<_, Error>(stream::iter(batches).map(Ok))
        };
        let segments = stream::iter(self.segments.iter().cloned()).map(read);
        let committed = stream::iter(self.committed.clone()).map(Ok);
        segments.buffered(SEGMENTS_AHEAD).try_flatten().chain(committed)
    }
}

fn unreadable(location: &Location, segment: &SavedSegment, why: ReadError) -> Error {
    let file = location.show(&segment.file);
    Error::damaged(file, format_args!("is not a segment: {why}"))
}

/// Groups objects by table. `keep` turns a borrowed key or value into owned bytes.
fn batches(keep: impl Fn(&[u8]) -> Bytes, mut objects: Vec<Object<'_>>) -> Vec<Batch> {
    objects.sort_by_key(|object| object.table);
    let mut batches = Vec::<Batch>::new();
    let mut bytes = 0;
    for object in objects {
        let table = object.table.0;
        let saved = SavedObject {
            key: keep(object.key),
            value: keep(object.value),
            version: object.version,
            expiry: object.expiry,
            counter: object.counter,
        };
        let has_room = |batch: &Batch| batch.objects.len() < MAX_ITEMS && bytes < BATCH_BYTES;
        match batches.last_mut() {
            Some(last) if last.table == table && has_room(last) => last.objects.push(saved),
            _ => {
                let objects = vec![saved];
                batches.push(Batch { table, objects });
                bytes = 0;
            }
        }
        bytes += object.key.len() + object.value.len();
    }
    batches
}
