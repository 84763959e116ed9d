//! Reads the objects of a table in an order that `load` takes back.
//!
//! # Invariants
//! 1. A large collection of Redis clients is written as it was at one instant, or the export fails. Its
//!    parts come right before its key, and no other parts are written.
//! 2. An object's deadline is by the cluster's clock, and does not depend on how fast lines are taken.
//!    Its time to live counts from the request for it, so the deadline errs to the early side.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::join_all;
use ramkeep_client::internal::{read_between, run_all};
use ramkeep_client::{AnyOperation, Object, Outcome, Table};
use ramkeep_command_runtime::connect::operation_failed;
use ramkeep_command_runtime::output::escaped;
use ramkeep_command_runtime::{ConnectArgs, Failure};
use ramkeep_resp::core::collections::ExportedKey;
use ramkeep_resp::data::{CollectionRoot, KeyType, part_of};
use ramkeep_wire::limits::MAX_ITEMS;
use tokio::sync::OnceCell;

use crate::cluster_clock::ClusterClock;
use crate::collections::{Collections, open_collections};

/// Number of parts at which a batch of large collections is read.
const BATCH_PARTS: usize = 256;
/// Bytes of values at which a batch of expiring objects is read again.
const BATCH_BYTES: usize = 4 << 20;
/// The longest time from the request for a page to its arrival, for which its times to live are used.
/// A deadline from that page is at most this much too early.
const MAX_PAGE_TIME: Duration = Duration::from_millis(100);

/// What one line of an export describes.
#[derive(Debug)]
pub struct ExportedObject {
    pub key: Bytes,
    pub object: Object,
    pub deadline: Option<SystemTime>,
}

impl ExportedObject {
    /// `read_at` is the time from which the object's time to live counts.
    fn new(key: Bytes, object: Object, read_at: SystemTime) -> Self {
        Self { key, deadline: object.ttl.map(|ttl| read_at + ttl), object }
    }
}

/// A callback that writes the line for an object.
pub type WriteLine<'a> = dyn FnMut(&ExportedObject) -> Result<(), Failure> + 'a;

/// The roots of large collections whose parts are still to be read.
#[derive(Default)]
struct PendingRoots {
    roots: Vec<ExportedObject>,
    parts: usize,
}

/// The table and the key prefix to export.
pub struct ExportSource<'a> {
    table: Table,
    collections: Collections,
    prefix: &'a [u8],
    clock: OnceCell<ClusterClock>,
}

impl<'a> ExportSource<'a> {
    pub async fn open(
        connect: &ConnectArgs,
        name: &str,
        prefix: &'a [u8],
    ) -> Result<Self, Failure> {
        let client = connect.client().await?;
        let table = client.open_table(name).await;
        let collections = open_collections(&client, name).await;
        Ok(Self {
            table: connect.explain(name, table).await?,
            collections: connect.explain(name, collections).await?,
            prefix,
            clock: OnceCell::new(),
        })
    }

    pub async fn each(&self, write: &mut WriteLine<'_>) -> Result<(), Failure> {
        let mut scan = self.table.scan();
        let mut pending = PendingRoots::default();
        let mut expiring = Vec::new();
        let mut expiring_bytes = 0;
        while let Some(found) = scan.next().await {
            let (key, object) =
                found.map_err(|error| operation_failed(self.table.name(), &error))?;
            // A scan meets parts at different times, so they are read with their root instead.
            if part_of(&key).is_some() || !key.starts_with(self.prefix) {
                continue;
            }
            if object.ttl.is_none() {
                self.add(ExportedObject { key, object, deadline: None }, &mut pending, write)
                    .await?;
                continue;
            }
            let read = read_between(&scan);
            if read.end - read.start <= MAX_PAGE_TIME {
                let read_at = self.clock().await?.at(read.start);
                self.add(ExportedObject::new(key, object, read_at), &mut pending, write).await?;
                continue;
            }
            expiring_bytes += object.value.len();
            expiring.push(key);
            if expiring.len() >= MAX_ITEMS || expiring_bytes >= BATCH_BYTES {
                self.add_expiring(std::mem::take(&mut expiring), &mut pending, write).await?;
                expiring_bytes = 0;
            }
        }
        self.add_expiring(expiring, &mut pending, write).await?;
        self.write_collections(&pending.roots, write).await
    }

    /// Reads expiring objects again, at a known time. A scan reads ahead, so if the output is a slow
    /// pipe, minutes pass between the request for a page and its arrival. The master may have read the
    /// page at any time in between. A peek is no use of the key for eviction.
    async fn add_expiring(
        &self,
        keys: Vec<Bytes>,
        pending: &mut PendingRoots,
        write: &mut WriteLine<'_>,
    ) -> Result<(), Failure> {
        let read_at = self.clock().await?.now();
        let peek = |at: usize| AnyOperation::Peek { table: self.table.id(), key: &keys[at] };
        let peeked = run_all(&self.table, keys.len(), peek).await;
        for (key, peeked) in keys.into_iter().zip(peeked) {
            let object = match peeked {
                Ok(Outcome::Read(Some(object))) => object,
                Ok(_) => continue,
                Err(error) => return Err(operation_failed(self.table.name(), &error)),
            };
            self.add(ExportedObject::new(key, object, read_at), pending, write).await?;
        }
        Ok(())
    }

    /// Writes an object, or keeps it until a batch of large collections is full.
    async fn add(
        &self,
        found: ExportedObject,
        pending: &mut PendingRoots,
        write: &mut WriteLine<'_>,
    ) -> Result<(), Failure> {
        match CollectionRoot::read(&found.object.value) {
            Some(root) if root.id() != 0 => {
                pending.parts += root.highest_part() as usize;
                pending.roots.push(found);
            }
            None if KeyType::of(&found.object.value) != KeyType::String => {
                return Err(self.damaged(&found.key).because("or it is of a later release"));
            }
            _ => write(&found)?,
        }
        if pending.parts >= BATCH_PARTS {
            self.write_collections(&std::mem::take(pending).roots, write).await?;
        }
        Ok(())
    }

    async fn write_collections(
        &self,
        roots: &[ExportedObject],
        write: &mut WriteLine<'_>,
    ) -> Result<(), Failure> {
        let read_at = self.clock().await?.now();
        let reads =
            roots.iter().map(|root| self.collections.export(&root.key, root.object.clone()));
        for (root, exported) in roots.iter().zip(join_all(reads).await) {
            let exported = exported.map_err(|error| {
                operation_failed(self.table.name(), &error)
                    .within(format_args!("cannot read all of key {}", escaped(&root.key)))
                    .because("if it changes faster than it can be read, take a snapshot")
            })?;
            let ExportedKey::Objects(objects) = exported else {
                return Err(self.damaged(&root.key));
            };
            for (key, object) in objects {
                let mut line = ExportedObject::new(key, object, read_at);
                // A root that has not changed may still have the time to live of the earlier read.
                if line.key == root.key && line.object.version == root.object.version {
                    line.deadline = root.deadline;
                }
                write(&line)?;
            }
        }
        Ok(())
    }

    async fn clock(&self) -> Result<ClusterClock, Failure> {
        let read = || ClusterClock::read_or_local(&self.table, b"any");
        let clock = self.clock.get_or_try_init(read).await;
        clock.copied().map_err(|error| operation_failed(self.table.name(), &error))
    }

    fn damaged(&self, key: &[u8]) -> Failure {
        Failure::new(format_args!(
            "the export is not complete: the collection of key {} is damaged; `ramkeep resp check \
             --table {} --repair` keeps what is readable",
            escaped(key),
            self.table.name()
        ))
    }
}
