//! Persist before send: defers messages and votes until their records are durable.

use super::state::DeferredStep;
use super::{Action, Node};
use crate::message::Body;
use crate::mutants;
use crate::record::{Record, Snapshot};
use crate::types::{PeerId, Slot};

impl Node {
    pub(super) fn record(&mut self, record: Record) {
        self.disk.pending.push(record);
    }

    /// Records at once that a group change is decided. After a restart, the members that decided it
    /// may be gone.
    pub(super) fn record_reconfiguration(&mut self, slot: Slot) {
        self.disk.decided = slot;
        self.record(Record::Decided(slot));
        self.disk.reconfigured = self.latest_seq();
    }

    /// The last decided slot to report to a leader. A group change is reported only once it is
    /// durable.
    pub(super) fn reportable_decided(&self) -> Slot {
        let changed = self.groups.last_key_value().map(|(slot, _)| *slot);
        match changed {
            Some(slot) if self.disk.reconfigured > self.disk.durable => {
                self.learning.decided.min(Slot(slot.0.saturating_sub(1)))
            }
            _ => self.learning.decided,
        }
    }

    /// Discards the records that replaying the journal produced: the disk already has them.
    pub(super) fn discard_replayed_records(&mut self) {
        self.disk.pending.clear();
        self.disk.reconfigured = 0;
    }

    /// Keeps `deferred` until all records so far are durable.
    pub(super) fn after_disk(&mut self, deferred: DeferredStep) {
        let fault = match &deferred {
            DeferredStep::Send(_) => Some(mutants::ANSWER_BEFORE_DISK),
            DeferredStep::Ballot(_) => Some(mutants::BALLOT_BEFORE_DISK),
            DeferredStep::Vote(..) => Some(mutants::VOTE_BEFORE_DISK),
            DeferredStep::Snapshot(..) => None,
        };
        let skip = fault.is_some_and(planted::Mutant::is_planted);
        if skip {
            return self.disk.deferred.push_front((0, deferred));
        }
        let seq = self.latest_seq();
        self.disk.deferred.push_back((seq, deferred));
    }

    /// Sends a message that depends only on the promise. It usually leaves at once, even on a slow
    /// disk.
    pub(super) fn send_after_promise(&mut self, to: PeerId, body: Body) {
        if self.disk.promised <= self.disk.durable {
            self.send(to, body);
        } else {
            self.send_after_disk(to, body);
        }
    }

    /// Sends a message once all records so far are durable.
    pub(super) fn send_after_disk(&mut self, to: PeerId, body: Body) {
        self.after_disk(DeferredStep::Send(self.envelope(to, body)));
    }

    pub(super) fn latest_seq(&self) -> u64 {
        self.disk.written + u64::from(!self.disk.pending.is_empty())
    }

    /// Emits the pending records as one `Persist`. `Decided` is written only together with other
    /// records, because a decision can be learned again.
    pub(super) fn flush_records(&mut self) {
        if self.disk.pending.is_empty() {
            return;
        }
        if self.disk.decided < self.learning.decided {
            self.disk.decided = self.learning.decided;
            self.disk.pending.push(Record::Decided(self.disk.decided));
        }
        self.disk.written += 1;
        self.stats.persists += 1;
        let records = std::mem::take(&mut self.disk.pending);
        let seq = self.disk.written;
        self.actions.push_back(Action::Persist { seq, records });
    }

    /// Asks the caller to save a snapshot. With `install`, the state machine is then set to it.
    pub(super) fn save(&mut self, snapshot: Snapshot, install: bool) {
        self.flush_records();
        self.learning.saving = self.learning.saving.max(snapshot.slot);
        self.disk.written += 1;
        let from = if install {
            // Entries accepted below the snapshot may never have been decided.
            snapshot.slot.next()
        } else {
            self.acceptor.kept_from(snapshot.slot, self.sizes.kept_bytes)
        };
        let retained = self.retained(&snapshot, from);
        self.actions.push_back(Action::SaveSnapshot {
            seq: self.disk.written,
            snapshot: snapshot.clone(),
            records: retained,
        });
        self.after_disk(DeferredStep::Snapshot(snapshot, install));
    }

    /// The records to keep beside `snapshot`, with the entries from slot `from` on.
    fn retained(&self, snapshot: &Snapshot, from: Slot) -> Vec<Record> {
        let mut records = vec![Record::Promised(self.acceptor.promised)];
        for (slot, accepted) in self.acceptor.log.range(from..) {
            records.push(Record::Accepted {
                slot: *slot,
                ballot: accepted.ballot,
                entry: accepted.entry.clone(),
            });
        }
        let decided = self.learning.decided.max(snapshot.slot);
        records.push(Record::Decided(decided));
        records
    }

    /// Performs the deferred steps whose records are durable. Returns whether there were any.
    pub(super) fn release(&mut self) -> bool {
        let mut any = false;
        let durable = self.disk.durable;
        // The queue is in write order, so later steps never wait for less.
        while let Some((_, deferred)) = self.disk.deferred.pop_front_if(|(seq, _)| *seq <= durable)
        {
            any = true;
            match deferred {
                DeferredStep::Send(envelope) => self.actions.push_back(Action::Send(envelope)),
                DeferredStep::Ballot(ballot) => self.ballot_durable(ballot),
                DeferredStep::Vote(ballot, slot) => {
                    // A leader writes its slots in order, behind those that it knew to be decided.
                    self.accepted(self.setup.me, ballot, slot..=slot, slot);
                }
                DeferredStep::Snapshot(snapshot, install) => {
                    self.snapshot_durable(snapshot, install);
                }
            }
        }
        any
    }
}
