//! The tables that Redis fronts make for themselves: the registry of collections, and the channels.
//!
//! # Invariants
//! 1. All databases share these tables, and a front makes them at any time. So one that exists blocks no
//!    restore of other tables. It stays, and its copy in the snapshot is left out.
//! 2. A collection is registered only when its database is complete and has its name. So the entry may
//!    have the table's mark, with which a collector frees unused parts at once.

use std::collections::BTreeMap;

use ramkeep_client::{Error, TableId};
use ramkeep_resp::core::table_name;
use ramkeep_resp::data::{CHANNELS, REGISTRY, Registration, registered_id};
use ramkeep_resp::limits::DATABASES;
use ramkeep_snapshot::shell::Batch;
use ramkeep_wire::limits::MAX_ITEMS;

use super::TargetCluster;
use super::staging::StagedTable;

/// Whether fronts make a table of this name for themselves.
pub(super) fn is_front_table(name: &str) -> bool {
    [REGISTRY, CHANNELS].into_iter().any(|number| table_name(number) == name)
}

/// The large collections that a restore brings into databases.
pub(super) struct RestoredCollections {
    /// The databases, by their table ids in the snapshot.
    databases: BTreeMap<u32, RestoredDatabase>,
}

struct RestoredDatabase {
    number: u8,
    table: TableId,
    collection_ids: Vec<u64>,
}

impl RestoredCollections {
    pub(super) fn new(tables: &[StagedTable<'_>]) -> Self {
        let databases = (0..DATABASES).filter_map(|number| {
            let name = table_name(number);
            let staged = tables.iter().find(|staged| staged.wanted.name == name)?;
            let table = staged.table.id();
            Some((
                staged.wanted.saved.id,
                RestoredDatabase { number, table, collection_ids: Vec::new() },
            ))
        });
        Self { databases: databases.collect() }
    }

    /// Records the collections whose part 0 is in this batch.
    pub(super) fn record(&mut self, batch: &Batch) {
        if let Some(database) = self.databases.get_mut(&batch.table) {
            let ids = batch.objects.iter().filter_map(|object| registered_id(&object.key));
            database.collection_ids.extend(ids);
        }
    }

    /// Lists the collections for the collectors. A failure is only a warning, because the tables are
    /// restored, and a front's sweep finds their collections too.
    pub(super) async fn register(&self, target: &TargetCluster<'_>) {
        if let Err(error) = self.write_entries(target).await {
            let text = format!(
                "cannot list the restored collections in table {}: {error}; they are complete, but the \
                 memory of removed ones may be freed late",
                table_name(REGISTRY)
            );
            target.observer.warn("not_registered", &text);
        }
    }

    async fn write_entries(&self, target: &TargetCluster<'_>) -> Result<(), Error> {
        if self.databases.values().all(|database| database.collection_ids.is_empty()) {
            return Ok(());
        }
        let _step = target.observer.step("registering the collections");
        let registry = target.client.create_table(&table_name(REGISTRY)).await?;
        for database in self.databases.values() {
            let mark = Registration::table_mark(&target.client.key_hasher(), database.table);
            let entry = |id: &u64| (Registration::listing(database.number, *id), mark);
            for ids in database.collection_ids.chunks(MAX_ITEMS) {
                for written in registry.multi_write(&Vec::from_iter(ids.iter().map(entry))).await {
                    written?;
                }
            }
        }
        Ok(())
    }
}
