//! Commits the transactions that have called `Transaction::require_lock`.
//!
//! Such a commit must fail if the client has lost the lock. So the commit includes the lock's key, with the
//! condition that the key still has the version of the holder's last renewal. Say that the holder has version
//! 7. If the lock expires and another client takes it, the key has version 8, and the commit fails.
//!
//! But the holder's own renewals change that version too, and compete with its commits for the key:
//!
//! - **Permits.** A commit in two phases takes a shared lock on the lock's key, and a renewal must wait until
//!   the key has no shared lock. So a commit needs one of the lock's *permits*, which bound that wait, and a
//!   renewal stops new commits by taking all permits. If permits are scarce, a commit waits at the keeper
//!   (`keeper/commit_queue.rs`).
//! - **New values.** `LockGuard::set_value` also changes the version. After the first such call, the keeper
//!   runs all commits, and orders them with the new values (`keeper/turns.rs`). A read-only transaction does
//!   not queue there: it validates its reads, and then checks that its locks are still held.
//! - **Reservations.** A transaction never reserves the lock's key, because that would delay renewals.
//! - **Large commits.** A large commit can last longer than several renewals. So it prepares the lock's key
//!   last, with the version of that moment, and unlocks that key first. Neither the commit nor the renewals
//!   starve.
//!
//! # Invariants
//! 1. The commit checks that the lock's key has a version which its holder has made
//!    (rule `commit-only-under-own-lock`).
//! 2. That version is chosen right before the commit. If a renewal changes it first, only the commit runs
//!    again, and not the transaction's body.
//! 3. Callers leave the last permits to the keeper. So a caller whose future is not polled cannot block other
//!    commits.

use std::sync::Arc;

use bytes::Bytes;
use ramkeep_rpc::clock;
use ramkeep_wire::{ClusterId, Micros, TableId, Version};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tracing::Instrument;

use super::call::{await_hash_seed, run_commit, run_single, sleep};
use super::keeper::{
    CommitGate, CommitTry, LockState, QueuedCommit, TurnKind, TurnTicket, Turns, unless,
};
use super::shard::Shard;
use super::spans::{commit_span, record_end, tables_of};
use super::transaction::TransactionRunner;
use crate::encoded::EncodedOperation;
use crate::session::{DEADLINE_EXCEEDED, MAYBE_APPLIED};
use crate::transaction::{Attempt, Ending, Prepares, RenewedVersion};
use crate::{Error, Operation, Outcome};

/// The number of permits that callers leave free for the keeper.
const KEEPER_PERMITS: usize = 64;

/// How often a large commit is tried before the transaction's body runs again. A large commit lasts so long
/// that each try may overlap a renewal, but the renewal is seldom the cause of its conflict.
const LARGE_TRIES: u32 = 2;

/// A transaction's view of a lock: its key, and the state that the keeper publishes. Unlike a guard, a view
/// does not keep the lock held.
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
    /// Whether the attempt has neither read nor changed the lock's key. The attempt then does not depend on
    /// the key's value, so the commit may switch to a newer version of the same holder.
    is_only_required: bool,
}

impl LockView {
    fn held_version(&self) -> Result<Version, Error> {
        Ok(self.state.borrow().tenure().ok_or(Error::LockLost)?.version)
    }

    /// Reads the lock's key, and succeeds if this client still holds the lock at that moment. A lost lock is
    /// never held again, so the client has then held it all along. If the key has a newer version than the
    /// keeper knows, this waits until the keeper has learned whether its own write made that version.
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

    /// Updates a planned commit to the lock's current version. Returns false if the lock is no longer held,
    /// or if the attempt has used the key at an earlier version.
    pub(super) fn update(&mut self, prepares: &mut Prepares) -> bool {
        let Ok(version) = self.lock.held_version() else { return false };
        if version != self.version && self.is_only_required {
            self.version = version;
            prepares.require_version(self.lock.table, &self.lock.key, version);
        }
        version == self.version
    }

    /// Whether the keeper is writing the lock's key, or has written it since the commit chose its version.
    /// That write may be why the commit has failed.
    pub(super) fn is_renewed(&self) -> bool {
        self.lock.gate.is_closed() || self.lock.held_version() != Ok(self.version)
    }

    /// Whether `check` validates nothing but this lock.
    fn is_subject_of(&self, check: &EncodedOperation) -> bool {
        self.is_only_required && check.table == self.lock.table && check.key == self.lock.key
    }
}

/// Takes one permit for each lock, unless that would leave a lock with fewer than `spare` free permits.
pub(super) fn try_permits(
    locks: &[RequiredLock],
    spare: usize,
) -> Option<Vec<OwnedSemaphorePermit>> {
    let take = |required: &RequiredLock| {
        let permits = &required.lock.gate.permits;
        permits.clone().try_acquire_owned().ok().filter(|_| permits.available_permits() >= spare)
    };
    locks.iter().map(take).collect()
}

/// Commits or validates an attempt, provided that all `locks` are held.
pub(super) async fn end_under(
    transaction: &mut TransactionRunner,
    locks: &[Arc<LockView>],
) -> Result<(), Error> {
    // Each try has the same ticket, so a retried commit keeps its place in the order of commits and new
    // values.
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
                try_commit(transaction, prepares, required, ticket).await?
            }
            Ok(Ending::Validate(mut checks)) => {
                // Do not validate the lock's version: frequent calls of `set_value` could make that fail
                // every time. `verify_all` checks the locks instead.
                checks.retain(|check| !required.iter().any(|lock| lock.is_subject_of(check)));
                match transaction.finish(Ending::Validate(checks)).await {
                    Ok(()) => return Box::pin(verify_all(transaction, locks)).await,
                    failed => CommitTry::Ended(failed),
                }
            }
            Err(error) => CommitTry::Ended(Err(error)),
        };
        // A conflict does not say which key has caused it, so check the locks. A lost lock ends the
        // transaction. After a renewal, only the commit runs again. After any other conflict, the body runs
        // again.
        match tried {
            CommitTry::Again => {}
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
    ticket: TurnTicket,
) -> Result<CommitTry, Error> {
    let shard = &transaction.shard;
    await_hash_seed(shard, transaction.left()).await?;
    if transaction.left().is_zero() {
        return Err(DEADLINE_EXCEEDED);
    }
    let needs_turn = locks.iter().any(|required| required.lock.turns.are_needed());
    if !needs_turn && let Some(permits) = try_permits(&locks, KEEPER_PERMITS) {
        let prepares = prepares.holding(permits);
        return Ok(CommitTry::of(run_commit(shard, &prepares, transaction.left()).await, &locks));
    }
    let (reply, replied) = oneshot::channel();
    let queue = locks[0].lock.queue.clone();
    let turns = locks.iter().map(|required| required.lock.turns.enter(TurnKind::Commit, ticket));
    let queued = QueuedCommit {
        _client: transaction.shards.clone(),
        shard: shard.clone(),
        // Pass a clone, which shares the keys, so that this thread usually frees them. Freeing them on the
        // keeper's thread would contend for this thread's allocator.
        prepares: prepares.clone(),
        turns: turns.collect(),
        locks,
        deadline: transaction.attempt.deadline(),
        reply,
    };
    queue.send(Box::new(queued)).map_err(|_| Error::LockLost)?;
    // If the keeper ends without a reply, it may already have sent the commit, so the outcome is unknown.
    let span = commit_span(&prepares);
    let tried = replied.instrument(span.clone()).await.map_err(|_| MAYBE_APPLIED)?;
    match &tried {
        CommitTry::Ended(result) => {
            record_end(shard, &span, || tables_of(&prepares), result.as_ref().err());
        }
        CommitTry::Again | CommitTry::Overtaken => _ = span.record("outcome", "Retried"),
    }
    Ok(tried)
}
