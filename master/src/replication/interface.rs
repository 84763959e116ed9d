//! What replication needs from its caller, and what it asks the caller to send.

use ramkeep_wire::replicate::Replicate;
use ramkeep_wire::{Certificate, ReplicationEpoch, SegmentId, SegmentKind, ServerId};

/// The log's interface to replication. Implemented by the store's writer.
pub(crate) trait ReplicatedLog {
    /// The previous head, while it is not closed on all its backups, and the current head.
    fn open_heads(&self) -> [Option<SegmentId>; 2];
    /// Describes a segment, if it is in the log.
    fn segment(&self, id: SegmentId) -> Option<LogSegment>;
    /// Length and certificate of a sealed head whose replicas are still open, under `epoch`.
    fn certify(&mut self, id: SegmentId, epoch: ReplicationEpoch) -> (u32, Certificate);
    /// Publishes that the first `length` bytes of a segment are durable.
    fn set_durable(&mut self, id: SegmentId, length: u32);
    /// Reports that the previous head, `id`, is closed on all its backups. The log then appends the active
    /// mark.
    fn predecessor_closed(&mut self, id: SegmentId);
    /// Where the head's active mark ends, once it is appended.
    fn active_end(&self, id: SegmentId) -> Option<u32>;
    /// The segments that have left the log since the last call.
    fn take_gone(&mut self) -> Vec<SegmentId>;
    /// The survivors that were sealed since the last call.
    fn take_survivors(&mut self) -> Vec<SegmentId>;
    /// Reports that a survivor is closed on all its backups, and synced.
    fn survivor_closed(&mut self, id: SegmentId);
    /// Reports whether a closed head is synced, and so may leave the log.
    fn set_head_synced(&mut self, id: SegmentId, is_synced: bool);
    /// All segments, in ascending order.
    fn all(&self) -> Vec<SegmentId>;
    /// Whether a new head may use the frames that backups reserve for cleaning.
    fn opens_for_cleaner(&self) -> bool;
}

/// The log's description of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogSegment {
    pub(crate) kind: SegmentKind,
    /// Bytes appended.
    pub(crate) length: u32,
    /// The certificate of the closed segment, once nothing more will be appended.
    pub(crate) sealed: Option<Certificate>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicationConfig {
    /// This master, which is never its own backup.
    pub(crate) me: ServerId,
    /// k: the number of backups of each segment.
    pub(crate) replicas: usize,
    /// Time without an acknowledgement before a head's backup is replaced, microseconds. A slow
    /// network extends it, up to `slow_copy_us`.
    pub(crate) slow_backup_us: u64,
    /// The same limit for a copy of a closed segment, for which no client waits.
    pub(crate) slow_copy_us: u64,
    /// Interval between lease renewals of an idle master, microseconds.
    pub(crate) renew_us: u64,
    /// How long a backup is not chosen after it timed out or refused a message, in microseconds.
    pub(crate) retry_us: u64,
    /// A slow backup is replaced only if the coordinator answered a request sent within this time,
    /// because the coordinator must record the change.
    pub(crate) coordinator_fresh_us: u64,
    /// How long writes wait for enough backups before they are refused (rule `writes-need-enough-backups`).
    pub(crate) backup_wait_us: u64,
    /// The smallest window of a head's replica: so many bytes may always be in flight.
    pub(crate) min_head_window: u32,
    /// Seeds the placement of replicas.
    pub(crate) seed: u64,
}

/// An action for the shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplicationOutput {
    /// Send a replication message; its bytes are `offset..length` of the segment.
    Replicate {
        to: ServerId,
        /// The message, without its bytes. A complete message of the newest head also lacks its
        /// certificate, which the caller makes after it has unlocked the log.
        message: Replicate<'static>,
    },
    /// Ask a backup to free its replicas of these segments.
    Free { to: ServerId, segments: Vec<SegmentId> },
    /// Tell a backup which segments the log has.
    Keep {
        to: ServerId,
        /// All segments, in ascending order.
        segments: Vec<SegmentId>,
    },
    /// Ask the coordinator to record a head's replication epoch, then call
    /// `ReplicaMap::epoch_recorded`.
    RecordEpoch {
        segment: SegmentId,
        /// The epoch that all its backups hold.
        epoch: ReplicationEpoch,
        backups: Vec<ServerId>,
    },
}
