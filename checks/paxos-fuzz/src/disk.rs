//! A peer's disk: what is written, what is synced, and what a crash leaves of the rest.
//!
//! # Invariants
//! 1. Writes become durable in order. A crash keeps a prefix of those that were not synced, and of
//!    the next one a prefix of its records; a snapshot it keeps or not.
//! 2. `view` is always a summary of `durable`.

use std::collections::{BTreeMap, VecDeque};

use paxos::{Ballot, Record, Slot, Snapshot, Stored};

use crate::dice::Dice;
use crate::machine::digest;

/// A write that is not synced yet.
#[derive(Clone, Debug)]
pub(crate) enum PendingWrite {
    Records(Vec<Record>),
    Snapshot(Snapshot, Vec<Record>),
}

/// A summary of the durable records.
#[derive(Clone, Debug, Default)]
pub(crate) struct DurableView {
    pub(crate) promised: Ballot,
    pub(crate) accepted: BTreeMap<Slot, (Ballot, u64)>,
    pub(crate) decided: Slot,
    pub(crate) snapshot: Slot,
}

impl DurableView {
    /// The last slot that is recorded as decided.
    pub(crate) fn known(&self) -> Slot {
        self.decided.max(self.snapshot)
    }

    /// Whether the disk backs a vote for `slot` under `ballot`. A higher vote or a decision also
    /// does.
    pub(crate) fn covers(&self, slot: Slot, ballot: Ballot) -> bool {
        let accepted = self.accepted.get(&slot);
        slot <= self.known() || accepted.is_some_and(|(under, _)| *under >= ballot)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct FaultyDisk {
    durable: Stored,
    pub(crate) view: DurableView,
    queue: VecDeque<(u64, PendingWrite)>,
    /// Votes that became durable and were not looked at yet: slot, ballot, digest of the entry.
    pub(crate) votes: Vec<(Slot, Ballot, u64)>,
}

impl FaultyDisk {
    pub(crate) fn write(&mut self, seq: u64, write: PendingWrite) {
        self.queue.push_back((seq, write));
    }

    pub(crate) fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Syncs the oldest `count` writes. Returns the sequence number of the last one.
    pub(crate) fn sync(&mut self, count: usize) -> Option<u64> {
        let mut last = None;
        for _ in 0..count {
            let Some((seq, write)) = self.queue.pop_front() else {
                break;
            };
            self.keep(write);
            last = Some(seq);
        }
        last
    }

    fn keep(&mut self, write: PendingWrite) {
        let records = match write {
            PendingWrite::Records(records) => records,
            PendingWrite::Snapshot(snapshot, records) => {
                self.view = DurableView { snapshot: snapshot.slot, ..DurableView::default() };
                self.durable.snapshot = Some(snapshot);
                self.durable.records.clear();
                records
            }
        };
        for record in &records {
            match record {
                Record::Group(_) => {}
                Record::Promised(ballot) => self.view.promised = self.view.promised.max(*ballot),
                Record::Accepted { slot, ballot, entry } => {
                    let digest = digest(entry);
                    self.votes.push((*slot, *ballot, digest));
                    self.view.accepted.insert(*slot, (*ballot, digest));
                }
                Record::Decided(slot) => self.view.decided = self.view.decided.max(*slot),
            }
        }
        self.durable.records.extend(records);
    }

    /// Power is lost.
    pub(crate) fn crash(&mut self, dice: &mut Dice) {
        let whole = dice.below(self.queue.len() + 1);
        self.sync(whole);
        if let Some((_, PendingWrite::Records(mut records))) = self.queue.pop_front() {
            records.truncate(dice.below(records.len() + 1));
            self.keep(PendingWrite::Records(records));
        }
        self.queue.clear();
    }

    pub(crate) fn wipe(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn stored(&self) -> Stored {
        self.durable.clone()
    }
}
