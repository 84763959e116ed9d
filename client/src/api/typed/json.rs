//! Reads and writes one value as JSON.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::json_encoder;
use crate::blocking::{BlockingTable, BlockingTransaction};
use crate::{Error, Object, Table, Transaction, Version};

/// An error shows at most this many bytes of a key.
const MAX_SHOWN_KEY: usize = 100;

pub(super) fn error_at(table: &str, key: &[u8], cause: &serde_json::Error) -> Error {
    let shown = String::from_utf8_lossy(&key[..key.len().min(MAX_SHOWN_KEY)]);
    let more = if key.len() > MAX_SHOWN_KEY { "..." } else { "" };
    Error::Json(format!("{cause} (table \"{table}\", key \"{}{more}\")", shown.escape_debug()))
}

pub(super) fn encode(
    table: &str,
    key: &[u8],
    value: &(impl Serialize + ?Sized),
) -> Result<Vec<u8>, Error> {
    json_encoder::to_vec(value).map_err(|cause| error_at(table, key, &cause))
}

pub(super) fn decode<T: DeserializeOwned>(
    table: &str,
    key: &[u8],
    object: &Object,
) -> Result<T, Error> {
    parse(object).map_err(|cause| error_at(table, key, &cause))
}

fn decode_found<T: DeserializeOwned>(
    table: &str,
    key: &[u8],
    found: Option<Object>,
) -> Result<Option<T>, Error> {
    found.map(|object| decode(table, key, &object)).transpose()
}

fn parse<T: DeserializeOwned>(object: &Object) -> serde_json::Result<T> {
    match object.counter() {
        Some(number) => serde_json::from_value(number.into()),
        None => serde_json::from_slice(&object.value),
    }
}

impl Object {
    /// The value, read as JSON. A counter reads as a number.
    ///
    /// # Errors
    /// [`Error::Json`].
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        parse(self).map_err(|error| Error::Json(error.to_string()))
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
        let found = self.read(key.as_ref()).await?;
        decode_found(self.name(), key.as_ref(), found)
    }

    /// Writes a value as JSON, without a time to live. [`Table::typed`] offers more.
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
        let bytes = encode(self.name(), key.as_ref(), value)?;
        self.write(key, bytes).await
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
        let found = self.read(table, key.as_ref()).await?;
        decode_found(table.name(), key.as_ref(), found)
    }

    /// Writes a value as JSON, without a time to live. [`Table::typed`] offers more.
    ///
    /// # Errors
    /// [`Error::Json`], as for [`Table::write_json`].
    pub fn write_json(
        &mut self,
        table: &Table,
        key: impl AsRef<[u8]>,
        value: &(impl Serialize + ?Sized),
    ) -> Result<(), Error> {
        encode(table.name(), key.as_ref(), value).map(|bytes| self.write(table, key, bytes))
    }
}

impl BlockingTable {
    /// Waits for [`Table::read_json`].
    pub fn read_json<T: DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, Error> {
        let found = self.read(key.as_ref())?;
        decode_found(self.name(), key.as_ref(), found)
    }

    /// Waits for [`Table::write_json`].
    pub fn write_json(
        &self,
        key: impl AsRef<[u8]>,
        value: &(impl Serialize + ?Sized),
    ) -> Result<Version, Error> {
        let bytes = encode(self.name(), key.as_ref(), value)?;
        self.write(key, bytes)
    }
}

impl BlockingTransaction {
    /// As [`Transaction::read_json`].
    pub fn read_json<T: DeserializeOwned>(
        &mut self,
        table: &BlockingTable,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, Error> {
        let found = self.read(table, key.as_ref())?;
        decode_found(table.name(), key.as_ref(), found)
    }

    /// As [`Transaction::write_json`].
    pub fn write_json(
        &mut self,
        table: &BlockingTable,
        key: impl AsRef<[u8]>,
        value: &(impl Serialize + ?Sized),
    ) -> Result<(), Error> {
        encode(table.name(), key.as_ref(), value).map(|bytes| self.write(table, key, bytes))
    }
}

#[cfg(test)]
#[test]
fn an_error_prints_only_the_start_of_its_key() {
    let error = encode("t", br#"session:", key "7f3a"#, &f64::NAN).expect_err("JSON has no NaN");
    assert!(error.to_string().ends_with(r#"(table "t", key "session:...")"#), "{error}");
    assert!(matches!(error, Error::Json(field) if field.contains("7f3a")));
}
