//! Reads the objects of a table in an order that `load` takes back.
//!
//! # Invariants
//! 1. A large collection of Redis clients is written as it was at one instant, or the export fails. Its
//!    parts come right before its key, and no other parts are written.

use bytes::Bytes;
use futures_util::future::join_all;
use ramkeep_client::{Object, Table};
use ramkeep_command_runtime::connect::operation_failed;
use ramkeep_command_runtime::output::escaped;
use ramkeep_command_runtime::{ConnectArgs, Failure};
use ramkeep_resp::core::collections::ExportedKey;
use ramkeep_resp::data::{CollectionRoot, KeyType, part_of};

use crate::collections::{Collections, open_collections};

/// Number of parts at which a batch of large collections is read.
const BATCH_PARTS: usize = 256;

/// A callback that writes the line for a key and its object.
pub type WriteLine<'a> = dyn FnMut(&[u8], &Object) -> Result<(), Failure> + 'a;

/// The table and the key prefix to export.
pub struct ExportSource<'a> {
    table: Table,
    collections: Collections,
    prefix: &'a [u8],
}

impl<'a> ExportSource<'a> {
    pub async fn open(
        connect: &ConnectArgs,
        name: &str,
        prefix: &'a [u8],
    ) -> Result<Self, Failure> {
        let client = connect.client().await?;
        let table = client.table(name).await;
        let collections = open_collections(&client, name).await;
        Ok(Self {
            table: connect.explain(name, table).await?,
            collections: connect.explain(name, collections).await?,
            prefix,
        })
    }

    pub async fn each(&self, write: &mut WriteLine<'_>) -> Result<(), Failure> {
        let mut scan = self.table.scan();
        let mut large = Vec::new();
        let mut parts = 0;
        while let Some(found) = scan.next().await {
            let (key, object) =
                found.map_err(|error| operation_failed(self.table.name(), &error))?;
            // A scan meets parts at different times, so they are read with their root instead.
            if part_of(&key).is_some() || !key.starts_with(self.prefix) {
                continue;
            }
            match CollectionRoot::read(&object.value) {
                Some(root) if root.id() != 0 => {
                    parts += root.highest_part() as usize;
                    large.push((key, object));
                }
                None if KeyType::of(&object.value) != KeyType::String => {
                    return Err(self.damaged(&key).because("or it is of a later release"));
                }
                _ => write(&key, &object)?,
            }
            if parts >= BATCH_PARTS {
                self.write_collections(&std::mem::take(&mut large), write).await?;
                parts = 0;
            }
        }
        self.write_collections(&large, write).await
    }

    async fn write_collections(
        &self,
        large: &[(Bytes, Object)],
        write: &mut WriteLine<'_>,
    ) -> Result<(), Failure> {
        let reads = large.iter().map(|(key, object)| self.collections.export(key, object.clone()));
        for ((key, _), exported) in large.iter().zip(join_all(reads).await) {
            let exported = exported.map_err(|error| {
                operation_failed(self.table.name(), &error)
                    .within(format_args!("cannot read all of key {}", escaped(key)))
                    .because("if it changes faster than it can be read, take a snapshot")
            })?;
            let ExportedKey::Objects(objects) = exported else {
                return Err(self.damaged(key));
            };
            for (key, object) in objects {
                write(&key, &object)?;
            }
        }
        Ok(())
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
