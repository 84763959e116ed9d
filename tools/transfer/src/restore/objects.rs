//! Writes the objects of a snapshot into the staging tables.
//!
//! # Invariants
//! 1. Each key is written once, into a table that began empty. So no removal can precede it.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, SystemTime};

use futures_util::StreamExt;
use ramkeep_client::{Error, NewValue, RestoredObject, Version};
use ramkeep_command_runtime::Failure;
use ramkeep_snapshot::restore::VersionPlan;
use ramkeep_snapshot::shell::{Contents, SavedObject};

use super::TargetCluster;
use super::fronts::RestoredCollections;
use super::staging::StagedTable;
use crate::cluster_clock::ClusterClock;
use crate::pipeline::{BatchSize, WritePipeline};
use crate::snapshots::failure;

/// Batches of the snapshot that are read ahead, so that writes go on while a file is read.
const BATCHES_AHEAD: usize = 16;

#[derive(Clone, Copy, Debug, Default)]
pub struct RestoreTotals {
    pub objects: usize,
    /// Bytes of keys and values.
    pub bytes: u64,
    /// Objects that are left out, because their deadlines have passed.
    pub expired: usize,
}

pub(super) async fn write(
    target: &TargetCluster<'_>,
    contents: &Contents<'_>,
    tables: &[StagedTable<'_>],
    versions: &VersionPlan<'_>,
    collections: &mut RestoredCollections,
) -> Result<RestoreTotals, Failure> {
    let step = target.observer.counted_step("restoring");
    let Some(first) = tables.first() else { return Ok(RestoreTotals::default()) };
    let clock =
        target.explain(first.wanted.name, ClusterClock::read(&first.table, b"any").await).await?;
    let tables = BTreeMap::from_iter(tables.iter().map(|staged| (staged.wanted.saved.id, staged)));
    let mut batches = std::pin::pin!(contents.batches().fuse());
    let mut pipeline = WritePipeline::new();
    let mut all = RestoreTotals::default();
    // The objects that are read and not sent, with their tables.
    let mut ahead = VecDeque::<(u32, VecDeque<SavedObject>)>::new();
    loop {
        while pipeline.has_capacity()
            && let Some((table, mut unsent)) = ahead.pop_front()
        {
            let now = clock.now();
            let mut size = BatchSize::default();
            let mut objects = Vec::new();
            while !pipeline.fills_batch(size)
                && let Some(saved) = unsent.pop_front()
            {
                if deadline(&saved).is_some_and(|deadline| deadline <= now) {
                    all.expired += 1;
                } else {
                    size.add(saved.key.len() + saved.value.len());
                    objects.push(saved);
                }
            }
            if !unsent.is_empty() {
                ahead.push_front((table, unsent));
            }
            if !objects.is_empty() {
                let staged = tables[&table];
                let fresh = versions.fresh_version_of(staged.table.id());
                pipeline.begin(size, write_batch(staged, objects, fresh));
            }
        }
        tokio::select! {
            biased;
            Some(written) = pipeline.next() => {
                let WrittenObjects { name, objects, result } = written;
                target.explain(name, result).await?;
                let sizes = objects.iter().map(|saved| saved.key.len() + saved.value.len());
                all.bytes += sizes.sum::<usize>() as u64;
                all.objects += objects.len();
                step.show(all.bytes, contents.usage().bytes);
            }
            Some(batch) = batches.next(), if ahead.len() < BATCHES_AHEAD => {
                let batch = batch.map_err(failure)?;
                collections.record(&batch);
                ahead.push_back((batch.table, batch.objects.into()));
            }
            else => return Ok(all),
        }
    }
}

struct WrittenObjects<'a> {
    /// The name that their table will have.
    name: &'a str,
    objects: Vec<SavedObject>,
    result: Result<(), Error>,
}

async fn write_batch<'a>(
    staged: &'a StagedTable<'_>,
    objects: Vec<SavedObject>,
    fresh: Option<Version>,
) -> WrittenObjects<'a> {
    let items = Vec::from_iter(objects.iter().map(|saved| (&saved.key, restored(saved, fresh))));
    let results = staged.table.multi_restore(&items).await;
    let result = results.into_iter().try_for_each(|result| result.map(drop));
    WrittenObjects { name: staged.wanted.name, objects, result }
}

fn deadline(saved: &SavedObject) -> Option<SystemTime> {
    saved.expiry.map(|expiry| SystemTime::UNIX_EPOCH + Duration::from_micros(expiry.0))
}

/// The object to write. It has the `fresh` version if there is one, and else its saved one.
fn restored(saved: &SavedObject, fresh: Option<Version>) -> RestoredObject<'_> {
    let value = match saved.value[..].try_into() {
        Ok(number) if saved.counter => NewValue::Counter(i64::from_le_bytes(number)),
        _ => NewValue::Bytes(&saved.value),
    };
    let object = RestoredObject::new(value, fresh.unwrap_or(saved.version)).first_of_its_key();
    deadline(saved).map_or(object, |deadline| object.expiring_at(deadline))
}
