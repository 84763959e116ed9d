//! The core's host in a real front: a `Client`, tokio and Lua.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use ramkeep_client::internal::{
    Stamp, check_every_read, declare_shrinking, has_transactions, run_all, stamp,
};
use ramkeep_client::{
    Client, Error, NewObject, NewValue, Object, Operation, Outcome, Table, Transaction,
};
use ramkeep_monitor::FrontReport;
use ramkeep_rpc::clock;
use ramkeep_wire::{KeyHasher, Micros, TableId, WallTime};

use super::FrontSettings;
use super::scripts::Scripts;
use crate::commands::Command;
use crate::core::{CommandFault, FrontHost, HostTransaction, Try};
use crate::protocol::Reply;

/// Gives the core a real cluster, a clock and Lua. Its tasks need a `LocalSet`.
#[derive(Debug)]
pub struct ClientHost {
    client: Client,
    report: Arc<Mutex<FrontReport>>,
    pub(super) scripts: Scripts,
    /// The commands that have used up a turn wait for this, so only one goes on between two looks at the
    /// sockets.
    next_turn: tokio::sync::Mutex<()>,
}

impl ClientHost {
    pub(super) fn new(client: Client, settings: &FrontSettings) -> Self {
        Self {
            client,
            report: settings.report.clone(),
            scripts: Scripts::new(settings.scripts),
            next_turn: tokio::sync::Mutex::default(),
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
        let _next = self.next_turn.lock().await;
        tokio::task::yield_now().await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        tokio::task::spawn_local(task);
    }

    async fn open_table(&self, name: &str, creates: bool) -> Result<(TableId, Table), Error> {
        let table = match creates {
            true => self.client.create_table(name).await?,
            false => self.client.table(name).await?,
        };
        Ok((table.id(), table))
    }

    fn key_hasher(&self) -> KeyHasher {
        self.client.key_hasher()
    }

    fn run_all<'o>(
        &self,
        table: &Table,
        count: usize,
        operation: impl Fn(usize) -> Operation<'o>,
    ) -> impl Future<Output = Vec<Result<Outcome, Error>>> {
        run_all(table, count, operation)
    }

    fn has_transactions(&self) -> bool {
        has_transactions(&self.client)
    }

    fn transaction(&self) -> Transaction {
        self.client.transaction()
    }

    async fn transact<T, E: From<Error>>(
        &self,
        time: Option<Duration>,
        body: impl AsyncFnOnce(&mut Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        let hurried = time.map(|time| self.client.with_deadline(time));
        hurried.as_ref().unwrap_or(&self.client).transact(body).await
    }

    async fn script(
        one: &mut Try<'_, Self>,
        command: &Command,
        request: &[Bytes],
    ) -> Result<Reply, CommandFault> {
        one.script(command, request).await
    }

    fn count_collected(&self) {
        self.report.lock().collected += 1;
    }
}

impl HostTransaction for Transaction {
    type Table = Table;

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

    fn put_keeping_ttl(&mut self, table: &Table, key: &[u8], value: NewValue<'_>) {
        Self::put_keeping_ttl(self, table, key, value);
    }

    fn check_every_read(&mut self) {
        check_every_read(self);
    }

    fn declare_shrinking(&mut self) {
        declare_shrinking(self);
    }
}
