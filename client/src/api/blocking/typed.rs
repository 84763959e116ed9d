//! The blocking form of a typed view.

use std::time::Duration;

use futures_core::Stream;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{
    BlockingPrefixWatch, BlockingRange, BlockingTable, BlockingTransaction, block_on, block_within,
};
use crate::{
    Error, Range, RangePosition, Reject, Scan, ScanPosition, TypedEntries, TypedObject, TypedTable,
    TypedTransaction, TypedWatch, Version,
};

/// A [`TypedTable`] whose calls block.
#[derive(Debug)]
pub struct BlockingTypedTable<T>(TypedTable<T>);

impl<T> Clone for BlockingTypedTable<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl BlockingTable {
    /// As [`Table::typed`](crate::Table::typed).
    #[must_use]
    pub fn typed<T>(&self) -> BlockingTypedTable<T> {
        BlockingTypedTable(self.0.typed())
    }
}

impl<T: Serialize + DeserializeOwned> BlockingTypedTable<T> {
    blocking! { TypedTable:
        fn read(key: impl AsRef<[u8]>) -> Result<Option<TypedObject<T>>, Error>;
        fn touch(key: impl AsRef<[u8]>, ttl: Duration) -> Result<Option<TypedObject<T>>, Error>;
        fn multi_read(keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<TypedObject<T>>>, Error>;
        fn write(key: impl AsRef<[u8]>, value: &T) -> Result<Version, Error>;
        fn write_for(key: impl AsRef<[u8]>, value: &T, ttl: Duration) -> Result<Version, Error>;
        fn put(key: impl AsRef<[u8]>, value: &T, ttl: Option<Duration>, reject: Reject)
            -> Result<Version, Error>;
        fn put_keeping_ttl(key: impl AsRef<[u8]>, value: &T, reject: Reject)
            -> Result<Version, Error>;
        fn update(key: impl AsRef<[u8]>, change: impl FnMut(Option<T>) -> Option<T>)
            -> Result<Option<Version>, Error>;
        fn remove(key: impl AsRef<[u8]>) -> Result<Option<Version>, Error>;
    }

    /// As [`TypedTable::untyped`].
    #[must_use]
    pub fn untyped(&self) -> BlockingTable {
        BlockingTable(self.0.untyped().clone())
    }

    /// [`TypedTable::watch`] as an iterator.
    pub fn watch(&self, key: impl AsRef<[u8]>) -> BlockingTypedWatch<T> {
        BlockingTypedWatch(self.0.watch(key))
    }

    /// [`TypedTable::watch_prefix`] as an iterator.
    pub fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> BlockingPrefixWatch {
        BlockingPrefixWatch(self.0.watch_prefix(prefix))
    }

    /// [`TypedTable::scan`] as an iterator.
    pub fn scan(&self) -> BlockingEntries<T, Scan> {
        BlockingEntries(self.0.scan())
    }

    /// [`TypedTable::entries`] as an iterator.
    pub fn entries(&self, range: BlockingRange) -> BlockingEntries<T, Range> {
        BlockingEntries(self.0.entries(range.0))
    }
}

/// A [`TypedWatch`] as an iterator.
#[derive(Debug)]
#[must_use = "iterators do nothing unless consumed"]
pub struct BlockingTypedWatch<T>(TypedWatch<T>);

impl<T: DeserializeOwned> BlockingTypedWatch<T> {
    /// Like `next`, but also returns `None` if no item arrives within `time`. A timeout loses no item.
    pub fn next_within(&mut self, time: Duration) -> Option<Result<Option<TypedObject<T>>, Error>> {
        block_within(time, self.0.next())
    }
}

impl<T: DeserializeOwned> Iterator for BlockingTypedWatch<T> {
    type Item = Result<Option<TypedObject<T>>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.0.next())
    }
}

/// [`TypedEntries`] as an iterator.
#[derive(Debug)]
#[must_use = "iterators do nothing unless consumed"]
pub struct BlockingEntries<T, S>(TypedEntries<T, S>);

impl<T> BlockingEntries<T, Scan> {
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

impl<T> BlockingEntries<T, Range> {
    /// As [`Range::position`]. The name differs because `Iterator` has a method `position`.
    #[must_use]
    pub fn last_position(&self) -> Option<RangePosition> {
        self.0.position()
    }
}

impl<T, S> Iterator for BlockingEntries<T, S>
where
    TypedEntries<T, S>: Stream + Unpin,
{
    type Item = <TypedEntries<T, S> as Stream>::Item;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.0.next())
    }
}

/// A [`TypedTransaction`] whose calls block.
#[derive(Debug)]
pub struct BlockingTypedTransaction<'a, T>(TypedTransaction<'a, T>);

impl BlockingTransaction {
    /// As [`Transaction::typed`](crate::Transaction::typed).
    pub fn typed<'a, T>(
        &'a mut self,
        view: &'a BlockingTypedTable<T>,
    ) -> BlockingTypedTransaction<'a, T> {
        BlockingTypedTransaction(self.0.typed(&view.0))
    }
}

impl<T: Serialize + DeserializeOwned> BlockingTypedTransaction<'_, T> {
    /// Waits for [`TypedTransaction::read`].
    pub fn read(&mut self, key: impl AsRef<[u8]>) -> Result<Option<TypedObject<T>>, Error> {
        block_on(self.0.read(key))
    }

    /// Waits for [`TypedTransaction::multi_read`].
    pub fn multi_read(
        &mut self,
        keys: &[impl AsRef<[u8]>],
    ) -> Result<Vec<Option<TypedObject<T>>>, Error> {
        block_on(self.0.multi_read(keys))
    }

    /// Waits for [`TypedTransaction::update`].
    pub fn update(
        &mut self,
        key: impl AsRef<[u8]>,
        change: impl FnOnce(Option<T>) -> Option<T>,
    ) -> Result<bool, Error> {
        block_on(self.0.update(key, change))
    }

    /// As [`TypedTransaction::write`].
    pub fn write(&mut self, key: impl AsRef<[u8]>, value: &T) -> Result<(), Error> {
        self.0.write(key, value)
    }

    /// As [`TypedTransaction::write_for`].
    pub fn write_for(
        &mut self,
        key: impl AsRef<[u8]>,
        value: &T,
        ttl: Duration,
    ) -> Result<(), Error> {
        self.0.write_for(key, value, ttl)
    }

    /// As [`TypedTransaction::put_keeping_ttl`].
    pub fn put_keeping_ttl(&mut self, key: impl AsRef<[u8]>, value: &T) -> Result<(), Error> {
        self.0.put_keeping_ttl(key, value)
    }

    /// As [`TypedTransaction::remove`].
    pub fn remove(&mut self, key: impl AsRef<[u8]>) {
        self.0.remove(key);
    }
}
