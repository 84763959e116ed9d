//! The acknowledgements of one connection that wait for the disk, with `--sync-every 0`.
//!
//! # Invariants
//! 1. An acknowledgement leaves only when the state that it describes is synced (SAFETY 45).
//! 2. Acknowledgements leave in order. A master sends a bounded number of messages without an
//!    answer, and the connection takes no more while [`MAX_HELD`] wait.

use std::collections::VecDeque;

use ramkeep_wire::disk::DiskState;
use ramkeep_wire::envelope::{self, Header};
use ramkeep_wire::replicate::{ReplicateAck, ReplicateStatus};

use crate::core::Backup;
use crate::store::FrameStore;

/// The acknowledgements that one connection holds at most.
const MAX_HELD: usize = 1_024;

/// A master's connection to the backup.
#[derive(Clone, Debug)]
pub struct BackupConnection {
    /// Grows with each connection that the process accepts.
    pub(crate) number: u64,
    /// Each with the batch that it waits for.
    held: VecDeque<(u64, Header, ReplicateAck)>,
}

impl BackupConnection {
    /// The connection that the process accepted as its `number`th.
    #[must_use]
    pub fn new(number: u64) -> Self {
        Self {
            number,
            held: VecDeque::new(),
        }
    }

    /// Whether acknowledgements wait. Call [`Self::release`] after each sync then.
    #[must_use]
    pub fn holds(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether the next envelope must wait for a release.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.held.len() >= MAX_HELD
    }

    /// Appends an acknowledgement to `out`, or holds it until `batch` is synced.
    #[inline]
    pub(crate) fn send(
        &mut self,
        (header, ack): (Header, ReplicateAck),
        batch: Option<u64>,
        out: &mut Vec<u8>,
    ) {
        match batch {
            None if self.held.is_empty() => envelope::append(out, header, &ack.to_bytes()),
            _ => self.held.push_back((batch.unwrap_or(0), header, ack)),
        }
    }

    /// Appends the acknowledgements that are synced to `out`. If the disk has failed, all become
    /// refusals.
    pub fn release<S: FrameStore>(&mut self, backup: &Backup<S>, out: &mut Vec<u8>) {
        let synced = backup.synced_batch();
        let is_due = |held: &mut (u64, _, _)| synced.is_none_or(|synced| held.0 <= synced);
        while let Some((_, header, mut ack)) = self.held.pop_front_if(is_due) {
            if synced.is_none() {
                (ack.status, ack.lease_us) = (ReplicateStatus::Refused, 0);
                ack.flags |= DiskState::Failed.to_flags();
            }
            envelope::append(out, header, &ack.to_bytes());
        }
    }
}
