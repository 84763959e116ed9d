//! The *collector* finds the garbage that the [reclaimer](super::reclaimer) misses. A master remembers
//! deleted collections only in its memory, and forgets them in a crash. So the collector scans the registry,
//! which lists all collections with parts, and checks whether each key still uses its collection.
//!
//! # Invariants
//! 1. A load writes the parts before their key, so they look like garbage for a while. A registry entry
//!    therefore gets its table's *mark* only once the key exists. An unused collection with the mark is
//!    removed at once. Without the mark, the collector first waits for [`GRACE`].
//!
//! # Pace
//! To scan a long registry, masters go through their whole index. So the collector sleeps 20 times as long as
//! each page took.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ramkeep_client::{Error, Object, Reject};

use super::garbage::{free_collections, is_in_use};
use super::{FrontCore, FrontHost, HostTable};
use crate::data::{REGISTRY, Registration, part_key};

/// Minimum interval between two passes through the registry.
const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// Ratio of idle time to working time. The collector idles after each page of the registry.
const COOLDOWN_FACTOR: u32 = 20;
/// Maximum idle time after a step. A step that would need more has waited for a recovery, and has caused no
/// load.
const MAX_COOLDOWN: Duration = Duration::from_secs(2);
/// Objects that are read in one round trip.
const BATCH_SIZE: usize = 128;
/// How long the collector keeps an unused collection whose entry has no mark, in case a load still writes its
/// key.
pub(super) const GRACE: Duration = Duration::from_secs(24 * 3_600);
/// The time to live that an unmarked entry gets when its grace period begins. It serves as a timer: the grace
/// period is over when the time to live has dropped by [`GRACE`].
pub(super) const UNMARKED_TTL: Duration = Duration::from_secs(7 * 24 * 3_600);

/// An entry of the registry, with the id of its collection.
type ScannedEntry = (u64, Bytes, Object);

/// The mark of a table. It differs from the mark of a table with the same name in another cluster, or of a
/// table that was dropped. So a registry entry that was copied from elsewhere counts as unmarked.
pub(super) fn mark<H: FrontHost>(host: &H, table: &HostTable<H>) -> [u8; 8] {
    Registration::table_mark(&host.key_hasher(), table.id)
}

/// How long a background task idles after a step of duration `took`.
pub(super) fn cooldown_after(took: Duration) -> Duration {
    (took * COOLDOWN_FACTOR).min(MAX_COOLDOWN)
}

pub(super) async fn run<H: FrontHost>(front: Rc<FrontCore<H>>) {
    let mut last_error = None;
    loop {
        front.host.sleep(PASS_INTERVAL).await;
        let error = pass(&front).await.err();
        match &error {
            Some(Error::TableNotFound) => front.databases.invalidate(),
            Some(new) if error != last_error => {
                tracing::warn!(error = %new, "the memory of removed collections is not freed for the moment");
            }
            _ => {}
        }
        last_error = error;
    }
}

async fn pass<H: FrontHost>(front: &FrontCore<H>) -> Result<(), Error> {
    let Some(registry) = front.databases.existing(REGISTRY).await? else {
        return Ok(());
    };
    let mut next = Some(0);
    while let Some(cursor) = next {
        let began = front.host.now();
        let entries;
        (entries, next) = registry.scan_step(cursor).await?;
        let took = front.host.now().since(began);
        let entries = entries.into_iter().filter_map(|(key, entry)| {
            let (db, id) = Registration::listed_as(&key)?;
            Some((db, (id, key, entry)))
        });
        let mut entries = Vec::from_iter(entries);
        entries.sort_by_key(|(db, _)| *db);
        for some in entries
            .chunk_by(|left, right| left.0 == right.0)
            .flat_map(|of_db| of_db.chunks(BATCH_SIZE))
        {
            let listed = Vec::from_iter(some.iter().map(|(_, entry)| entry));
            match front.databases.existing(some[0].0).await? {
                Some(table) => check_entries(front, &registry, some[0].0, &table, &listed).await?,
                None => {
                    for (_, key, entry) in listed {
                        ensure_ttl(&registry, key, entry).await?;
                    }
                }
            }
        }
        // All tables of a master share its index, so an empty page costs as much as a full one.
        if next.is_some() {
            front.host.sleep(cooldown_after(took)).await;
        }
    }
    Ok(())
}

async fn ensure_ttl<H: FrontHost>(
    registry: &HostTable<H>,
    key: &Bytes,
    entry: &Object,
) -> Result<(), Error> {
    if entry.ttl.is_none() {
        registry.expire(key, UNMARKED_TTL).await?;
    }
    Ok(())
}

async fn check_entries<H: FrontHost>(
    front: &FrontCore<H>,
    registry: &HostTable<H>,
    db: u8,
    table: &HostTable<H>,
    listed: &[&ScannedEntry],
) -> Result<(), Error> {
    let began = front.host.now();
    let mark = mark(&*front.host, table);
    let firsts = Vec::from_iter(listed.iter().map(|(id, ..)| part_key(*id, 0)));
    let parts = listed.iter().zip(table.multi_read(&firsts).await?);
    let owners =
        Vec::from_iter(parts.map(|((id, ..), part)| Registration::read(*id, &part?.value)));
    let keys = Vec::from_iter(
        owners.iter().zip(&firsts).map(|(own, first)| own.as_ref().map_or(first, |own| &own.key)),
    );
    // A plain read would make each collection look recently used to eviction. The result is only a
    // hint, which the removal checks in a transaction.
    let objects = table.peek(&keys).await?;
    let took = front.host.now().since(began);
    let mut unused = Vec::new();
    for (((id, key, entry), own), object) in listed.iter().zip(&owners).zip(objects) {
        let has_waited = entry.ttl.is_some_and(|ttl| ttl + GRACE < UNMARKED_TTL);
        match (is_in_use(own.as_ref(), object), entry.value == mark[..]) {
            (true, true) => {}
            (true, false) => registry.write(key, &mark, Reject::never()).await?,
            (false, false) if !has_waited => ensure_ttl(registry, key, entry).await?,
            (false, _) => unused.push(*id),
        }
    }
    free_collections(front, db, table, &unused).await?;
    front.host.sleep(cooldown_after(took)).await;
    Ok(())
}
