//! Transactions over any keys.
//!
//! # Invariants
//! 1. At most one attempt of a transaction commits: another follows only after a conflict.
//! 2. All attempts share one deadline.
//! 3. However a transaction ends, its reservations are released at once.

use std::sync::Arc;
use std::time::Duration;

use ramkeep_rpc::clock;
use ramkeep_wire::TableId;

use super::call::{require_transactions, run_batch, run_commit, run_single};
use super::required_lock::{LockView, end_under};
use super::shard::Shard;
use super::shards::Shards;
use super::{Client, LockGuard, Table};
use crate::encoded::EncodedOperation;
use crate::error::Error;
use crate::transaction::{Attempt, Ending};
use crate::types::{NewObject, NewValue, Object, Outcome};

/// Reads and changes of any keys that take effect together, at one instant, or not at all.
///
/// Changes stay in the client until the commit, and later reads see them. An object that the
/// transaction has written has version 0 in those reads. A change that breaks a limit lets the commit
/// fail.
///
/// Reads take no locks, so two of them may be inconsistent. Such a transaction never commits.
#[must_use = "a transaction changes nothing until it is committed"]
pub struct Transaction {
    pub(super) shards: Arc<Shards>,
    pub(super) shard: Arc<Shard>,
    pub(super) attempt: Attempt,
    /// The locks that the current attempt requires.
    locks: Vec<Arc<LockView>>,
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if !self.attempt.has_reservations() {
            return;
        }
        let Ok(mut state) = self.shard.lock_own() else {
            return;
        };
        let now = clock::now();
        self.attempt.release_reservations(&mut state.session, now);
        // This may be the last handle of its client, whose driver then stops.
        self.shard.pump(&mut state, now);
        state.wake_driver();
        Shard::release(state);
    }
}

impl std::fmt::Debug for Transaction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}

impl Client {
    /// Runs `body` as a transaction, and again after each conflict. Returns what its last run
    /// returned. Transactions are strictly serializable, among each other and with all other
    /// operations on keys.
    ///
    /// If `body` returns an error, nothing is changed. The error is returned only if all that `body`
    /// has read was there at one instant; otherwise `body` runs again. So `body` should have no other
    /// effects, and should not panic or loop on values that do not fit each other.
    ///
    /// Each run gets a clone of `body`, so it cannot change the variables that it captures. Return what
    /// you need.
    ///
    /// The client's deadline covers all runs. Under contention the oldest transaction goes first.
    ///
    /// ```
    /// # use ramkeep_client::{Client, Error};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Error> {
    /// # let cluster = ramkeep_testkit::Cluster::start().await?;
    /// # let client = Client::connect(cluster.coordinators()).await?;
    /// let accounts = client.create_table("accounts").await?;
    /// let balance = client.transact(async |tx| {
    ///     tx.increment(&accounts, "ada", -10).await?;
    ///     tx.increment(&accounts, "bob", 10).await
    /// }).await?;
    /// assert_eq!(balance, 10);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Those of `body`, and of [`Transaction::commit`] except [`Error::Conflict`]. If conflicts leave it
    /// no time to commit, it fails with [`Error::Timeout`], a little before the deadline.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the transaction may still commit, wholly and once.
    pub async fn transact<T, E: From<Error>>(
        &self,
        // With `AsyncFnMut` the compiler cannot prove that the future is `Send`.
        body: impl AsyncFnOnce(&mut Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        self.transaction().retry(body).await
    }

    /// Begins a transaction that the caller commits, and repeats if it wants. Dropping it changes
    /// nothing. The client's deadline counts from now. [`Client::transact`] suits most programs better.
    pub fn transaction(&self) -> Transaction {
        let mut transaction =
            Transaction::new(self.shards.clone(), self.shards.next(), self.deadline);
        transaction.attempt.set_kind(self.commits);
        transaction
    }
}

impl Transaction {
    pub(super) fn new(shards: Arc<Shards>, shard: Arc<Shard>, time: Duration) -> Self {
        let now = clock::now();
        Self { shards, shard, attempt: Attempt::new(now).until(now + time), locks: Vec::new() }
    }

    /// Runs `body` until an attempt ends without a conflict.
    pub(super) async fn retry<T, E: From<Error>>(
        mut self,
        body: impl AsyncFnOnce(&mut Self) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        loop {
            let result = body.clone()(&mut self).await;
            if self.settle(result.is_ok()).await? {
                return result;
            }
        }
    }

    /// Lets the transaction commit only while `guard` holds its lock. Otherwise it fails with
    /// [`Error::LockLost`]. The lock's master checks that as part of the commit, so a holder that has stalled
    /// changes nothing after the next one has begun.
    ///
    /// The lock's key counts as a key that the transaction reads. It causes no conflicts: when many
    /// transactions require one lock, the client merges their commits.
    pub fn require_lock(&mut self, guard: &LockGuard) {
        if guard.process.is_inherited() {
            self.attempt.refuse(Error::Forked);
        } else if guard.handle.view.cluster != self.shard.identity.cluster() {
            self.attempt.refuse(Error::Config(
                "the lock is of another cluster than the transaction".to_owned(),
            ));
        } else {
            self.locks.push(guard.handle.view.clone());
        }
    }

    /// The object of a key; `None` if there is none.
    ///
    /// # Errors
    /// As [`Table::read`], and [`Error::NeedsUpgrade`].
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn read(
        &mut self,
        table: &Table,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<Object>, Error> {
        let table = self.id_of(table)?;
        loop {
            let fetch = match self.attempt.read(clock::now(), table, key.as_ref())? {
                Ok(known) => return Ok(known),
                Err(fetch) => fetch,
            };
            let result = run_single(&self.shard, (&fetch).into(), self.time_to_read()).await;
            self.attempt.fetched(&fetch, result)?;
        }
    }

    /// Reads many keys in one round trip. The results are in the order of the keys.
    ///
    /// # Errors
    /// The first error of any read.
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn multi_read<K: AsRef<[u8]>>(
        &mut self,
        table: &Table,
        keys: &[K],
    ) -> Result<Vec<Option<Object>>, Error> {
        let table = self.id_of(table)?;
        self.read_each(keys.len(), |at| (table, keys[at].as_ref())).await
    }

    /// Reads keys of any tables in one round trip. The results are in the order of the keys.
    ///
    /// # Errors
    /// The first error of any read.
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn read_all<K: AsRef<[u8]>>(
        &mut self,
        keys: &[(&Table, K)],
    ) -> Result<Vec<Option<Object>>, Error> {
        let tables =
            keys.iter().map(|(table, _)| self.id_of(table)).collect::<Result<Vec<_>, _>>()?;
        self.read_each(keys.len(), |at| (tables[at], keys[at].1.as_ref())).await
    }

    async fn read_each<'k>(
        &mut self,
        count: usize,
        key_at: impl Fn(usize) -> (TableId, &'k [u8]),
    ) -> Result<Vec<Option<Object>>, Error> {
        loop {
            let now = clock::now();
            let mut known = Vec::new();
            let mut fetches = Vec::new();
            for (table, key) in (0..count).map(&key_at) {
                match self.attempt.read(now, table, key)? {
                    Ok(object) => known.push(object),
                    Err(fetch) => fetches.push(fetch),
                }
            }
            if fetches.is_empty() {
                return Ok(known);
            }
            let results = self.run(&fetches, self.time_to_read()).await;
            for (fetch, result) in fetches.iter().zip(results) {
                self.attempt.fetched(fetch, result)?;
            }
        }
    }

    /// Sets a key's value. The new object is plain bytes and does not expire.
    pub fn write(&mut self, table: &Table, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let value = NewValue::Bytes(value.as_ref());
        let ttl = None;
        self.put(table, key, NewObject { value, ttl });
    }

    /// Sets a key's value for the time `ttl`, which counts from the commit.
    pub fn write_for(
        &mut self,
        table: &Table,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) {
        let value = NewValue::Bytes(value.as_ref());
        let ttl = Some(ttl);
        self.put(table, key, NewObject { value, ttl });
    }

    /// Sets a key's value, kind and time to live.
    pub fn put(&mut self, table: &Table, key: impl AsRef<[u8]>, object: NewObject<'_>) {
        self.change(table, |attempt, id| {
            attempt.put(id, key.as_ref(), Some(object));
        });
    }

    /// Sets a key's value and kind, and keeps its time to live.
    pub fn put_keeping_ttl(&mut self, table: &Table, key: impl AsRef<[u8]>, value: NewValue<'_>) {
        self.change(table, |attempt, id| {
            attempt.put_keeping_ttl(id, key.as_ref(), value);
        });
    }

    /// Removes a key's object, if it has one.
    pub fn remove(&mut self, table: &Table, key: impl AsRef<[u8]>) {
        self.change(table, |attempt, id| attempt.put(id, key.as_ref(), None));
    }

    /// Reads a counter, adds to it, and returns the sum. The rules are those of [`Table::increment`].
    ///
    /// # Errors
    /// As [`Transaction::read`], and [`Error::NotACounter`] and [`Error::Overflow`].
    ///
    /// # Cancel safety
    /// Cancel safe: the transaction changes only when the call returns.
    pub async fn increment(
        &mut self,
        table: &Table,
        key: impl AsRef<[u8]>,
        delta: i64,
    ) -> Result<i64, Error> {
        let old = self.read(table, key.as_ref()).await?;
        let old = old.as_ref().map_or(Some(0), Object::counter).ok_or(Error::NotACounter)?;
        let sum = old.checked_add(delta).ok_or(Error::Overflow)?;
        self.put_keeping_ttl(table, key, NewValue::Counter(sum));
        Ok(sum)
    }

    /// Like [`Transaction::increment`]. A counter that has no time to live gets `ttl`.
    ///
    /// # Errors
    /// As [`Transaction::increment`].
    ///
    /// # Cancel safety
    /// Cancel safe: the transaction changes only when the call returns.
    pub async fn increment_for(
        &mut self,
        table: &Table,
        key: impl AsRef<[u8]>,
        delta: i64,
        ttl: Duration,
    ) -> Result<i64, Error> {
        let expires = self.read(table, key.as_ref()).await?.is_some_and(|old| old.ttl.is_some());
        let sum = self.increment(table, key.as_ref(), delta).await?;
        if !expires {
            self.put(table, key, NewObject { value: NewValue::Counter(sum), ttl: Some(ttl) });
        }
        Ok(sum)
    }

    /// Reads an object, and lets it expire after `ttl`. Returns whether there is one.
    ///
    /// # Errors
    /// As [`Transaction::read`].
    ///
    /// # Cancel safety
    /// Cancel safe: the transaction changes only when the call returns.
    pub async fn expire(
        &mut self,
        table: &Table,
        key: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<bool, Error> {
        self.set_ttl(table, key.as_ref(), Some(ttl)).await
    }

    /// Reads an object, and keeps it from expiring. Returns whether there is one.
    ///
    /// # Errors
    /// As [`Transaction::read`].
    ///
    /// # Cancel safety
    /// Cancel safe: the transaction changes only when the call returns.
    pub async fn persist(&mut self, table: &Table, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.set_ttl(table, key.as_ref(), None).await
    }

    /// Makes all changes durable, if nothing that was read has changed. Without changes it only checks
    /// that.
    ///
    /// # Errors
    /// [`Error::Conflict`], [`Error::TransactionTooLarge`], [`Error::NeedsUpgrade`], [`Error::LockLost`],
    /// and those of [`Table::write`]. After `Timeout { maybe_applied: true }` all changes are made, or none.
    /// After any other error none is.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the transaction may still commit, wholly and once.
    pub async fn commit(mut self) -> Result<(), Error> {
        self.end().await
    }

    /// Ends an attempt, with or without its changes. Returns false if the next attempt has begun.
    pub(super) async fn settle(&mut self, commits: bool) -> Result<bool, Error> {
        if !commits {
            self.attempt.discard_changes();
            self.locks.clear();
        }
        let ended = self.end().await;
        let draw = || (clock::wall(), getrandom::u64().unwrap_or(0));
        let Some(fetches) = self.attempt.settle(clock::now(), commits, ended, draw)? else {
            return Ok(true);
        };
        let results = self.run(&fetches, self.time_to_read()).await;
        self.attempt.handle_reservations(clock::now(), &fetches, results)?;
        Ok(false)
    }

    async fn end(&mut self) -> Result<(), Error> {
        self.shard.check_process()?;
        let locks = std::mem::take(&mut self.locks);
        let ended = if locks.is_empty() {
            self.finish(self.attempt.ending(clock::now())?).await
        } else {
            Box::pin(end_under(self, &locks)).await
        };
        if ended == Err(Error::Conflict) {
            self.shard.lock_own()?.session.count_conflict();
        }
        ended
    }

    pub(super) async fn finish(&self, ending: Ending) -> Result<(), Error> {
        match ending {
            Ending::Validate(checks) => {
                let mut results = checks.iter().zip(self.run(&checks, self.left()).await);
                results.try_for_each(|(check, result)| self.attempt.validate(check, result))
            }
            Ending::Commit(prepares) => {
                require_transactions(&self.shard, "a transaction", self.left()).await?;
                run_commit(&self.shard, &prepares, self.left()).await
            }
        }
    }

    async fn set_ttl(
        &mut self,
        table: &Table,
        key: &[u8],
        ttl: Option<Duration>,
    ) -> Result<bool, Error> {
        let old = self.read(table, key).await?;
        if let Some(old) = &old {
            self.put(table, key, NewObject { ttl, ..old.into() });
        }
        Ok(old.is_some())
    }

    fn change(&mut self, table: &Table, change: impl FnOnce(&mut Attempt, TableId)) {
        match self.id_of(table) {
            Ok(id) => change(&mut self.attempt, id),
            Err(error) => self.attempt.refuse(error),
        }
    }

    /// Returns a table's id. Fails if the table belongs to another cluster.
    fn id_of(&self, table: &Table) -> Result<TableId, Error> {
        self.shard.check_process()?;
        let cluster = |shards: &Shards| shards.all[0].identity.cluster();
        match Arc::ptr_eq(&self.shards, &table.shards)
            || cluster(&self.shards) == cluster(&table.shards)
        {
            true => Ok(table.id()),
            false => Err(Error::Config(format!(
                "table {} is of another cluster than the transaction",
                table.name()
            ))),
        }
    }

    async fn run(&self, all: &[EncodedOperation], time: Duration) -> Vec<Result<Outcome, Error>> {
        run_batch(&self.shard, all.len(), |at| &all[at], |result| result, time).await
    }

    pub(super) fn left(&self) -> Duration {
        self.attempt.deadline().since(clock::now())
    }

    fn time_to_read(&self) -> Duration {
        let now = clock::now();
        self.attempt.read_deadline(now).since(now)
    }
}
