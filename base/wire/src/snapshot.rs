//! The messages between an operator who takes a snapshot and the masters
//! (`docs/design/snapshots.md`).
//!
//! A master answers each request at once. The state of a snapshot belongs to its [`CutId`], not to
//! a connection, and every request may be repeated.

use serde::{Deserialize, Serialize};

use crate::ids::SegmentId;

/// Identifies one attempt to cut all logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutId {
    /// Random bytes of the snapshot.
    pub snapshot: [u8; 16],
    /// Grows with each attempt. A later attempt replaces an earlier one.
    pub attempt: u32,
}

/// Names one master's log among the logs of all clusters, also of two that began as copies of the
/// same coordinators. It is no secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogId(pub [u8; 16]);

/// The payload of a `SnapshotRequest`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRequest {
    /// The attempt that the step belongs to.
    pub cut: CutId,
    pub step: SnapshotStep,
}

/// The steps of a snapshot, in their order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotStep {
    /// Reserve the master for this attempt.
    Prepare {
        /// How long writes may wait for the snapshot's memory before the master aborts the
        /// snapshot. It is capped at
        /// [`MAX_SNAPSHOT_WRITE_DELAY`](crate::limits::MAX_SNAPSHOT_WRITE_DELAY).
        write_delay_us: u64,
    },
    /// Accept no mutations, and cut the log here.
    Pause,
    /// Accept mutations again, and confirm that none has run since the cut.
    Resume,
    /// List the segments of the cut, once it is durable.
    List {
        /// The first id that is wanted.
        from: SegmentId,
    },
    /// Release segments, and return the one to fetch next.
    Advance {
        /// Segments that the operator has.
        done: Vec<SegmentId>,
    },
    /// Nobody sends this. It keeps the numbers of the later variants.
    Unused1,
    /// End the attempt.
    End {
        /// A segment in which the operator found an entry that does not fit its checksum.
        corrupt: Option<SegmentId>,
    },
    /// Send up to [`SNAPSHOT_PART`](crate::limits::SNAPSHOT_PART) bytes of a segment.
    FetchUpTo {
        segment: SegmentId,
        /// The first byte.
        offset: u32,
        /// The maximum number of bytes to send.
        length: u32,
    },
}

/// The payload of a `SnapshotResponse`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotResponse {
    /// To `Prepare`, `Pause`, `Resume` and `End`.
    Done,
    /// To `List`: the cut is not durable yet, or the master waits for its lease.
    NotYet,
    /// To `List`.
    Segments {
        log: LogId,
        /// Ids in ascending order, each with its bytes up to the cut.
        page: Vec<(SegmentId, u32)>,
        /// Whether more segments follow.
        more: bool,
    },
    /// To `Advance`.
    Next {
        /// The segment whose memory the master needs first; `None` if all are done.
        segment: Option<SegmentId>,
        /// The total time that writes have waited for this snapshot's memory.
        delayed_us: u64,
    },
    /// To `Fetch` and `FetchUpTo`. The bytes follow this message in the payload.
    Part,
    /// The master does not take part in this attempt.
    Refused(SnapshotRefusal),
}

/// Why a master does not take part in an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SnapshotRefusal {
    /// A master takes part in one snapshot at a time.
    #[error("another snapshot is being taken")]
    Busy,
    /// The pause ended by itself, and the log has grown since the cut.
    #[error(
        "the pause of writes ended before all masters had paused; \
         take the snapshot from a machine that is nearer to the servers or less busy"
    )]
    PauseEnded,
    #[error(
        "writes waited too long for memory that the snapshot held; \
         use a faster store, take it under fewer writes, or give the servers more memory"
    )]
    TooSlow,
    /// The master has abandoned the attempt, or never knew it.
    #[error("the master gave the snapshot up, because it heard nothing of it for too long")]
    Forgotten,
    /// The server has no master, was declared crashed, or needs adopted segments.
    #[error("the server is not a serving master, or is still copying the data of a crashed one")]
    NoMaster,
    /// The request is not the next step, or names bytes that the master does not hold for it.
    #[error("the request does not fit the state of the snapshot")]
    OutOfTurn,
}
