//! How far one commit is, and what the results of its operations mean.

use std::time::Duration;

use ramkeep_wire::data::{Item, Op};
use ramkeep_wire::limits::{COMMIT_WINDOW_BYTES, COMMIT_WINDOW_KEYS};
use ramkeep_wire::transaction::{Decision, Intent, Prepare, Shrinks, write_peer};
use ramkeep_wire::{ClientLease, KeyHash, Micros, RpcId, TableId};

use super::OpId;
use super::receiving::MAYBE;
use super::slots::EndedStep;
use crate::encoded::bare_item;
use crate::error::Error;
use crate::mutants;
use crate::transaction::{PlannedKey, Prepares};
use crate::types::Outcome;

/// One key of a commit under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommitKey {
    pub(super) table: TableId,
    pub(super) hash: KeyHash,
    pub(super) shrinks: Shrinks,
    /// Its prepare, until that is over.
    pub(super) prepare: Option<OpId>,
    pub(super) may_be_locked: bool,
}

/// A commit under way.
#[derive(Debug)]
pub(super) struct OpenCommit {
    /// What its caller waits for.
    pub(super) request: OpId,
    pub(super) prepares: Prepares,
    /// The place of the primary in `prepares`. `keys` begins there, and wraps around.
    pub(super) primary: usize,
    pub(super) keys: Vec<CommitKey>,
    pub(super) first: RpcId,
    pub(super) lease: ClientLease,
    pub(super) deadline: Micros,
    pub(super) patience: Duration,
    /// False if its only prepare applies the change, so that no decision follows.
    pub(super) takes_locks: bool,
    /// Whether its caller waits for the decisions too. Those of a large commit take so long that the
    /// next try would overtake them, or the program would end first.
    pub(super) reports_last: bool,
    /// The result, from when it is known until it is reported.
    pub(super) result: Option<Result<Outcome, Error>>,
    pub(super) round: CommitRound,
    pub(super) may_repeat: bool,
}

/// One operation for each key of a commit.
#[derive(Debug, Default)]
pub(super) struct CommitRound {
    /// What is being sent; `None`: the prepares.
    pub(super) decision: Option<Decision>,
    /// The keys that it has not reached.
    pub(super) unsent: usize,
    /// The operations that are not over, and the bytes of keys and values in them.
    pub(super) under_way: usize,
    pub(super) bytes: usize,
    /// Whether the result of an operation is unknown.
    pub(super) is_in_doubt: bool,
}

impl CommitRound {
    pub(super) fn new(decision: Option<Decision>, keys: usize) -> Self {
        Self { decision, unsent: keys, ..Self::default() }
    }

    fn is_over(&self) -> bool {
        self.unsent == 0 && self.under_way == 0
    }

    pub(super) fn may_send(&self) -> bool {
        self.unsent > 0 && self.under_way < COMMIT_WINDOW_KEYS && self.bytes < COMMIT_WINDOW_BYTES
    }

    /// Takes the result of the decision for one key. Returns whether the commit records may go.
    fn take_receipt(&mut self, is_durable: bool) -> bool {
        self.under_way -= 1;
        self.is_in_doubt |= !is_durable;
        let are_durable = self.is_over() && !self.is_in_doubt;
        self.decision == Some(Decision::Commit)
            && (are_durable || mutants::FORGET_BEFORE_DURABLE.is_planted())
    }
}

impl OpenCommit {
    pub(super) fn planned(&self, index: usize) -> &PlannedKey {
        &self.prepares.keys[(self.primary + index) % self.keys.len()]
    }

    pub(super) fn rpc(&self, index: usize) -> RpcId {
        RpcId(self.first.0 + index as u64)
    }

    /// The prepare of a key. `peers` and `value` are buffers.
    pub(super) fn prepare<'a>(
        &'a self,
        index: usize,
        peers: &mut Vec<u8>,
        value: &'a mut Vec<u8>,
    ) -> Item<'a> {
        let planned = self.planned(index);
        let named = if index == 0 { &self.keys[1..] } else { &self.keys[..1] };
        peers.clear();
        named.iter().for_each(|one| write_peer(peers, one.table, one.hash));
        let prepare = Prepare {
            priority: self.prepares.priority,
            shrinks: self.keys[index].shrinks,
            commits: !self.takes_locks,
            patience: self.patience,
            intent: Intent {
                change: planned.change,
                index: index as u16,
                peers,
                value: &planned.value,
            },
        };
        value.clear();
        prepare.write(value);
        Item {
            rpc: self.rpc(index),
            rules: planned.rules,
            attributes: planned.attributes,
            ..bare_item(Op::Prepare, planned.table, &planned.key, value)
        }
    }

    /// Takes the result of an operation. Returns the decision that is due.
    pub(super) fn take_step(&mut self, step: EndedStep) -> Option<Decision> {
        if self.round.decision.is_some() {
            let forgets = self.round.take_receipt(step.result.is_ok());
            return (forgets && self.keys.len() > 1).then_some(Decision::Forget);
        }
        let index = usize::from(step.of.index);
        self.round.under_way -= 1;
        self.round.bytes -= self.planned(index).size();
        let key = &mut self.keys[index];
        key.prepare = None;
        key.may_be_locked = step.result.is_ok();
        match step.result {
            Ok(_) => {}
            Err(Error::Timeout { maybe_applied: true } | Error::Protocol(_)) => {
                self.round.is_in_doubt = true;
                key.may_be_locked = true;
            }
            Err(Error::TableNotFound) if step.is_uncertain => self.round.is_in_doubt = true,
            Err(error) => {
                self.result = Some(Err(error));
                return Some(Decision::Abort);
            }
        }
        self.result = match (self.round.is_over(), self.round.is_in_doubt) {
            (true, false) => Some(Ok(Outcome::Removed(None))),
            (true, true) => Some(Err(MAYBE)),
            (false, _) => return None,
        };
        (!self.round.is_in_doubt).then_some(Decision::Commit)
    }

    /// Whether anything follows from the operations that are under way.
    pub(super) fn awaits_answers(&self) -> bool {
        let leads_on = self.round.decision.is_none_or(|one| one == Decision::Commit);
        self.round.under_way > 0 && (leads_on || self.reports_last || self.round.unsent > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_records_are_dropped_only_when_every_key_has_the_decision_durably() {
        let forgets = |unsent, receipts: [bool; 2]| {
            let mut round = CommitRound::new(Some(Decision::Commit), unsent);
            round.under_way = receipts.len();
            receipts.map(|is_durable| round.take_receipt(is_durable))
        };
        assert_eq!(forgets(0, [true, true]), [false, true]);
        assert_eq!(forgets(0, [false, true]), [false, false]);
        assert_eq!(forgets(1, [true, true]), [false, false]);
    }

    planted::caught! {
        mutants::FORGET_BEFORE_DURABLE => commit_records_are_dropped_only_when_every_key_has_the_decision_durably,
    }
}
