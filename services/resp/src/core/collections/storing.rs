//! Writes a whole collection while fronts run: first its parts under a new id, then its key.
//!
//! Until the key is written, the parts look like garbage. So the writer holds a *lease* on them. The lease is
//! an unmarked registry entry, with a time to live that makes the collector's [`GRACE`] end after [`LEASE`].
//! Collectors leave the parts alone while the writer renews the lease, and remove them soon if the writer
//! dies.
//!
//! # Invariants
//! 1. The key is written only if the lease has held without a break (rule `load-under-new-id`).
//! 2. Each commit of parts has several keys, so it waits for the disks. A power failure therefore cannot
//!    leave a root without its parts.
//! 3. The first commit includes part 0, from which a collector finds the other parts.
//! 4. No part is written twice. A load may keep the versions of its export, and a table in which objects were
//!    overwritten may refuse those versions.

use std::time::Duration;

use bytes::Bytes;
use ramkeep_client::{Error, NewObject, NewValue, Operation, Reject};
use ramkeep_wire::Micros;
use ramkeep_wire::limits::{COMMIT_WINDOW_BYTES, MAX_VALUE};

use super::{RegistryEntry, TableCollections, unless_denied};
use crate::core::collector::{GRACE, UNMARKED_TTL, mark};
use crate::core::garbage::PartRemoval;
use crate::core::{FrontHost, HostTransaction};
use crate::data::{CollectionContents, CollectionRoot, Registration, part_key};

/// How long staged parts survive after their writer's last renewal.
const LEASE: Duration = Duration::from_secs(600);
/// Number of parts in one commit.
const COMMIT_PARTS: usize = 128;
/// Size in bytes at which a commit accepts no more parts.
const COMMIT_BYTES: usize = 256 << 10;

const _: () = assert!(COMMIT_BYTES + 3 * MAX_VALUE < COMMIT_WINDOW_BYTES);

/// Parts that no key has yet.
struct StagedTree<H: FrontHost> {
    registration: Registration,
    entry: Option<RegistryEntry<H>>,
    /// When the last renewal of the lease began.
    renewed: Micros,
}

fn persistent(value: &[u8]) -> NewObject<'_> {
    NewObject { value: NewValue::Bytes(value), ttl: None }
}

/// The number of parts for the next commit. The commit of a single key waits for no disk, so neither this
/// commit nor the last one may have only one part.
fn commit_length(parts: &[(Bytes, Bytes)]) -> usize {
    let mut bytes = 0;
    let fits = |(_, value): &&(Bytes, Bytes)| {
        let is_full = bytes >= COMMIT_BYTES;
        bytes += value.len();
        !is_full
    };
    let fitting = parts.iter().take(COMMIT_PARTS).take_while(fits).count();
    match fitting.max(2) {
        length if length + 2 > parts.len() => parts.len(),
        length => length,
    }
}

/// Whether a write that failed with this error has certainly changed nothing.
fn is_refusal(error: &Error) -> bool {
    error.is_safe_to_repeat()
        || matches!(error, Error::Denied | Error::InvalidVersion | Error::BelowRemoval { .. })
}

impl<H: FrontHost> TableCollections<H> {
    /// Writes the parts, and then calls `publish` to write the root under the key. `publish` returns whether
    /// it has written the key, and so does this function. If the key was not written, the parts are removed.
    /// A string that fits in one object gets no parts.
    pub(super) async fn store(
        &self,
        key: &Bytes,
        contents: CollectionContents,
        publish: impl AsyncFnOnce(&[u8]) -> Result<bool, Error>,
    ) -> Result<bool, Error> {
        if let Some(whole) = contents.as_whole_string(self.host.node_bytes()) {
            return publish(&whole).await;
        }
        let mut built = contents.build(self.host.node_bytes(), self.seed()?);
        if built.root.has_long_keys() && !self.host.stores_long_keys() {
            return Err(Error::NeedsUpgrade { feature: "a member or a name of over 64 KiB" });
        } else if built.parts.is_empty() {
            return publish(&built.root.value()).await;
        }
        let mut staged = StagedTree {
            registration: built.root.registration(key),
            entry: self.entry(built.root.id()).await?,
            renewed: self.host.now(),
        };
        let first = staged.registration.value().into();
        built.parts.insert(0, (part_key(built.root.id(), 0), first));
        if let Err(error) = self.write_parts(&mut staged, &built.parts).await {
            self.discard(&staged).await;
            return Err(error);
        }
        let published = publish(&built.root.value()).await;
        match &published {
            Ok(true) => self.confirm(&staged).await?,
            // The key may have been written, so the parts must stay. If it was not, a collector removes them
            // after the lease.
            Err(error) if !is_refusal(error) => {}
            _ => self.discard(&staged).await,
        }
        published
    }

    fn seed(&self) -> Result<u64, Error> {
        let drawn = self.host.random();
        drawn.map_err(|why| Error::Config(format!("no random numbers: {why}")))
    }

    /// Writes the parts, and renews their lease meanwhile. On success, at least half of the lease is left.
    async fn write_parts(
        &self,
        staged: &mut StagedTree<H>,
        mut parts: &[(Bytes, Bytes)],
    ) -> Result<(), Error> {
        self.renew(staged).await?;
        while !parts.is_empty() {
            let some;
            (some, parts) = parts.split_at(commit_length(parts));
            let write = async |transaction: &mut H::Transaction| {
                for (key, value) in some {
                    transaction.put(&self.table.handle, key, Some(persistent(value)));
                }
                Ok::<_, Error>(())
            };
            self.host.transact(None, write).await?;
            if self.host.now().since(staged.renewed) > LEASE / 10 {
                self.renew(staged).await?;
            }
        }
        Ok(())
    }

    /// Acquires or renews the lease. Fails if it may have lapsed.
    async fn renew(&self, staged: &mut StagedTree<H>) -> Result<(), Error> {
        let began = self.host.now();
        if let Some(RegistryEntry { registry, key }) = &staged.entry {
            let lease = Operation::Put {
                table: registry.id,
                key,
                object: NewObject {
                    value: NewValue::Bytes(b""),
                    ttl: Some(UNMARKED_TTL - GRACE + LEASE),
                },
                reject: Reject::never(),
            };
            if unless_denied(registry.run(lease).await)?.is_none() {
                staged.entry = None;
            }
        }
        let is_late = self.host.now().since(staged.renewed) > LEASE / 2;
        planted::hook!(STORE_WITHOUT_LEASE => let is_late = false);
        if is_late {
            return Err(Error::Timeout { maybe_applied: false });
        }
        staged.renewed = began;
        Ok(())
    }

    /// Replaces the lease by a permanent registry entry, once the key refers to the parts.
    async fn confirm(&self, staged: &StagedTree<H>) -> Result<(), Error> {
        if self.host.now().since(staged.renewed) >= LEASE {
            return Err(Error::Timeout { maybe_applied: true });
        }
        match &staged.entry {
            Some(RegistryEntry { registry, key }) => {
                let mark = mark(&*self.host, &self.table);
                registry.write(key, &mark, Reject::never()).await
            }
            None => Ok(()),
        }
    }

    fn removal(&self) -> PartRemoval<'_, H> {
        PartRemoval { host: &self.host, table: &self.table, progress: &|_| {} }
    }

    /// Removes unpublished parts. If that fails, a collector removes them later.
    async fn discard(&self, staged: &StagedTree<H>) {
        let removal = async {
            self.removal().remove_parts(std::slice::from_ref(&staged.registration)).await?;
            match &staged.entry {
                Some(entry) => entry.registry.multi_remove(&[&entry.key]).await,
                None => Ok(()),
            }
        };
        if let Err(error) = removal.await {
            tracing::debug!(%error, "the parts of an unfinished collection stay");
        }
    }

    /// Removes the parts of the collection `old`, which `key` held earlier, unless a key still uses them.
    /// This is not left to a collector, because the table may have none, and the next collection may need the
    /// memory.
    pub(super) async fn release(&self, key: &Bytes, old: &CollectionRoot) {
        let own = old.registration(key);
        let removal = async {
            // The removal finds the parts through part 0. In a damaged collection, part 0 may be missing, or
            // its bound on the part numbers may be too low. So rewrite it first.
            let reject = match self.registration(own.id).await? {
                None => Some(Reject::exists()),
                Some(found) if found.key == key && found.bound < own.bound => Some(Reject::never()),
                Some(_) => None,
            };
            if let Some(reject) = reject {
                let first = part_key(own.id, 0);
                self.table.write(&first, &own.value(), reject).await?;
            }
            if !self.removal().collect(&[own.id]).await?.gone.is_empty()
                && let Some(entry) = self.entry(own.id).await?
            {
                entry.registry.multi_remove(&[entry.key]).await?;
            }
            Ok::<_, Error>(())
        };
        if let Err(error) = removal.await {
            tracing::debug!(%error, "the parts of a replaced collection stay");
        }
    }
}
