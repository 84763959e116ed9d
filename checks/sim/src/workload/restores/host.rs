//! The simulated cluster, as the decisions of a restore see it.

use ramkeep_client::{AnyOperation, Error, NewValue, Outcome, RestoredObject};
use ramkeep_resp::core::FrontHost;
use ramkeep_snapshot::restore::{ProbeKey, RestoreHost};
use ramkeep_wire::coordinator::{Answer, MappedTable, Request};
use ramkeep_wire::{KeyHasher, MapVersion, TableId, Version};

use crate::node::SimHost;

/// The operator's access to the cluster.
pub(super) struct OperatorHost {
    pub(super) host: SimHost,
}

impl OperatorHost {
    pub(super) async fn drop_table(&self, name: &str) -> Result<(), Error> {
        self.host.ask(Request::DropTable { name: name.to_owned(), once: None }).await.map(drop)
    }

    async fn restore_each(
        &self,
        keys: &[ProbeKey],
        object: RestoredObject<'_>,
    ) -> Vec<Result<Outcome, Error>> {
        let restore =
            |at: usize| AnyOperation::Restore { table: keys[at].table, key: &keys[at].key, object };
        self.host.run_all(&TableId(0), keys.len(), restore).await
    }
}

fn empty_object(version: Version) -> RestoredObject<'static> {
    RestoredObject::new(NewValue::Bytes(b""), version).first_of_its_key()
}

impl RestoreHost for OperatorHost {
    type Error = Error;

    fn error(text: &str) -> Error {
        Error::Unavailable { reason: text.to_owned() }
    }

    fn random(&self) -> Result<u64, Error> {
        Ok(super::below(&self.host, u64::MAX))
    }

    fn key_hasher(&self) -> KeyHasher {
        self.host.key_hasher()
    }

    async fn tables(&self) -> Result<Vec<MappedTable>, Error> {
        self.host.tables().await
    }

    async fn map_version(&self) -> Result<MapVersion, Error> {
        self.host.tables().await?;
        Ok(self.host.map_version())
    }

    async fn successor(&self, table: TableId) -> Result<Option<TableId>, Error> {
        match self.host.ask(Request::Successor(table)).await? {
            Answer::Successor(successor) => Ok(successor),
            other => unreachable!("a successor is {other:?}"),
        }
    }

    async fn create_spread_table(&self, name: &str) -> Result<TableId, Error> {
        self.host.ask(Request::SetTogether { name: name.to_owned(), is_together: false }).await?;
        Ok(self.host.open_table(name, true).await?.0)
    }

    async fn discard_table(&self, _: TableId, name: &str) -> Result<(), Error> {
        self.drop_table(name).await
    }

    async fn send_markers(
        &self,
        keys: &[ProbeKey],
        version: Version,
    ) -> Vec<Result<Option<Version>, Error>> {
        let marker = empty_object(version).into_marker();
        let answers = self.restore_each(keys, marker).await.into_iter();
        Vec::from_iter(answers.map(|answer| match answer {
            Ok(Outcome::Written(version)) => Ok(Some(version)),
            Ok(_) | Err(Error::TableNotFound) => Ok(None),
            Err(error) => Err(error),
        }))
    }

    async fn try_restore_empty(&self, keys: &[ProbeKey], version: Version) {
        self.restore_each(keys, empty_object(version)).await;
    }
}
