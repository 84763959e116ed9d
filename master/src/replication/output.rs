//! The messages that replication asks its caller to send.

use ramkeep_wire::replicate::Replicate;
use ramkeep_wire::{ReplicationEpoch, SegmentId, ServerId};

/// What the shell has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicationOutput {
    /// Send a replication message; its bytes are `offset..length` of the segment.
    Replicate {
        /// To which backup.
        to: ServerId,
        /// The message, without its bytes. A complete message of the newest head also lacks its
        /// certificate, which the caller makes after it has unlocked the log.
        message: Replicate<'static>,
    },
    /// Tell a backup that this master has no use for its replicas of these segments any more.
    Free {
        /// Which backup.
        to: ServerId,
        /// Which segments.
        segments: Vec<SegmentId>,
    },
    /// Tell a backup which segments the log has.
    Keep {
        /// Which backup.
        to: ServerId,
        /// All segments, in ascending order.
        segments: Vec<SegmentId>,
    },
    /// Ask the coordinator to record a head's replication epoch, then call
    /// [`super::Replication::epoch_recorded`].
    RecordEpoch {
        /// Which segment.
        segment: SegmentId,
        /// The epoch that all its backups hold.
        epoch: ReplicationEpoch,
        /// Those backups.
        backups: Vec<ServerId>,
    },
}
