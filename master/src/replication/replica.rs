//! One replica's progress, and the next message that it implies.
//!
//! The master tracks what it has sent to each replica, what the backup has acknowledged, and what the backup
//! has synced. If the segment has 1,000 bytes and 800 were sent, the next message carries bytes 800 to 1,000.
//! A long remainder goes in several *pieces*. Only the piece that reaches the segment's end is *complete*,
//! and carries a certificate.
//!
//! A replica whose connection breaks before it is closed is abandoned and replaced. If the same backup is
//! chosen again, it only compares the bytes that it already has.

use std::collections::VecDeque;

use ramkeep_wire::limits::{MAX_REPLICATE_BYTES, MAX_REPLICATES_IN_FLIGHT, MAX_UNSENT};
use ramkeep_wire::replicate::{ReplicateAck, flags};
use ramkeep_wire::{Micros, ReplicationEpoch, ServerId};

/// The most urgent copies at a time (rule `bound-suspicion`). A copy is urgent if no backup holds its closed
/// segment, or if the segment was never synced.
pub(super) const MAX_COPIES: usize = 3;

/// The most paced copies at a time. Paced copies share a few pieces in flight, so they take turns anyway.
pub(super) const MAX_PACED: usize = 2;

/// The largest piece of a segment. A larger piece would delay the head's messages behind it. A piece and its
/// header fit into a connection's receive buffer.
pub(super) const COPY_CHUNK: u32 = 248 << 10;

/// The bytes that a copy may have in flight even if other copies fill the window. So every copy advances, and
/// times out if its backup does not answer.
const MIN_PIECE: u32 = 4 << 10;

/// Pieces in flight of a copy of a closed segment, unless the backup is distant.
pub(super) const COPY_IN_FLIGHT: usize = 3;
/// The largest window of a head's replica, and of all copies to one backup.
pub(super) const MAX_BYTES_IN_FLIGHT: u32 = 2 << 20;

/// Maximum remainder of a segment that is sent in one message.
const MAX_MESSAGE: u32 = MAX_REPLICATE_BYTES as u32 / 2;

// The most bytes that can queue up for a backup that does not read: two heads, and the copies.
const MAX_UNREAD: usize = 3 * (MAX_BYTES_IN_FLIGHT + MAX_MESSAGE) as usize
    + (MAX_COPIES + MAX_PACED) * MIN_PIECE as usize;
const _: () = assert!(MAX_UNREAD < MAX_UNSENT);

/// A replica's state, as sent or as acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// Whether the replica exists.
    pub(super) opened: bool,
    /// Its length in bytes.
    pub(super) length: u32,
    pub(super) epoch: ReplicationEpoch,
    /// Bytes under its certificate.
    pub(super) certified: u32,
    pub(super) closed: bool,
}

/// A replica's state on its backup's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SyncedProgress {
    /// Bytes under the certificate.
    pub(super) length: u32,
    /// Whether the replica is closed there.
    pub(super) closed: bool,
}

/// The state that a replica should reach.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplicaGoal {
    /// The segment's bytes.
    pub(super) length: u32,
    pub(super) epoch: ReplicationEpoch,
    /// Whether to close it: the segment is sealed, and a newer head is open on all its backups.
    pub(super) close: bool,
    /// Whether to ask for a lease. That is so for a head, which a recovery could take for the log's end.
    pub(super) lease: bool,
}

/// Flow control limits for one replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendLimits {
    /// The bytes in flight at which the replica gets no more than [`MIN_PIECE`].
    pub(super) window: u32,
    /// The bytes of the window that other replicas use.
    pub(super) taken: u32,
    /// Maximum bytes per message. A longer remainder is sent in pieces of half this size.
    pub(super) message: u32,
    /// How many such pieces may be in flight.
    pub(super) pieces: usize,
}

/// A message in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unacknowledged {
    pub(super) sent_at: Micros,
    /// Where its bytes start.
    pub(super) offset: u32,
    /// How many bytes of the segment it carries.
    pub(super) bytes: u32,
    /// The bytes in flight in its window when it was sent, its own included.
    pub(super) window_used: u32,
}

/// The next message to a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NextMessage {
    /// Its `flags` on the wire.
    pub(super) flags: u8,
    /// Where its bytes start.
    pub(super) offset: u32,
    /// Where they end.
    pub(super) length: u32,
}

/// One copy of a segment on a backup.
#[derive(Clone, Debug, Default)]
pub(super) struct Replica {
    pub(super) backup: ServerId,
    /// Whether the backup has inherited this replica from before its restart, so that no bytes are sent
    /// (`reattaching.rs`).
    pub(super) is_reattached: bool,
    /// Whether the backup was a lease granter already when it was chosen. It may then still have an abandoned
    /// replica of this head.
    pub(super) was_granter: bool,
    pub(super) sent: Progress,
    pub(super) acked: Progress,
    /// The state that is synced. Without a disk, this follows the acknowledged state.
    pub(super) synced: SyncedProgress,
    /// The length that this backup must sync before it counts as on time for `--sync-every`. It is the
    /// durable length when the backup was chosen, or 0 if all of that was on some disk. The backup sees these
    /// bytes as new, so only the master knows that they may be overdue.
    pub(super) overdue: u32,
    /// Whether a sync query is in flight.
    is_query_in_flight: bool,
    /// The certified length that had been sent at the last sync query.
    pub(super) queried_length: u32,
    /// Whether the backup has reported this replica as unsynced, which implies a disk.
    pub(super) has_disk: bool,
    /// The unacknowledged messages, oldest first.
    pub(super) in_flight: VecDeque<Unacknowledged>,
    /// When the oldest of them was sent, or the last acknowledgement came.
    pub(super) waiting_since: Micros,
}

impl Replica {
    /// Creates a replica to which nothing has been sent.
    pub(super) fn new(backup: ServerId) -> Self {
        Self { backup, ..Self::default() }
    }

    #[inline]
    pub(super) fn bytes_in_flight(&self) -> u32 {
        self.in_flight.front().map_or(0, |oldest| self.sent.length - oldest.offset)
    }

    /// The next message, if one is needed and may be sent now.
    #[inline]
    pub(super) fn next_step(
        &self,
        wanted: &ReplicaGoal,
        limits: &SendLimits,
    ) -> Option<NextMessage> {
        let sent = &self.sent;
        let up_to_date = sent.opened
            && sent.certified == wanted.length
            && sent.epoch == wanted.epoch
            && (sent.closed || !wanted.close);
        if up_to_date || sent.closed {
            return None;
        }
        let left = wanted.length - sent.length;
        let (bytes, max_messages) = if limits.taken + self.bytes_in_flight() >= limits.window {
            (left.min(MIN_PIECE), 1)
        } else if left > limits.message.min(MAX_MESSAGE) {
            ((limits.message / 2).min(COPY_CHUNK), limits.pieces)
        } else {
            (left, MAX_REPLICATES_IN_FLIGHT)
        };
        if self.in_flight.len() >= max_messages {
            return None;
        }
        let length = sent.length + bytes;
        // Only a message that reaches the segment's end carries a certificate. So a recovery never
        // takes a half-copied replica for the end of the log.
        let whole = length == wanted.length;
        let flag = |set: bool, flag: u8| if set { flag } else { 0 };
        Some(NextMessage {
            flags: flag(!sent.opened, flags::OPEN)
                | flag(whole, flags::COMPLETE)
                | flag(whole && wanted.close, flags::CLOSED)
                | flag(wanted.lease, flags::LEASE),
            offset: sent.length,
            length,
        })
    }

    /// Records that `step` was sent under `epoch`, while other replicas used `taken` bytes of the window.
    pub(super) fn sent(
        &mut self,
        now: Micros,
        step: &NextMessage,
        epoch: ReplicationEpoch,
        taken: u32,
    ) {
        self.record_in_flight(now, step.length - step.offset, taken);
        let whole = step.flags & flags::COMPLETE != 0;
        self.sent = Progress {
            opened: true,
            length: step.length,
            epoch,
            certified: if whole { step.length } else { self.sent.certified },
            closed: step.flags & flags::CLOSED != 0,
        };
    }

    /// An empty message that only renews the lease. `None` if the replica is not open, or a message
    /// in flight renews the lease anyway.
    #[inline]
    pub(super) fn renewal(&self) -> Option<NextMessage> {
        let idle = self.sent.opened && self.in_flight.is_empty();
        idle.then_some(NextMessage {
            flags: flags::LEASE,
            offset: self.sent.length,
            length: self.sent.length,
        })
    }

    /// Records an empty message in flight, sent at `now`.
    pub(super) fn record_empty_message(&mut self, now: Micros) {
        self.record_in_flight(now, 0, 0);
    }

    fn record_in_flight(&mut self, now: Micros, bytes: u32, taken: u32) {
        // Further messages must not restart the timeout of a silent backup.
        if self.in_flight.is_empty() {
            self.waiting_since = now;
        }
        let offset = self.sent.length;
        let window_used = taken + self.bytes_in_flight() + bytes;
        self.in_flight.push_back(Unacknowledged { sent_at: now, offset, bytes, window_used });
    }

    /// Whether a message has waited for an answer for more than `limit` microseconds.
    #[inline]
    pub(super) fn has_waited(&self, now: Micros, limit: u64) -> bool {
        !self.in_flight.is_empty() && now.0.saturating_sub(self.waiting_since.0) > limit
    }

    /// Records a positive acknowledgement.
    pub(super) fn acknowledged(&mut self, now: Micros, ack: &ReplicateAck) {
        self.waiting_since = now;
        self.record_synced(ack);
        // The answer to a sync query describes the disk, and not the memory.
        if ack.flags & flags::ON_DISK != 0 {
            self.is_query_in_flight = false;
            return;
        }
        let acked = &mut self.acked;
        acked.opened = true;
        acked.length = acked.length.max(ack.length);
        if ack.flags & flags::COMPLETE != 0 {
            acked.certified = acked.certified.max(ack.length);
            acked.epoch = acked.epoch.max(ack.epoch);
        }
        acked.closed |= ack.flags & flags::CLOSED != 0;
    }

    /// Applies a sync notice. A notice that claims more than the backup has acknowledged is ignored, because
    /// it describes an earlier, abandoned replica of the same segment.
    pub(super) fn notified(&mut self, notice: &ReplicateAck) {
        let is_closed = notice.flags & flags::CLOSED != 0;
        if notice.length <= self.acked.certified && (self.acked.closed || !is_closed) {
            self.record_synced(notice);
        }
    }

    #[inline]
    fn record_synced(&mut self, ack: &ReplicateAck) {
        if ack.flags & (flags::COMPLETE | flags::UNSYNCED) == flags::COMPLETE {
            self.synced.length = self.synced.length.max(ack.length);
            self.synced.closed |= ack.flags & flags::CLOSED != 0;
        }
    }

    /// Whether the backup has acknowledged more than it is known to have synced.
    #[inline]
    pub(super) fn is_unsynced(&self) -> bool {
        self.synced.length < self.acked.certified || self.synced.closed != self.acked.closed
    }

    /// Whether its disk lacks some of the [`Self::overdue`] bytes.
    pub(super) fn is_overdue(&self) -> bool {
        self.synced.length < self.overdue
    }

    /// Records a sync query as sent. Returns false instead if one is already in flight.
    pub(super) fn begin_sync_query(&mut self, now: Micros) -> bool {
        let may_send = !self.is_query_in_flight || self.in_flight.is_empty();
        if may_send {
            self.is_query_in_flight = true;
            self.queried_length = self.sent.certified;
            self.record_empty_message(now);
        }
        may_send
    }

    /// Whether the backup has acknowledged the first `length` bytes under a certificate of `epoch` or a later
    /// one. The epoch does not matter for a closed replica, which cannot become stale.
    pub(super) fn holds(&self, length: u32, epoch: ReplicationEpoch) -> bool {
        let current = self.acked.closed || self.acked.epoch >= epoch;
        self.acked.opened && self.acked.certified >= length && current
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EPOCH: ReplicationEpoch = ReplicationEpoch(1);
    const WIDE: SendLimits = SendLimits {
        window: MAX_BYTES_IN_FLIGHT,
        taken: 0,
        message: MAX_MESSAGE,
        pieces: COPY_IN_FLIGHT,
    };

    fn wanted(length: u32, close: bool) -> ReplicaGoal {
        ReplicaGoal { length, epoch: EPOCH, close, lease: true }
    }

    #[test]
    fn a_replica_opens_appends_and_closes_in_that_order() {
        let mut replica = Replica::new(ServerId(1));
        let open =
            replica.next_step(&wanted(100, false), &WIDE).expect("an unopened replica is opened");
        assert_eq!((open.offset, open.length), (0, 100));
        assert_eq!(open.flags, flags::OPEN | flags::COMPLETE | flags::LEASE);
        replica.sent(Micros(0), &open, EPOCH, 0);
        assert_eq!(replica.next_step(&wanted(100, false), &WIDE), None);
        let more =
            replica.next_step(&wanted(150, false), &WIDE).expect("new bytes are sent at once");
        assert_eq!((more.flags, more.offset), (flags::COMPLETE | flags::LEASE, 100));
        replica.sent(Micros(0), &more, EPOCH, 0);
        let close =
            replica.next_step(&wanted(150, true), &WIDE).expect("a sealed replica is closed");
        assert_eq!(close.flags & flags::CLOSED, flags::CLOSED);
        replica.sent(Micros(0), &close, EPOCH, 0);
        assert_eq!(replica.next_step(&wanted(150, true), &WIDE), None);
    }

    #[test]
    fn a_large_copy_goes_in_chunks_without_a_certificate_until_the_last() {
        let mut replica = Replica::new(ServerId(1));
        let target = wanted(2 << 20, true);
        let mut steps = 0;
        while let Some(step) = replica.next_step(&target, &WIDE) {
            replica.sent(Micros(0), &step, EPOCH, 0);
            replica.in_flight.clear();
            steps += 1;
            let last = step.length == 2 << 20;
            assert_eq!(step.flags & (flags::COMPLETE | flags::CLOSED) != 0, last);
        }
        assert!(steps > 4 && replica.sent.closed);
    }

    #[test]
    fn a_new_epoch_is_told_even_when_no_byte_is_new() {
        let mut replica = Replica::new(ServerId(1));
        let open = replica.next_step(&wanted(100, false), &WIDE).expect("opens");
        replica.sent(Micros(0), &open, EPOCH, 0);
        let next = ReplicaGoal { epoch: ReplicationEpoch(2), ..wanted(100, false) };
        let step = replica.next_step(&next, &WIDE).expect("the epoch is told");
        assert_eq!((step.offset, step.length), (100, 100));
    }

    #[test]
    fn a_copy_keeps_one_small_piece_in_flight_while_others_fill_the_window() {
        let mut replica = Replica::new(ServerId(1));
        let full = SendLimits { taken: WIDE.window, ..WIDE };
        let target = wanted(2 << 20, true);
        let step = replica.next_step(&target, &full).expect("nothing is in flight");
        replica.sent(Micros(0), &step, EPOCH, full.taken);
        assert_eq!(replica.bytes_in_flight(), MIN_PIECE);
        assert_eq!(replica.next_step(&target, &full), None);
    }
}
