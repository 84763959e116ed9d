//! Ranges of an ordered table or of an index, as streams.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use ramkeep_wire::TableId;
use ramkeep_wire::data::RangeRequest;
use ramkeep_wire::indexes::{BY_KEY, prefix_end};
use ramkeep_wire::limits::MAX_INDEXED_TEXT;

use super::binding::TableBinding;
use super::{Bounds, IndexBounds, Table};
use crate::encoded::EncodedOperation;
use crate::error::{Error, is_last_item};
use crate::range::counter::RangeCounter;
use crate::range::{RangeOrigin, RangePosition, RangeReader, SortedEntry};
use crate::runtime::call::run_batch;
use crate::types::{Object, Outcome};

type Pages = Pin<Box<dyn Future<Output = Result<Vec<Outcome>, Error>> + Send>>;

/// Objects in order: a [`Stream`] of `Result<(key, Object), Error>`. The table's deadline applies to each
/// page separately.
///
/// After an error that [is safe to repeat](Error::is_safe_to_repeat), such as a timeout, you can keep
/// reading, and the range continues where it failed. Any other error ends the stream. A new range can then
/// begin [after](Range::after) the [position](Range::position) of the failed range.
///
/// A range is not a snapshot. Each object is returned as it was at some moment while the range was read, and
/// includes every change that was acknowledged before the range began. While other clients write:
///
/// - An object that keeps its place in the order during the whole range is returned exactly once.
/// - An object that is created or removed may or may not be returned.
/// - An object whose indexed field changes may be returned at both places, or at neither.
#[must_use = "streams do nothing unless polled"]
pub struct Range {
    table: TableBinding,
    reader: RangeReader,
    ready: std::vec::IntoIter<SortedEntry>,
    /// The two parts of the last object's position.
    last: Option<(Bytes, Bytes)>,
    has_begun: bool,
    /// The error of an invalid setup, which is then the stream's only item.
    refusal: Option<Error>,
    fetching: Option<Pages>,
    /// Whether the range has returned a permanent error.
    has_failed: bool,
}

fn reader_of<Kind, B: IndexBounds<Kind>>(table: TableId, index: &str, bounds: B) -> RangeReader {
    let mut reader = RangeReader::new(table, index, bounds.into_texts());
    reader.wants_only_numbers = B::ARE_NUMBERS;
    reader
}

impl Table {
    /// The objects whose keys are within `bounds`, sorted by the bytes of their keys. The table must be
    /// [ordered](crate::Client::create_ordered_table). Otherwise the stream returns [`Error::NotOrdered`].
    ///
    /// ```
    /// # async fn newest(flights: ramkeep_client::Table) -> Result<(), ramkeep_client::Error> {
    /// let mut page = flights.range("LH400".."LH500").reverse().limit(20);
    /// while let Some(entry) = page.next().await {
    ///     let (key, object) = entry?;
    ///     println!("{key:?} {:?}", object.value);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn range(&self, bounds: impl Bounds) -> Range {
        self.find_range(BY_KEY, bounds)
    }

    /// The objects of an ordered table whose keys begin with `prefix`, in order.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Range {
        let first = prefix.as_ref().to_vec();
        match prefix_end(&first) {
            Some(end) => self.range(first..end),
            None => self.range(first..),
        }
    }

    /// The objects whose field in this index equals `value`, in the order of their keys. Pass a number as
    /// text, such as `"42"`. If the index does not exist, the stream returns [`Error::IndexNotFound`].
    pub fn find(&self, index: &str, value: impl AsRef<[u8]>) -> Range {
        self.find_range(index, value.as_ref()..=value.as_ref())
    }

    /// The objects whose field in this index is within `bounds`, in the order of that field and then
    /// of their keys. See [`Table::create_index`] for how fields compare.
    /// Bounds that are numbers match only numbers.
    pub fn find_range<Kind>(&self, index: &str, bounds: impl IndexBounds<Kind>) -> Range {
        let table = TableBinding::new(self);
        Range {
            reader: reader_of(table.id, index, bounds),
            table,
            refusal: None,
            ready: Vec::new().into_iter(),
            last: None,
            has_begun: false,
            fetching: None,
            has_failed: false,
        }
    }
}

impl Range {
    /// Reverses the order of the range.
    ///
    /// # Panics
    /// If the range was polled.
    pub fn reverse(mut self) -> Self {
        self.reader_mut().request.is_reversed = true;
        self
    }

    /// Returns at most `objects` objects. The masters then send only a few more than that, so a limit also
    /// saves work.
    ///
    /// # Panics
    /// If the range was polled.
    pub fn limit(mut self, objects: u64) -> Self {
        self.reader_mut().left = Some(objects);
        self
    }

    /// Continues after `position`, in the range's direction. If the position comes from [another
    /// range](RangePosition), the stream returns only [`Error::InvalidPosition`].
    ///
    /// # Panics
    /// If the range was polled.
    pub fn after(mut self, position: &RangePosition) -> Self {
        self.refusal = (!position.fits(self.origin())).then_some(Error::InvalidPosition);
        self.table.of_position = position.required_table(self.origin());
        self.last = Some((Bytes::new(), Bytes::copy_from_slice(position.as_bytes())));
        self.reader_mut().request.after = Some(position.as_bytes().to_vec());
        self
    }

    /// The position of the last object that was returned, from which [`Range::after`] goes on.
    #[must_use]
    pub fn position(&self) -> Option<RangePosition> {
        Some(RangePosition::new(
            self.last_sort_key()?,
            self.origin(),
            Some(self.table.table_of_position()),
        ))
    }

    /// The next object, or `None` after the last. Same as `StreamExt::next`, but needs no import.
    ///
    /// # Cancel safety
    /// Cancel safe: the range keeps the pending pages, so no object is skipped.
    pub async fn next(&mut self) -> Option<Result<(Bytes, Object), Error>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Counts the objects that the range has not returned yet. The masters count them without sending them.
    /// The time grows with the count, and the table's deadline applies separately to each step of about a
    /// thousand objects.
    ///
    /// Like the range, a count is not a snapshot. It may miss an object that is created or removed meanwhile.
    /// An object whose indexed field changes may be missed or counted twice.
    ///
    /// ```
    /// # async fn rank(scores: ramkeep_client::Table) -> Result<(), ramkeep_client::Error> {
    /// let ahead = scores.find_range("by_points", 701..).count_objects().await?;
    /// println!("700 points are rank {}", ahead + 1);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Those of the range.
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn count_objects(mut self) -> Result<u64, Error> {
        self.refusal.take().map_or(Ok(()), Err)?;
        let limit =
            self.reader.left.map_or(u64::MAX, |left| left.saturating_add(self.ready.len() as u64));
        let mut counter = self.counter()?;
        while !counter.is_over() && counter.count < limit {
            let answers = self.fetch(counter.operations());
            match answers.await {
                Ok(answers) => counter.take(answers)?,
                Err(error) => {
                    self.rebind(error)?;
                    counter = self.counter()?;
                }
            }
        }
        Ok(counter.count.min(limit))
    }

    fn counter(&self) -> Result<RangeCounter, Error> {
        let range = RangeRequest { after: self.last_sort_key(), ..self.reader.request.clone() };
        let table = self.table.id;
        let state = self.table.handle.shard.lock_own()?;
        Ok(RangeCounter::new(
            table,
            range,
            self.reader.wants_only_numbers,
            state.session.tablets(table),
        ))
    }

    fn last_sort_key(&self) -> Option<Vec<u8>> {
        self.last.as_ref().map(|(prefix, key)| [&prefix[..], key].concat())
    }

    fn origin(&self) -> RangeOrigin {
        RangeOrigin::new(self.table.handle.name(), &self.reader.request)
    }

    fn reader_mut(&mut self) -> &mut RangeReader {
        assert!(!self.has_begun, "a range is set up before it is read");
        &mut self.reader
    }

    fn fetch(&self, all: Vec<EncodedOperation>) -> Pages {
        let shard = self.table.handle.shard.clone();
        let deadline = self.table.handle.deadline;
        Box::pin(self.table.guard(async move {
            let results = run_batch(&shard, all.len(), |at| &all[at], |result| result, deadline);
            results.await.into_iter().collect()
        }))
    }

    /// Handles the error of a fetch. Succeeds if the range begins again, on a restored table.
    fn rebind(&mut self, error: Error) -> Result<(), Error> {
        self.table.rebind(self.explain(error))?;
        self.reader.restart(self.table.id, self.last_sort_key());
        Ok(())
    }

    fn explain(&self, error: Error) -> Error {
        match (error, self.reader.request.index == BY_KEY) {
            (Error::IndexNotFound, true) => Error::NotOrdered,
            (Error::TooLarge, false) => Error::InvalidIndex(format!(
                "a value to find must be shorter than {MAX_INDEXED_TEXT} bytes"
            )),
            (error, _) => error,
        }
    }

    fn poll_entry(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<(Bytes, Object), Error>>> {
        self.table.handle.shard.check_process()?;
        self.has_begun = true;
        if let Some(error) = self.refusal.take() {
            return Poll::Ready(Some(Err(error)));
        }
        loop {
            if let Some(entry) = self.ready.next() {
                self.table.has_returned = true;
                self.last = Some((entry.prefix, entry.key.clone()));
                return Poll::Ready(Some(Ok((entry.key, entry.object))));
            }
            if self.fetching.is_none() && !self.reader.is_over() {
                let operations = self.reader.operations(&self.table.handle.shard.lock().session);
                self.fetching = Some(self.fetch(operations));
            }
            let Some(fetching) = &mut self.fetching else {
                return Poll::Ready(None);
            };
            let pages = ready!(fetching.as_mut().poll(cx));
            self.fetching = None;
            match self.reader.take(pages) {
                Ok(entries) => self.ready = entries.into_iter(),
                Err(error) => self.rebind(error)?,
            }
        }
    }
}

impl Stream for Range {
    type Item = Result<(Bytes, Object), Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_failed {
            return Poll::Ready(None);
        }
        let entry = ready!(self.poll_entry(cx));
        self.has_failed = entry.as_ref().is_some_and(is_last_item);
        Poll::Ready(entry)
    }
}

impl std::fmt::Debug for Range {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Range")
            .field("table", &self.table.id)
            .field("index", &self.reader.request.index)
            .finish_non_exhaustive()
    }
}
