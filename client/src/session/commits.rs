//! Commits: the prepares of a transaction, and the decisions that follow its result
//! (`docs/design/transactions.md`).
//!
//! # Invariants
//! 1. All prepares of a commit have consecutive rpc ids under one lease.
//! 2. The client decides only what is certain: a commit after every yes, and an abort after a prepare
//!    that has never locked and never will. All else is left to the masters.
//! 3. Commit records are dropped only after every commit is durable (SAFETY 68).
//! 4. A commit goes on without its caller, so a dropped future leaves no lock behind.
//! 5. A commit has at most one window under way, so other operations pass between its steps.

use std::time::Duration;

use ramkeep_wire::data::{Item, Op};
use ramkeep_wire::limits::{
    COMMIT_WINDOW_BYTES, COMMIT_WINDOW_KEYS, MAX_RPC_WINDOW, MAX_TRANSACTION_KEYS,
};
use ramkeep_wire::transaction::{Decision, Participant, RecordKind, Shrinks, TransactionId};
use ramkeep_wire::{ClientLease, KeyHash, Micros, ProtocolVersion};

use super::commit_state::{CommitKey, CommitRound, OpenCommit};
use super::measuring::SecondChance;
use super::slots::{OperationPhase, StepOwner};
use super::{CallId, ClientSession, LATE, NotStarted, OpId};
use crate::encoded::bare_item;
use crate::error::Error;
use crate::limits::{MAX_PENDING, MAX_PENDING_BYTES};
use crate::transaction::Prepares;

/// How long the client tries to deliver a decision. The masters take over far sooner.
const DECISION_PATIENCE: Duration = Duration::from_secs(1);
/// The most bytes of a prepare beside its key, its value and the primary's peers.
const PREPARE_BYTES: usize = 128;

const _: () = assert!(COMMIT_WINDOW_KEYS <= MAX_PENDING / 2);
const _: () = assert!(MAX_TRANSACTION_KEYS as u64 <= MAX_RPC_WINDOW + 1);

impl Prepares {
    /// The most operations that it has under way.
    pub(crate) fn slots(&self) -> usize {
        self.keys.len().min(COMMIT_WINDOW_KEYS)
    }

    /// The most bytes that their items take.
    pub(crate) fn bytes(&self) -> usize {
        self.size().min(2 * COMMIT_WINDOW_BYTES) + self.slots() * PREPARE_BYTES
    }

    /// The rpc ids that must be free. A last one beyond the window runs when the first has ended.
    pub(crate) fn rpc_ids(&self) -> usize {
        self.keys.len().min(MAX_RPC_WINDOW as usize)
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
        let has_flags = self.cluster_version() >= ProtocolVersion::V14;
        if has_flags {
            keys.iter_mut()
                .zip(prepares.shrinks())
                .for_each(|(key, shrinks)| key.shrinks = shrinks);
        }
        let primary = prepares.primary();
        keys.rotate_left(primary);
        let first = self.rpcs.give();
        (1..keys.len()).for_each(|_| _ = self.rpcs.give());
        let mut commit = OpenCommit {
            request: repeats.unwrap_or(id),
            prepares: prepares.clone(),
            primary,
            round: CommitRound::new(None, keys.len()),
            keys,
            first,
            lease: self.lease.held(),
            deadline,
            patience: if has_flags { prepares.patience() } else { Duration::ZERO },
            takes_locks: !(has_flags && prepares.needs_no_lock()),
            reports_last: prepares.is_large(),
            result: None,
            may_repeat: has_flags && repeats.is_none() && prepares.gains_by_measuring(),
        };
        self.fill_window(now, id, &mut commit);
        self.commits.insert(id, Box::new(commit));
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
            shrinks: Shrinks::default(),
            prepare: None,
            may_be_locked: false,
        }));
        let mut places = Vec::from_iter(keys.iter().map(|one| (one.table, one.hash)));
        places.sort_unstable();
        let has_room = prepares.rpc_ids() <= self.rpcs.room()
            && prepares.slots() <= MAX_PENDING - self.slots.len()
            && self.slots.bytes() + prepares.bytes() <= MAX_PENDING_BYTES;
        if !self.has_transactions() {
            let feature = "a transaction";
            Err(Error::NeedsUpgrade { feature }.into())
        } else if self.cluster_version() < ProtocolVersion::V14 && prepares.is_large() {
            Err(Error::TransactionTooLarge { keys: keys.len(), bytes: prepares.size() }.into())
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
            let mut id = step.of.id;
            let Some(mut commit) = self.commits.remove(&id) else {
                self.take_measure(now, step);
                continue;
            };
            let mut due = commit.take_step(step);
            while let Some(next) =
                self.ended_steps.pop_front_if(|next| due.is_none() && next.of.id == id)
            {
                due = commit.take_step(next);
            }
            if due.is_none() {
                due = self.fill_window(now, id, &mut commit);
            }
            if let Some(decision) = due.filter(|_| commit.takes_locks) {
                // Late results of the last round then find no commit.
                id = self.next_request();
                self.end_prepares(&mut commit);
                commit.round = CommitRound::new(Some(decision), commit.keys.len());
                self.fill_window(now, id, &mut commit);
            }
            let goes_on = commit.awaits_answers();
            if !(goes_on && commit.reports_last && now < commit.deadline) {
                self.report(now, &mut commit);
            }
            if goes_on {
                self.commits.insert(id, commit);
            }
        }
    }

    /// Gives the result to the caller if it is known, unless the commit gets a second chance.
    fn report(&mut self, now: Micros, commit: &mut OpenCommit) {
        let OpenCommit { request, deadline, .. } = *commit;
        match commit.result.take() {
            Some(Err(error @ (Error::OutOfMemory | Error::QuotaExceeded))) if commit.may_repeat => {
                let prepares = commit.prepares.clone();
                self.measure(now, SecondChance { request, prepares, deadline }, error);
            }
            Some(result) => self.complete_request(request, result),
            None => {}
        }
    }

    /// Gives up the prepares that are not over.
    fn end_prepares(&mut self, commit: &mut OpenCommit) {
        if commit.round.decision.is_some() {
            return;
        }
        for index in commit.keys.len() - commit.round.unsent..commit.keys.len() {
            self.rpcs.finish(commit.rpc(index));
        }
        for key in &mut commit.keys {
            if let Some(op) = key.prepare.take() {
                let slot = self.slots.get(op);
                // A prepare that has ended meanwhile has no slot any more.
                key.may_be_locked = slot.is_none_or(|slot| {
                    slot.uncertain
                        || matches!(slot.phase, OperationPhase::Sent | OperationPhase::Abandoned)
                });
                self.cancel(op);
            }
        }
    }

    /// Begins further operations of a round. Returns an abort if there is no room for any prepare.
    fn fill_window(&mut self, now: Micros, id: OpId, commit: &mut OpenCommit) -> Option<Decision> {
        let mut peers = Vec::new();
        let mut value = Vec::new();
        while commit.round.may_send() && self.slots.len() < MAX_PENDING {
            let index = commit.keys.len() - commit.round.unsent;
            let owner = StepOwner { id, index: index as u16 };
            commit.round.unsent -= 1;
            if let Some(decision) = commit.round.decision {
                self.send_decision(now, owner, commit, decision);
                continue;
            }
            let item = commit.prepare(index, &mut peers, &mut value);
            let hash = commit.keys[index].hash;
            let op = self.begin_step(now, owner, &item, hash, commit.lease, commit.deadline);
            commit.keys[index].prepare = Some(op);
            commit.round.under_way += 1;
            commit.round.bytes += commit.planned(index).size();
        }
        let round = &commit.round;
        (round.decision.is_none() && round.unsent > 0 && round.under_way == 0).then(|| {
            commit.result = Some(Err(Error::Conflict));
            Decision::Abort
        })
    }

    /// Sends the decision to a key, if it may need it.
    fn send_decision(
        &mut self,
        now: Micros,
        owner: StepOwner,
        commit: &mut OpenCommit,
        decision: Decision,
    ) {
        let index = owner.index;
        let CommitKey { table, hash, may_be_locked, .. } = commit.keys[usize::from(index)];
        if !may_be_locked || !commit.lease.is_some() {
            return;
        }
        let transaction = TransactionId { client: commit.lease.client, first: commit.first };
        let record = Participant { table, hash, transaction, index }.key(RecordKind::Lock);
        let value = [decision as u8];
        let item = bare_item(Op::Decide, table, &record, &value);
        let deadline = match commit.reports_last && now < commit.deadline {
            true => commit.deadline,
            false => now + DECISION_PATIENCE,
        };
        commit.round.under_way += 1;
        self.begin_step(now, owner, &item, hash, commit.lease, deadline);
    }
}
