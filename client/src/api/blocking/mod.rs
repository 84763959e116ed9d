//! The client for programs without an async runtime.
//!
//! ```no_run
//! use ramkeep_client::blocking::BlockingClient;
//!
//! let client = BlockingClient::connect(["127.0.0.1:7100"])?;
//! let flights = client.create_table("flights")?;
//! flights.write("LH400", "on time")?;
//! for entry in flights.scan() {
//!     let (key, object) = entry?;
//!     println!("{key:?} {:?}", object.value);
//! }
//! # Ok::<(), ramkeep_client::Error>(())
//! ```
//!
//! Each method does what the async method of that name does, with the same errors and deadline.
//! A background thread connects, renews the client lease and watches deadlines.

use std::convert::identity;
use std::ops::RangeBounds;
use std::time::Duration;

use bytes::Bytes;
use ramkeep_wire::access::{AccessChange, Rights};
use ramkeep_wire::coordinator::{ClusterStatus, MappedTable};
use ramkeep_wire::{TableId, Version};

use super::{
    Bounds, Builder, Client, IndexBounds, IndexInfo, KeyWatch, LockGuard, PrefixWatch, Range, Scan,
    Table, TableInfo, Transaction,
};
use crate::counters::Counters;
use crate::error::Error;
use crate::operations::RestoredObject;
use crate::position::ScanPosition;
use crate::range::RangePosition;
use crate::runtime::park::{block_on, block_within};
use crate::types::{NewObject, NewValue, Object, Reject};
use crate::waiting::Change;

/// Defines methods that wait for the async methods of the same names.
macro_rules! blocking {
    ($of:ident: $(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        #[doc = concat!("Waits for [`", stringify!($of), "::", stringify!($name), "`].")]
        pub fn $name(&self, $($argument: $type),*) -> $result {
            block_on(self.0.$name($($argument),*))
        }
    )*};
}

/// Makes the wrapper of a stream an iterator.
macro_rules! iterator {
    ($wrapper:ident, $item:ty) => {
        impl Iterator for $wrapper {
            type Item = $item;

            fn next(&mut self) -> Option<Self::Item> {
                block_on(self.0.next())
            }
        }
    };
}

// These come after the macros, which they use.
mod membership;
#[cfg(feature = "serde")]
mod typed;

pub use self::membership::{
    BlockingElection, BlockingGroup, BlockingGroupWatch, BlockingLeaderWatch, BlockingMembership,
};
#[cfg(feature = "serde")]
pub use self::typed::{
    BlockingEntries, BlockingTypedTable, BlockingTypedTransaction, BlockingTypedWatch,
};

/// A [`Client`] whose calls block. Cheap to clone, and usable from any thread.
#[derive(Clone, Debug)]
pub struct BlockingClient(Client);

impl BlockingClient {
    /// Waits for [`Client::connect`].
    pub fn connect(coordinators: impl IntoIterator<Item: Into<String>>) -> Result<Self, Error> {
        Self::connect_with(Client::builder().coordinators(coordinators))
    }

    /// Waits for [`Client::from_env`].
    pub fn from_env() -> Result<Self, Error> {
        Self::connect_with(Builder::from_env()?)
    }

    /// Waits for [`Builder::connect`].
    pub fn connect_with(builder: Builder) -> Result<Self, Error> {
        block_on(builder.connect()).map(Self)
    }

    /// A clone of this client whose operations have another deadline.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self(self.0.with_deadline(deadline))
    }

    /// As [`Client::with_fast_commits`].
    #[must_use]
    pub fn with_fast_commits(&self, are_fast: bool) -> Self {
        Self(self.0.with_fast_commits(are_fast))
    }

    /// As [`Client::counters`].
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.0.counters()
    }

    /// Waits for [`Client::create_table`].
    pub fn create_table(&self, name: &str) -> Result<BlockingTable, Error> {
        block_on(self.0.create_table(name)).map(BlockingTable)
    }

    /// Waits for [`Client::create_spread_table`].
    pub fn create_spread_table(&self, name: &str) -> Result<BlockingTable, Error> {
        block_on(self.0.create_spread_table(name)).map(BlockingTable)
    }

    /// Waits for [`Client::create_ordered_table`].
    pub fn create_ordered_table(&self, name: &str) -> Result<BlockingTable, Error> {
        block_on(self.0.create_ordered_table(name)).map(BlockingTable)
    }

    /// As [`Client::transact`].
    pub fn transact<T, E: From<Error>>(
        &self,
        mut body: impl FnMut(&mut BlockingTransaction) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut transaction = self.transaction();
        loop {
            let result = body(&mut transaction);
            if block_on(transaction.0.runner.settle(result.is_ok()))? {
                return result;
            }
        }
    }

    /// As [`Client::transaction`].
    pub fn transaction(&self) -> BlockingTransaction {
        BlockingTransaction(self.0.transaction())
    }

    /// Waits for [`Client::open_table`].
    pub fn open_table(&self, name: &str) -> Result<BlockingTable, Error> {
        block_on(self.0.open_table(name)).map(BlockingTable)
    }

    blocking! { Client:
        fn keep_together(name: &str, is_together: bool) -> Result<(), Error>;
        fn drop_table(name: &str) -> Result<(), Error>;
        fn tables() -> Result<Vec<TableInfo>, Error>;
        fn tablet_map() -> Result<Vec<MappedTable>, Error>;
        fn change_access(change: AccessChange) -> Result<Rights, Error>;
        fn status() -> Result<ClusterStatus, Error>;
    }
}

/// Shares the client's connections.
impl From<Client> for BlockingClient {
    fn from(client: Client) -> Self {
        Self(client)
    }
}

/// A [`Table`] whose calls block. Cheap to clone, and usable from any thread.
#[derive(Clone, Debug)]
pub struct BlockingTable(Table);

impl BlockingTable {
    /// The table's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.name()
    }

    /// The table's id.
    #[must_use]
    pub fn id(&self) -> TableId {
        self.0.id()
    }

    /// A clone of this table whose operations have another deadline.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self(self.0.with_deadline(deadline))
    }

    blocking! { Table:
        fn read(key: impl AsRef<[u8]>) -> Result<Option<Object>, Error>;
        fn touch(key: impl AsRef<[u8]>, ttl: Duration) -> Result<Option<Object>, Error>;
        fn write(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Version, Error>;
        fn write_with(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, reject: Reject)
            -> Result<Version, Error>;
        fn write_for(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Duration)
            -> Result<Version, Error>;
        fn put(key: impl AsRef<[u8]>, object: NewObject<'_>, reject: Reject)
            -> Result<Version, Error>;
        fn expire(key: impl AsRef<[u8]>, ttl: Duration) -> Result<Option<Version>, Error>;
        fn expire_with(key: impl AsRef<[u8]>, ttl: Duration, reject: Reject)
            -> Result<Option<Version>, Error>;
        fn write_keeping_ttl(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>)
            -> Result<Version, Error>;
        fn put_keeping_ttl(key: impl AsRef<[u8]>, value: NewValue<'_>, reject: Reject)
            -> Result<Version, Error>;
        fn persist(key: impl AsRef<[u8]>) -> Result<Option<Version>, Error>;
        fn remove(key: impl AsRef<[u8]>) -> Result<Option<Version>, Error>;
        fn remove_with(key: impl AsRef<[u8]>, reject: Reject) -> Result<Option<Version>, Error>;
        fn increment(key: impl AsRef<[u8]>, delta: i64) -> Result<i64, Error>;
        fn increment_for(key: impl AsRef<[u8]>, delta: i64, ttl: Duration) -> Result<i64, Error>;
        fn increment_within(key: impl AsRef<[u8]>, delta: i64, bounds: impl RangeBounds<i64>)
            -> Result<i64, Error>;
        fn multi_read(keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<Object>>, Error>;
        fn multi_write(items: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)])
            -> Vec<Result<Version, Error>>;
        fn multi_put(items: &[(impl AsRef<[u8]>, NewObject<'_>)]) -> Vec<Result<Version, Error>>;
        fn multi_restore(items: &[(impl AsRef<[u8]>, RestoredObject<'_>)])
            -> Vec<Result<Version, Error>>;
        fn multi_remove(keys: &[impl AsRef<[u8]>]) -> Vec<Result<Option<Version>, Error>>;
        fn multi_increment(items: &[(impl AsRef<[u8]>, i64)]) -> Vec<Result<i64, Error>>;
        fn create_index(name: &str, field: &str) -> Result<(), Error>;
        fn create_numeric_index(name: &str, field: &str) -> Result<(), Error>;
        fn drop_index(name: &str) -> Result<(), Error>;
        fn indexes() -> Result<Vec<IndexInfo>, Error>;
        fn is_ordered() -> Result<bool, Error>;
    }

    /// Waits for [`Table::update`].
    pub fn update<V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnMut(Option<&Object>) -> Option<V>,
    ) -> Result<Option<Version>, Error> {
        block_on(self.0.update(key, change))
    }

    /// [`Table::scan`] as an iterator.
    pub fn scan(&self) -> BlockingScan {
        BlockingScan(self.0.scan())
    }

    /// [`Table::sample`] as an iterator.
    pub fn sample(&self, key: impl AsRef<[u8]>) -> BlockingScan {
        BlockingScan(self.0.sample(key))
    }

    /// [`Table::range`] as an iterator.
    pub fn range(&self, bounds: impl Bounds) -> BlockingRange {
        BlockingRange(self.0.range(bounds))
    }

    /// [`Table::prefix`] as an iterator.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> BlockingRange {
        BlockingRange(self.0.prefix(prefix))
    }

    /// [`Table::find`] as an iterator.
    pub fn find(&self, index: &str, value: impl AsRef<[u8]>) -> BlockingRange {
        BlockingRange(self.0.find(index, value))
    }

    /// [`Table::find_range`] as an iterator.
    pub fn find_range<Kind>(&self, index: &str, bounds: impl IndexBounds<Kind>) -> BlockingRange {
        BlockingRange(self.0.find_range(index, bounds))
    }

    /// [`Table::watch`] as an iterator.
    pub fn watch(&self, key: impl AsRef<[u8]>) -> BlockingWatch {
        BlockingWatch(self.0.watch(key))
    }

    /// [`Table::watch_prefix`] as an iterator.
    pub fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> BlockingPrefixWatch {
        BlockingPrefixWatch(self.0.watch_prefix(prefix))
    }

    /// Waits for [`Table::lock`].
    pub fn lock(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<BlockingLockGuard, Error> {
        block_on(self.0.lock(key, ttl)).map(BlockingLockGuard)
    }

    /// Waits for [`Table::try_lock`].
    pub fn try_lock(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Option<BlockingLockGuard>, Error> {
        Ok(block_on(self.0.try_lock(key, ttl))?.map(BlockingLockGuard))
    }
}

/// A [`KeyWatch`] as an iterator.
#[derive(Debug)]
#[must_use = "iterators do nothing unless consumed"]
pub struct BlockingWatch(KeyWatch);

impl BlockingWatch {
    /// Like `next`, but also returns `None` if no item arrives within `time`. A timeout loses no item.
    pub fn next_within(&mut self, time: Duration) -> Option<Result<Option<Object>, Error>> {
        block_within(time, self.0.next())
    }
}

iterator!(BlockingWatch, Result<Option<Object>, Error>);

/// A [`PrefixWatch`] as an iterator.
#[derive(Debug)]
#[must_use = "iterators do nothing unless consumed"]
pub struct BlockingPrefixWatch(PrefixWatch);

impl BlockingPrefixWatch {
    /// Like `next`, but also returns `None` if no item arrives within `time`. A timeout loses no item.
    pub fn next_within(&mut self, time: Duration) -> Option<Result<Change, Error>> {
        block_within(time, self.0.next())
    }
}

iterator!(BlockingPrefixWatch, Result<Change, Error>);

/// A [`LockGuard`] whose calls block.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct BlockingLockGuard(LockGuard);

impl BlockingLockGuard {
    /// As [`LockGuard::token`].
    #[must_use]
    pub fn token(&self) -> u64 {
        self.0.token()
    }

    /// As [`LockGuard::is_held`].
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.0.is_held()
    }

    blocking! { LockGuard:
        fn set_value(value: impl AsRef<[u8]>) -> Result<(), Error>;
        fn lost() -> ();
    }

    /// Waits for [`LockGuard::release`].
    pub fn release(self) -> Result<bool, Error> {
        block_on(self.0.release())
    }
}

/// A [`Scan`] as an iterator. After a timeout it retries the same page, so a loop that skips errors
/// lasts as long as an outage. A permanent error is its last item.
#[derive(Debug)]
#[must_use = "iterators do nothing unless consumed"]
pub struct BlockingScan(Scan);

impl BlockingScan {
    /// As [`Scan::after`].
    pub fn after(self, position: &ScanPosition) -> Self {
        Self(self.0.after(position))
    }

    /// As [`Scan::position`]. The name differs because `Iterator` has a method `position`.
    #[must_use]
    pub fn last_position(&self) -> Option<ScanPosition> {
        self.0.position()
    }
}

iterator!(BlockingScan, Result<(Bytes, Object), Error>);

/// A [`Range`] as an iterator. After a timeout it retries the same page, so a loop that skips errors
/// lasts as long as an outage. A permanent error is its last item.
#[derive(Debug)]
#[must_use = "iterators do nothing unless consumed"]
pub struct BlockingRange(Range);

impl BlockingRange {
    /// As [`Range::reverse`].
    pub fn reverse(self) -> Self {
        Self(self.0.reverse())
    }

    /// As [`Range::limit`].
    pub fn limit(self, objects: u64) -> Self {
        Self(self.0.limit(objects))
    }

    /// As [`Range::after`].
    pub fn after(self, position: &RangePosition) -> Self {
        Self(self.0.after(position))
    }

    /// Waits for [`Range::count_objects`].
    pub fn count_objects(self) -> Result<u64, Error> {
        block_on(self.0.count_objects())
    }

    /// As [`Range::position`]. The name differs because `Iterator` has a method `position`.
    #[must_use]
    pub fn last_position(&self) -> Option<RangePosition> {
        self.0.position()
    }
}

iterator!(BlockingRange, Result<(Bytes, Object), Error>);

/// Defines the methods of a blocking transaction that name a table.
macro_rules! on_table {
    ($($wait:ident fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {$(
        #[doc = concat!("As [`Transaction::", stringify!($name), "`].")]
        pub fn $name(&mut self, table: &BlockingTable, $($argument: $type),*) $(-> $result)? {
            $wait(self.0.$name(&table.0, $($argument),*))
        }
    )*};
}

/// A [`Transaction`] whose calls block.
#[derive(Debug)]
#[must_use = "a transaction changes nothing until it is committed"]
pub struct BlockingTransaction(Transaction);

impl BlockingTransaction {
    on_table! {
        block_on fn read(key: impl AsRef<[u8]>) -> Result<Option<Object>, Error>;
        block_on fn multi_read(keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<Object>>, Error>;
        block_on fn increment(key: impl AsRef<[u8]>, delta: i64) -> Result<i64, Error>;
        block_on fn increment_for(key: impl AsRef<[u8]>, delta: i64, ttl: Duration)
            -> Result<i64, Error>;
        block_on fn expire(key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, Error>;
        block_on fn persist(key: impl AsRef<[u8]>) -> Result<bool, Error>;
        identity fn write(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>);
        identity fn write_for(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Duration);
        identity fn put(key: impl AsRef<[u8]>, object: NewObject<'_>);
        identity fn put_keeping_ttl(key: impl AsRef<[u8]>, value: NewValue<'_>);
        identity fn add(key: impl AsRef<[u8]>, delta: i64);
        identity fn add_within(key: impl AsRef<[u8]>, delta: i64, bounds: impl RangeBounds<i64>);
        identity fn remove(key: impl AsRef<[u8]>);
    }

    /// As [`Transaction::require_lock`].
    pub fn require_lock(&mut self, guard: &BlockingLockGuard) {
        self.0.require_lock(&guard.0);
    }

    /// As [`Transaction::read_all`].
    pub fn read_all(
        &mut self,
        keys: &[(&BlockingTable, impl AsRef<[u8]>)],
    ) -> Result<Vec<Option<Object>>, Error> {
        block_on(self.0.read_all(&Vec::from_iter(keys.iter().map(|(table, key)| (&table.0, key)))))
    }

    /// Waits for [`Transaction::commit`].
    pub fn commit(self) -> Result<(), Error> {
        block_on(self.0.commit())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    #[test]
    fn every_method_of_a_table_has_a_blocking_form() {
        let files = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/api/table")).unwrap();
        let source: String =
            files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap()).collect();
        let name = |line| match str::split_once(line, " fn ")? {
            ("    pub" | "    pub async", rest) => rest.split(['(', '<']).next(),
            _ => None,
        };
        let names: Vec<&str> = source.lines().filter_map(name).collect();
        assert!(names.contains(&"read") && names.contains(&"multi_read"));
        let forms = concat!(include_str!("mod.rs"), include_str!("membership.rs"));
        for name in names {
            // An iterator has a `position` of its own.
            let name = if name == "position" { "last_position" } else { name };
            let is_there = |end| forms.contains(&format!("fn {name}{end}"));
            assert!(is_there('(') || is_there('<'), "{name}");
        }
    }
}
