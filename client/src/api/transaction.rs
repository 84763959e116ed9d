//! Transactions over any keys.

use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use ramkeep_wire::TableId;
use ramkeep_wire::data::{Addition, Status};

use super::{Client, LockGuard, Table};
use crate::error::Error;
use crate::runtime::shards::Shards;
use crate::runtime::transaction::TransactionRunner;
use crate::transaction::Attempt;
use crate::types::{NewObject, NewValue, Object};

/// Reads and changes of any keys that take effect together, at one instant, or not at all.
///
/// Changes stay in the client until the commit, but the transaction's own later reads see them. In such a
/// read, an object that the transaction has written has version 0. A change that exceeds a limit, such as a
/// value that is too large, makes the commit fail.
///
/// Reads take no locks. So another client can change keys between two reads, and the transaction then sees
/// values that never existed together. Such a transaction never commits.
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
    /// Runs `body` as a transaction, and runs it again after each conflict. Returns the result of the last
    /// run. Transactions are strictly serializable, with each other and with all other operations on keys.
    ///
    /// If `body` returns an error, nothing is changed. The client first checks that all values which `body`
    /// has read existed at the same instant. If they did, the error is returned. If not, they may have caused
    /// the error, so `body` runs again.
    ///
    /// Because `body` can run several times and can see inconsistent values, it should have no side effects,
    /// and should not panic or loop forever on such values.
    ///
    /// Each run uses a clone of `body`, so `body` cannot change the variables that it captures. Return what
    /// you need instead.
    ///
    /// The client's deadline covers all runs. If transactions keep conflicting on a key, the oldest
    /// transaction goes first.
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
    /// The errors of `body`, and those of [`Transaction::commit`] except [`Error::Conflict`]. If conflicts
    /// leave no time for a commit, the call fails with [`Error::Timeout`] shortly before the deadline.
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

    /// Begins a transaction for a single attempt. The caller calls [`Transaction::commit`], and must handle a
    /// conflict itself. Dropping the transaction changes nothing. The client's deadline counts from this
    /// call. Most programs should use [`Client::transact`], which retries.
    pub fn transaction(&self) -> Transaction {
        let mut runner =
            TransactionRunner::new(self.shards.clone(), self.shards.next(), self.deadline);
        runner.attempt.set_kind(self.commits);
        Transaction { runner }
    }
}

impl Transaction {
    /// Lets the transaction commit only while `guard` holds its lock. Otherwise the commit fails with
    /// [`Error::LockLost`]. The master of the lock's key checks this as part of the commit. So a holder that
    /// has stalled cannot change anything after another client has taken the lock.
    ///
    /// - The lock's key counts as a key that the transaction reads, but causes no conflicts.
    /// - These commits and the calls of [`LockGuard::set_value`] run in the order in which they were called.
    ///   [`LockGuard::release`] does not wait for those that are queued.
    /// - If a master is down, the commits with a key on that master wait. They can in turn delay `set_value`
    ///   and the lock's renewals.
    /// - If a table moves during a commit of tens of thousands of keys, the table pauses for longer than
    ///   usual.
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

    /// Sets a key's value, its kind (bytes or counter) and its time to live.
    pub fn put(&mut self, table: &Table, key: impl AsRef<[u8]>, object: NewObject<'_>) {
        self.change(table, |attempt, id| {
            attempt.put(id, key.as_ref(), Some(object));
        });
    }

    /// Sets a key's value and its kind (bytes or counter), and keeps its time to live.
    pub fn put_keeping_ttl(&mut self, table: &Table, key: impl AsRef<[u8]>, value: NewValue<'_>) {
        self.change(table, |attempt, id| {
            attempt.put_keeping_ttl(id, key.as_ref(), value);
        });
    }

    /// Removes a key's object, if it has one.
    pub fn remove(&mut self, table: &Table, key: impl AsRef<[u8]>) {
        self.change(table, |attempt, id| attempt.put(id, key.as_ref(), None));
    }

    /// Adds to a counter without reading it: the master computes the sum at the commit. The rules are those
    /// of [`Table::increment`], and the commit returns any error: [`Error::NotACounterAt`] or
    /// [`Error::OverflowAt`].
    ///
    /// Transactions that add to the same counter do not conflict if each has all its keys on one master.
    /// Transactions across masters lock the counter one at a time, so one may get [`Error::Conflict`].
    /// [`Client::transact`] then retries.
    ///
    /// If the transaction also reads the key, the read includes the addition, and the transaction conflicts
    /// with other changes of the counter. It also conflicts with them if it writes or removes the key after
    /// the addition.
    pub fn add(&mut self, table: &Table, key: impl AsRef<[u8]>, delta: i64) {
        self.add_within(table, key, delta, ..);
    }

    /// Like [`Transaction::add`], but if the sum would be outside of `bounds`, the commit fails with
    /// [`Error::OutOfBounds`] and changes nothing. The check uses the counter's committed value, so additions
    /// of unfinished transactions do not count.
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
    /// As [`Transaction::read`], and [`Error::NotACounterAt`] and [`Error::OverflowAt`].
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
        let failure = |status| Error::of_addition(status, table.id(), key.as_ref());
        let old = old.as_ref().map_or(Some(0), Object::counter);
        let old = old.ok_or_else(|| failure(Status::NotACounter))?;
        let sum = old.checked_add(delta).ok_or_else(|| failure(Status::Overflow))?;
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

    /// Applies all changes, provided that no key which the transaction has read has changed since. A
    /// transaction without changes only checks its reads.
    ///
    /// A transaction that adds no data in total can commit even on a full master, where it may use 1/256 of
    /// the memory, or 512 KiB if that is more. Likewise, a full quota does not stop a transaction that adds
    /// no data to that table.
    ///
    /// # Errors
    /// [`Error::Conflict`], [`Error::TransactionTooLarge`], [`Error::LockLost`], the errors of its calls of
    /// [`Transaction::add`], and those of [`Table::write`]. After `Timeout { maybe_applied: true }`, either
    /// all changes are applied or none. After any other error, no change is applied.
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
