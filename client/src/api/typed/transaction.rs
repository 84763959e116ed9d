//! The typed view of a table inside a transaction.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{TypedObject, TypedTable};
use crate::{Error, NewValue, Transaction};

/// The reads and changes of a [`Transaction`] in one [`TypedTable`]. If a write returns an error, the
/// transaction continues without that write.
///
/// If the transaction has read a key through the same view or a clone of it, a write of that key keeps the
/// fields that `T` does not know, as [`TypedTable::update`] does. To replace the whole value, remove the key
/// first.
#[derive(Debug)]
pub struct TypedTransaction<'a, T> {
    transaction: &'a mut Transaction,
    view: &'a TypedTable<T>,
}

impl Transaction {
    /// Reads and changes typed values, as in `tx.typed(&accounts).read("ada")`.
    pub fn typed<'a, T>(&'a mut self, view: &'a TypedTable<T>) -> TypedTransaction<'a, T> {
        TypedTransaction { transaction: self, view }
    }
}

impl<T> TypedTransaction<'_, T> {
    /// As [`Transaction::remove`].
    pub fn remove(&mut self, key: impl AsRef<[u8]>) {
        self.transaction.remove(&self.view.table, key);
    }

    /// Notes that the caller has read a key as a `T`.
    fn mark_decoded(&mut self, key: &[u8]) {
        self.transaction.runner.attempt.mark_decoded(self.view.table.id(), key);
    }
}

impl<T: DeserializeOwned> TypedTransaction<'_, T> {
    /// As [`Transaction::read`].
    pub async fn read(&mut self, key: impl AsRef<[u8]>) -> Result<Option<TypedObject<T>>, Error> {
        let key = key.as_ref();
        let found = self.transaction.read(&self.view.table, key).await?;
        self.mark_decoded(key);
        self.view.decode_found(key, found.as_ref())
    }

    /// As [`Transaction::multi_read`].
    pub async fn multi_read(
        &mut self,
        keys: &[impl AsRef<[u8]>],
    ) -> Result<Vec<Option<TypedObject<T>>>, Error> {
        let found = self.transaction.multi_read(&self.view.table, keys).await?;
        keys.iter().for_each(|key| self.mark_decoded(key.as_ref()));
        self.view.decode_each(keys, &found)
    }
}

impl<T: Serialize> TypedTransaction<'_, T> {
    /// As [`Transaction::write`]. The new object does not expire.
    pub fn write(&mut self, key: impl AsRef<[u8]>, value: &T) -> Result<(), Error> {
        let bytes = self.encode(key.as_ref(), value)?;
        self.transaction.write(&self.view.table, key, bytes);
        Ok(())
    }

    /// As [`Transaction::write_for`].
    pub fn write_for(
        &mut self,
        key: impl AsRef<[u8]>,
        value: &T,
        ttl: Duration,
    ) -> Result<(), Error> {
        let bytes = self.encode(key.as_ref(), value)?;
        self.transaction.write_for(&self.view.table, key, bytes, ttl);
        Ok(())
    }

    /// As [`Transaction::put_keeping_ttl`].
    pub fn put_keeping_ttl(&mut self, key: impl AsRef<[u8]>, value: &T) -> Result<(), Error> {
        let bytes = self.encode(key.as_ref(), value)?;
        self.transaction.put_keeping_ttl(&self.view.table, key, NewValue::Bytes(&bytes));
        Ok(())
    }

    /// Replaces a value with the result of `change`, and keeps its time to live and the fields that `T` does
    /// not know. If `change` returns `None`, nothing changes, and the call returns false.
    ///
    /// # Errors
    /// As [`Self::read`] and [`Self::put_keeping_ttl`]. [`Error::IsACounter`] if `change` returns a value for a
    /// counter, as in [`TypedTable::update`].
    pub async fn update(
        &mut self,
        key: impl AsRef<[u8]>,
        change: impl FnOnce(Option<T>) -> Option<T>,
    ) -> Result<bool, Error>
    where
        T: DeserializeOwned,
    {
        let key = key.as_ref();
        let found = self.transaction.read(&self.view.table, key).await?;
        self.mark_decoded(key);
        let old = self.view.decode_found(key, found.as_ref())?;
        let Some(new) = change(old.map(|old| old.value)) else { return Ok(false) };
        if found.is_some_and(|found| found.is_counter) {
            return Err(Error::IsACounter);
        }
        self.put_keeping_ttl(key, &new).map(|()| true)
    }

    fn encode(&mut self, key: &[u8], value: &T) -> Result<Vec<u8>, Error> {
        let old = self.transaction.runner.attempt.decoded_object(self.view.table.id(), key);
        self.view.encode_over(key, old.as_ref(), value)
    }
}
