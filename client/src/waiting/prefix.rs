//! Follows the changes of all keys with a prefix.
//!
//! Each master of the table has a *feed* of its own changes. The follower opens all feeds, gives a
//! [`Change::Reset`], and then keeps two requests under way for each:
//!
//! ```text
//!  wait     answered with the next changes, or with an empty page within 10 s
//!  probe    sent after half of the deadline, and answered at once
//! ```
//!
//! A wait cannot tell a quiet master from a lost one in time. So it is the probe that reports an outage.
//!
//! # Invariants
//! 1. The feeds cover all hashes when a reset is given, and are all opened anew when one is lost
//!    (rule `every-change-or-reset`).
//! 2. A page is asked for only when the caller has taken all earlier changes, so memory is bounded.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, Stream, StreamExt, unfold};
use ramkeep_wire::data::{
    ChangesRequest, FeedChange, FeedCursor, FollowAnswer, FollowRequest, HashRanges, Op,
};
use ramkeep_wire::limits::{FEED_PAGE, MAX_KEY, MAX_WAIT_TIME};
use ramkeep_wire::{KeyHash, Micros, postcards};

use super::WaitingHost;
use crate::encoded::EncodedOperation;
use crate::{AnyOperation, Error};

/// The pause after a page that is not full. Without it, each write of a busy prefix would cost a request.
const BATCHING_PAUSE: Duration = Duration::from_millis(1);

/// An item of a watch of a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// The key has got a new object, or a new time to live.
    Written(Bytes),
    /// The key's object was removed or evicted, or has expired.
    Removed(Bytes),
    /// Any key may have changed. Read again what you need; all later changes will be reported.
    Reset,
}

/// One master's feed, and how far it was read.
#[derive(Clone, Copy, Debug)]
struct OpenFeed {
    /// A hash that the master owned when the feed was opened. It routes the requests.
    hash: KeyHash,
    cursor: FeedCursor,
}

/// A request that the follower repeats for as long as its feed lasts.
#[derive(Clone, Copy, Debug)]
enum FeedRequest {
    Wait { feed: OpenFeed, pause: Duration },
    Probe(OpenFeed),
}

/// The result of a [`FeedRequest`].
enum FeedNews {
    /// These changes have come, and this request is next.
    Changes(Bytes, FeedRequest),
    /// The master has forgotten changes, or another master has the keys.
    Lost,
}

/// A prefix in a table.
#[derive(Clone)]
struct WatchedPrefix<H> {
    host: H,
    prefix: Bytes,
}

fn malformed() -> Error {
    Error::Protocol("a malformed answer about the changes of a prefix".to_owned())
}

impl<H: WaitingHost> WatchedPrefix<H> {
    /// Opens the feeds of all masters, one after the other.
    async fn open_feeds(&self) -> Result<Vec<OpenFeed>, Error> {
        if self.prefix.len() > MAX_KEY {
            return Err(Error::TooLarge);
        }
        let deadline = self.host.now() + self.host.operation_timeout();
        let mut feeds = Vec::<OpenFeed>::new();
        let mut hashes = vec![(KeyHash(0), KeyHash(u64::MAX))];
        while let Some(&(hash, _)) = hashes.first() {
            let FollowAnswer { cursor, others } =
                self.follow(hashes, Duration::ZERO, deadline).await?;
            if others.first().is_some_and(|(next, _)| *next <= hash) {
                return Err(malformed());
            }
            // A range may have moved to a master that has answered already.
            if !feeds.iter().any(|feed| feed.cursor.is_in_feed_of(&cursor)) {
                feeds.push(OpenFeed { hash, cursor });
            }
            hashes = others;
        }
        Ok(feeds)
    }

    async fn follow(
        &self,
        hashes: HashRanges,
        pause: Duration,
        deadline: Micros,
    ) -> Result<FollowAnswer, Error> {
        let (first, _) = hashes[0];
        let value = postcards::encode(&FollowRequest { prefix: self.prefix.to_vec(), hashes });
        let operation = &EncodedOperation::at_hash(Op::Follow, self.host.table(), first, value);
        match self.host.run(AnyOperation::Later { operation, pause }, deadline).await {
            Err(Error::OutOfMemory) => Err(Error::LimitReached(
                "this client has its share of a master's memory for watched prefixes; watch fewer and \
                 shorter ones"
                    .to_owned(),
            )),
            outcome => {
                let answer = outcome?.into_object()?.ok_or_else(malformed)?;
                postcards::decode(&answer.value).map_err(|_| malformed())
            }
        }
    }

    async fn run(self, request: FeedRequest) -> Result<FeedNews, Error> {
        let timeout = self.host.operation_timeout();
        let deadline = self.host.now() + timeout;
        match request {
            FeedRequest::Wait { feed, pause } => {
                self.wait(feed, pause, deadline + MAX_WAIT_TIME).await
            }
            FeedRequest::Probe(OpenFeed { hash, cursor }) => {
                let answer = self.follow(vec![(hash, hash)], timeout / 2, deadline).await?;
                let is_same = answer.cursor.is_in_feed_of(&cursor);
                Ok(if is_same { FeedNews::Changes(Bytes::new(), request) } else { FeedNews::Lost })
            }
        }
    }

    async fn wait(
        &self,
        mut feed: OpenFeed,
        pause: Duration,
        deadline: Micros,
    ) -> Result<FeedNews, Error> {
        let value = postcards::encode(&ChangesRequest {
            prefix: self.prefix.to_vec(),
            cursor: feed.cursor,
        });
        let operation =
            &EncodedOperation::at_hash(Op::Changes, self.host.table(), feed.hash, value);
        let outcome = self.host.run(AnyOperation::Later { operation, pause }, deadline).await?;
        let Some(page) = outcome.into_object()?.map(|answer| answer.value) else {
            return Ok(FeedNews::Lost);
        };
        if FeedChange::all(&page).map(|change| change.encoded_len()).sum::<usize>() != page.len() {
            return Err(malformed());
        }
        feed.cursor.offset = feed.cursor.offset.saturating_add(page.len() as u64);
        let pause =
            if (1..FEED_PAGE).contains(&page.len()) { BATCHING_PAUSE } else { Duration::ZERO };
        Ok(FeedNews::Changes(page, FeedRequest::Wait { feed, pause }))
    }
}

/// A cache keeps the keys, so each has its own bytes. A slice would keep its whole page alive.
fn change_of(change: FeedChange<'_>) -> Change {
    let key = Bytes::copy_from_slice(change.key);
    if change.is_removed { Change::Removed(key) } else { Change::Written(key) }
}

/// The changes of the keys that begin with `prefix`. The stream never ends. Its first item, and the first
/// after an error, is a [`Change::Reset`] or another error.
pub fn follow_prefix<H: WaitingHost + Clone>(
    host: H,
    prefix: Bytes,
) -> impl Stream<Item = Result<Change, Error>> {
    let start = (WatchedPrefix { host, prefix }, FuturesUnordered::new(), VecDeque::new());
    unfold(start, |(watched, mut requests, mut changes)| async move {
        let item = loop {
            if let Some(change) = changes.pop_front() {
                break Ok(change);
            }
            match requests.next().await {
                Some(Ok(FeedNews::Changes(page, next))) => {
                    changes.extend(FeedChange::all(&page).map(change_of));
                    requests.push(watched.clone().run(next));
                }
                Some(Ok(FeedNews::Lost)) => requests.clear(),
                Some(Err(error)) => {
                    requests.clear();
                    break Err(error);
                }
                None => {
                    let opened = watched.open_feeds().await;
                    for &feed in opened.iter().flatten() {
                        let wait = FeedRequest::Wait { feed, pause: Duration::ZERO };
                        requests.push(watched.clone().run(wait));
                        requests.push(watched.clone().run(FeedRequest::Probe(feed)));
                    }
                    break opened.map(|_| Change::Reset);
                }
            }
        };
        Some((item, (watched, requests, changes)))
    })
}
