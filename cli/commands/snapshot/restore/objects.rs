//! Writes the objects of a snapshot into the staging tables.
//!
//! # Invariants
//! 1. Each key is written once, into a table that began empty. So it is the first of its key.
//! 2. A key that is made after the restore starts above every version of the snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt, TryStreamExt};
use ramkeep_cli_support::Failure;
use ramkeep_client::{NewValue, RestoredObject, Version};
use ramkeep_snapshot::shell::{Batch, Contents, SavedObject};
use ramkeep_wire::limits::MAX_RESTORED_VERSION;

use super::super::{Activity, failure};
use super::TargetCluster;
use super::staging::StagedTable;

/// Batches that wait for their answers at the same time.
const BATCHES_AT_ONCE: usize = 8;

/// What a restore has written.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RestoreTotals {
    pub(super) objects: usize,
    /// Of keys and values.
    pub(super) bytes: u64,
    /// Objects that are left out, because their deadlines have passed.
    pub(super) expired: usize,
}

pub(super) async fn write(
    target: &TargetCluster<'_>,
    contents: &Contents<'_>,
    tables: &[StagedTable<'_>],
) -> Result<RestoreTotals, Failure> {
    let activity = Activity::counting("restoring");
    let tables = BTreeMap::from_iter(tables.iter().map(|one| (one.wanted.saved.id, one)));
    let write = |batch: Batch| write_batch(target, tables[&batch.table], batch);
    let batches = contents.batches().map_err(failure).map_ok(write);
    let mut batches = std::pin::pin!(batches.try_buffer_unordered(BATCHES_AT_ONCE));
    let mut all = RestoreTotals::default();
    while let Some(written) = batches.next().await.transpose()? {
        all.objects += written.objects;
        all.bytes += written.bytes;
        all.expired += written.expired;
        activity.show(all.bytes, contents.usage().bytes);
    }
    Ok(all)
}

async fn write_batch(
    target: &TargetCluster<'_>,
    staged: &StagedTable<'_>,
    batch: Batch,
) -> Result<RestoreTotals, Failure> {
    let now = SystemTime::now();
    let mut bytes = 0;
    let mut items = Vec::new();
    for saved in &batch.objects {
        if let Some(object) = restored(saved, now) {
            bytes += (saved.key.len() + saved.value.len()) as u64;
            items.push((&saved.key, object));
        }
    }
    let results = staged.table.multi_restore(&items).await;
    let result = results.into_iter().try_for_each(|one| one.map(drop));
    target.explain(staged.wanted.name, result).await?;
    Ok(RestoreTotals { objects: items.len(), bytes, expired: batch.objects.len() - items.len() })
}

/// `None` if the object has expired.
fn restored(saved: &SavedObject, now: SystemTime) -> Option<RestoredObject<'_>> {
    let value = match saved.value[..].try_into() {
        Ok(number) if saved.counter => NewValue::Counter(i64::from_le_bytes(number)),
        _ => NewValue::Bytes(&saved.value),
    };
    let object = RestoredObject::new(value, saved.version).first_of_its_key();
    let Some(expiry) = saved.expiry else {
        return Some(object);
    };
    let deadline = SystemTime::UNIX_EPOCH + Duration::from_micros(expiry.0);
    (deadline > now).then(|| object.expiring_at(deadline))
}

/// Makes every owner of the tables give new keys `safe` or a higher version. A master does so once
/// it has restored the version below, so each gets such an object for a moment.
pub(super) async fn reserve_versions(
    target: &TargetCluster<'_>,
    tables: &[StagedTable<'_>],
    safe: Version,
) -> Result<(), Failure> {
    let version = Version(safe.0.saturating_sub(1).clamp(1, MAX_RESTORED_VERSION));
    let object = RestoredObject::new(NewValue::Bytes(b""), version).first_of_its_key();
    let tables = BTreeMap::from_iter(tables.iter().map(|one| (one.table.id(), one)));
    let hasher = target.client.key_hasher();
    let mut owners = BTreeSet::new();
    let map = target.coordinators.tables().await?;
    for tablet in map.iter().flat_map(|table| &table.tablets) {
        let Some(StagedTable { wanted, table }) = tables.get(&tablet.table) else {
            continue;
        };
        if !owners.insert(tablet.owner) {
            continue;
        }
        let mut key = [0; 24];
        getrandom::fill(&mut key)?;
        for number in 0_u64.. {
            key[..8].copy_from_slice(&number.to_le_bytes());
            if (tablet.first..=tablet.last).contains(&hasher.hash(tablet.table, &key)) {
                break;
            }
        }
        for written in table.multi_restore(&[(key, object)]).await {
            target.explain(wanted.name, written).await?;
        }
        target.explain(wanted.name, table.remove(key).await).await?;
    }
    Ok(())
}
