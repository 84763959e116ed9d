//! The watch of a prefix, as a stream.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{BoxStream, Stream, StreamExt, unfold};
use ramkeep_rpc::clock;

use super::Table;
use super::watch::WaitingTable;
use crate::error::is_last_item;
use crate::runtime::prefix_interest::PrefixInterest;
use crate::waiting::{WaitingHost, follow_prefix};
use crate::{Change, Error, TableId};

type Changes = BoxStream<'static, Result<Change, Error>>;

/// The changes of the keys with a prefix: a [`Stream`] of `Result<Change, Error>`.
///
/// The first item is [`Change::Reset`]. A reset means that any key may have changed, so discard or reload
/// what you know. After a reset, each write, removal, eviction and expiry is followed by an item for its key,
/// or by another reset. A read that begins after an item sees that change or a later one. An item comes only
/// when its change is in the memory of the backups.
///
/// The changes of one key arrive in order, and several may appear as one item. Changes of different keys
/// arrive in any order, even if one transaction made them. A crash, a move or a restore causes a reset, and
/// so does a reader that falls far behind.
///
/// During an outage, the stream returns [`Error::Timeout`] or [`Error::Unavailable`] within the table's
/// deadline, and again after each further deadline. You can keep reading: when the outage ends, the stream
/// returns a reset. Any other error ends the stream.
///
/// Dropping the watch frees its memory on the masters.
#[must_use = "streams do nothing unless polled"]
pub struct PrefixWatch {
    table: Table,
    changes: Changes,
}

struct PrefixFollower {
    table: Table,
    prefix: Bytes,
    followed: Option<FollowedTable>,
}

/// The table that is followed, until a restore replaces it.
struct FollowedTable {
    id: TableId,
    changes: Changes,
    /// Dropped after `changes`, so that no request follows the release of the feeds.
    _interest: PrefixInterest,
}

impl FollowedTable {
    fn new(table: &Table, prefix: &Bytes) -> Result<Self, Error> {
        let host = WaitingTable::of(table)?;
        let id = host.table();
        let interest = PrefixInterest::new(&table.shards, id, prefix.clone())?;
        Ok(Self { id, changes: follow_prefix(host, prefix.clone()).boxed(), _interest: interest })
    }
}

impl PrefixFollower {
    async fn next(&mut self) -> Result<Change, Error> {
        loop {
            let followed = match &mut self.followed {
                Some(followed) => followed,
                None => self.followed.insert(FollowedTable::new(&self.table, &self.prefix)?),
            };
            match followed.changes.next().await.expect("the changes of a prefix never end") {
                Err(Error::TableNotFound) => {
                    let deadline = clock::now() + self.table.deadline;
                    self.table.shards.follow_restore(followed.id, deadline).await?;
                    self.followed = None;
                }
                change => return change,
            }
        }
    }
}

impl Table {
    /// Watches all keys that begin with `prefix`. The empty prefix watches the whole table. The caller needs
    /// the right to read. The table need not be ordered.
    ///
    /// The watch can take up to the table's deadline to report an outage, and a cache may be stale meanwhile.
    /// So use a short deadline for a cache.
    ///
    /// ```
    /// # use std::{collections::HashMap, time::Duration};
    /// # use ramkeep_client::{Bytes, Change, Error, Table};
    /// # async fn follow(table: Table, mut cache: HashMap<Bytes, Bytes>) -> Result<(), Error> {
    /// let mut changes = table.with_deadline(Duration::from_secs(1)).watch_prefix("price/");
    /// while let Some(change) = changes.next().await {
    ///     match change {
    ///         Ok(Change::Written(key) | Change::Removed(key)) => drop(cache.remove(&key)),
    ///         Ok(_) => cache.clear(),
    ///         Err(error) if error.is_safe_to_repeat() => cache.clear(), // Add nothing until a reset.
    ///         Err(error) => return Err(error),
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> PrefixWatch {
        let prefix = Bytes::copy_from_slice(prefix.as_ref());
        let follower = PrefixFollower { table: self.clone(), prefix, followed: None };
        let changes = unfold(Some(follower), async |follower| {
            let mut follower = follower?;
            let change = follower.next().await;
            let goes_on = !is_last_item(&change);
            Some((change, goes_on.then_some(follower)))
        });
        PrefixWatch { table: self.clone(), changes: changes.fuse().boxed() }
    }
}

impl PrefixWatch {
    /// The next change. Same as `StreamExt::next`, but needs no import.
    ///
    /// # Cancel safety
    /// Cancel safe: the watch keeps its pending requests, so no change is lost.
    pub async fn next(&mut self) -> Option<Result<Change, Error>> {
        self.changes.next().await
    }
}

impl Stream for PrefixWatch {
    type Item = Result<Change, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.changes.poll_next_unpin(cx)
    }
}

impl std::fmt::Debug for PrefixWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PrefixWatch").field("table", &self.table.id()).finish_non_exhaustive()
    }
}
