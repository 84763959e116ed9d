//! The watch of a key, as a stream.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use ramkeep_rpc::clock;
use ramkeep_wire::Micros;

use super::Table;
use crate::error::is_last_item;
use crate::runtime::call::run_single;
use crate::runtime::shards::Shards;
use crate::waiting::{KeyFollower, WaitingHost};
use crate::{AnyOperation, Error, Object, Outcome, TableId};

type KeyState = Result<Option<Object>, Error>;
type NextState = Pin<Box<dyn Future<Output = (KeyFollower, Option<KeyState>)> + Send>>;

/// A table on a shard that may run waits.
#[derive(Clone)]
pub(super) struct WaitingTable {
    /// It has one shard.
    shards: Arc<Shards>,
    id: TableId,
    deadline: Duration,
}

impl WaitingTable {
    pub(super) fn of(table: &Table) -> Result<Self, Error> {
        Ok(Self { shards: table.shards.for_waits()?, id: table.id(), deadline: table.deadline })
    }
}

impl WaitingHost for WaitingTable {
    fn table(&self) -> TableId {
        self.id
    }

    fn now(&self) -> Micros {
        clock::now()
    }

    fn operation_timeout(&self) -> Duration {
        self.deadline
    }

    async fn run(&self, operation: AnyOperation<'_>, deadline: Micros) -> Result<Outcome, Error> {
        run_single(&self.shards.all[0], operation, deadline.since(clock::now())).await
    }
}

/// The states of a key: a [`Stream`] of `Result<Option<Object>, Error>`. The first item is the current state.
/// Each further item is the latest state after a change. Changes in quick succession may appear as one item.
///
/// During an outage, the stream returns [`Error::Timeout`] or [`Error::Unavailable`] about once per deadline
/// of the table. You can keep reading: when the outage ends, the stream returns the key's state, even if that
/// has not changed. Any other error ends the stream.
#[must_use = "streams do nothing unless polled"]
pub struct KeyWatch {
    table: Table,
    /// `None` after the last item.
    follower: Option<KeyFollower>,
    waiting: Option<NextState>,
    skips_renewals: bool,
    /// The last value that was returned, if it skips renewals.
    value: Option<Bytes>,
}

impl Table {
    /// Watches a key for writes, removals, expiry and eviction. The caller needs the right to read.
    ///
    /// ```
    /// # async fn follow(table: ramkeep_client::Table) -> Result<(), ramkeep_client::Error> {
    /// let mut changes = table.watch("config");
    /// while let Some(state) = changes.next().await {
    ///     match state {
    ///         Ok(object) => println!("fresh: {object:?}"),
    ///         Err(error) if error.is_safe_to_repeat() => println!("stale: {error}"),
    ///         Err(error) => return Err(error),
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn watch(&self, key: impl AsRef<[u8]>) -> KeyWatch {
        let follower = Some(KeyFollower::new(Bytes::copy_from_slice(key.as_ref())));
        KeyWatch {
            table: self.clone(),
            follower,
            waiting: None,
            skips_renewals: false,
            value: None,
        }
    }

    /// A watch that skips the changes which keep the value, such as the renewals of a lock.
    pub(super) fn watch_value(&self, key: &[u8]) -> KeyWatch {
        KeyWatch { skips_renewals: true, ..self.watch(key) }
    }
}

impl KeyWatch {
    /// The next state. Same as `StreamExt::next`, but needs no import.
    ///
    /// # Cancel safety
    /// Cancel safe: the watch keeps its pending request, so no state is lost.
    pub async fn next(&mut self) -> Option<Result<Option<Object>, Error>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

/// Waits for the next state of a key, in the table or in the one that replaces it.
async fn next_state(
    follower: &mut KeyFollower,
    table: &Table,
) -> Result<Option<Option<Object>>, Error> {
    loop {
        let host = WaitingTable::of(table)?;
        match follower.next(&host, Micros::NEVER).await {
            Err(Error::TableNotFound) => {
                table.shards.follow_restore(host.id, clock::now() + table.deadline).await?;
            }
            state => return state,
        }
    }
}

impl Stream for KeyWatch {
    type Item = Result<Option<Object>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(mut follower) = self.follower.take() {
                let table = self.table.clone();
                self.waiting = Some(Box::pin(async move {
                    let state = next_state(&mut follower, &table).await;
                    (follower, state.transpose())
                }));
            }
            let Some(waiting) = &mut self.waiting else {
                return Poll::Ready(None);
            };
            let (mut follower, state) = ready!(waiting.as_mut().poll(cx));
            let is_last = state.as_ref().is_some_and(is_last_item);
            if let Some(Err(_)) = state {
                // The next item tells the caller that the outage is over, so it must come even
                // without a change.
                follower.forget();
                self.value = None;
            }
            self.waiting = None;
            self.follower = (!is_last).then_some(follower);
            if let Some(Ok(object)) = state.as_ref().filter(|_| self.skips_renewals) {
                let value = object.as_ref().map(|object| object.value.clone());
                if std::mem::replace(&mut self.value, value) == self.value && object.is_some() {
                    continue;
                }
            }
            return Poll::Ready(state);
        }
    }
}

impl std::fmt::Debug for KeyWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyWatch").field("table", &self.table.id()).finish_non_exhaustive()
    }
}
