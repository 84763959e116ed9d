//! Feeds: the latest changes of the keys with one prefix, on one master (`docs/design/waiting.md`).
//!
//! A [`FollowRequest`] opens a feed, and a [`ChangesRequest`] reads on from a cursor. The answer to that is a
//! *page* of changes, or `Absent` if the master does not have all changes since the cursor:
//!
//! ```text
//!  page     changes until its end
//!  change   is_removed u8 | key_len u16 | key
//! ```

use serde::{Deserialize, Serialize};

use super::HashRanges;
use crate::ServerId;
use crate::bytes::Reader;

/// Bytes of a change before its key.
const CHANGE_HEADER_LEN: usize = 3;

/// A place in a feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedCursor {
    pub master: ServerId,
    /// The feed's number, which its master never uses again.
    pub feed: u64,
    /// The bytes of all changes before this place. A client advances it by the length of each page.
    pub offset: u64,
}

impl FeedCursor {
    #[must_use]
    pub fn is_in_feed_of(&self, other: &Self) -> bool {
        (self.master, self.feed) == (other.master, other.feed)
    }
}

/// The value of a follow item, in postcard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowRequest {
    pub prefix: Vec<u8>,
    /// The hashes that are wanted. The master owns the first. From cluster version 20, a request that wants
    /// none is a *release*: its connection has stopped watching the prefix. Its answer is empty.
    pub hashes: HashRanges,
}

/// The answer to a [`FollowRequest`], in postcard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowAnswer {
    /// The end of the feed.
    pub cursor: FeedCursor,
    /// The wanted hashes that other masters own.
    pub others: HashRanges,
}

/// The value of a changes item, in postcard. The master answers when the feed has changes after the
/// cursor, or with an empty page as a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesRequest {
    pub prefix: Vec<u8>,
    pub cursor: FeedCursor,
}

/// One change in a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeedChange<'a> {
    pub key: &'a [u8],
    pub is_removed: bool,
}

impl<'a> FeedChange<'a> {
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        CHANGE_HEADER_LEN + self.key.len()
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        out.push(self.is_removed.into());
        out.extend_from_slice(&(self.key.len() as u16).to_le_bytes());
        out.extend_from_slice(self.key);
    }

    /// The changes of a page, up to the first that is incomplete.
    pub fn all(page: &'a [u8]) -> impl Iterator<Item = Self> {
        let mut reader = Reader(page);
        std::iter::from_fn(move || {
            let is_removed = reader.u8().ok()? != 0;
            let key_len = reader.u16().ok()?;
            Some(Self { key: reader.take(key_len.into()).ok()?, is_removed })
        })
    }
}
