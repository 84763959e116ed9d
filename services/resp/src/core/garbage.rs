//! Removes the parts of large collections whose keys were removed, overwritten or have expired. Many
//! collections are removed concurrently, so they share round trips and disk syncs.
//!
//! `DEL`, expiry and eviction remove only the root, so they cost the same at any size. For a list with 300
//! parts, these steps remain:
//!
//! 1. Read part 0, which names the list's key.
//! 2. Verify in a transaction that the key no longer has a collection with this id.
//! 3. Remove the parts, in three commits of up to 128 parts.
//! 4. Remove part 0, and then the list's entry in the registry.
//!
//! # Invariants
//! 1. Parts are removed only after a transaction has found that their key does not use them. No key can use
//!    them again, because each collection that is created, loaded or repaired draws a new id.
//! 2. That transaction waits for the disks. Otherwise a power failure could bring back the key without its
//!    parts (rule `lock-before-collecting`).
//! 3. Part 0 and the entry in the registry are removed last. So if this front crashes, any other front can
//!    find the remaining parts.

use std::cell::Cell;

use bytes::Bytes;
use futures_util::future::join_all;
use ramkeep_client::internal::CommitKind;
use ramkeep_client::{Error, Object, Operation, Reject};

use super::objects::stored;
use super::{FrontCore, FrontHost, HostTable, HostTransaction};
use crate::data::{REGISTRY, Registration, part_key};

/// Maximum number of collections that are removed concurrently.
const MAX_COLLECTIONS: usize = 256;
/// Maximum number of parts that are looked up and removed concurrently.
const MAX_PARTS: usize = 4_096;
/// Maximum number of parts in one commit.
const COMMIT_PARTS: usize = 128;
/// A commit that keeps failing is split into halves, but each half has at least this many parts.
const MIN_COMMIT_PARTS: usize = 4;
/// A commit is split after this number of attempts, or when it times out.
const MAX_ATTEMPTS: u32 = 3;

/// Whether a collection's parts are in use, as a transaction has determined.
enum PartUsage {
    InUse,
    Unused(Registration),
    Gone,
}

/// The result of [`PartRemoval::collect`].
pub(super) struct CollectedIds {
    /// The collections that have no parts any more.
    pub(super) gone: Vec<u64>,
    /// How many of those collections this call has removed. The others were gone already.
    removed: usize,
}

/// Removes parts from one table.
pub(super) struct PartRemoval<'a, H: FrontHost> {
    pub(super) host: &'a H,
    pub(super) table: &'a HostTable<H>,
    /// Called with the number of removed parts after each commit.
    pub(super) progress: &'a dyn Fn(usize),
}

/// Whether a collection's key still uses its parts. `own` is the collection's part 0, and `object` is what
/// the key holds now.
pub(super) fn is_in_use(own: Option<&Registration>, object: Option<Object>) -> bool {
    planted::hook!(COLLECT_USED => return false);
    own.zip(object).is_some_and(|(own, object)| own.is_used_by(&stored(object, 0)))
}

/// Removes the unused collections among these from a database, and from the registry.
pub(super) async fn free_collections<H: FrontHost>(
    front: &FrontCore<H>,
    db: u8,
    table: &HostTable<H>,
    ids: &[u64],
) -> Result<(), Error> {
    let host = &*front.host;
    let progress =
        |parts: usize| front.throttle.record_freed(db, (parts * host.node_bytes() / 2) as u64);
    let removal = PartRemoval { host, table, progress: &progress };
    for batch in ids.chunks(MAX_COLLECTIONS) {
        let CollectedIds { gone, removed } = removal.collect(batch).await?;
        (0..removed).for_each(|_| host.count_collected());
        if let Some(registry) = front.databases.existing(REGISTRY).await? {
            let entries = Vec::from_iter(gone.iter().map(|id| Registration::listing(db, *id)));
            registry.multi_remove(&entries).await?;
        }
    }
    Ok(())
}

impl<H: FrontHost> PartRemoval<'_, H> {
    /// Removes the parts of these collections, unless their keys use them.
    pub(super) async fn collect(&self, ids: &[u64]) -> Result<CollectedIds, Error> {
        // Each key has a transaction of its own, so a conflict on a hot key repeats no other work.
        let verdicts = join_all(ids.iter().map(|id| self.classify(*id))).await;
        let mut gone = Vec::new();
        let mut unused = Vec::new();
        let mut failure = None;
        for (id, verdict) in ids.iter().zip(verdicts) {
            match verdict {
                Ok(PartUsage::InUse) => {}
                Ok(PartUsage::Gone) => gone.push(*id),
                Ok(PartUsage::Unused(own)) => unused.push(own),
                // Go on, so that one unreachable key does not keep the other collections from being freed.
                Err(error) => failure = Some(error),
            }
        }
        self.remove_parts(&unused).await?;
        gone.extend(unused.iter().map(|own| own.id));
        failure.map_or(Ok(CollectedIds { gone, removed: unused.len() }), Err)
    }

    /// Makes a removal invisible to other fronts until it is synced. Otherwise a front could act on a removal
    /// that a power failure then undoes. On one master this is not needed, because one log keeps all changes
    /// in order.
    fn keep_order(&self, transaction: &mut H::Transaction) {
        if !self.table.is_on_one_master() {
            transaction.set_kind(CommitKind::Locking);
        }
    }

    async fn classify(&self, id: u64) -> Result<PartUsage, Error> {
        let table = &self.table.handle;
        let classify = async |transaction: &mut H::Transaction| {
            let part = transaction.read(table, &part_key(id, 0)).await?;
            let Some(own) = part.and_then(|part| Registration::read(id, &part.value)) else {
                return Ok(PartUsage::Gone);
            };
            let object = transaction.read(table, &own.key).await?;
            if is_in_use(Some(&own), object) {
                return Ok(PartUsage::InUse);
            }
            // A read-only transaction would not wait for the disks. So remove part 1 here: the commit then
            // waits until the state of the key is synced (invariant 2).
            self.keep_order(transaction);
            planted::hook!(COLLECT_UNSYNCED => return Ok(PartUsage::Unused(own)));
            transaction.put(table, &part_key(id, 1), None);
            Ok(PartUsage::Unused(own))
        };
        self.host.transact(None, classify).await
    }

    /// Removes parts that no key can use again, and part 0 last. Each commit has several keys, so it is
    /// synced before the next step begins. A power failure therefore cannot bring back a part whose part 0 is
    /// gone.
    pub(super) async fn remove_parts(&self, collections: &[Registration]) -> Result<(), Error> {
        let mut candidates = collections
            .iter()
            .flat_map(|own| (1..=own.bound.max(1)).map(|number| part_key(own.id, number)))
            .peekable();
        while candidates.peek().is_some() {
            let keys = self.existing(candidates.by_ref().take(MAX_PARTS).collect()).await?;
            self.remove_all(&keys).await?;
        }
        self.remove_all(&Vec::from_iter(collections.iter().map(|own| part_key(own.id, 0)))).await
    }

    /// Returns the keys that exist. The probe is a removal that the master rejects if the key exists. So it
    /// removes nothing, and transfers no value as a read would.
    async fn existing(&self, keys: Vec<Bytes>) -> Result<Vec<Bytes>, Error> {
        let table = self.table.id;
        let probe =
            |at: usize| Operation::Remove { table, key: &keys[at], reject: Reject::exists() };
        let results = self.table.run_all(keys.len(), probe).await;
        let mut existing = Vec::new();
        for (key, result) in keys.into_iter().zip(results) {
            match result {
                Ok(_) => {}
                Err(Error::Rejected { .. }) => existing.push(key),
                Err(error) => return Err(error),
            }
        }
        Ok(existing)
    }

    async fn remove_all(&self, keys: &[Bytes]) -> Result<(), Error> {
        let commits = keys.chunks(COMMIT_PARTS).map(|keys| self.remove(keys));
        join_all(commits).await.into_iter().collect()
    }

    /// Removes parts in one commit. If that times out or keeps conflicting, removes each half separately.
    async fn remove(&self, keys: &[Bytes]) -> Result<(), Error> {
        let may_halve = keys.len() >= 2 * MIN_COMMIT_PARTS;
        let attempts = Cell::new(0);
        let remove = async |transaction: &mut H::Transaction| {
            attempts.set(attempts.get() + 1);
            if may_halve && attempts.get() > MAX_ATTEMPTS {
                return Err(Error::Conflict);
            }
            self.keep_order(transaction);
            for key in keys {
                transaction.put(&self.table.handle, key, None);
            }
            // The commit of a single key waits for no disk. So also remove a second key, which never exists.
            if let [only] = keys {
                transaction.put(&self.table.handle, &[only, &[0][..]].concat(), None);
            }
            Ok(())
        };
        match self.host.transact(None, remove).await {
            // A full master may have no memory for a transaction's locks, yet it needs the removals most. So
            // fall back to plain removals.
            Err(Error::OutOfMemory) => self.table.multi_remove(keys).await?,
            // With slow disks, masters abort a large commit before all its keys are locked.
            Err(Error::Timeout { .. } | Error::Conflict) if may_halve => {
                let (first, second) = keys.split_at(keys.len() / 2);
                Box::pin(self.remove(first)).await?;
                return Box::pin(self.remove(second)).await;
            }
            removed => removed?,
        }
        (self.progress)(keys.len());
        Ok(())
    }
}
