//! Carries out the requests with which `ramkeep_snapshot::restore` chooses and reserves versions.

use ramkeep_client::internal::run_all;
use ramkeep_client::{
    AnyOperation, Client, Error, NewValue, Outcome, RestoredObject, Table, TableId, Version,
};
use ramkeep_command_runtime::dropping::settles_drops;
use ramkeep_command_runtime::{CoordinatorClient, Failure};
use ramkeep_snapshot::restore::{ProbeKey, RestoreHost};
use ramkeep_wire::coordinator::{Answer, MappedTable, Request};
use ramkeep_wire::{KeyHasher, MapVersion};

/// The cluster of a restore, or of a load that keeps versions.
pub(crate) struct ClusterHost<'a> {
    pub(crate) client: &'a Client,
    pub(crate) coordinators: &'a CoordinatorClient,
    /// Any open table. The markers use its connections.
    pub(crate) handle: &'a Table,
}

impl ClusterHost<'_> {
    async fn restore_each(
        &self,
        keys: &[ProbeKey],
        object: RestoredObject<'_>,
    ) -> Vec<Result<Outcome, Error>> {
        let restore =
            |at: usize| AnyOperation::Restore { table: keys[at].table, key: &keys[at].key, object };
        run_all(self.handle, keys.len(), restore).await
    }
}

fn empty_object(version: Version) -> RestoredObject<'static> {
    RestoredObject::new(NewValue::Bytes(b""), version).first_of_its_key()
}

impl RestoreHost for ClusterHost<'_> {
    type Error = Failure;

    fn error(text: &str) -> Failure {
        Failure::new(text)
    }

    fn random(&self) -> Result<u64, Failure> {
        Ok(getrandom::u64()?)
    }

    fn key_hasher(&self) -> KeyHasher {
        self.client.key_hasher()
    }

    async fn tables(&self) -> Result<Vec<MappedTable>, Failure> {
        self.coordinators.tables().await
    }

    async fn map_version(&self) -> Result<MapVersion, Failure> {
        let mut version = MapVersion(0);
        self.coordinators.update_tables(&mut version, &mut Vec::new()).await?;
        Ok(version)
    }

    async fn successor(&self, table: TableId) -> Result<Option<TableId>, Failure> {
        match self.coordinators.ask(&Request::Successor(table)).await?.answer {
            Answer::Successor(successor) => Ok(successor),
            other => Err(Failure::unexpected(&other)),
        }
    }

    async fn create_spread_table(&self, name: &str) -> Result<TableId, Failure> {
        Ok(self.client.create_spread_table(name).await?.id())
    }

    async fn discard_table(&self, table: TableId, name: &str) -> Result<(), Failure> {
        if settles_drops(self.coordinators) {
            self.coordinators.ask(&Request::ForceDrop(table)).await.map(drop)
        } else {
            Ok(self.client.drop_table(name).await?)
        }
    }

    async fn send_markers(
        &self,
        keys: &[ProbeKey],
        version: Version,
    ) -> Vec<Result<Option<Version>, Failure>> {
        let marker = empty_object(version).into_marker();
        let answers = self.restore_each(keys, marker).await.into_iter();
        Vec::from_iter(answers.map(|answer| match answer {
            Ok(Outcome::Written(version)) => Ok(Some(version)),
            Ok(_) | Err(Error::TableNotFound) => Ok(None),
            Err(error) => Err(error.into()),
        }))
    }

    async fn try_restore_empty(&self, keys: &[ProbeKey], version: Version) {
        self.restore_each(keys, empty_object(version)).await;
    }
}
