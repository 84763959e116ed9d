//! Dated reads: an answer that tells since when a key has had its state (rule `settle-reads-by-timestamp`).
//!
//! ```text
//!  master u64 | since u64 | now u64 | state u8 | value
//! ```
//! The state is 0 for an absent key, 1 for bytes and 2 for a counter.

use crate::ServerId;
use crate::bytes::Reader;

/// The header of the answer to a dated read. Its times come from a logical clock of this master,
/// which advances with each change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadDates {
    /// The master that answers.
    pub master: ServerId,
    /// From this time on, the master has owned the key, and the key has not changed.
    pub since: u64,
    /// The time of the read.
    pub now: u64,
    /// Whether the value is a counter; `None` if the key is absent.
    pub is_counter: Option<bool>,
}

impl ReadDates {
    pub const LEN: usize = 25;

    pub fn write(&self, out: &mut Vec<u8>) {
        for number in [self.master.0, self.since, self.now] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.push(self.is_counter.map_or(0, |is_counter| 1 + u8::from(is_counter)));
    }

    /// Reads the header from the front of an answer.
    #[must_use]
    pub fn read(answer: &[u8]) -> Option<Self> {
        let mut reader = Reader(answer);
        Some(Self {
            master: ServerId(reader.u64().ok()?),
            since: reader.u64().ok()?,
            now: reader.u64().ok()?,
            is_counter: *[None, Some(false), Some(true)].get(usize::from(reader.u8().ok()?))?,
        })
    }
}
