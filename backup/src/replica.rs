//! One replica, and how a message changes it.
//!
//! A master resends after a lost connection, so messages overlap and repeat. For an open replica
//! with 100 bytes in epoch 2:
//!
//! ```text
//! epoch 1, any bytes       refused: a message from before the master changed its backups
//! epoch 2, bytes 80..150   80..100 are compared, and 100..150 appended
//! epoch 2, bytes 120..150  a gap: the acknowledgement tells the master to send from 100
//! ```
//!
//! # Invariants
//! 1. The epoch never goes back, and neither does the length under the certificate.
//! 2. `held` is never less than the certified length: bytes under a certificate are only compared.
//! 3. A closed replica never changes but for its epoch.

use ramkeep_wire::replicate::{Replicate, ReplicateAck, ReplicateStatus, flags};
use ramkeep_wire::{ReplicationEpoch, SegmentId, ServerId};

use crate::frames::{Certified, FrameId, Frames, ReplicaIdentity};
use crate::store::FrameStore;

/// Identifies a replica.
pub(crate) type ReplicaName = (ServerId, SegmentId);

/// A replica in a frame.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredReplica {
    pub(crate) frame: FrameId,
    pub(crate) identity: ReplicaIdentity,
    /// Messages with a lower epoch are refused.
    pub(crate) epoch: ReplicationEpoch,
    /// Bytes in the frame.
    pub(crate) held: u32,
    /// The last complete state, if any. Only this state is visible to recovery.
    pub(crate) certified: Option<Certified>,
}

/// What to do with a replication message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteVerdict {
    /// Refuse the message; nothing changes.
    Refuse(ReplicateStatus),
    /// Adopt the epoch, but the bytes start too late.
    Gap,
    /// Adopt the epoch, append the message's bytes from `held` on, then certify.
    Apply {
        /// The new complete state, if it changes.
        certify: Option<Certified>,
    },
}

impl StoredReplica {
    pub(crate) fn new(frame: FrameId, identity: ReplicaIdentity, epoch: ReplicationEpoch) -> Self {
        Self { frame, identity, epoch, held: 0, certified: None }
    }

    /// The replica's `CLOSED` and `COMPLETE` flags. It is complete if a certificate of its epoch
    /// covers all its bytes. A closed certificate has no epoch.
    fn flags(&self) -> u8 {
        let Some(certified) = self.certified else {
            return 0;
        };
        if certified.closed {
            flags::CLOSED | flags::COMPLETE
        } else if certified.epoch == self.epoch && certified.length == self.held {
            flags::COMPLETE
        } else {
            0
        }
    }

    /// Decides how a well-formed `message` changes this replica. `contents` are the frame's bytes.
    pub(crate) fn evaluate(&self, message: &Replicate<'_>, contents: &[u8]) -> WriteVerdict {
        use ReplicateStatus::{Refused, StaleEpoch};
        if message.kind != self.identity.kind {
            return WriteVerdict::Refuse(Refused);
        }
        let is_stale = message.epoch < self.epoch;
        planted::hook!(ACCEPT_STALE_EPOCH => let is_stale = false);
        if is_stale {
            return WriteVerdict::Refuse(StaleEpoch);
        }
        if let Some(closed) = self.certified.filter(|state| state.closed) {
            return self.evaluate_closed(&closed, message, contents);
        }
        if message.offset > self.held {
            return WriteVerdict::Gap;
        }
        // Bytes that the replica holds are never overwritten, because a certificate may cover them.
        if !self.same_bytes(message, contents) {
            return WriteVerdict::Refuse(Refused);
        }
        if !message.has(flags::COMPLETE) {
            return WriteVerdict::Apply { certify: None };
        }
        match self.certified {
            Some(state) => evaluate_complete(&state, message),
            None => certify(message),
        }
    }

    /// Writes the bytes, then the certificate. After that the message may be acknowledged.
    #[inline]
    pub(crate) fn apply<S: FrameStore>(
        &mut self,
        frames: &mut Frames<S>,
        message: &Replicate<'_>,
        certify: Option<Certified>,
    ) {
        let before = self.certified;
        let is_closed = before.is_some_and(|state| state.closed);
        debug_assert!(message.epoch >= self.epoch, "the epoch never goes back");
        if message.length > self.held {
            debug_assert!(!is_closed, "a closed replica does not grow");
            // `evaluate` has refused a gap, and compared the overlap.
            let known = self.held - message.offset;
            frames.put(self.frame, self.held, &message.bytes[known as usize..]);
            self.held = message.length;
        }
        self.epoch = message.epoch;
        if let Some(certified) = certify {
            debug_assert!(
                certified.length <= self.held,
                "a certificate covers only bytes that are held"
            );
            debug_assert!(
                before.is_none_or(|state| state.length <= certified.length),
                "the certified length never goes back"
            );
            debug_assert!(certified.closed || !is_closed, "a closed replica stays closed");
            frames.certify(self.frame, &self.identity, &certified);
            // Bytes past a new certificate belong to a copy that the master abandoned.
            self.held = certified.length;
            self.certified = Some(certified);
        }
    }

    /// Writes the replica's state into an acknowledgement.
    pub(crate) fn describe(&self, ack: &mut ReplicateAck) {
        ack.epoch = self.epoch;
        ack.length = self.held;
        ack.flags = self.flags();
    }

    /// A closed replica accepts only an identical repeat, which may raise its epoch.
    fn evaluate_closed(
        &self,
        state: &Certified,
        message: &Replicate<'_>,
        contents: &[u8],
    ) -> WriteVerdict {
        if message.length > state.length {
            return WriteVerdict::Refuse(ReplicateStatus::Closed);
        }
        if !self.same_bytes(message, contents) {
            return WriteVerdict::Refuse(ReplicateStatus::Refused);
        }
        if !message.has(flags::CLOSED) {
            return WriteVerdict::Apply { certify: None };
        }
        if message.length != state.length || message.certificate != state.certificate {
            return WriteVerdict::Refuse(ReplicateStatus::Closed);
        }
        if message.epoch > state.epoch {
            return certify(message);
        }
        WriteVerdict::Apply { certify: None }
    }

    /// Whether the bytes that the replica holds already are the message's.
    fn same_bytes(&self, message: &Replicate<'_>, contents: &[u8]) -> bool {
        let end = self.held.min(message.length) as usize;
        let start = (message.offset as usize).min(end);
        contents[start..end] == message.bytes[..end - start]
    }
}

/// Evaluates a complete message for a replica that is complete and open.
fn evaluate_complete(state: &Certified, message: &Replicate<'_>) -> WriteVerdict {
    let closes = message.has(flags::CLOSED);
    if message.length < state.length {
        // A late duplicate in this epoch is ignored. A new state must not truncate what an
        // acknowledged certificate covers.
        return if message.epoch == state.epoch && !closes {
            WriteVerdict::Apply { certify: None }
        } else {
            WriteVerdict::Refuse(ReplicateStatus::Refused)
        };
    }
    if message.length > state.length || message.epoch > state.epoch || closes {
        return certify(message);
    }
    if message.certificate == state.certificate {
        WriteVerdict::Apply { certify: None }
    } else {
        WriteVerdict::Refuse(ReplicateStatus::Refused)
    }
}

fn certify(message: &Replicate<'_>) -> WriteVerdict {
    WriteVerdict::Apply {
        certify: Some(Certified {
            epoch: message.epoch,
            length: message.length,
            closed: message.has(flags::CLOSED),
            certificate: message.certificate,
        }),
    }
}
