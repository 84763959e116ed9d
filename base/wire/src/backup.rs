//! Requests to a backup other than replication, encoded with postcard. The bytes of a fetch follow
//! the encoded response.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::certificate::{Certificate, SegmentKind};
use crate::ids::{BootId, ReplicationEpoch, SegmentId, ServerId};
use crate::order::LogEnd;
use crate::postcards::{Malformed, decode_front};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupRequest {
    /// The master frees its replicas of these segments, however old.
    Free {
        /// The master, which must be the sender.
        master: ServerId,
        segments: Vec<SegmentId>,
    },
    /// The master's log has only these segments, so its other replicas are freed. A master sends
    /// this first on each connection.
    Keep {
        /// The master, which must be the sender.
        master: ServerId,
        /// The segments, ascending; at most `limits::MAX_SEGMENTS_PER_LOG`.
        segments: Vec<SegmentId>,
    },
    /// Lists the replicas of this master's segments. The answer comes in pages of at most
    /// `limits::MAX_INVENTORY` in order of segments; a shorter page is the last. For any sender but
    /// the master itself, the backup must have fenced the master first.
    Inventory {
        /// The master of the replicas.
        master: ServerId,
        /// Only segments after this one.
        after: Option<SegmentId>,
    },
    /// Reads bytes of a replica.
    Fetch {
        /// The master of the replica.
        master: ServerId,
        segment: SegmentId,
        /// The offset of the first byte.
        offset: u32,
        /// The maximum number of bytes; bounded by `limits::MAX_REPLICATE_BYTES`.
        length: u32,
    },
    /// `Inventory` of a log that has adopted segments. Their closed replicas follow the master's own,
    /// under its name and their [adopted](SegmentId::adopted) ids.
    InventoryWith {
        /// The master of the log.
        master: ServerId,
        /// The master that wrote the adopted segments.
        adopted: ServerId,
        /// Only segments after this one.
        after: Option<SegmentId>,
    },
    /// `Fetch` of a replica as `InventoryWith` names it.
    FetchWith {
        /// The master of the log.
        master: ServerId,
        /// The master that wrote the adopted segments.
        adopted: ServerId,
        segment: SegmentId,
        /// The offset of the first byte.
        offset: u32,
        /// The maximum number of bytes.
        length: u32,
    },
    /// The master has stopped serving permanently, so recovery need not wait for its lease.
    ReturnLease {
        /// The master, which must be the sender.
        master: ServerId,
    },
    /// Extends a crashed master's last head to the decided end, if a shorter replica is here, and syncs
    /// all its replicas. The answer is `Done`, `NotYet` or `Lacks`.
    SecureEnd {
        /// The crashed master.
        master: ServerId,
        /// The decided end of its log.
        end: LogEnd,
        /// The offset that `Lacks` has named, and the head's bytes from there.
        part: Option<(u32, Vec<u8>)>,
    },
}

impl BackupRequest {
    /// The same request about a log that may have adopted the segments of another master.
    #[must_use]
    pub fn with_adopted(self, adopted: Option<ServerId>) -> Self {
        match (self, adopted) {
            (Self::Inventory { master, after }, Some(adopted)) => {
                Self::InventoryWith { master, adopted, after }
            }
            (Self::Fetch { master, segment, offset, length }, Some(adopted)) => {
                Self::FetchWith { master, adopted, segment, offset, length }
            }
            (request, _) => request,
        }
    }
}

/// The maximum number of parts of a replica. Without it, a backup could send a byte at a time.
const MAX_PARTS: usize = 64;

/// The valid lengths of the next part of a replica of `whole` bytes, of which `left` have not come.
#[must_use]
pub fn part_lengths(whole: usize, left: usize) -> RangeInclusive<usize> {
    whole.div_ceil(MAX_PARTS).min(left)..=left
}

/// One replica as a backup holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaInfo {
    /// The master of the segment.
    pub master: ServerId,
    pub segment: SegmentId,
    pub kind: SegmentKind,
    pub epoch: ReplicationEpoch,
    /// The number of bytes that the certificate covers.
    pub length: u32,
    pub closed: bool,
    /// The certificate of those bytes.
    pub certificate: Certificate,
    /// The boot of the machine that wrote it last (rule `distrust-frames-after-reboot`).
    pub boot: BootId,
    /// Written before this process started.
    pub inherited: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupResponse {
    Done,
    /// Complete replicas (copies under way are not shown).
    Inventory(Vec<ReplicaInfo>),
    /// The replica, and how many of its bytes follow this message in the payload.
    Bytes {
        /// The replica's state.
        replica: ReplicaInfo,
        /// Bytes that follow.
        length: u32,
    },
    /// No such replica.
    Unknown,
    /// The master may still hold a lease granted here (rule `fence-before-listing`): retry later.
    NotYet {
        /// The delay before the retry, in microseconds.
        wait_us: u64,
    },
    /// The request is invalid, or the sender may not make it.
    Refused(String),
    /// To `SecureEnd`: the replica lacks the bytes from this offset on.
    Lacks(u32),
}

impl BackupResponse {
    /// Decodes a response, and returns the bytes that follow it. Only `Bytes` may have any, and
    /// their number must match its `length`.
    pub fn read(payload: &[u8]) -> Result<(Self, &[u8]), Malformed> {
        let (response, rest) = decode_front(payload)?;
        let wanted = match &response {
            Self::Bytes { length, .. } => *length as usize,
            _ => 0,
        };
        if rest.len() == wanted {
            Ok((response, rest))
        } else {
            let found = rest.len();
            Err(Malformed(format!("{found} bytes follow, not {wanted}")))
        }
    }
}
