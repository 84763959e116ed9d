//! The typed view of a table.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::json::{decode, encode, error_at};
use super::merge::{Decoder, keep_unknown};
use crate::{Error, NewObject, NewValue, Object, Reject, Table, Version};

/// An [`Object`] whose value is decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TypedObject<T> {
    /// The value.
    pub value: T,
    /// The object's version, as [`Reject::unless_version`] takes it.
    pub version: Version,
    /// The time that the object had left when the server read it; `None`: it does not expire.
    pub ttl: Option<Duration>,
}

/// A view of a table whose values are the JSON of a `T`. Cheap to clone.
///
/// Each method has the same effect, errors and cancel safety as the method of [`Table`] that it links to. A
/// method also fails with [`Error::Json`] if a value cannot be encoded or decoded. That error names the table
/// and the key.
///
/// JSON has only one `null`, so `Some(None)` reads back as `None`. A write fails if the value contains a NaN
/// or an infinity, or is nested more than 127 levels deep.
pub struct TypedTable<T> {
    pub(super) table: Table,
    /// Set when the view or one of its clones first decodes a value. A transaction's write needs it to keep the
    /// unknown fields of a value that was read, but must not demand that `T` can be decoded.
    decoder: Arc<OnceLock<Decoder<T>>>,
}

impl<T> Clone for TypedTable<T> {
    fn clone(&self) -> Self {
        Self { table: self.table.clone(), decoder: self.decoder.clone() }
    }
}

impl<T> std::fmt::Debug for TypedTable<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TypedTable").field(&self.table).finish()
    }
}

impl Table {
    /// A view that reads and writes values of the type `T`.
    #[must_use]
    pub fn typed<T>(&self) -> TypedTable<T> {
        TypedTable { table: self.clone(), decoder: Arc::default() }
    }
}

impl<T> TypedTable<T> {
    /// The underlying table, for operations that involve no value, such as setting a time to live or creating
    /// an index.
    #[must_use]
    pub fn untyped(&self) -> &Table {
        &self.table
    }

    /// As [`Table::remove`].
    pub async fn remove(&self, key: impl AsRef<[u8]>) -> Result<Option<Version>, Error> {
        self.table.remove(key).await
    }
}

impl<T: DeserializeOwned> TypedTable<T> {
    /// As [`Table::read`].
    pub async fn read(&self, key: impl AsRef<[u8]>) -> Result<Option<TypedObject<T>>, Error> {
        let key = key.as_ref();
        self.decode_found(key, self.table.read(key).await?.as_ref())
    }

    /// As [`Table::touch`]. The time to live is set even if the value cannot be decoded.
    pub async fn touch(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Option<TypedObject<T>>, Error> {
        let key = key.as_ref();
        self.decode_found(key, self.table.touch(key, ttl).await?.as_ref())
    }

    /// As [`Table::multi_read`].
    pub async fn multi_read(
        &self,
        keys: &[impl AsRef<[u8]>],
    ) -> Result<Vec<Option<TypedObject<T>>>, Error> {
        self.decode_each(keys, &self.table.multi_read(keys).await?)
    }

    pub(super) fn decode(&self, key: &[u8], object: &Object) -> Result<TypedObject<T>, Error> {
        self.decoder.get_or_init(|| |bytes| serde_json::from_slice(bytes));
        let value = decode(self.table.name(), key, object)?;
        Ok(TypedObject { value, version: object.version, ttl: object.ttl })
    }

    pub(super) fn decode_found(
        &self,
        key: &[u8],
        found: Option<&Object>,
    ) -> Result<Option<TypedObject<T>>, Error> {
        found.map(|object| self.decode(key, object)).transpose()
    }

    pub(super) fn decode_each(
        &self,
        keys: &[impl AsRef<[u8]>],
        found: &[Option<Object>],
    ) -> Result<Vec<Option<TypedObject<T>>>, Error> {
        keys.iter()
            .zip(found)
            .map(|(key, found)| self.decode_found(key.as_ref(), found.as_ref()))
            .collect()
    }
}

impl<T: Serialize> TypedTable<T> {
    /// As [`Table::write`]. The new object does not expire.
    pub async fn write(&self, key: impl AsRef<[u8]>, value: &T) -> Result<Version, Error> {
        self.put(key, value, None, Reject::never()).await
    }

    /// As [`Table::write_for`].
    pub async fn write_for(
        &self,
        key: impl AsRef<[u8]>,
        value: &T,
        ttl: Duration,
    ) -> Result<Version, Error> {
        self.put(key, value, Some(ttl), Reject::never()).await
    }

    /// As [`Table::put`]: sets the value and the time to live, unless `reject` applies.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: &T,
        ttl: Option<Duration>,
        reject: Reject,
    ) -> Result<Version, Error> {
        let bytes = self.encode(key.as_ref(), value)?;
        self.table.put(key, NewObject { value: NewValue::Bytes(&bytes), ttl }, reject).await
    }

    /// As [`Table::put_keeping_ttl`].
    pub async fn put_keeping_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: &T,
        reject: Reject,
    ) -> Result<Version, Error> {
        let bytes = self.encode(key.as_ref(), value)?;
        self.table.put_keeping_ttl(key, NewValue::Bytes(&bytes), reject).await
    }

    /// As [`Table::update`]. The object keeps its time to live. If the stored value cannot be decoded, the
    /// call fails and changes nothing.
    ///
    /// The update keeps the stored fields that `T` does not know, at any depth, and the exact text of the values
    /// that `change` leaves alone. An unknown field goes only with the object that contains it. To replace the
    /// whole value, use [`Self::write`] or [`Self::put`].
    ///
    /// In an array, an element keeps its unknown fields if it is unchanged, or has kept a field that tells it
    /// from the other elements, such as an id. It also keeps them if it has kept its place, unless all of its
    /// several fields have changed. Any other element counts as new.
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<T>) -> Option<T>,
    ) -> Result<Option<Version>, Error>
    where
        T: DeserializeOwned,
    {
        let key = key.as_ref();
        let mut change_bytes = |old: Option<&Object>| {
            let value = self.decode_found(key, old)?.map(|old| old.value);
            change(value).map(|new| self.encode_over(key, old, &new)).transpose()
        };
        let mut failure = None;
        let updating = self
            .table
            .update(key, |old| change_bytes(old).map_err(|error| failure = Some(error)).ok()?);
        let updated = updating.await;
        failure.map_or(updated, Err)
    }

    pub(super) fn encode(&self, key: &[u8], value: &T) -> Result<Vec<u8>, Error> {
        encode(self.table.name(), key, value)
    }

    /// Encodes a value with the unknown fields of `old`, which this view has decoded.
    pub(super) fn encode_over(
        &self,
        key: &[u8],
        old: Option<&Object>,
        value: &T,
    ) -> Result<Vec<u8>, Error> {
        let new = self.encode(key, value)?;
        match old.filter(|old| !old.is_counter).zip(self.decoder.get()) {
            Some((old, decoder)) => keep_unknown(&old.value, new, *decoder)
                .map_err(|cause| error_at(self.table.name(), key, &cause)),
            None => Ok(new),
        }
    }
}
