//! Commits: the prepares of a transaction, and the decisions that follow its result
//! (`docs/design/transactions.md`).
//!
//! # Invariants
//! 1. All prepares of a commit have consecutive rpc ids under one lease.
//! 2. The client decides only what is certain: a commit after every yes, and an abort after a prepare
//!    that has never locked and never will. All else is left to the masters.
//! 3. Commit records are dropped only after every commit is durable (SAFETY 68).
//! 4. A commit goes on without its caller, so a dropped future leaves no lock behind.

use std::time::Duration;

use ramkeep_wire::data::{self, Item, Op};
use ramkeep_wire::limits::MAX_TRANSACTION_KEYS;
use ramkeep_wire::transaction::{
    Decision, Intent, Participant, Prepare, RecordKind, Shrinks, TransactionId, write_peer,
};
use ramkeep_wire::{ClientLease, KeyHash, Micros, ProtocolVersion, RpcId, TableId};

use super::measuring::SecondChance;
use super::slots::{EndedStep, OperationPhase, StepOwner};
use super::{CallId, ClientSession, LATE, NotStarted, OpId};
use crate::encoded::bare_item;
use crate::error::Error;
use crate::limits::{MAX_PENDING, MAX_PENDING_BYTES};
use crate::mutants;
use crate::transaction::Prepares;
use crate::types::Outcome;

/// How long the client tries to deliver a decision. The masters take over far sooner.
const DECISION_PATIENCE: Duration = Duration::from_secs(1);
/// The most bytes of a prepare beside its key, its value and the primary's peers.
const PREPARE_BYTES: usize = 128;

const _: () = assert!(MAX_TRANSACTION_KEYS <= MAX_PENDING / 2);

/// One key of a commit under way.
#[derive(Clone, Copy, Debug)]
struct CommitKey {
    table: TableId,
    hash: KeyHash,
    /// Its prepare, until that is over.
    prepare: Option<OpId>,
    may_be_locked: bool,
}

/// A commit under way.
#[derive(Debug)]
pub(super) struct OpenCommit {
    /// What its caller waits for.
    request: OpId,
    keys: Vec<CommitKey>,
    first: RpcId,
    lease: ClientLease,
    /// False if its only prepare applies the change, so that no decision follows.
    takes_locks: bool,
    /// What is being sent; `None`: the prepares.
    decision: Option<Decision>,
    /// The operations that are not over.
    left: usize,
    /// Whether the result of one of them is unknown.
    is_in_doubt: bool,
    second_chance: Option<SecondChance>,
}

impl OpenCommit {
    /// Takes the result of a commit's decision for one key. Returns the decision that is due.
    fn take_receipt(&mut self, is_durable: bool) -> Option<Decision> {
        self.is_in_doubt |= !is_durable;
        let are_durable = self.left == 0 && !self.is_in_doubt;
        let forgets = are_durable || mutants::FORGET_BEFORE_DURABLE.is_planted();
        (forgets && self.keys.len() > 1).then_some(Decision::Forget)
    }
}

impl Prepares {
    /// The most bytes that its items take.
    pub(crate) fn bytes(&self) -> usize {
        let sizes = self.keys.iter().map(|one| one.key.len() + one.value.len());
        sizes.sum::<usize>() + self.keys.len() * PREPARE_BYTES
    }
}

impl<L: Clone> ClientSession<L> {
    /// Whether the cluster is known to have transactions and indexes.
    pub(crate) fn has_transactions(&self) -> bool {
        self.map_number() > 0 && self.conversation.peers().cluster_version() >= ProtocolVersion::V13
    }

    /// Begins a commit of at least one key.
    pub(crate) fn commit(
        &mut self,
        now: Micros,
        call: CallId,
        prepares: &Prepares,
        deadline: Micros,
    ) -> Result<OpId, NotStarted> {
        let request = self.send_prepares(now, None, prepares, deadline)?;
        self.requests.insert(request, call);
        self.calls.add(call);
        Ok(request)
    }

    /// Begins the prepares of a commit, and returns its id. `repeats` is the request of a commit that
    /// gets its second chance.
    pub(super) fn send_prepares(
        &mut self,
        now: Micros,
        repeats: Option<OpId>,
        prepares: &Prepares,
        deadline: Micros,
    ) -> Result<OpId, NotStarted> {
        let mut keys = self.check_commit(now, prepares, deadline)?;
        if let Some(request) = self.lease.want(now) {
            self.ask_about_lease(request);
            self.attention = true;
        }
        let id = self.next_request();
        let lease = self.lease.held();
        let has_flags = self.conversation.peers().cluster_version() >= ProtocolVersion::V14;
        let commits = has_flags && prepares.needs_no_lock();
        let mut all = Vec::new();
        let mut value = Vec::new();
        let mut first = None;
        keys.iter().for_each(|one| write_peer(&mut all, one.table, one.hash));
        let (primary, others) = all.split_at(all.len() / keys.len());
        let plans = prepares.keys.iter().zip(prepares.shrinks());
        for ((index, (planned, shrinks)), key) in (0..).zip(plans).zip(&mut keys) {
            let prepare = Prepare {
                priority: prepares.priority,
                shrinks: if has_flags { shrinks } else { Shrinks::default() },
                commits,
                intent: Intent {
                    change: planned.change,
                    index,
                    peers: if index == 0 { others } else { primary },
                    value: &planned.value,
                },
            };
            value.clear();
            prepare.write(&mut value);
            let rpc = self.rpcs.give();
            first.get_or_insert(rpc);
            let item = Item {
                rpc,
                rules: planned.rules,
                attributes: planned.attributes,
                ..bare_item(Op::Prepare, key.table, &planned.key, &value)
            };
            let owner = StepOwner { id, index };
            key.prepare = Some(self.begin_step(now, owner, &item, key.hash, lease, deadline));
        }
        let may_repeat = has_flags && repeats.is_none() && prepares.gains_by_measuring();
        let commit = OpenCommit {
            request: repeats.unwrap_or(id),
            left: keys.len(),
            keys,
            first: first.unwrap_or_default(),
            lease,
            takes_locks: !commits,
            decision: None,
            is_in_doubt: false,
            second_chance: may_repeat.then(|| SecondChance {
                request: id,
                prepares: prepares.clone(),
                deadline,
            }),
        };
        self.commits.insert(id, commit);
        self.sweep_if_cut_off();
        Ok(id)
    }

    pub(super) fn next_request(&mut self) -> OpId {
        self.last_request += 1;
        OpId::control(self.last_request)
    }

    /// Sends an item that changes no object, if there is room. Its answer is dropped.
    pub(crate) fn send_unattended(&mut self, now: Micros, item: &Item<'_>) {
        if self.has_room(item) && self.allows(item) {
            let nobody = StepOwner { id: self.next_request(), index: 0 };
            let hash = self.routing_hash(item, None);
            self.begin_step(now, nobody, item, hash, ClientLease::NONE, now + DECISION_PATIENCE);
        }
    }

    fn check_commit(
        &self,
        now: Micros,
        prepares: &Prepares,
        deadline: Micros,
    ) -> Result<Vec<CommitKey>, NotStarted> {
        let keys = Vec::from_iter(prepares.keys.iter().map(|one| CommitKey {
            table: one.table,
            hash: self.routes.hasher().hash(one.table, &one.key),
            prepare: None,
            may_be_locked: false,
        }));
        let mut places = Vec::from_iter(keys.iter().map(|one| (one.table, one.hash)));
        places.sort_unstable();
        let has_room = keys.len() <= self.rpcs.room().min(MAX_PENDING - self.slots.len())
            && self.slots.bytes() + prepares.bytes() <= MAX_PENDING_BYTES;
        if !self.has_transactions() {
            let feature = "a transaction";
            Err(Error::NeedsUpgrade { feature }.into())
        } else if places.windows(2).any(|two| two[0] == two[1]) {
            // Keys of one hash share their locks, so the commit would conflict with itself.
            Err(Error::Crowded.into())
        } else if now >= deadline {
            Err(LATE.into())
        } else {
            has_room.then_some(keys).ok_or(NotStarted::Full)
        }
    }

    pub(super) fn begin_step(
        &mut self,
        now: Micros,
        of: StepOwner,
        item: &Item<'_>,
        hash: KeyHash,
        lease: ClientLease,
        deadline: Micros,
    ) -> OpId {
        let op = self.slots.begin(CallId::default(), item, hash, deadline, None);
        if let Some(slot) = self.slots.get_mut(op) {
            slot.step = Some(of);
            slot.lease = lease;
        }
        self.wake_bound = self.wake_bound.min(deadline);
        self.dispatch(now, op);
        op
    }

    /// Gives the lease that was just granted to the commits that have none.
    pub(super) fn bind_commits(&mut self) {
        let lease = self.lease.held();
        for commit in self.commits.values_mut().filter(|one| !one.lease.is_some()) {
            commit.lease = lease;
            for op in commit.keys.iter().filter_map(|key| key.prepare) {
                if let Some(slot) = self.slots.get_mut(op) {
                    slot.lease = lease;
                }
            }
        }
    }

    /// Goes on with the commits whose operations have ended.
    #[inline]
    pub(super) fn advance_commits(&mut self, now: Micros) {
        while let Some(step) = self.ended_steps.pop_front() {
            let id = step.of.id;
            let Some(mut commit) = self.commits.remove(&id) else {
                self.take_measure(now, step);
                continue;
            };
            if let Some(decision) = self.take_step(now, &mut commit, step)
                && commit.takes_locks
            {
                self.decide(now, id, &mut commit, decision);
            }
            if commit.left > 0 && commit.decision.is_none_or(|one| one == Decision::Commit) {
                self.commits.insert(id, commit);
            }
        }
    }

    /// Returns the decision that is due.
    fn take_step(
        &mut self,
        now: Micros,
        commit: &mut OpenCommit,
        step: EndedStep,
    ) -> Option<Decision> {
        let id = commit.request;
        let key = &mut commit.keys[usize::from(step.of.index)];
        commit.left -= 1;
        if commit.decision.is_some() {
            return commit.take_receipt(step.result.is_ok());
        }
        key.prepare = None;
        key.may_be_locked = step.result.is_ok();
        match step.result {
            Ok(_) => {}
            Err(Error::Timeout { maybe_applied: true } | Error::Protocol(_)) => {
                commit.is_in_doubt = true;
                key.may_be_locked = true;
            }
            Err(Error::TableNotFound) if step.is_uncertain => commit.is_in_doubt = true,
            Err(error) => {
                let lacks_room = matches!(error, Error::OutOfMemory | Error::QuotaExceeded);
                match commit.second_chance.take().filter(|_| lacks_room) {
                    Some(again) => self.measure(now, again, error),
                    None => self.complete_request(id, Err(error)),
                }
                return Some(Decision::Abort);
            }
        }
        match (commit.left, commit.is_in_doubt) {
            (0, false) => self.complete_request(id, Ok(Outcome::Removed(None))),
            (0, true) => self.complete_request(id, Err(super::receiving::MAYBE)),
            _ => return None,
        }
        (!commit.is_in_doubt).then_some(Decision::Commit)
    }

    /// Ends the prepares that are left, and sends a decision to the keys that may need it.
    fn decide(&mut self, now: Micros, id: OpId, commit: &mut OpenCommit, decision: Decision) {
        let transaction = TransactionId { client: commit.lease.client, first: commit.first };
        commit.decision = Some(decision);
        commit.left = 0;
        for (index, key) in (0..).zip(&mut commit.keys) {
            if let Some(op) = key.prepare.take() {
                let slot = self.slots.get(op);
                // A prepare that has ended meanwhile has no slot any more.
                key.may_be_locked = slot.is_none_or(|slot| {
                    slot.uncertain
                        || matches!(slot.phase, OperationPhase::Sent | OperationPhase::Abandoned)
                });
                self.cancel(op);
            }
            let table = key.table;
            let hash = key.hash;
            let participant = Participant { table, hash, transaction, index };
            let record = participant.key(RecordKind::Lock);
            let value = [decision as u8];
            let item = bare_item(Op::Decide, table, &record, &value);
            let has_room = self.slots.len() < MAX_PENDING
                && self.slots.bytes() + data::item_len(&item) <= MAX_PENDING_BYTES;
            commit.is_in_doubt |= !has_room;
            if key.may_be_locked && has_room && commit.lease.is_some() {
                commit.left += 1;
                let deadline = now + DECISION_PATIENCE;
                let owner = StepOwner { id, index };
                self.begin_step(now, owner, &item, hash, commit.lease, deadline);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_records_are_dropped_only_when_every_key_has_the_decision_durably() {
        let decisions = |receipts: [bool; 2]| {
            let table = TableId(1);
            let hash = KeyHash(0);
            let prepare = None;
            let may_be_locked = true;
            let mut commit = OpenCommit {
                request: OpId::control(1),
                second_chance: None,
                keys: vec![CommitKey { table, hash, prepare, may_be_locked }; 2],
                first: RpcId(1),
                lease: ClientLease::NONE,
                takes_locks: true,
                decision: Some(Decision::Commit),
                left: 2,
                is_in_doubt: false,
            };
            receipts.map(|is_durable| {
                commit.left -= 1;
                commit.take_receipt(is_durable)
            })
        };
        assert_eq!(decisions([true, true]), [None, Some(Decision::Forget)]);
        assert_eq!(decisions([false, true]), [None, None]);
    }

    planted::caught! {
        mutants::FORGET_BEFORE_DURABLE => commit_records_are_dropped_only_when_every_key_has_the_decision_durably,
    }
}
