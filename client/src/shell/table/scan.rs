//! Enumerating a table, page by page.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use ramkeep_wire::TableId;

use super::Table;
use crate::error::Error;
use crate::position::ScanPosition;
use crate::shell::call::{run_single, unexpected};
use crate::shell::shards::Shards;
use crate::types::{Object, Operation, Outcome, Page};

type NextPage = Pin<Box<dyn Future<Output = Result<Page, Error>> + Send>>;

/// All objects of a table: a [`Stream`] of `Result<(key, Object), Error>`. After an error it goes
/// on where it failed.
///
/// The table's deadline applies to each page separately.
#[must_use = "streams do nothing unless polled"]
pub struct Scan {
    shards: Arc<Shards>,
    table: TableId,
    deadline: Duration,
    ready: VecDeque<(Bytes, Object)>,
    /// Where the next page begins; none after the last.
    next: Option<ScanPosition>,
    fetching: Option<NextPage>,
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
        let hash = self.shards.hasher().hash(self.id, key.as_ref());
        self.scan_from(ScanPosition::sample(hash, hash.spot()))
    }

    fn scan_from(&self, from: ScanPosition) -> Scan {
        Scan {
            shards: self.shards.clone(),
            table: self.id,
            deadline: self.deadline,
            ready: VecDeque::new(),
            next: Some(from),
            fetching: None,
        }
    }
}

impl Scan {
    /// The next object, `None` after the last. As the stream's `next`, without an extension trait.
    ///
    /// # Cancel safety
    /// Cancel safe: the scan keeps the pending page, so no object is skipped.
    pub async fn next(&mut self) -> Option<Result<(Bytes, Object), Error>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    fn fetch(&self, from: ScanPosition) -> NextPage {
        let shard = self.shards.next();
        let table = self.table;
        let deadline = self.deadline;
        Box::pin(async move {
            let operation = Operation::Scan { table, from: &from };
            match run_single(&shard, operation.into(), deadline).await? {
                Outcome::Page(page) => Ok(*page),
                other => Err(unexpected(&other)),
            }
        })
    }
}

impl Stream for Scan {
    type Item = Result<(Bytes, Object), Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.shards.all[0].check_process()?;
        loop {
            if let Some(object) = self.ready.pop_front() {
                return Poll::Ready(Some(Ok(object)));
            }
            if self.fetching.is_none() {
                self.fetching = self.next.clone().map(|from| self.fetch(from));
            }
            let Some(fetching) = &mut self.fetching else {
                return Poll::Ready(None);
            };
            let page = ready!(fetching.as_mut().poll(cx));
            self.fetching = None;
            let page = page?;
            self.ready.extend(page.objects);
            self.next = page.next;
        }
    }
}

impl std::fmt::Debug for Scan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scan")
            .field("table", &self.table)
            .field("next", &self.next)
            .finish_non_exhaustive()
    }
}
