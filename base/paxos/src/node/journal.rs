//! Persist before send: defers messages and votes until their records are durable.
//!
//! A peer that promises ballot 5 and forgets that in a crash could accept ballot 4 afterwards. So
//! its `Promise` waits for the disk. The peer itself does not wait. It numbers its writes, and
//! queues each step behind the write that the step needs:
//!
//! ```text
//! write      7 (durable)     8: Promised(5)     9: Accepted(slot 12)
//! deferred                   send Promise       send Accepted
//! ```
//! `handle_persisted(8)` releases the `Promise`, and the `Accepted` stays.

use std::collections::VecDeque;

use super::interface::Action;
use crate::message::Envelope;
use crate::record::{Record, Snapshot};
use crate::types::{Ballot, Slot};

/// A step that waits for the disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum DeferredStep {
    /// A message that depends on the records.
    Send(Envelope),
    /// Prepare messages of this ballot may leave, and this peer's own promise counts.
    Ballot(Ballot),
    /// This leader's own vote.
    Vote(Ballot, Slot),
    /// A snapshot, and whether to install it in the state machine.
    Snapshot(Snapshot, bool),
}

/// The progress of disk writes, and the steps that wait for them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct JournalQueue {
    /// The sequence number of the last `Persist` or `SaveSnapshot`.
    written: u64,
    /// The sequence number of the last durable write.
    durable: u64,
    /// The records that the current input has produced.
    pending: Vec<Record>,
    /// The last `Decided` written.
    decided: Slot,
    /// The sequence number of the write with the last promise.
    promised: u64,
    /// The sequence number of the write that records the last group change as decided.
    reconfigured: u64,
    deferred: VecDeque<(u64, DeferredStep)>,
}

impl JournalQueue {
    pub(super) fn record(&mut self, record: Record) {
        self.pending.push(record);
    }

    /// Records at once that a group change is decided. After a restart, the members that decided it
    /// may be gone.
    pub(super) fn record_reconfiguration(&mut self, slot: Slot) {
        self.decided = slot;
        self.record(Record::Decided(slot));
        self.reconfigured = self.latest_seq();
    }

    /// Discards the records that replaying the journal produced: the disk already has them.
    pub(super) fn discard_replayed_records(&mut self) {
        self.pending.clear();
        self.reconfigured = 0;
    }

    pub(super) fn record_promise(&mut self, ballot: Ballot) {
        self.record(Record::Promised(ballot));
        self.promised = self.latest_seq();
    }

    pub(super) fn is_promise_durable(&self) -> bool {
        self.promised <= self.durable
    }

    pub(super) fn is_reconfiguration_durable(&self) -> bool {
        self.reconfigured <= self.durable
    }

    /// Keeps `step` until all records so far are durable.
    pub(super) fn defer(&mut self, step: DeferredStep) {
        planted::hook!(ANSWER_BEFORE_DISK if matches!(step, DeferredStep::Send(_)) => return self.deferred.push_front((0, step)));
        planted::hook!(BALLOT_BEFORE_DISK if matches!(step, DeferredStep::Ballot(_)) => return self.deferred.push_front((0, step)));
        planted::hook!(VOTE_BEFORE_DISK if matches!(step, DeferredStep::Vote(..)) => return self.deferred.push_front((0, step)));
        let seq = self.latest_seq();
        self.deferred.push_back((seq, step));
    }

    /// The number of the write that has, or will have, the newest record.
    fn latest_seq(&self) -> u64 {
        self.written + u64::from(!self.pending.is_empty())
    }

    /// The pending records as one `Persist`.
    pub(super) fn flush(&mut self, decided: Slot) -> Option<Action> {
        // A decision alone is not worth a sync, because a restarted peer can learn it again.
        if self.pending.is_empty() {
            return None;
        }
        if self.decided < decided {
            self.decided = decided;
            self.pending.push(Record::Decided(decided));
        }
        Some(Action::Persist {
            seq: self.begin_write(),
            records: std::mem::take(&mut self.pending),
        })
    }

    pub(super) fn begin_write(&mut self) -> u64 {
        self.written += 1;
        self.written
    }

    pub(super) fn handle_persisted(&mut self, seq: u64) {
        self.durable = self.durable.max(seq);
    }

    /// The next step whose records are durable.
    pub(super) fn poll_step(&mut self) -> Option<DeferredStep> {
        // The queue is in write order, so later steps never wait for less.
        self.deferred.pop_front_if(|(seq, _)| *seq <= self.durable).map(|(_, step)| step)
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.pending.is_empty(), "an input leaves no record unwritten");
        let mut awaited = self.deferred.iter().map(|(seq, _)| *seq);
        assert!(awaited.clone().is_sorted(), "steps wait in write order");
        let running = self.durable + 1..=self.written;
        assert!(awaited.all(|seq| running.contains(&seq)), "a step waits for a running write");
    }
}
