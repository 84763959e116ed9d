//! Enumerating a table, with several pages in flight.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_core::Stream;
use ramkeep_rpc::clock;
use ramkeep_wire::Micros;

use super::Table;
use super::binding::TableBinding;
use crate::error::{Error, is_last_item};
use crate::position::ScanPosition;
use crate::range::lanes::{PageRequest, ScanLanes};
use crate::runtime::call::run_single;
use crate::runtime::shard::Shard;
use crate::types::{Object, Operation, Outcome, Page};

/// A failed page is retried without an error if the caller has meanwhile spent more than
/// `1 / CONSUMER_TIME_DIVISOR` of the deadline on earlier objects. The caller may have blocked the thread
/// that receives the page, and so caused the timeout itself.
const CONSUMER_TIME_DIVISOR: u32 = 8;

type NextPage = Pin<Box<dyn Future<Output = Result<Page, Error>> + Send>>;

/// All objects of a table: a [`Stream`] of `Result<(key, Object), Error>`.
///
/// After an error that [is safe to repeat](Error::is_safe_to_repeat), such as a timeout, you can keep
/// reading, and the scan continues where it failed. Any other error ends the stream. A new scan can then
/// begin [after](Scan::after) the [position](Scan::position) of the failed scan.
///
/// The table's deadline applies to each page separately. The scan reads up to 32 pages ahead.
#[must_use = "streams do nothing unless polled"]
pub struct Scan {
    table: TableBinding,
    /// The part of the table that remained before the page of the last returned object. At first, the scan's
    /// starting position.
    left: ScanPosition,
    /// The key of that object.
    last_key: Option<Bytes>,
    ready: VecDeque<(Bytes, Object)>,
    /// When the caller got the first object of `ready`.
    ready_since: Option<Micros>,
    /// The times between which a master read the objects of `ready`.
    pub(crate) read_between: Range<Instant>,
    lanes: ScanLanes,
    /// The requested pages, oldest first.
    pages: Vec<PageInFlight>,
    /// Whether the scan has returned a permanent error.
    has_failed: bool,
}

struct PageInFlight {
    request: PageRequest,
    call: NextPage,
    /// Set when `call` has ended.
    result: Option<Result<Page, Error>>,
    /// From the request to the end of `call`, once it has ended.
    pending_between: Range<Instant>,
    /// The time that the caller has spent on earlier objects since the request.
    consumer_time: Duration,
}

impl Table {
    /// All objects, in no particular order. An object that exists during the whole scan is returned
    /// once. An object that is written or removed meanwhile may or may not be returned.
    pub fn scan(&self) -> Scan {
        self.scan_from(ScanPosition::default())
    }

    /// A partial scan that starts at a position derived from `key`. It returns half of the objects
    /// on average.
    pub fn sample(&self, key: impl AsRef<[u8]>) -> Scan {
        let hash = self.shards.hasher().hash(self.id(), key.as_ref());
        self.scan_from(ScanPosition::sample(hash, hash.spot()))
    }

    fn scan_from(&self, from: ScanPosition) -> Scan {
        let table = TableBinding::new(self);
        Scan {
            table,
            left: from.clone(),
            last_key: None,
            ready: VecDeque::new(),
            ready_since: None,
            read_between: Instant::now()..Instant::now(),
            lanes: ScanLanes::new(from),
            pages: Vec::new(),
            has_failed: false,
        }
    }
}

impl Scan {
    /// Continues an earlier scan from its `position`, with the objects that it had not returned yet. If the
    /// position comes from another table, the stream returns only [`Error::InvalidPosition`].
    ///
    /// # Panics
    /// If the scan was polled.
    pub fn after(mut self, position: &ScanPosition) -> Self {
        assert!(
            self.pages.is_empty() && self.last_key.is_none(),
            "a scan is set up before it is read"
        );
        self.table.of_position = position.table;
        self.left = position.clone();
        self.lanes = ScanLanes::new(position.clone());
        self
    }

    /// The position after the last object that was returned, from which [`Scan::after`] goes on.
    #[must_use]
    pub fn position(&self) -> Option<ScanPosition> {
        let mut position = self.left.clone();
        if let Some(key) = &self.last_key {
            position.pass(self.table.handle.shards.hasher().hash(self.table.id, key), key.clone());
            position.table = Some(self.table.id);
        }
        position.table.is_some().then_some(position)
    }

    /// The next object, or `None` after the last. Same as `StreamExt::next`, but needs no import.
    ///
    /// # Cancel safety
    /// Cancel safe: the scan keeps the pending pages, so no object is skipped.
    pub async fn next(&mut self) -> Option<Result<(Bytes, Object), Error>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Moves the objects of the oldest received page to `ready`, if there is such a page.
    fn take_page(&mut self, now: Micros) -> Result<(), Error> {
        if let Some(since) = self.ready_since.take() {
            self.pages.iter_mut().for_each(|page| page.consumer_time += now.since(since));
        }
        let ended = self.pages.extract_if(.., |page| page.result.is_some()).next();
        let Some(PageInFlight {
            request,
            result: Some(result),
            pending_between,
            consumer_time,
            ..
        }) = ended
        else {
            return Ok(());
        };
        match result {
            Ok(mut page) => {
                if !page.objects.is_empty() {
                    let in_flight = self.pages.iter().map(|page| page.request.position());
                    let lanes = self.lanes.idle_positions().chain(in_flight);
                    self.left = request.position().before_page(page.next.as_ref(), lanes);
                }
                self.lanes.handle_page(now, request, &mut page);
                self.ready_since = (!page.objects.is_empty()).then_some(now);
                self.read_between = pending_between;
                self.ready.extend(page.objects);
            }
            Err(_) if consumer_time > self.table.handle.deadline / CONSUMER_TIME_DIVISOR => {
                self.lanes.handle_failed(request);
            }
            Err(error) => {
                // The other pages would repeat the error.
                for page in self.pages.drain(..) {
                    self.lanes.handle_failed(page.request);
                }
                self.lanes.handle_failed(request);
                self.table.rebind(error)?;
                self.lanes = ScanLanes::new(self.left.clone());
            }
        }
        Ok(())
    }

    /// Asks for the pages that the window has room for, and polls all.
    fn poll_pages(&mut self, now: Micros, cx: &mut Context<'_>) {
        let before = self.pages.len();
        while let Some(request) = self.lanes.poll_request(now) {
            let call = self.fetch(request.position().clone());
            self.pages.push(PageInFlight {
                request,
                call,
                result: None,
                pending_between: Instant::now()..Instant::now(),
                consumer_time: Duration::ZERO,
            });
        }
        for page in self.pages.iter_mut().filter(|page| page.result.is_none()) {
            if let Poll::Ready(result) = page.call.as_mut().poll(cx) {
                page.result = Some(result);
                page.pending_between.end = Instant::now();
            }
        }
        // Send the new requests now. The caller may use all received objects without yielding, and the driver
        // would not run until then.
        if self.pages.len() > before && !self.ready.is_empty() {
            let shard = &self.table.handle.shard;
            let mut state = shard.lock();
            shard.flush(&mut state, clock::now());
            Shard::release(state);
        }
    }

    fn fetch(&self, from: ScanPosition) -> NextPage {
        let shard = self.table.handle.shard.clone();
        let table = self.table.id;
        let deadline = self.table.handle.deadline;
        Box::pin(self.table.guard(async move {
            let operation = Operation::Scan { table, from: &from };
            match run_single(&shard, operation.into(), deadline).await? {
                Outcome::Page(page) => Ok(*page),
                _ => Err(Error::unexpected("a page of a scan")),
            }
        }))
    }

    fn poll_entry(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<(Bytes, Object), Error>>> {
        self.table.handle.shard.check_process()?;
        loop {
            if let Some(object) = self.ready.pop_front() {
                self.table.has_returned = true;
                self.last_key = Some(object.0.clone());
                return Poll::Ready(Some(Ok(object)));
            }
            let now = clock::now();
            self.take_page(now)?;
            self.poll_pages(now, cx);
            if self.ready.is_empty() && self.pages.iter().all(|page| page.result.is_none()) {
                return if self.pages.is_empty() { Poll::Ready(None) } else { Poll::Pending };
            }
        }
    }
}

impl Stream for Scan {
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

impl std::fmt::Debug for Scan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scan")
            .field("table", &self.table.id)
            .field("lanes", &self.lanes)
            .finish_non_exhaustive()
    }
}
