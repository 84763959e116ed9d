//! The core's host in a real front: a `Client`, tokio and Lua.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use ramkeep_client::internal::{
    Attempt, EncodedOperation, PendingChange, Stamp, attempt_of, cluster_version, ignore_restores,
    is_on_one_master, limit_ready_results, master_of, run_all, run_wait, stamp, tablets_of,
};
use ramkeep_client::{AnyOperation, Client, Error, NewObject, Object, Outcome, Table, Transaction};
use ramkeep_monitor::FrontReport;
use ramkeep_rpc::clock;
use ramkeep_wire::coordinator::Tablet;
use ramkeep_wire::{KeyHasher, Micros, ProtocolVersion, ServerId, TableId, WallTime};

use super::FrontSettings;
use super::clients::{MAX_NAME, checked_name};
use super::info::InfoState;
use super::scripts::Scripts;
use crate::commands::{Command, SessionCommand};
use crate::core::{CommandFault, FrontHost, HostTransaction, JobAttempt, Step};
use crate::data::{CommandResult, FixedLimit};
use crate::limits::{MAX_CHANNEL, MAX_SCRIPT, MAX_UNCHARGED_READS};
use crate::protocol::Reply;

/// How a front stores the changes of its commands.
#[derive(Clone, Copy, Debug, Default)]
pub struct StorageOptions {
    /// Whether no command waits for a disk.
    pub fast_commits: bool,
    /// Whether a string that fits one object is cut into pieces when it is changed in part.
    pub string_pieces: bool,
}

/// Gives the core a real cluster, a clock and Lua. Its tasks need a `LocalSet`.
#[derive(Debug)]
pub struct ClientHost {
    pub(super) client: Client,
    storage: StorageOptions,
    /// Whether the cluster is known to allow long keys. Its version never falls, so the client is not asked again.
    allows_long_keys: Cell<bool>,
    pub(super) info: InfoState,
    pub(super) report: Arc<Mutex<FrontReport>>,
    pub(super) scripts: Scripts,
    /// Serializes the commands that have used up a time slice, so that only one continues between
    /// two polls of the sockets.
    next_slice: tokio::sync::Mutex<()>,
}

impl ClientHost {
    pub(super) fn new(client: Client, settings: &FrontSettings) -> Self {
        // The core drops what it has cached of a database when its table is not found.
        ignore_restores(&client);
        limit_ready_results(&client, MAX_UNCHARGED_READS);
        Self {
            client,
            storage: settings.storage,
            allows_long_keys: Cell::new(false),
            info: InfoState::new(),
            report: settings.report.clone(),
            scripts: Scripts::new(settings.scripts),
            next_slice: tokio::sync::Mutex::default(),
        }
    }
}

impl FrontHost for ClientHost {
    type Table = Table;
    type Transaction = Transaction;

    fn now(&self) -> Micros {
        clock::now()
    }

    fn wall(&self) -> WallTime {
        clock::wall()
    }

    fn random(&self) -> Result<u64, String> {
        getrandom::u64().map_err(|error| error.to_string())
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    async fn pause(&self) {
        let _next = self.next_slice.lock().await;
        tokio::task::yield_now().await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        tokio::task::spawn_local(task);
    }

    async fn open_table(&self, name: &str, creates: bool) -> Result<(TableId, Table), Error> {
        let table = if creates {
            self.client.create_table(name).await?
        } else {
            self.client.open_table(name).await.map_err(|error| match error {
                Error::UnknownTable(_) => Error::TableNotFound,
                error => error,
            })?
        };
        Ok((table.id(), table))
    }

    async fn keep_together(&self, name: &str) -> Result<(), Error> {
        self.client.keep_together(name, true).await
    }

    fn master_of(&self, table: &Table, key: &[u8]) -> Option<ServerId> {
        master_of(table, key)
    }

    fn is_on_one_master(&self, table: &Table) -> bool {
        is_on_one_master(table)
    }

    fn tablets_of(&self, table: &Table) -> Option<Vec<Tablet>> {
        tablets_of(table)
    }

    fn has_fast_commits(&self) -> bool {
        self.storage.fast_commits
    }

    fn keeps_strings_whole(&self) -> bool {
        !self.storage.string_pieces
    }

    fn stores_long_keys(&self) -> bool {
        let is_upgraded = || cluster_version(&self.client) >= ProtocolVersion::V20;
        self.allows_long_keys.update(|is_known| is_known || is_upgraded());
        self.allows_long_keys.get()
    }

    fn key_hasher(&self) -> KeyHasher {
        self.client.key_hasher()
    }

    fn run_all<'o, O: Into<AnyOperation<'o>>>(
        &self,
        table: &Table,
        count: usize,
        operation: impl Fn(usize) -> O,
    ) -> impl Future<Output = Vec<Result<Outcome, Error>>> {
        run_all(table, count, operation)
    }

    async fn run_wait(&self, table: &Table, wait: &EncodedOperation) -> Result<Outcome, Error> {
        run_wait(table, wait).await
    }

    fn transaction(&self) -> Transaction {
        self.client.transaction()
    }

    async fn transact<T, E: From<Error>>(
        &self,
        time: Option<Duration>,
        body: impl AsyncFnOnce(&mut Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        let bounded = time.map(|time| self.client.with_deadline(time));
        bounded.as_ref().unwrap_or(&self.client).transact(body).await
    }

    async fn script(
        attempt: &mut JobAttempt<'_, Self>,
        command: &Command,
        request: &[Bytes],
    ) -> Result<Reply, CommandFault> {
        attempt.script(command, request).await
    }

    fn check_limits(&self, step: &Step) -> CommandResult<()> {
        step.args().rest.iter().try_for_each(|word| match step.command.in_session() {
            Some(SessionCommand::Scripts) => FixedLimit::Script.check(word.len(), MAX_SCRIPT),
            Some(SessionCommand::Subscribe(_)) => {
                FixedLimit::Channel.check(word.len(), MAX_CHANNEL)
            }
            Some(SessionCommand::Client | SessionCommand::Hello) if word.len() > MAX_NAME => {
                checked_name(word).map(drop)
            }
            _ => Ok(()),
        })
    }

    fn load_ahead(&self, step: &Step) {
        // The connection runs the command again after the commit, and answers it then.
        if step.args().takes("load") {
            let _ = self.scripts.command(step.args());
        }
    }

    fn count_collected(&self) {
        self.report.lock().collected += 1;
    }
}

impl HostTransaction for Transaction {
    type Table = Table;

    fn attempt(&mut self) -> Option<&mut Attempt> {
        Some(attempt_of(self))
    }

    fn multi_read<K: AsRef<[u8]>>(
        &mut self,
        table: &Table,
        keys: &[K],
    ) -> impl Future<Output = Result<Vec<Option<Object>>, Error>> {
        Self::multi_read(self, table, keys)
    }

    async fn stamp(&mut self, table: &Table, key: &[u8]) -> Result<Stamp, Error> {
        stamp(self, table, key).await
    }

    fn put(&mut self, table: &Table, key: &[u8], object: Option<NewObject<'_>>) {
        match object {
            Some(object) => Self::put(self, table, key, object),
            None => self.remove(table, key),
        }
    }

    fn put_shared(&mut self, table: &Table, key: Bytes, change: PendingChange) {
        attempt_of(self).put_shared(table.id(), key, change);
    }

    fn ignore_read(&mut self, table: &Table, key: Bytes) {
        attempt_of(self).ignore_read(table.id(), key);
    }

    fn check_every_read(&mut self) {
        attempt_of(self).check_every_read();
    }

    fn extend_deadline(&mut self, deadline: Micros) {
        attempt_of(self).extend_deadline(deadline);
    }

    fn declare_shrinking(&mut self) {
        attempt_of(self).declare_shrinking();
    }
}
