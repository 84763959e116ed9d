//! A table, and its operations on one key.

mod batches;
mod binding;
mod bounds;
mod election;
mod group;
mod group_watch;
mod indexes;
mod lock;
mod prefix_watch;
mod range;
mod scan;
mod update;
mod watch;

use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use ramkeep_wire::data::Addition;
use ramkeep_wire::{TableId, Version};

pub use self::bounds::{Bounds, IndexBounds};
pub use self::election::{Election, Leader, LeaderWatch};
pub use self::group::{Group, Membership};
pub use self::group_watch::GroupWatch;
pub use self::indexes::IndexInfo;
pub use self::lock::LockGuard;
pub use self::prefix_watch::PrefixWatch;
pub use self::range::Range;
pub use self::scan::Scan;
pub use self::watch::KeyWatch;
use crate::error::Error;
use crate::operations::AnyOperation;
use crate::runtime::call::run_on_current_table;
use crate::runtime::shard::Shard;
use crate::runtime::shards::Shards;
use crate::types::{NewObject, NewValue, Object, Operation, Outcome, Reject};

/// A table of a cluster. Cheap to clone, and usable from any task and thread.
///
/// Every call returns by the client's deadline, and the client sends nothing for it after that deadline.
/// Dropping a call's future cancels the call, but a mutation that was already sent may still be applied. If
/// more operations are pending than [`limits`](crate::limits) allows, further calls wait, and begin in the
/// order of their arrival.
///
/// After `ramkeep restore --replace`, the handle continues with the restored table. After the table is
/// dropped, calls fail with [`Error::TableNotFound`], even if a new table gets the same name.
///
/// Every operation can fail with the errors that [`Table::read`] lists. The other methods list only their
/// further errors.
pub struct Table {
    pub(super) shards: Arc<Shards>,
    pub(super) shard: Arc<Shard>,
    /// The id that the table had when it was opened.
    opened: TableId,
    name: Arc<str>,
    pub(super) deadline: Duration,
}

impl Clone for Table {
    fn clone(&self) -> Self {
        Self::new(self.shards.clone(), self.opened, self.name.clone(), self.deadline)
    }
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Table")
            .field("id", &self.id())
            .field("name", &self.name)
            .field("deadline", &self.deadline)
            .finish_non_exhaustive()
    }
}

impl Table {
    pub(super) fn new(
        shards: Arc<Shards>,
        id: TableId,
        name: Arc<str>,
        deadline: Duration,
    ) -> Self {
        let shard = shards.next();
        Self { shards, shard, opened: id, name, deadline }
    }

    /// The table's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The table's id. It changes when the client finds that a restore has replaced the table.
    #[must_use]
    pub fn id(&self) -> TableId {
        self.shards.current_table(self.opened)
    }

    /// A clone of this table whose operations have another deadline.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { deadline, ..self.clone() }
    }

    /// The object of a key; `None` if there is none.
    ///
    /// # Errors
    /// [`Error::TableNotFound`], [`Error::TooLarge`], [`Error::EmptyKey`], [`Error::Timeout`] and
    /// [`Error::Unavailable`]. Every operation can fail with these errors.
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn read(&self, key: impl AsRef<[u8]>) -> Result<Option<Object>, Error> {
        let key = key.as_ref();
        self.run(|table| Operation::Read { table, key }).await?.into_object()
    }

    /// Reads an object and sets its time to live to `ttl`, in one step; `None` if there is no object. The
    /// call needs the rights to read and to write. It costs as much as writing the object, and gives the
    /// object a new version.
    ///
    /// The time to live is set exactly once. If the master's answer is lost, the client asks again, and gets
    /// the object as it is at that later time. So the result may include a change that another client has
    /// made in between.
    ///
    /// # Errors
    /// As [`Table::write`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the renewal may still be applied, at most once.
    pub async fn touch(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Option<Object>, Error> {
        let key = key.as_ref();
        self.run(|table| AnyOperation::Touch { table, key, ttl }).await?.into_object()
    }

    /// Sets a key's value, and returns the new version. When the call returns, the write is in the memory of
    /// the backups. By default, it reaches their disks within a second. The new object is plain bytes and
    /// does not expire.
    ///
    /// # Errors
    /// As [`Table::read`], and [`Error::OutOfMemory`], [`Error::QuotaExceeded`] and
    /// [`Error::NotEnoughBackups`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the write may still be applied, at most once.
    pub async fn write(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Version, Error> {
        self.write_with(key, value, Reject::never()).await
    }

    /// Sets a key's value unless `reject` applies.
    ///
    /// # Errors
    /// As [`Table::write`], and [`Error::Rejected`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the write may still be applied, at most once.
    pub async fn write_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        reject: Reject,
    ) -> Result<Version, Error> {
        let value = value.as_ref();
        let key = key.as_ref();
        let operation = |table| Operation::Write { table, key, value, reject };
        written_outcome(self.run(operation).await)
    }

    /// Sets a key's value, which expires after `ttl`. The servers measure that time with their wall clocks.
    /// Once any client has found the object expired, no client sees it again.
    ///
    /// # Errors
    /// As [`Table::write`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the write may still be applied, at most once.
    pub async fn write_for(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Version, Error> {
        let value = NewValue::Bytes(value.as_ref());
        let ttl = Some(ttl);
        self.put(key, NewObject { value, ttl }, Reject::never()).await
    }

    /// Sets a key's value, its kind (bytes or counter) and its time to live, unless `reject` applies.
    ///
    /// # Errors
    /// As [`Table::write_with`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the write may still be applied, at most once.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        object: NewObject<'_>,
        reject: Reject,
    ) -> Result<Version, Error> {
        let key = key.as_ref();
        let operation = |table| Operation::Put { table, key, object, reject };
        written_outcome(self.run(operation).await)
    }

    /// Like [`Table::write`], but the object expires when the old one would have. It does not expire
    /// if the key had no object.
    ///
    /// # Errors
    /// As [`Table::write`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the write may still be applied, at most once.
    pub async fn write_keeping_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Version, Error> {
        let value = NewValue::Bytes(value.as_ref());
        self.put_keeping_ttl(key, value, Reject::never()).await
    }

    /// Sets a key's value and its kind (bytes or counter) unless `reject` applies, and keeps its time to
    /// live.
    ///
    /// If the old object has just expired, the new object gets no time to live, and so never expires. To fail
    /// instead, pass [`Reject::absent`].
    ///
    /// # Errors
    /// As [`Table::write_with`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the write may still be applied, at most once.
    pub async fn put_keeping_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: NewValue<'_>,
        reject: Reject,
    ) -> Result<Version, Error> {
        let key = key.as_ref();
        let operation = |table| AnyOperation::PutKeepingTtl { table, key, value, reject };
        written_outcome(self.run(operation).await)
    }

    /// Lets an object expire after `ttl`. Returns its new version; `None` if there is no object.
    ///
    /// # Errors
    /// As [`Table::write`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the change may still be applied, at most once.
    pub async fn expire(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Option<Version>, Error> {
        self.expire_with(key, ttl, Reject::never()).await
    }

    /// Lets an object expire after `ttl`, unless `reject` applies. The holder of a lock renews it
    /// with [`Reject::unless_version`], and uses the returned version for the next renewal.
    ///
    /// # Errors
    /// As [`Table::write_with`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the change may still be applied, at most once.
    pub async fn expire_with(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
        reject: Reject,
    ) -> Result<Option<Version>, Error> {
        self.set_ttl(key.as_ref(), Some(ttl), reject).await
    }

    /// Keeps an object from expiring. Returns its new version; `None` if there is no object.
    ///
    /// # Errors
    /// As [`Table::write`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the change may still be applied, at most once.
    pub async fn persist(&self, key: impl AsRef<[u8]>) -> Result<Option<Version>, Error> {
        self.set_ttl(key.as_ref(), None, Reject::never()).await
    }

    /// Removes a key's object. Returns the version that the object had; `None` if there was no object.
    ///
    /// # Errors
    /// As [`Table::read`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the removal may still be applied, at most once.
    pub async fn remove(&self, key: impl AsRef<[u8]>) -> Result<Option<Version>, Error> {
        self.remove_with(key, Reject::never()).await
    }

    /// Removes a key's object unless `reject` applies.
    ///
    /// # Errors
    /// As [`Table::remove`], and [`Error::Rejected`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the removal may still be applied, at most once.
    pub async fn remove_with(
        &self,
        key: impl AsRef<[u8]>,
        reject: Reject,
    ) -> Result<Option<Version>, Error> {
        let key = key.as_ref();
        removed_outcome(self.run(|table| Operation::Remove { table, key, reject }).await)
    }

    /// Adds to a counter and returns the sum. An absent counter counts as 0. An integer in decimal
    /// text (`5` or `-12`, but not `+5` or `05`) becomes a counter. The time to live stays.
    ///
    /// # Errors
    /// As [`Table::write`]. Also [`Error::NotACounter`], and [`Error::Overflow`] if the sum does not fit in
    /// an `i64`. After these two errors, the object is unchanged.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the increment may still be applied, at most once.
    /// Calling again may therefore add `delta` a second time.
    pub async fn increment(&self, key: impl AsRef<[u8]>, delta: i64) -> Result<i64, Error> {
        let key = key.as_ref();
        sum_outcome(self.run(|table| Operation::Increment { table, key, delta }).await)
    }

    /// Like [`Table::increment`], but only if the sum is within `bounds`. For example, `0..` keeps a stock
    /// from becoming negative.
    ///
    /// # Errors
    /// As [`Table::increment`], and [`Error::OutOfBounds`]. The counter is then unchanged.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the increment may still be applied, at most once.
    pub async fn increment_within(
        &self,
        key: impl AsRef<[u8]>,
        delta: i64,
        bounds: impl RangeBounds<i64>,
    ) -> Result<i64, Error> {
        let key = key.as_ref();
        let addition = &Addition::new(delta, bounds).to_bytes();
        sum_outcome(self.run(|table| AnyOperation::IncrementWithin { table, key, addition }).await)
    }

    /// Like [`Table::increment`], but a counter that has no time to live gets `ttl` in the same step. This
    /// suits a rate limit: its window begins with the first increment, and the counter always expires.
    ///
    /// # Errors
    /// As [`Table::increment`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the increment may still be applied, at most once.
    pub async fn increment_for(
        &self,
        key: impl AsRef<[u8]>,
        delta: i64,
        ttl: Duration,
    ) -> Result<i64, Error> {
        let key = key.as_ref();
        let operation = |table| AnyOperation::IncrementFor { table, key, delta, ttl };
        sum_outcome(self.run(operation).await)
    }

    async fn set_ttl(
        &self,
        key: &[u8],
        ttl: Option<Duration>,
        reject: Reject,
    ) -> Result<Option<Version>, Error> {
        let operation = |table| AnyOperation::ExpireWith { table, key, ttl, reject };
        match self.run(operation).await? {
            Outcome::TtlSet(version) => Ok(version),
            _ => Err(Error::unexpected("the result of setting a time to live")),
        }
    }

    fn run<'a, O: Into<AnyOperation<'a>>>(
        &'a self,
        operation_on: impl Fn(TableId) -> O,
    ) -> impl Future<Output = Result<Outcome, Error>> {
        let operation_on = move |table| operation_on(table).into();
        run_on_current_table(&self.shards, &self.shard, self.opened, operation_on, self.deadline)
    }
}

fn written_outcome(outcome: Result<Outcome, Error>) -> Result<Version, Error> {
    match outcome? {
        Outcome::Written(version) => Ok(version),
        _ => Err(Error::unexpected("the result of a write")),
    }
}

fn sum_outcome(outcome: Result<Outcome, Error>) -> Result<i64, Error> {
    match outcome? {
        Outcome::Incremented { value, .. } => Ok(value),
        _ => Err(Error::unexpected("the result of an increment")),
    }
}

fn removed_outcome(outcome: Result<Outcome, Error>) -> Result<Option<Version>, Error> {
    match outcome? {
        Outcome::Removed(version) => Ok(version),
        _ => Err(Error::unexpected("the result of a removal")),
    }
}
