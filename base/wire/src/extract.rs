//! Extracts: selected entries of a log, which one master sends to another. The parts of a
//! [move](crate::moves) have this form.
//!
//! ```text
//! | origin u32 | entry | origin u32 | entry | ..
//! ```
//! An origin is the entry's offset in its segment. A move writes 0.
//!
//! # Teams of older releases
//! An older coordinator groups the recovery masters of one log into a *team*. An older member fetches
//! only every n-th segment, sends each other member an [`ExtractPart`] of it, and expects their
//! extracts in return. A master of this release ignores its team, and fetches every segment. It
//! answers each part with [`ExtractReply::Unwanted`], so that the sender waits for no timeout.

use serde::{Deserialize, Serialize};

use crate::attempts::AttemptId;
use crate::ids::SegmentId;
use crate::postcards::{self, Malformed};

/// Bytes before each entry.
pub(crate) const ORIGIN_LEN: usize = 4;

/// Appends the entry that stands at `origin` in its segment.
#[inline]
pub fn append(extract: &mut Vec<u8>, origin: u32, entry: &[u8]) {
    extract.extend_from_slice(&origin.to_le_bytes());
    extract.extend_from_slice(entry);
}

/// Describes some bytes of an extract, which follow in the payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtractPart {
    /// The receiver's attempt.
    pub to: AttemptId,
    /// The attempts of the sender's team. Only equal teams divide the segments alike.
    pub team: Vec<u32>,
    /// The sender's pass over the log, from 1. A master that measures first makes two.
    pub pass: u8,
    pub segment: SegmentId,
    /// The offset of the bytes in the extract.
    pub offset: u32,
    /// The length of the whole extract.
    pub total: u32,
}

impl ExtractPart {
    /// The description in a payload, and the bytes that follow it.
    pub fn read(payload: &[u8]) -> Result<(Self, &[u8]), Malformed> {
        postcards::decode_front(payload)
    }
}

/// The receiver's answer to a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExtractReply {
    /// The receiver has the bytes.
    Taken,
    /// The receiver is not ready for this extract.
    Later,
    /// The receiver takes no more extracts, and sends none. The sender drops it from its team, and
    /// fetches the receiver's share of the segments from the backups.
    Unwanted,
}
