//! The core's interface to its environment. The shell implements it with a `Client` and tokio, and
//! the simulator with a `ClientSession` and a seed.

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use ramkeep_client::internal::{Attempt, CommitKind, EncodedOperation, PendingChange, Stamp};
use ramkeep_client::{AnyOperation, Error, NewObject, Object, Outcome};
use ramkeep_wire::coordinator::Tablet;
use ramkeep_wire::data::Attributes;
use ramkeep_wire::transaction::Change;
use ramkeep_wire::{KeyHasher, Micros, ServerId, TableId, WallTime};

use super::{CommandFault, JobAttempt, Step};
use crate::commands::Command;
use crate::data::{CommandResult, NODE_BYTES};
use crate::protocol::Reply;

/// Time, entropy, tasks and the cluster. All futures run on one thread.
#[expect(async_fn_in_trait, reason = "no future of a front is `Send`")]
pub trait FrontHost: Debug + Sized + 'static {
    /// The handle of an open table.
    type Table: Debug;
    /// The handle of one attempt of a transaction.
    type Transaction: HostTransaction<Table = Self::Table>;

    /// The monotonic clock.
    fn now(&self) -> Micros;

    /// The wall clock.
    fn wall(&self) -> WallTime;

    /// A random number, independent of those of other fronts.
    ///
    /// # Errors
    /// If the system's random source fails.
    fn random(&self) -> Result<u64, String>;

    async fn sleep(&self, time: Duration);

    /// Yields to the other tasks, after a command has used up its time slice.
    async fn pause(&self) {
        self.sleep(Duration::ZERO).await;
    }

    /// Spawns a task, which runs until it ends or the front stops.
    fn spawn(&self, task: impl Future<Output = ()> + 'static);

    /// Opens a table. With `creates`, a missing table is created.
    async fn open_table(&self, name: &str, creates: bool) -> Result<(TableId, Self::Table), Error>;

    /// Asks the cluster to keep this table on the same master as the other tables that are kept together.
    /// Transactions over those tables then commit in one phase.
    ///
    /// # Errors
    /// If the coordinators refuse or do not answer.
    async fn keep_together(&self, _name: &str) -> Result<(), Error> {
        Ok(())
    }

    /// The master of a key, according to the cached tablet map. The map may be outdated, so use this only as
    /// a hint.
    fn master_of(&self, _table: &Self::Table, _key: &[u8]) -> Option<ServerId> {
        None
    }

    /// Whether the cached tablet map has the whole table on one master.
    fn is_on_one_master(&self, _table: &Self::Table) -> bool {
        false
    }

    /// The tablets of a table in the cached tablet map, in the order of their hashes. They may be outdated.
    fn tablets_of(&self, _table: &Self::Table) -> Option<Vec<Tablet>> {
        None
    }

    /// Whether no commit waits for a disk, as with `--fast-commits`.
    fn has_fast_commits(&self) -> bool {
        false
    }

    /// Whether a string that fits in one object is never cut into pieces, not even by `APPEND` or `SETRANGE`.
    /// `--string-pieces` turns this off.
    fn keeps_strings_whole(&self) -> bool {
        false
    }

    /// Whether the cluster version allows members and names of over 64 KiB.
    fn stores_long_keys(&self) -> bool {
        true
    }

    fn key_hasher(&self) -> KeyHasher;

    /// Runs operations concurrently. They take effect in any order, but the results keep theirs.
    async fn run_all<'o, O: Into<AnyOperation<'o>>>(
        &self,
        table: &Self::Table,
        count: usize,
        operation: impl Fn(usize) -> O,
    ) -> Vec<Result<Outcome, Error>>;

    /// Runs a wait: a read that the master answers when the key changes. It may take longer than other
    /// operations.
    ///
    /// # Errors
    /// The same errors as a read.
    async fn run_wait(
        &self,
        table: &Self::Table,
        wait: &EncodedOperation,
    ) -> Result<Outcome, Error> {
        self.run_all(table, 1, |_| wait).await.remove(0)
    }

    /// Begins a read-only transaction that is never validated.
    fn transaction(&self) -> Self::Transaction;

    /// Runs `body` and commits, retrying on conflicts as `Client::transact` does. The overall
    /// timeout is `time`, or by default the deadline of the host's client.
    ///
    /// # Errors
    /// If `body` or the commit fails.
    async fn transact<T, E: From<Error>>(
        &self,
        time: Option<Duration>,
        body: impl AsyncFnOnce(&mut Self::Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E>;

    /// Runs `EVAL` or one of its variants in an attempt.
    ///
    /// # Errors
    /// If the whole attempt must fail.
    async fn script(
        attempt: &mut JobAttempt<'_, Self>,
        command: &Command,
        request: &[Bytes],
    ) -> Result<Reply, CommandFault>;

    /// Checks a command of the connection in a `MULTI`. Such a command runs after the commit, when its error
    /// could no longer undo the `MULTI`.
    ///
    /// # Errors
    /// If the command exceeds a limit that Redis lacks.
    fn check_limits(&self, _step: &Step) -> CommandResult<()> {
        Ok(())
    }

    /// Compiles the script of a `SCRIPT LOAD` in a `MULTI`, for the commands that follow it.
    fn load_ahead(&self, _step: &Step) {}

    /// The size above which a node is split. The simulator lowers it to get deep trees.
    fn node_bytes(&self) -> usize {
        NODE_BYTES
    }

    /// Counts a collection whose parts were removed.
    fn count_collected(&self);
}

/// One attempt of a transaction. The methods are those of the client's `Transaction`.
#[expect(async_fn_in_trait, reason = "no future of a front is `Send`")]
pub trait HostTransaction {
    /// The handle of an open table.
    type Table;

    /// The cluster client's state of this attempt. If a host returns `None`, the core uses no key cache, and
    /// cannot choose the kind of commit.
    fn attempt(&mut self) -> Option<&mut Attempt> {
        None
    }

    /// Chooses what the commit waits for.
    fn set_kind(&mut self, kind: CommitKind) {
        if let Some(attempt) = self.attempt() {
            attempt.set_kind(kind);
        }
    }

    /// Reads keys in one round trip.
    ///
    /// # Errors
    /// The first error of any read.
    async fn multi_read<K: AsRef<[u8]>>(
        &mut self,
        table: &Self::Table,
        keys: &[K],
    ) -> Result<Vec<Option<Object>>, Error>;

    async fn read(&mut self, table: &Self::Table, key: &[u8]) -> Result<Option<Object>, Error> {
        Ok(self.multi_read(table, &[key]).await?.pop().flatten())
    }

    /// Reads a key that the attempt has not changed, and returns its stamp.
    async fn stamp(&mut self, table: &Self::Table, key: &[u8]) -> Result<Stamp, Error>;

    /// Sets a key's object. `None` removes it.
    fn put(&mut self, table: &Self::Table, key: &[u8], object: Option<NewObject<'_>>);

    /// Sets a key's value, and keeps its time to live.
    fn put_keeping_ttl(&mut self, table: &Self::Table, key: &[u8], value: &[u8]) {
        let change = PendingChange {
            change: Change::WriteKeepingTtl,
            value: Bytes::copy_from_slice(value),
            attributes: Attributes::default(),
        };
        self.put_shared(table, Bytes::copy_from_slice(key), change);
    }

    /// Changes a key without copying any bytes.
    fn put_shared(&mut self, table: &Self::Table, key: Bytes, change: PendingChange);

    /// Removes a key from the read set, because nothing depends on it.
    fn ignore_read(&mut self, table: &Self::Table, key: Bytes);

    /// Makes the transaction validate its reads even if it has read only one key. One read is normally atomic
    /// by itself, but not together with parts that were read outside the transaction.
    fn check_every_read(&mut self);

    /// Declares that the attempt frees more than it adds. The client cannot infer that, because
    /// parts are read outside the transaction.
    fn declare_shrinking(&mut self);

    fn extend_deadline(&mut self, deadline: Micros);
}

/// The wall clock, in microseconds since 1970.
pub(super) fn wall_micros(host: &impl FrontHost) -> i64 {
    host.wall().0 as i64
}
