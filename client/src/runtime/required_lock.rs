//! Ends the transactions that require a lock.
//!
//! Each of their commits takes a shared lock on the lock's key. A master grants only 24 of those at a time, and
//! none may be left when the key is renewed. So a commit needs one of the lock's few *permits*, and a renewal
//! withholds them all. While permits are short, the keeper merges the commits that wait.
//!
//! Once the holder changes the lock's value, the keeper runs all commits, in turns with the values. A transaction
//! without changes needs no turn: it validates its reads, and then checks that its locks are still held.
//!
//! A transaction never reserves the lock's key, because that would delay renewals.
//!
//! A large commit can outlast several renewals. It locks the lock's key last, at the version of that moment, and
//! unlocks it first. So neither starves the other.
//!
//! # Invariants
//! 1. The commit checks that the lock's key has a version which its holder has made
//!    (rule `commit-only-under-own-lock`).
//! 2. That version is chosen right before the commit. If a renewal overtakes it, only the commit runs again.
//! 3. Callers never take the last permits, so one whose future is not polled holds up no other.

use std::sync::Arc;

use bytes::Bytes;
use ramkeep_rpc::clock;
use ramkeep_wire::{ClusterId, Micros, TableId, Version};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tracing::Instrument;

use super::call::{await_hash_seed, run_commit, run_single, sleep};
use super::keeper::{
    CommitGate, CommitTry, LARGE_GROUP, LockState, QueuedCommit, TurnKind, TurnTicket, Turns,
    unless,
};
use super::shard::Shard;
use super::spans::{commit_span, record_end, tables_of};
use super::transaction::TransactionRunner;
use crate::encoded::EncodedOperation;
use crate::session::{DEADLINE_EXCEEDED, MAYBE_APPLIED};
use crate::transaction::{Attempt, Ending, Prepares, RenewedVersion};
use crate::{Error, Operation, Outcome};

/// The permits that only the keeper takes.
const KEEPER_PERMITS: usize = 6;

/// The tries of a large commit. Each may see a renewal, which is seldom the cause of its conflict.
const LARGE_TRIES: u32 = 2;

/// A lock's key, and what its keeper knows of it. This does not keep the lock held.
#[derive(Debug)]
pub(crate) struct LockView {
    pub(crate) cluster: ClusterId,
    pub(super) table: TableId,
    pub(super) key: Bytes,
    pub(crate) state: watch::Receiver<LockState>,
    pub(super) gate: Arc<CommitGate>,
    pub(super) version: RenewedVersion,
    pub(super) queue: mpsc::UnboundedSender<Box<QueuedCommit>>,
    pub(super) turns: Turns,
}

/// A lock, at the version of its holder's last renewal.
#[derive(Clone, Debug)]
pub(super) struct RequiredLock {
    lock: Arc<LockView>,
    version: Version,
    /// Whether the attempt has neither read nor changed the key, so that any version of the holder will do.
    is_only_required: bool,
}

impl LockView {
    fn held_version(&self) -> Result<Version, Error> {
        Ok(self.state.borrow().tenure().ok_or(Error::LockLost)?.version)
    }

    /// Succeeds if the lock was held at some moment of this call, and so ever since it was taken. If the key has
    /// a version that the keeper does not know yet, it waits until the keeper has found out whose that is.
    async fn verify(&self, shard: &Shard, deadline: Micros) -> Result<(), Error> {
        let earliest = self.held_version()?;
        let read = Operation::Read { table: self.table, key: &self.key };
        let left = || deadline.since(clock::now());
        let stored = match run_single(shard, read.into(), left()).await {
            // After a loss of data, another holder can have a lower version.
            Ok(Outcome::Read(Some(object))) if object.version >= earliest => object.version,
            Ok(_) | Err(Error::TableNotFound) => return Err(Error::LockLost),
            Err(error) => return Err(error),
        };
        let mut state = self.state.clone();
        let is_known =
            |state: &LockState| state.tenure().is_none_or(|tenure| tenure.version >= stored);
        unless(async { drop(state.wait_for(is_known).await) }, sleep(shard, left())).await;
        if self.held_version()? < stored {
            shard.count_timeout(&DEADLINE_EXCEEDED);
            return Err(DEADLINE_EXCEEDED);
        }
        Ok(())
    }
}

impl RequiredLock {
    /// Makes `attempt` require the lock at its current version.
    fn require(lock: &Arc<LockView>, attempt: &mut Attempt) -> Result<Self, Error> {
        let version = lock.held_version()?;
        attempt.require_version(lock.table, lock.key.clone(), version);
        let is_only_required = attempt.only_requires(lock.table, lock.key.clone());
        Ok(Self { lock: lock.clone(), version, is_only_required })
    }

    /// Makes a plan require the lock at its current version. Returns false if the lock is over, or if the
    /// plan depends on the earlier version.
    pub(super) fn update(&mut self, prepares: &mut Prepares) -> bool {
        let Ok(version) = self.lock.held_version() else { return false };
        if version != self.version && self.is_only_required {
            self.version = version;
            prepares.require_version(self.lock.table, &self.lock.key, version);
        }
        version == self.version
    }

    /// Whether a write of the keeper may be why a commit has failed.
    pub(super) fn is_renewed(&self) -> bool {
        self.lock.gate.is_closed() || self.lock.held_version() != Ok(self.version)
    }

    /// Whether `check` validates nothing but this lock.
    fn is_subject_of(&self, check: &EncodedOperation) -> bool {
        self.is_only_required && check.table == self.lock.table && check.key == self.lock.key
    }
}

/// Adds a permit of each lock that `held` has none of. Returns false if that would leave a lock fewer than `spare`.
pub(super) fn try_permits(
    locks: &[RequiredLock],
    spare: usize,
    held: &mut Vec<OwnedSemaphorePermit>,
) -> bool {
    for permits in locks.iter().map(|required| &required.lock.gate.permits) {
        if !held.iter().any(|permit| Arc::ptr_eq(permit.semaphore(), permits)) {
            match permits.clone().try_acquire_owned() {
                Ok(permit) if permits.available_permits() >= spare => held.push(permit),
                _ => return false,
            }
        }
    }
    true
}

/// Commits or validates an attempt, provided that all `locks` are held.
pub(super) async fn end_under(
    transaction: &mut TransactionRunner,
    locks: &[Arc<LockView>],
) -> Result<(), Error> {
    // Keys that have had a conflict are likely to have another, which would fail a whole group.
    let mut max_group = if transaction.attempt.is_first() { LARGE_GROUP } else { 1 };
    // Each try has the same ticket, so a commit does not lose its place.
    let ticket = TurnTicket::draw();
    let mut conflicts = 0;
    loop {
        let mut is_large = false;
        let required =
            locks.iter().map(|lock| RequiredLock::require(lock, &mut transaction.attempt));
        let required = required.collect::<Result<Vec<_>, _>>()?;
        let tried = match transaction.attempt.ending(clock::now()) {
            Ok(Ending::Commit(mut prepares)) => {
                is_large = prepares.is_large();
                for RequiredLock { lock, is_only_required, .. } in &required {
                    if is_large && *is_only_required {
                        prepares.follow_renewals(lock.table, &lock.key, &lock.version);
                    }
                }
                try_commit(transaction, prepares, required, max_group, ticket).await?
            }
            Ok(Ending::Validate(mut checks)) => {
                // Values could change a lock's version faster than it is validated.
                checks.retain(|check| !required.iter().any(|lock| lock.is_subject_of(check)));
                match transaction.finish(Ending::Validate(checks)).await {
                    Ok(()) => return Box::pin(verify_all(transaction, locks)).await,
                    failed => CommitTry::Ended(failed),
                }
            }
            Err(error) => CommitTry::Ended(Err(error)),
        };
        // A conflict does not name its key. A lost lock ends the transaction, a renewal repeats only the
        // commit, and any other conflict repeats the body.
        match tried {
            CommitTry::Again { max_group: next } => max_group = next,
            CommitTry::Overtaken => {
                Box::pin(verify_all(transaction, locks)).await?;
                conflicts += 1;
                if is_large && conflicts == LARGE_TRIES {
                    return Err(Error::Conflict);
                }
            }
            CommitTry::Ended(Err(error @ (Error::Conflict | Error::TableNotFound))) => {
                Box::pin(verify_all(transaction, locks)).await?;
                return Err(error);
            }
            CommitTry::Ended(result) => return result,
        }
    }
}

async fn verify_all(transaction: &TransactionRunner, locks: &[Arc<LockView>]) -> Result<(), Error> {
    for lock in locks {
        lock.verify(&transaction.shard, transaction.attempt.deadline()).await?;
    }
    Ok(())
}

async fn try_commit(
    transaction: &TransactionRunner,
    prepares: Prepares,
    locks: Vec<RequiredLock>,
    max_group: usize,
    ticket: TurnTicket,
) -> Result<CommitTry, Error> {
    let shard = &transaction.shard;
    await_hash_seed(shard, transaction.left()).await?;
    if transaction.left().is_zero() {
        return Err(DEADLINE_EXCEEDED);
    }
    let mut permits = Vec::new();
    let needs_turn = locks.iter().any(|required| required.lock.turns.are_needed());
    if !needs_turn && try_permits(&locks, KEEPER_PERMITS, &mut permits) {
        let prepares = prepares.holding(permits);
        return Ok(CommitTry::of(run_commit(shard, &prepares, transaction.left()).await, &locks));
    }
    // The permits of some locks must not stay taken while this commit waits for another's.
    drop(permits);
    let masters = shard.lock_own()?.session.masters_of_two_phases(&prepares);
    let (reply, replied) = oneshot::channel();
    let busiest =
        locks.iter().min_by_key(|required| required.lock.gate.permits.available_permits());
    let queue = busiest.expect("the commit requires a lock").lock.queue.clone();
    let turns = locks.iter().map(|required| required.lock.turns.enter(TurnKind::Commit, ticket));
    let queued = QueuedCommit {
        client: transaction.shards.clone(),
        shard: shard.clone(),
        // Freeing the plan on the keeper's thread would contend for this thread's allocator.
        prepares: prepares.clone(),
        turns: turns.collect(),
        locks,
        deadline: transaction.attempt.deadline(),
        masters,
        max_group,
        reply,
    };
    queue.send(Box::new(queued)).map_err(|_| Error::LockLost)?;
    // The keeper may have sent the commit before it ended.
    let span = commit_span(&prepares);
    let tried = replied.instrument(span.clone()).await.map_err(|_| MAYBE_APPLIED)?;
    match &tried {
        CommitTry::Ended(result) => {
            record_end(shard, &span, || tables_of(&prepares), result.as_ref().err());
        }
        CommitTry::Again { .. } | CommitTry::Overtaken => _ = span.record("outcome", "Retried"),
    }
    Ok(tried)
}
