//! Commits a run of plain `SET`s without a keyspace, because no write depends on a read.

use std::cell::Cell;

use bytes::Bytes;
use ramkeep_client::Error;
use ramkeep_client::internal::CommitKind;
use ramkeep_wire::access::Rights;

use super::host::wall_micros;
use super::objects::pending;
use super::{CommandFault, FrontCore, FrontHost, HostTransaction, User};
use crate::data::{ObjectChange, StoredValue};
use crate::protocol::Reply;

impl<H: FrontHost> FrontCore<H> {
    /// Commits the writes, and returns their common reply. With `None` nothing was
    /// changed, and they must run as jobs, which queue on a hot key and isolate a failing command.
    pub(super) async fn write_atomically(
        &self,
        user: &User,
        db: u8,
        writes: &[(Bytes, StoredValue)],
    ) -> Option<Reply> {
        let table = match self.databases.open(user, db, Rights::WRITE).await {
            Ok(table) => table,
            Err(fault) => return Some(fault.into()),
        };
        if self.throttle.is_paced(db) {
            let growth = writes.iter().map(|(key, object)| (key.len() + object.value.len()) as u64);
            Box::pin(self.throttle.admit(&*self.host, db, growth.sum())).await;
        }
        let has_run = Cell::new(false);
        let body = async |transaction: &mut H::Transaction| {
            // A second run means a conflict. The queues handle a hot key better than retries do.
            if has_run.replace(true) {
                return Err(CommandFault::Cluster(Error::Conflict));
            }
            // To its client, each command is a plain write.
            transaction.set_kind(CommitKind::Fast);
            for (key, object) in writes {
                self.keys.outdate(table.id, key);
                let change = pending(|| wall_micros(&*self.host), ObjectChange::Put(object));
                transaction.put_shared(&table.handle, key.clone(), change);
            }
            Ok(())
        };
        match self.host.transact(Some(self.deadline), body).await {
            Ok(()) => Some(Reply::OK),
            Err(CommandFault::Cluster(Error::Conflict | Error::TableNotFound)) => None,
            Err(fault) => (!fault.may_be_job_specific()).then(|| fault.into()),
        }
    }
}
