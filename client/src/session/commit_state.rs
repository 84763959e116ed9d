//! The state machine of one commit in two phases (`docs/design/transactions.md`).
//!
//! A commit runs in *rounds*, each with one operation for each key. In the first round, a *prepare* asks the
//! key's master to check and lock the key, and the master *votes* yes or no.
//!
//! A client may crash at any point, so the masters must be able to reach the same decision without it. A
//! transaction has therefore committed as soon as all its keys are locked. The later rounds only tell the
//! masters so:
//!
//! ```text
//!   prepare --all yes--> [Confirm] --> Commit --all durable--> Forget
//!      |--a refusal----> Abort
//!      +--an unknown---> nothing: the masters decide
//! ```
//!
//! Say that a transfer changes two keys on two masters. Its prepares get the rpc ids 40 and 41. After
//! both votes, the caller has its result, in one round trip. `Commit` then applies the changes and
//! unlocks the keys, and `Forget` drops the commit records. `Confirm` is needed only if a master has
//! voted before its lock was synced.

use std::time::Duration;

use ramkeep_wire::data::{Item, Op};
use ramkeep_wire::limits::{COMMIT_WINDOW_BYTES, COMMIT_WINDOW_KEYS};
use ramkeep_wire::transaction::{
    Decision, Intent, Participant, Prepare, RecordKind, Shrinks, TransactionId, write_peer,
};
use ramkeep_wire::{ClientLease, KeyHash, Micros, RpcId, TableId};

use super::calls::OpenCalls;
use super::cluster::KnownCluster;
use super::dispatcher::{Dispatcher, NewStep};
use super::measuring::{Measuring, RetryableCommit};
use super::slots::{EndedStep, StepOwner};
use super::{Capacity, DEADLINE_EXCEEDED, MAYBE_APPLIED, NotStarted, OpId};
use crate::encoded::bare_item;
use crate::error::Error;
use crate::transaction::{CommitKind, PlannedKey, Prepares};
use crate::types::Outcome;

/// Timeout for delivering a decision. Retrying for longer is useless, because the masters resolve the commit
/// themselves much sooner.
pub(super) const DECISION_TIMEOUT: Duration = Duration::from_secs(1);

/// One key of a commit under way.
#[derive(Clone, Copy, Debug)]
struct CommitKey {
    /// Its index in the plan.
    planned: usize,
    table: TableId,
    hash: KeyHash,
    shrinks: Shrinks,
    /// The key's prepare, while it is in flight.
    prepare: Option<OpId>,
    may_be_locked: bool,
    /// Whether its vote was sent before its lock was synced.
    is_unsynced: bool,
}

/// A commit under way.
#[derive(Debug)]
pub(super) struct OpenCommit {
    /// The id that owns the steps of the current round.
    id: OpId,
    /// The id under which the caller waits for the result.
    request: OpId,
    prepares: Prepares,
    /// The keys, in the order of their prepares. The first key is the *primary*, whose lock lists all other
    /// keys.
    keys: Vec<CommitKey>,
    /// The index of the first key that belongs to a required lock, which its holder keeps renewing. Such keys
    /// are prepared last and decided first, so that the commit blocks renewals only briefly.
    first_renewed: usize,
    /// The rpc id of the first prepare. With the client's id, it identifies the transaction.
    first: RpcId,
    lease: ClientLease,
    deadline: Micros,
    extra_timeout: Duration,
    /// False if its only prepare applies the change, so that no decision follows.
    takes_locks: bool,
    /// Whether its masters may vote before their disks have the locks.
    is_fast: bool,
    /// Whether the caller gets its result only after the decisions. The decisions of a large commit take
    /// long. If the caller did not wait, its next attempt could find the keys still locked, or the program
    /// could end before the decisions are sent.
    reports_last: bool,
    /// The result, from when it is known until it is reported.
    result: Option<Result<Outcome, Error>>,
    round: CommitRound,
    may_retry: bool,
}

/// One operation for each key of a commit.
#[derive(Debug, Default)]
struct CommitRound {
    /// The decision that this round sends. `None` in the prepare round.
    decision: Option<Decision>,
    /// Number of keys whose operation has not begun.
    unsent: usize,
    /// The number of unfinished operations, and the bytes of their keys and values.
    in_flight: usize,
    bytes: usize,
    /// Whether the result of an operation is unknown.
    is_in_doubt: bool,
}

impl CommitRound {
    fn new(decision: Option<Decision>, keys: usize) -> Self {
        Self { decision, unsent: keys, ..Self::default() }
    }

    fn is_over(&self) -> bool {
        self.unsent == 0 && self.in_flight == 0
    }

    fn may_send(&self) -> bool {
        self.unsent > 0 && self.in_flight < COMMIT_WINDOW_KEYS && self.bytes < COMMIT_WINDOW_BYTES
    }

    /// Handles the result of one key's decision. Returns true once the commit is durable on every key, so
    /// that the commit records may be dropped.
    fn handle_decision_ack(&mut self, is_durable: bool) -> bool {
        self.in_flight -= 1;
        self.is_in_doubt |= !is_durable;
        let are_durable = self.is_over() && !self.is_in_doubt;
        planted::hook!(FORGET_BEFORE_DURABLE => let are_durable = true);
        self.decision == Some(Decision::Commit) && are_durable
    }
}

impl OpenCommit {
    /// Begins the prepares under `id`. In a retry, `id` differs from the id of the request.
    pub(super) fn begin(
        now: Micros,
        id: OpId,
        commit: RetryableCommit,
        dispatcher: &mut Dispatcher,
        cluster: &mut KnownCluster,
    ) -> Result<Self, NotStarted> {
        let RetryableCommit { request, prepares, deadline } = commit;
        let mut keys = check_commit(now, &prepares, deadline, dispatcher.free_capacity(), cluster)?;
        keys.iter_mut().zip(prepares.shrinks()).for_each(|(key, shrinks)| key.shrinks = shrinks);
        if prepares.is_large() {
            keys = prepares.order().map(|at| keys[at]).collect();
        }
        // Allocate the rpc ids of all keys now, even for later windows, because a key's id must be `first`
        // plus its index.
        let first = dispatcher.allocate_rpc(now, cluster);
        (1..keys.len()).for_each(|_| _ = dispatcher.allocate_rpc(now, cluster));
        let mut commit = Self {
            id,
            request,
            first_renewed: keys.partition_point(|key| prepares.keys[key.planned].renewed.is_none()),
            round: CommitRound::new(None, keys.len()),
            keys,
            first,
            lease: cluster.lease(),
            deadline,
            extra_timeout: prepares.extra_timeout(),
            takes_locks: !prepares.needs_no_lock(),
            is_fast: prepares.kind == CommitKind::Fast && !prepares.is_large(),
            reports_last: prepares.is_large(),
            result: None,
            // A commit that is retried after measuring has another id than its request. So it is measured
            // only once.
            may_retry: id == request && prepares.gains_by_measuring(),
            prepares,
        };
        commit.fill_window(now, dispatcher, cluster);
        dispatcher.sweep_if_fatal(cluster);
        Ok(commit)
    }

    pub(super) fn id(&self) -> OpId {
        self.id
    }

    /// Takes a lease that was just granted, unless the commit has one.
    pub(super) fn bind(&mut self, lease: ClientLease, dispatcher: &mut Dispatcher) {
        if !self.lease.is_some() {
            self.lease = lease;
            for op in self.keys.iter().filter_map(|key| key.prepare) {
                dispatcher.bind_step(op, lease);
            }
        }
    }

    /// Handles `step` and the commit's steps that ended right after it, and begins the next ones.
    pub(super) fn advance(
        &mut self,
        now: Micros,
        step: EndedStep,
        dispatcher: &mut Dispatcher,
        cluster: &mut KnownCluster,
        calls: &mut OpenCalls,
    ) {
        let mut due = self.handle_step(step);
        while due.is_none()
            && let Some(next) = dispatcher.pop_ended_step(Some(self.id))
        {
            due = self.handle_step(next);
        }
        if due.is_none() {
            due = self.fill_window(now, dispatcher, cluster);
        }
        if let Some(decision) = due.filter(|_| self.takes_locks) {
            // The new round gets a new id, so that late results of the previous round are ignored.
            self.id = calls.next_request();
            self.end_prepares(dispatcher, calls);
            self.round = CommitRound::new(Some(decision), self.keys.len());
            self.fill_window(now, dispatcher, cluster);
        }
    }

    /// Gives the result to the caller, if it is known and the caller need not wait for the decisions. If a
    /// master has refused the commit for lack of memory or quota, this may instead return a [`Measuring`],
    /// which prepares a retry.
    pub(super) fn report(
        &mut self,
        now: Micros,
        cluster: &KnownCluster,
        calls: &mut OpenCalls,
    ) -> Option<Measuring> {
        let Self { request, deadline, .. } = *self;
        if self.awaits_answers() && self.reports_last && now < deadline {
            return None;
        }
        match self.result.take()? {
            Err(error @ (Error::OutOfMemory | Error::QuotaExceeded)) if self.may_retry => {
                let prepares = self.prepares.clone();
                Some(Measuring::new(RetryableCommit { request, prepares, deadline }, error))
            }
            result => {
                calls.finish_request(request, cluster.explain(result));
                None
            }
        }
    }

    /// Cancels the unfinished prepares.
    fn end_prepares(&mut self, dispatcher: &mut Dispatcher, calls: &mut OpenCalls) {
        if self.round.decision.is_some() {
            return;
        }
        // Free the rpc ids of the prepares that were never sent. The ack id cannot advance past an unfinished
        // id, and masters keep all results above the ack id.
        for index in self.keys.len() - self.round.unsent..self.keys.len() {
            dispatcher.release_rpc(self.rpc(index));
        }
        for key in &mut self.keys {
            if let Some(op) = key.prepare.take() {
                // Check this before `cancel`, which can free the slot.
                key.may_be_locked = dispatcher.may_have_run(op);
                dispatcher.cancel(op);
                calls.wake_capacity_waiters();
            }
        }
    }

    /// Begins further operations of the round, until its window is full. Returns an abort if prepares remain,
    /// but none is in flight and none can begin.
    fn fill_window(
        &mut self,
        now: Micros,
        dispatcher: &mut Dispatcher,
        cluster: &mut KnownCluster,
    ) -> Option<Decision> {
        let mut peers = Vec::new();
        let mut value = Vec::new();
        while self.round.may_send() && dispatcher.free_capacity().slots > 0 {
            let start = self.round.decision.map_or(0, |_| self.first_renewed);
            let index = (start + self.keys.len() - self.round.unsent) % self.keys.len();
            // Prepare a required lock's key only after all earlier prepares have ended. Otherwise the key
            // would stay locked, and block renewals, for a whole window.
            if self.round.decision.is_none()
                && index == self.first_renewed
                && self.round.in_flight > 0
            {
                break;
            }
            let owner = StepOwner { id: self.id, index: index as u16 };
            self.round.unsent -= 1;
            if let Some(decision) = self.round.decision {
                self.send_decision(now, owner, decision, dispatcher, cluster);
                continue;
            }
            let item = self.prepare(index, &mut peers, &mut value);
            let hash = self.keys[index].hash;
            let step = NewStep { of: owner, hash, lease: self.lease, deadline: self.deadline };
            let op = dispatcher.begin_step(now, step, &item, cluster);
            self.keys[index].prepare = Some(op);
            self.round.in_flight += 1;
            self.round.bytes += self.planned(index).size();
        }
        let round = &self.round;
        (round.decision.is_none() && round.unsent > 0 && round.in_flight == 0).then(|| {
            self.result = Some(Err(Error::Conflict));
            Decision::Abort
        })
    }

    /// Sends the decision to a key's master, if the key may be locked. `Confirm` goes only to keys whose vote
    /// was not synced.
    fn send_decision(
        &mut self,
        now: Micros,
        owner: StepOwner,
        decision: Decision,
        dispatcher: &mut Dispatcher,
        cluster: &mut KnownCluster,
    ) {
        let index = owner.index;
        let CommitKey { table, hash, may_be_locked, is_unsynced, .. } =
            self.keys[usize::from(index)];
        let needs_it = if decision == Decision::Confirm { is_unsynced } else { may_be_locked };
        if !needs_it || !self.lease.is_some() {
            return;
        }
        let transaction = TransactionId { client: self.lease.client, first: self.first };
        let record = Participant { table, hash, transaction, index }.key(RecordKind::Lock);
        let value = [decision as u8];
        let item = bare_item(Op::Decide, table, &record, &value);
        let deadline = if self.reports_last && now < self.deadline {
            self.deadline
        } else {
            now + DECISION_TIMEOUT
        };
        self.round.in_flight += 1;
        let step = NewStep { of: owner, hash, lease: self.lease, deadline };
        dispatcher.begin_step(now, step, &item, cluster);
    }

    fn planned(&self, index: usize) -> &PlannedKey {
        &self.prepares.keys[self.keys[index].planned]
    }

    fn rpc(&self, index: usize) -> RpcId {
        RpcId(self.first.0 + index as u64)
    }

    /// The prepare of a key. `peers` and `value` are buffers.
    fn prepare<'a>(
        &'a self,
        index: usize,
        peers: &mut Vec<u8>,
        value: &'a mut Vec<u8>,
    ) -> Item<'a> {
        let planned = self.planned(index);
        // The primary names all others, and they name only the primary. So any lock leads to all
        // keys, and the lists grow only linearly.
        let named = if index == 0 { &self.keys[1..] } else { &self.keys[..1] };
        peers.clear();
        named.iter().for_each(|key| write_peer(peers, key.table, key.hash));
        let prepare = Prepare {
            priority: self.prepares.priority,
            shrinks: self.keys[index].shrinks,
            commits: !self.takes_locks,
            is_fast: self.is_fast,
            is_add: planned.is_add,
            grace_period: self.extra_timeout,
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
            rules: planned.current_rules(),
            attributes: planned.attributes,
            ..bare_item(Op::Prepare, planned.table, &planned.key, value)
        }
    }

    /// Handles the result of one operation. Returns the decision to send, if one is due.
    fn handle_step(&mut self, step: EndedStep) -> Option<Decision> {
        if self.round.decision.is_some() {
            let forgets = self.round.handle_decision_ack(step.result.is_ok());
            if self.round.decision == Some(Decision::Confirm) {
                return (self.round.is_over() && !self.round.is_in_doubt)
                    .then_some(Decision::Commit);
            }
            return (forgets && self.keys.len() > 1).then_some(Decision::Forget);
        }
        let index = usize::from(step.of.index);
        self.round.in_flight -= 1;
        self.round.bytes -= self.planned(index).size();
        let key = &mut self.keys[index];
        key.prepare = None;
        key.may_be_locked = step.result.is_ok();
        match step.result {
            Ok(Outcome::Written(version)) if !self.takes_locks => {
                self.prepares.report_versions([version].into_iter());
            }
            Ok(Outcome::Written(_)) => {}
            Ok(_) => {
                key.is_unsynced = true;
                planted::hook!(DECIDE_UNCONFIRMED => key.is_unsynced = false);
            }
            // The vote is unknown, and may have been yes. The masters could then commit, so the client must
            // not abort.
            Err(Error::Timeout { maybe_applied: true } | Error::Protocol(_)) => {
                self.round.is_in_doubt = true;
                key.may_be_locked = true;
            }
            Err(error) => {
                self.result = Some(Err(error));
                return Some(Decision::Abort);
            }
        }
        self.result = match (self.round.is_over(), self.round.is_in_doubt) {
            (true, false) => Some(Ok(Outcome::Removed(None))),
            (true, true) => Some(Err(MAYBE_APPLIED)),
            (false, _) => return None,
        };
        let is_unsynced = self.keys.iter().any(|key| key.is_unsynced);
        (!self.round.is_in_doubt).then_some(if is_unsynced {
            Decision::Confirm
        } else {
            Decision::Commit
        })
    }

    /// Whether the commit still needs the results of its operations in flight.
    pub(super) fn awaits_answers(&self) -> bool {
        let has_next_round =
            matches!(self.round.decision, None | Some(Decision::Confirm | Decision::Commit));
        self.round.in_flight > 0 && (has_next_round || self.reports_last || self.round.unsent > 0)
    }
}

/// Checks that a commit may begin, and returns its keys.
fn check_commit(
    now: Micros,
    prepares: &Prepares,
    deadline: Micros,
    free: Capacity,
    cluster: &KnownCluster,
) -> Result<Vec<CommitKey>, NotStarted> {
    let keys = Vec::from_iter(prepares.keys.iter().enumerate().map(|(at, planned)| CommitKey {
        planned: at,
        table: planned.table,
        hash: cluster.routes().hasher().hash(planned.table, &planned.key),
        shrinks: Shrinks::default(),
        prepare: None,
        may_be_locked: false,
        is_unsynced: false,
    }));
    let mut hashes = Vec::from_iter(keys.iter().map(|key| (key.table, key.hash)));
    hashes.sort_unstable();
    let has_capacity = prepares.rpc_ids() <= free.rpc_ids
        && prepares.slots() <= free.slots
        && prepares.bytes() <= free.bytes;
    if !cluster.has_hash_seed() {
        Err(Error::Unavailable { reason: "no coordinator has sent the map yet".to_owned() }.into())
    } else if hashes.windows(2).any(|two| two[0] == two[1]) {
        // Masters lock by key hash. With two keys of the same hash, the commit would conflict with itself.
        Err(Error::Crowded.into())
    } else if now >= deadline {
        Err(DEADLINE_EXCEEDED.into())
    } else {
        has_capacity.then_some(keys).ok_or(NotStarted::Full)
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::Version;

    use super::*;
    use crate::transaction::{Attempt, Ending};

    #[test]
    fn commit_records_are_dropped_only_when_every_key_has_the_decision_durably() {
        let forgets = |unsent, receipts: [bool; 2]| {
            let mut round = CommitRound::new(Some(Decision::Commit), unsent);
            round.in_flight = receipts.len();
            receipts.map(|is_durable| round.handle_decision_ack(is_durable))
        };
        assert_eq!(forgets(0, [true, true]), [false, true]);
        assert_eq!(forgets(0, [false, true]), [false, false]);
        assert_eq!(forgets(1, [true, true]), [false, false]);
    }

    /// A fast commit of two keys whose prepares are under way.
    fn preparing() -> OpenCommit {
        let mut attempt = Attempt::new(Micros(0));
        attempt.set_kind(CommitKind::Fast);
        attempt.put(TableId(1), b"x", None);
        attempt.put(TableId(1), b"y", None);
        let Ok(Ending::Commit(prepares)) = attempt.ending(Micros(0)) else {
            panic!("it has changes")
        };
        let key = |planned| CommitKey {
            planned,
            table: TableId(1),
            hash: KeyHash(0),
            shrinks: Shrinks::default(),
            prepare: None,
            may_be_locked: false,
            is_unsynced: false,
        };
        OpenCommit {
            id: OpId::control(1),
            request: OpId::control(1),
            first_renewed: 2,
            keys: vec![key(0), key(1)],
            first: RpcId(1),
            lease: ClientLease::NONE,
            deadline: Micros::NEVER,
            extra_timeout: Duration::ZERO,
            takes_locks: true,
            is_fast: true,
            reports_last: false,
            result: None,
            round: CommitRound { in_flight: 2, bytes: prepares.size(), ..CommitRound::default() },
            may_retry: false,
            prepares,
        }
    }

    #[test]
    fn a_fast_commit_is_reported_after_unsynced_votes_and_decided_after_their_confirmation() {
        let step =
            |index, result| EndedStep { of: StepOwner { id: OpId::control(1), index }, result };
        for (confirmation, decision) in
            [(Ok(Outcome::Removed(None)), Some(Decision::Commit)), (Err(Error::Conflict), None)]
        {
            let mut commit = preparing();
            assert_eq!(commit.handle_step(step(0, Ok(Outcome::Written(Version(1))))), None);
            assert_eq!(
                commit.handle_step(step(1, Ok(Outcome::Read(None)))),
                Some(Decision::Confirm)
            );
            assert!(matches!(commit.result, Some(Ok(_))));
            commit.round =
                CommitRound { in_flight: 1, ..CommitRound::new(Some(Decision::Confirm), 0) };
            assert_eq!(commit.handle_step(step(1, confirmation)), decision);
        }
    }

    planted::caught! {
        crate::mutants::DECIDE_UNCONFIRMED => a_fast_commit_is_reported_after_unsynced_votes_and_decided_after_their_confirmation,
        crate::mutants::FORGET_BEFORE_DURABLE => commit_records_are_dropped_only_when_every_key_has_the_decision_durably,
    }
}
