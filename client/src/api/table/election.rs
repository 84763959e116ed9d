//! Elections whose leaders can be told apart.
//!
//! A watch can miss the moment between two leaders, and a renewal changes the key's version just as a new leader
//! does. So each leader puts a random *term* in front of its value:
//!
//! ```text
//! term 5f3a09c2e1b47d68: 10.0.0.7:8080
//! ```

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};

use super::lock::random_number;
use super::{KeyWatch, LockGuard, Table};
use crate::Error;

/// A leader election on one key. The leader holds that key as a lock. The key's value contains the leader's
/// [term](Leader::term) and the value with which it campaigned.
#[derive(Clone, Debug)]
pub struct Election {
    table: Table,
    key: Bytes,
}

/// The winner of an [`Election`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// Identifies one period of leadership: it differs for each new leader, and stays the same when a leader
    /// changes its value. It is random, so do not use it as a fencing token. `None` if the key's value has no
    /// term, as when [`Table::lock`] has taken the key.
    pub term: Option<u64>,
    /// The leader's value.
    pub value: Bytes,
}

/// The leaders of an [`Election`]: a [`Stream`] of `Result<Option<Leader>, Error>`. It has an item for each new
/// term or value, and reports outages as a [`KeyWatch`] does.
#[derive(Debug)]
#[must_use = "streams do nothing unless polled"]
pub struct LeaderWatch(KeyWatch);

fn prefix_of(term: u64) -> String {
    format!("term {term:016x}: ")
}

impl Leader {
    fn decode(stored: &Bytes) -> Self {
        let digits =
            stored.strip_prefix(b"term ").and_then(|rest| str::from_utf8(rest.get(..16)?).ok());
        let term = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
        match term.and_then(|term| stored.strip_prefix(prefix_of(term).as_bytes())) {
            Some(value) => Self { term, value: stored.slice_ref(value) },
            None => Self { term: None, value: stored.clone() },
        }
    }
}

impl Table {
    /// The election on a key. This sends nothing.
    #[must_use]
    pub fn election(&self, key: impl AsRef<[u8]>) -> Election {
        Election { table: self.clone(), key: Bytes::copy_from_slice(key.as_ref()) }
    }
}

impl Election {
    /// Waits until this caller is the leader, in a new term.
    ///
    /// # Errors
    /// As [`Table::lock`].
    ///
    /// # Cancel safety
    /// Cancel safe, as [`Table::lock`] is.
    pub async fn campaign(
        &self,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<LockGuard, Error> {
        let prefix = prefix_of(random_number()?);
        let stored = [prefix.as_bytes(), value.as_ref()].concat();
        let mut guard = self.table.lock_with_value(&self.key, &stored, ttl).await?;
        guard.value_prefix = prefix;
        Ok(guard)
    }

    /// Watches who the leader is. The watch reports a new leader even if its value equals that of the old
    /// leader.
    pub fn watch_leader(&self) -> LeaderWatch {
        LeaderWatch(self.table.watch_value(&self.key))
    }
}

impl LeaderWatch {
    /// As [`KeyWatch::next`].
    pub async fn next(&mut self) -> Option<Result<Option<Leader>, Error>> {
        StreamExt::next(self).await
    }
}

impl Stream for LeaderWatch {
    type Item = Result<Option<Leader>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let state = ready!(self.0.poll_next_unpin(cx));
        Poll::Ready(state.map(|state| Ok(state?.map(|object| Leader::decode(&object.value)))))
    }
}
