//! Watches, scans and ranges of typed values. A value that cannot be decoded is one item with an error, and the
//! stream goes on.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use serde::de::DeserializeOwned;

use super::{TypedObject, TypedTable};
use crate::{Error, KeyWatch, Object, PrefixWatch, Range, RangePosition, Scan, ScanPosition};

/// A [`KeyWatch`] with decoded values. [`Error::Json`] does not end the stream.
#[derive(Debug)]
#[must_use = "streams do nothing unless polled"]
pub struct TypedWatch<T> {
    view: TypedTable<T>,
    key: Vec<u8>,
    watch: KeyWatch,
}

/// A [`Scan`] or a [`Range`] with decoded values. After [`Error::Json`] it goes on with the next object.
#[derive(Debug)]
#[must_use = "streams do nothing unless polled"]
pub struct TypedEntries<T, S> {
    view: TypedTable<T>,
    entries: S,
}

impl<T: DeserializeOwned> TypedTable<T> {
    /// As [`Table::watch`](crate::Table::watch).
    pub fn watch(&self, key: impl AsRef<[u8]>) -> TypedWatch<T> {
        TypedWatch { view: self.clone(), watch: self.table.watch(&key), key: key.as_ref().to_vec() }
    }

    /// As [`Table::watch_prefix`](crate::Table::watch_prefix). Its items have keys, and no values to decode.
    pub fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> PrefixWatch {
        self.table.watch_prefix(prefix)
    }

    /// As [`Table::scan`](crate::Table::scan).
    pub fn scan(&self) -> TypedEntries<T, Scan> {
        TypedEntries { view: self.clone(), entries: self.table.scan() }
    }

    /// Decodes a range, a prefix or a lookup in an index of this table, as in
    /// `users.entries(users.untyped().find("by_city", "Oslo").limit(20))`.
    pub fn entries(&self, range: Range) -> TypedEntries<T, Range> {
        TypedEntries { view: self.clone(), entries: range }
    }
}

impl<T: DeserializeOwned> TypedWatch<T> {
    /// As [`KeyWatch::next`].
    pub async fn next(&mut self) -> Option<Result<Option<TypedObject<T>>, Error>> {
        StreamExt::next(self).await
    }
}

impl<T: DeserializeOwned> Stream for TypedWatch<T> {
    type Item = Result<Option<TypedObject<T>>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let state = ready!(self.watch.poll_next_unpin(cx));
        Poll::Ready(state.map(|state| self.view.decode_found(&self.key, state?.as_ref())))
    }
}

impl<T, S> TypedEntries<T, S> {
    /// As [`Scan::next`].
    pub async fn next(&mut self) -> Option<<Self as Stream>::Item>
    where
        Self: Stream + Unpin,
    {
        StreamExt::next(self).await
    }
}

impl<T> TypedEntries<T, Scan> {
    /// As [`Scan::after`].
    pub fn after(self, position: &ScanPosition) -> Self {
        Self { view: self.view, entries: self.entries.after(position) }
    }

    /// As [`Scan::position`].
    #[must_use]
    pub fn position(&self) -> Option<ScanPosition> {
        self.entries.position()
    }
}

impl<T> TypedEntries<T, Range> {
    /// As [`Range::position`].
    #[must_use]
    pub fn position(&self) -> Option<RangePosition> {
        self.entries.position()
    }
}

impl<T, S> Stream for TypedEntries<T, S>
where
    T: DeserializeOwned,
    S: Stream<Item = Result<(Bytes, Object), Error>> + Unpin,
{
    type Item = Result<(Bytes, TypedObject<T>), Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let entry = ready!(self.entries.poll_next_unpin(cx)?);
        Poll::Ready(
            entry.map(|(key, object)| self.view.decode(&key, &object).map(|typed| (key, typed))),
        )
    }
}
