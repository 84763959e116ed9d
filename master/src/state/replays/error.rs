//! The errors of a replay.

use ramkeep_wire::data::Status;
use ramkeep_wire::order::TabletGrant;

use crate::state::answer::RefusedOp;
use crate::state::tablets::describe;

/// Why a replay has failed. Its entries are swept once it is abandoned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    #[error("the master has no memory left for the replay")]
    OutOfMemory,
    /// Admission found too little memory. Nothing was appended.
    #[error("the replay needs {needs} bytes of memory, but only {room} are free")]
    NoRoom {
        /// Bytes needed.
        needs: u64,
        /// Bytes available.
        room: u64,
    },
    /// An object does not fit in a segment of this master.
    #[error("an object does not fit in a segment")]
    TooLarge,
    /// A range is served here.
    #[error("{} overlaps a tablet that this master serves", describe(.0))]
    Served(TabletGrant),
    /// Another replay has one of the ranges, and must end first.
    #[error("another replay has some of these tablets")]
    InUse,
    /// A range is empty, or overlaps another.
    #[error("the tablets to recover overlap or are empty")]
    Ranges,
    /// Corrupt memory may hold older objects of the ranges.
    #[error("corrupt memory may hold older objects of these tablets, and is not repaired yet")]
    Corrupt,
    /// A failover has met a damaged entry in the standby's own replicas.
    #[error("a replica that the standby has indexed is damaged")]
    Damaged,
    /// The attempt was cancelled, or its tables were dropped.
    #[error("the replay was cancelled: its try has ended or its tables were dropped")]
    Ended,
}

/// Returns `Ok` for a temporary refusal, and the replay's error for any other.
#[cold]
pub(crate) fn retry_or_fail(refused: RefusedOp) -> Result<(), ReplayError> {
    match refused.0 {
        Status::RetryLater => Ok(()),
        Status::TooLarge => Err(ReplayError::TooLarge),
        Status::Invalid => Err(ReplayError::Damaged),
        _ => Err(ReplayError::OutOfMemory),
    }
}
