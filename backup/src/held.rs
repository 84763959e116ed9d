//! Replies that wait for a sync on one connection: acknowledgements with `--sync-every 0`, and the
//! notices of syncs that a master has requested.
//!
//! # Invariants
//! 1. An acknowledgement leaves only when the state that it describes is synced (rule `only-final-replica-ends-log`).
//! 2. Acknowledgements leave in order. A master sends a bounded number of messages without an
//!    answer, and the connection takes no more while [`MAX_HELD`] wait.
//! 3. A replica waits for one notice in each batch in progress.

use std::collections::VecDeque;

use ramkeep_wire::disk::DiskState;
use ramkeep_wire::envelope::{self, Header};
use ramkeep_wire::replicate::{ReplicateAck, ReplicateStatus};

use crate::core::Backup;
use crate::disk::Disk;
use crate::replica::ReplicaName;
use crate::store::FrameStore;

/// Maximum held acknowledgements per connection.
const MAX_HELD: usize = 1_024;

/// A master's connection to the backup.
#[derive(Clone, Debug)]
pub struct BackupConnection {
    /// Sequence number among the connections that this process has accepted.
    pub(crate) number: u64,
    /// Held acknowledgements, each with the batch that it waits for.
    held: VecDeque<(u64, Header, ReplicateAck)>,
    notices: Vec<AwaitedNotice>,
}

/// A notice that is sent when its batch is synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AwaitedNotice {
    pub(crate) batch: u64,
    pub(crate) replica: ReplicaName,
    pub(crate) header: Header,
}

impl BackupConnection {
    /// The connection that the process accepted as its `number`th.
    #[must_use]
    pub fn new(number: u64) -> Self {
        Self { number, held: VecDeque::new(), notices: Vec::new() }
    }

    /// Whether acknowledgements or notices wait. Call [`Self::release`] after each sync then.
    #[must_use]
    pub fn holds(&self) -> bool {
        !self.held.is_empty() || !self.notices.is_empty()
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
        header: Header,
        ack: ReplicateAck,
        batch: Option<u64>,
        out: &mut Vec<u8>,
    ) {
        match batch {
            None if self.held.is_empty() => envelope::append(out, header, &ack.to_bytes()),
            // Even one that needs no sync queues behind the held ones (invariant 2).
            _ => self.held.push_back((batch.unwrap_or(0), header, ack)),
        }
    }

    /// Queues a notice for when its batch is synced.
    pub(crate) fn await_notice(&mut self, notice: AwaitedNotice) {
        let is_same = |queued: &AwaitedNotice| {
            queued.batch == notice.batch && queued.replica == notice.replica
        };
        if !self.notices.iter().any(is_same) {
            self.notices.push(notice);
        }
    }

    /// Appends the acknowledgements and notices that are synced to `out`. If the disk has failed,
    /// all acknowledgements become refusals, and the master's next query reveals the failure.
    pub fn release<S: FrameStore>(&mut self, backup: &Backup<S>, out: &mut Vec<u8>) {
        let synced = backup.disk().and_then(Disk::synced_batch);
        let is_due = |held: &mut (u64, _, _)| synced.is_none_or(|synced| held.0 <= synced);
        while let Some((_, header, mut ack)) = self.held.pop_front_if(is_due) {
            if synced.is_none() {
                ack.status = ReplicateStatus::Refused;
                ack.lease_us = 0;
                ack.flags |= DiskState::Failed.to_flags();
            }
            envelope::append(out, header, &ack.to_bytes());
        }
        let is_due =
            |notice: &mut AwaitedNotice| synced.is_none_or(|synced| notice.batch <= synced);
        for notice in self.notices.extract_if(.., is_due) {
            if let Some(ack) = backup.sync_notice(notice.replica) {
                envelope::append(out, notice.header, &ack.to_bytes());
            }
        }
    }
}
