//! Waits for a change of a key (`docs/design/waiting.md`).
//!
//! ```text
//!  seen u64 | queued_since u64
//! ```
//! The answer is that of a read. It has no value if the version is still `seen`. The answer to a queued
//! wait has other times instead of the value: the earliest `queued_since` of the waits that ended with it.

use crate::bytes::Reader;
use crate::{Version, WallTime};

/// The value of a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyWait {
    /// The version that the client knows; 0 for an absent key.
    pub seen: Version,
    /// When the client began to wait, if it queues with others. No result depends on this.
    pub queued_since: Option<WallTime>,
}

impl KeyWait {
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        // 0 stands for a wait that does not queue.
        let since = self.queued_since.map_or(0, |time| time.0.max(1));
        [self.seen.0.to_le_bytes(), since.to_le_bytes()].concat()
    }

    #[must_use]
    pub fn read(value: &[u8]) -> Option<Self> {
        let mut reader = Reader(value);
        let seen = Version(reader.u64().ok()?);
        let queued_since = Some(WallTime(reader.u64().ok()?)).filter(|time| time.0 > 0);
        reader.is_empty().then_some(Self { seen, queued_since })
    }

    /// When the waits began that ended together with a queued one. A front gives those that began
    /// before its own a head start.
    pub fn rivals(answer: &[u8]) -> impl Iterator<Item = WallTime> {
        answer.as_chunks().0.iter().map(|time| WallTime(u64::from_le_bytes(*time)))
    }
}
