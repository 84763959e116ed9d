//! Reads and writes one value as JSON.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::json_encoder;
use crate::blocking::{BlockingTable, BlockingTransaction};
use crate::{Error, Object, Table, Transaction, Version};

fn encode(value: &(impl Serialize + ?Sized)) -> Result<Vec<u8>, Error> {
    json_encoder::to_vec(value).map_err(|error| Error::Json(error.to_string()))
}

fn decode<T: DeserializeOwned>(object: Option<Object>) -> Result<Option<T>, Error> {
    object.map(|object| object.json()).transpose()
}

impl Object {
    /// The value, read as JSON. A counter reads as a number.
    ///
    /// # Errors
    /// [`Error::Json`].
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        let read = match self.counter() {
            Some(number) => serde_json::from_value(number.into()),
            None => serde_json::from_slice(&self.value),
        };
        read.map_err(|error| Error::Json(error.to_string()))
    }
}

impl Table {
    /// The value of a key, read as JSON; `None` if there is none.
    ///
    /// # Errors
    /// As [`Table::read`], and [`Error::Json`].
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn read_json<T: DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, Error> {
        decode(self.read(key).await?)
    }

    /// Writes a value as JSON.
    ///
    /// # Errors
    /// As [`Table::write`], and [`Error::Json`]. That includes a value that could not be read again: one
    /// with a NaN, an infinity, or more than 127 levels of arrays and objects.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the write may still be applied, at most once.
    pub async fn write_json(
        &self,
        key: impl AsRef<[u8]>,
        value: &(impl Serialize + ?Sized),
    ) -> Result<Version, Error> {
        self.write(key, encode(value)?).await
    }
}

impl Transaction {
    /// The value of a key, read as JSON; `None` if there is none.
    ///
    /// # Errors
    /// As [`Transaction::read`], and [`Error::Json`].
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn read_json<T: DeserializeOwned>(
        &mut self,
        table: &Table,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, Error> {
        decode(self.read(table, key).await?)
    }

    /// Writes a value as JSON.
    ///
    /// # Errors
    /// [`Error::Json`], as for [`Table::write_json`].
    pub fn write_json(
        &mut self,
        table: &Table,
        key: impl AsRef<[u8]>,
        value: &(impl Serialize + ?Sized),
    ) -> Result<(), Error> {
        encode(value).map(|bytes| self.write(table, key, bytes))
    }
}

impl BlockingTable {
    /// Waits for [`Table::read_json`].
    pub fn read_json<T: DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, Error> {
        decode(self.read(key)?)
    }

    /// Waits for [`Table::write_json`].
    pub fn write_json(
        &self,
        key: impl AsRef<[u8]>,
        value: &(impl Serialize + ?Sized),
    ) -> Result<Version, Error> {
        self.write(key, encode(value)?)
    }
}

impl BlockingTransaction {
    /// As [`Transaction::read_json`].
    pub fn read_json<T: DeserializeOwned>(
        &mut self,
        table: &BlockingTable,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, Error> {
        decode(self.read(table, key)?)
    }

    /// As [`Transaction::write_json`].
    pub fn write_json(
        &mut self,
        table: &BlockingTable,
        key: impl AsRef<[u8]>,
        value: &(impl Serialize + ?Sized),
    ) -> Result<(), Error> {
        encode(value).map(|bytes| self.write(table, key, bytes))
    }
}
