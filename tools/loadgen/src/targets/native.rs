//! Runs operations through the public client, as an application does.

use std::time::Duration;

use ramkeep_client::{Builder, Client, Error, NewObject, NewValue, Table, Transaction};
use ramkeep_command_runtime::Failure;

use super::FillItem;
use crate::keys::key_text;
use crate::workload::{BenchRequest, Workload};

/// A client with its own connection to each server.
pub(crate) struct NativeClient {
    pub(super) client: Client,
    table: Table,
}

impl NativeClient {
    pub(super) async fn connect(
        builder: Builder,
        table: &str,
        has_fast_commits: bool,
    ) -> Result<Self, Error> {
        let client = builder.connect().await?.with_fast_commits(has_fast_commits);
        Ok(Self { table: client.open_table(table).await?, client })
    }

    pub(super) async fn write_all(
        &self,
        items: &[FillItem<'_>],
        ttl: Option<Duration>,
    ) -> Result<(), Error> {
        let items: Vec<_> = items.iter().map(|(key, value)| (key, object(value, ttl))).collect();
        self.table.multi_put(&items).await.into_iter().try_for_each(|written| written.map(drop))
    }

    pub(super) async fn execute(
        &self,
        request: BenchRequest<'_>,
        workload: &Workload,
    ) -> Result<(), Failure> {
        match request {
            BenchRequest::Read { key } => self.read(key, workload).await?,
            BenchRequest::Write { key, value } | BenchRequest::Insert { key, value } => {
                self.write(key, value, workload.ttl).await?;
            }
            BenchRequest::ReadModifyWrite { key, value } => {
                self.read(key, workload).await?;
                self.write(key, value, workload.ttl).await?;
            }
            // These futures are large. Boxes keep the tasks of other workloads small.
            BenchRequest::Transaction { keys, value } => {
                Box::pin(self.transact(&keys, object(value, workload.ttl))).await?;
            }
            BenchRequest::Range { key, objects } => {
                let found = Box::pin(self.range(key, objects)).await?;
                // A range near the last key has fewer objects.
                let expected = objects.min(workload.keys.saturating_sub(key));
                workload.verify_count(found, expected).map_err(Failure::new)?;
            }
            BenchRequest::Scan { key, objects } => {
                let found = Box::pin(self.scan(key, objects)).await?;
                workload.verify_count(found, 1).map_err(Failure::new)?;
            }
        }
        Ok(())
    }

    async fn read(&self, key: u64, workload: &Workload) -> Result<(), Failure> {
        let found = self.table.read(key_text(key)).await?;
        workload.verify(found.map(|object| object.value.len())).map_err(Failure::new)
    }

    async fn write(&self, key: u64, value: &[u8], ttl: Option<Duration>) -> Result<(), Error> {
        match ttl {
            None => self.table.write(key_text(key), value).await.map(drop),
            Some(ttl) => self.table.write_for(key_text(key), value, ttl).await.map(drop),
        }
    }

    async fn transact(&self, keys: &[u64], object: NewObject<'_>) -> Result<(), Error> {
        let keys: Vec<_> = keys.iter().copied().map(key_text).collect();
        let body = async |transaction: &mut Transaction| {
            transaction.multi_read(&self.table, &keys).await?;
            for key in &keys {
                transaction.put(&self.table, key, object);
            }
            Ok(())
        };
        self.client.transact(body).await
    }

    async fn range(&self, key: u64, objects: u64) -> Result<u64, Error> {
        let mut range = self.table.range(key_text(key)..).limit(objects);
        let mut found = 0;
        while range.next().await.transpose()?.is_some() {
            found += 1;
        }
        Ok(found)
    }

    async fn scan(&self, key: u64, objects: u64) -> Result<u64, Error> {
        let mut scan = self.table.sample(key_text(key));
        let mut found = 0;
        while found < objects && scan.next().await.transpose()?.is_some() {
            found += 1;
        }
        Ok(found)
    }
}

fn object(value: &[u8], ttl: Option<Duration>) -> NewObject<'_> {
    NewObject { value: NewValue::Bytes(value), ttl }
}
