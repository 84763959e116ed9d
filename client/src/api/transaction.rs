//! Transactions over any keys.

use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use ramkeep_wire::TableId;
use ramkeep_wire::data::Addition;

use super::{Client, LockGuard, Table};
use crate::error::Error;
use crate::runtime::shards::Shards;
use crate::runtime::transaction::TransactionRunner;
use crate::transaction::Attempt;
use crate::types::{NewObject, NewValue, Object};

/// Reads and changes of any keys that take effect together, at one instant, or not at all.
///
/// Changes stay in the client until the commit, and later reads see them. An object that the
/// transaction has written has version 0 in those reads. A change that breaks a limit lets the commit
/// fail.
///
/// Reads take no locks, so two of them may be inconsistent. Such a transaction never commits.
#[must_use = "a transaction changes nothing until it is committed"]
pub struct Transaction {
    pub(super) runner: TransactionRunner,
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
        let mut transaction = self.transaction();
        loop {
            let result = body.clone()(&mut transaction).await;
            if transaction.runner.settle(result.is_ok()).await? {
                return result;
            }
        }
    }

    /// Begins a transaction that the caller commits, and repeats if it wants. Dropping it changes
    /// nothing. The client's deadline counts from now. [`Client::transact`] suits most programs better.
    pub fn transaction(&self) -> Transaction {
        let mut runner =
            TransactionRunner::new(self.shards.clone(), self.shards.next(), self.deadline);
        runner.attempt.set_kind(self.commits);
        Transaction { runner }
    }
}

impl Transaction {
    /// Lets the transaction commit only while `guard` holds its lock. Otherwise it fails with
    /// [`Error::LockLost`]. The lock's master checks that as part of the commit, so a holder that has stalled
    /// changes nothing after the next one has begun.
    ///
    /// The lock's key counts as a key that the transaction reads. It causes no conflicts: when many
    /// transactions require one lock, the client merges their commits. These take turns with the guard's
    /// `set_value`, in the order of the calls, and `release` waits for none. A master that is down delays the
    /// commits that have a key on it, and through them the lock's values and renewals. A table that moves during a
    /// commit of tens of thousands of keys pauses for longer than usual.
    pub fn require_lock(&mut self, guard: &LockGuard) {
        if guard.process.is_inherited() {
            self.runner.attempt.refuse(Error::Forked);
        } else if guard.handle.view.cluster != self.runner.shard.identity.cluster() {
            self.runner.attempt.refuse(Error::Config(
                "the lock is of another cluster than the transaction".to_owned(),
            ));
        } else {
            self.runner.locks.push(guard.handle.view.clone());
        }
    }

    /// The object of a key; `None` if there is none.
    ///
    /// # Errors
    /// As [`Table::read`].
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn read(
        &mut self,
        table: &Table,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<Object>, Error> {
        let table = self.id_of(table)?;
        let key = key.as_ref();
        self.runner.read(table, key).await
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
        self.runner.read_each(keys.len(), |at| (table, keys[at].as_ref())).await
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
        self.runner.read_each(keys.len(), |at| (tables[at], keys[at].1.as_ref())).await
    }

    /// Sets a key's value. The new object is plain bytes and does not expire.
    pub fn write(&mut self, table: &Table, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let value = NewValue::Bytes(value.as_ref());
        self.put(table, key, NewObject { value, ttl: None });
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
        self.put(table, key, NewObject { value, ttl: Some(ttl) });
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

    /// Adds to a counter at the commit, without reading it. So transactions that add to the same counter do
    /// not conflict on one master. Across masters, they take turns, which may cost an [`Error::Conflict`] that
    /// [`Client::transact`] hides. The rules are those of [`Table::increment`], and its errors are those of the
    /// commit.
    ///
    /// A read of the key sees the sum, and makes the transaction conflict with other changes of the counter.
    /// So does a later write or removal of the key.
    pub fn add(&mut self, table: &Table, key: impl AsRef<[u8]>, delta: i64) {
        self.add_within(table, key, delta, ..);
    }

    /// Like [`Transaction::add`]. If the sum would be outside of `bounds`, the commit fails with
    /// [`Error::OutOfBounds`], and changes nothing. Only what other transactions have committed counts for that.
    ///
    /// ```
    /// # use ramkeep_client::{Client, Error};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Error> {
    /// # let cluster = ramkeep_testkit::Cluster::start().await?;
    /// # let client = Client::connect(cluster.coordinators()).await?;
    /// let shop = client.create_table("shop").await?;
    /// let sale = client.transact(async |tx| {
    ///     tx.add_within(&shop, "tickets", -1, 0..);
    ///     tx.write(&shop, "order/1", "Ada");
    ///     Ok::<_, Error>(())
    /// });
    /// assert!(matches!(sale.await, Err(Error::OutOfBounds { key, .. }) if key == "tickets"));
    /// # Ok(()) }
    /// ```
    pub fn add_within(
        &mut self,
        table: &Table,
        key: impl AsRef<[u8]>,
        delta: i64,
        bounds: impl RangeBounds<i64>,
    ) {
        self.change(table, |attempt, id| {
            attempt.add(id, key.as_ref(), Addition::new(delta, bounds));
        });
    }

    /// Reads a counter, adds to it, and returns the sum. The rules are those of [`Table::increment`].
    /// For a counter that many transactions change, use [`Transaction::add`].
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
    /// A transaction that adds no data in total may use 1/256 of a full master's memory, or at least 512 KiB.
    /// Likewise, a quota admits a transaction that adds no data to that table.
    ///
    /// # Errors
    /// [`Error::Conflict`], [`Error::TransactionTooLarge`], [`Error::LockLost`], those of its adds,
    /// and those of [`Table::write`]. After `Timeout { maybe_applied: true }` all changes are made, or none.
    /// After any other error none is.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the transaction may still commit, wholly and once.
    pub async fn commit(mut self) -> Result<(), Error> {
        self.runner.end().await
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
            Ok(id) => change(&mut self.runner.attempt, id),
            Err(error) => self.runner.attempt.refuse(error),
        }
    }

    /// Returns a table's id. Fails if the table belongs to another cluster.
    fn id_of(&self, table: &Table) -> Result<TableId, Error> {
        self.runner.shard.check_process()?;
        let cluster = |shards: &Shards| shards.all[0].identity.cluster();
        let own = &self.runner.shards;
        if Arc::ptr_eq(own, &table.shards) || cluster(own) == cluster(&table.shards) {
            return Ok(own.current_table(table.id()));
        }
        let name = table.name();
        Err(Error::Config(format!("table {name} is of another cluster than the transaction")))
    }
}
