//! The fast path for several plain `SET`s: commits them together, and bypasses the transaction engine. That
//! is possible because no write depends on a read.
//!
//! `GET`s among the `SET`s are sent first, as plain reads. The commit then verifies the versions that they
//! have read. So all commands take effect at the instant of the commit.

use std::cell::Cell;

use bytes::Bytes;
use ramkeep_client::internal::CommitKind;
use ramkeep_client::{Error, Version};
use ramkeep_wire::access::Rights;

use super::attempt::GROUP_REPLIES;
use super::host::wall_micros;
use super::objects::{pending, stored};
use super::{CommandFault, FrontCore, FrontHost, HostTransaction, User};
use crate::data::{KeyType, ObjectChange, StoredValue};
use crate::protocol::Reply;

/// A `GET` of a key, or a `SET` with its object.
pub(super) type GetOrSet = (Bytes, Option<StoredValue>);

impl<H: FrontHost> FrontCore<H> {
    /// Runs `GET`s and `SET`s, and returns their replies. `None` means that nothing has changed, and the
    /// caller must run the commands as jobs.
    pub(super) async fn run_mixed(
        &self,
        user: &User,
        db: u8,
        commands: &[GetOrSet],
    ) -> Option<Vec<Reply>> {
        let table = self
            .databases
            .known(db)
            .filter(|_| self.databases.may_read(user, db) && self.databases.may_write(user, db))?;
        let keys =
            Vec::from_iter(commands.iter().filter(|(_, set)| set.is_none()).map(|(key, _)| key));
        let window =
            Some(self.memory.window(keys.len())).filter(|window| window.objects() == keys.len())?;
        let objects = match table.multi_read(&keys).await {
            Ok(objects) => objects,
            Err(error) => {
                let reply = error.is_safe_to_repeat().then(|| CommandFault::from(error).into())?;
                return Some(vec![reply; commands.len()]);
            }
        };
        drop(window);
        let versions = objects
            .iter()
            .map(|object| object.as_ref().map_or(Version(0), |object| object.version));
        let reads = Vec::from_iter(keys.into_iter().zip(versions));
        let mut objects = objects.into_iter();
        let mut writes = Vec::<(Bytes, StoredValue)>::new();
        let mut values = Vec::with_capacity(reads.len());
        for (key, set) in commands {
            match set {
                Some(object) => writes.push((key.clone(), object.clone())),
                None => {
                    let read = objects.next().flatten().map(|object| stored(object, 0));
                    let written = writes.iter().rfind(|(earlier, _)| earlier == key);
                    values.push(written.map(|(_, object)| object.clone()).or(read));
                }
            }
        }
        let bytes: usize = values.iter().flatten().map(|object| object.value.len()).sum();
        let mut charge = self.memory.charge();
        let has_pieces = values.iter().flatten().any(|object| object.kind() == KeyType::LongString);
        // Charge each value twice, because the reply copies it.
        if has_pieces || bytes > GROUP_REPLIES || charge.resize(2 * bytes).is_err() {
            return None;
        }
        let written = self.write_atomically(user, db, &writes, &reads).await?;
        let mut values = values.into_iter();
        let reply = |(_, set): &GetOrSet| match set {
            None if written == Reply::OK => self.reply_to_get(values.next().flatten()),
            _ => written.clone(),
        };
        Some(commands.iter().map(reply).collect())
    }

    /// Commits the writes if the keys in `reads` still have their versions, and returns the reply for all
    /// writes. `None` means that nothing has changed, and the caller must run the commands as jobs. Jobs
    /// queue on a hot key, and a failing job does not fail the others.
    pub(super) async fn write_atomically(
        &self,
        user: &User,
        db: u8,
        writes: &[(Bytes, StoredValue)],
        reads: &[(&Bytes, Version)],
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
            // This closure runs again only after a conflict. Give up then, because the queues
            // handle a hot key better than retries do.
            if has_run.replace(true) {
                return Err(CommandFault::Cluster(Error::Conflict));
            }
            for (key, version) in reads {
                let attempt = transaction.attempt().ok_or(Error::Conflict)?;
                attempt.require_version(table.id, (*key).clone(), *version);
            }
            // The Redis client has sent plain `SET`s, and a plain write does not wait for a disk.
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
