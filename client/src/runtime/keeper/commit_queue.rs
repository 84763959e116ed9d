//! Commits the transactions that wait for a [permit](crate::runtime::required_lock) of their lock or for their
//! [turn](super::turns), in groups.
//!
//! A group commits or fails as a whole, and a failure does not tell whose fault it is. So the members of a
//! failed group try again in smaller ones. If one of 256 has a stale read, 240 commit in the second round,
//! and the other 16 run alone in the third. Only a commit that was alone reports a refusal.
//!
//! # Invariants
//! 1. A commit is tried again only if it has surely not taken effect.
//! 2. A group has one client, whose rights it uses, and the earliest deadline of its members.
//! 3. The members of a group have the same masters, and such groups take only some permits. So a master that
//!    is down holds up only the commits that need it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ramkeep_rpc::clock;
use ramkeep_wire::{Micros, ServerId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};

use super::turns::Turn;
use super::unless;
use crate::Error;
use crate::runtime::call::run_merged_commit;
use crate::runtime::required_lock::{RequiredLock, try_permits};
use crate::runtime::shard::Shard;
use crate::runtime::shards::Shards;
use crate::transaction::{MergeRefusal, MergedCommit, Prepares};

/// The most members of a group: at first, and after a larger group has failed.
pub(in crate::runtime) const LARGE_GROUP: usize = 256;
const SMALL_GROUP: usize = 16;
/// A member gives up at most its remaining time divided by this for the deadline of its group.
const DEADLINE_TOLERANCE_DIVISOR: u32 = 8;
/// The groups with the same masters that run at a time, if they take two phases.
const GROUPS_PER_MASTERS: usize = 2;
/// How often new commits are looked at while all others wait for such groups, or for their turn.
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(1);
/// How often deadlines are checked while no permit is free.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A commit that waits for a permit, or for its turn.
pub(in crate::runtime) struct QueuedCommit {
    pub(in crate::runtime) client: Arc<Shards>,
    pub(in crate::runtime) shard: Arc<Shard>,
    pub(in crate::runtime) prepares: Prepares,
    pub(in crate::runtime) locks: Vec<RequiredLock>,
    /// One for each lock.
    pub(in crate::runtime) turns: Vec<Turn>,
    pub(in crate::runtime) deadline: Micros,
    /// The masters of its keys, sorted. Empty if it takes one phase, on the master of its lock.
    pub(in crate::runtime) masters: Vec<ServerId>,
    pub(in crate::runtime) max_group: usize,
    pub(in crate::runtime) reply: oneshot::Sender<CommitTry>,
}

/// How one try of a commit has ended.
#[derive(Clone, Debug)]
pub(in crate::runtime) enum CommitTry {
    Ended(Result<(), Error>),
    /// It has not taken effect. The transaction checks its locks and its deadline, and plans it anew.
    Again {
        max_group: usize,
    },
    /// It has had a conflict while the key of one of its locks was written, which may be the cause.
    Overtaken,
}

impl CommitTry {
    /// Judges a result at once, because a later write of a lock's key would hide a true conflict.
    pub(in crate::runtime) fn of(result: Result<(), Error>, locks: &[RequiredLock]) -> Self {
        match result {
            Err(Error::Conflict) if locks.iter().any(RequiredLock::is_renewed) => Self::Overtaken,
            result => Self::Ended(result),
        }
    }
}

impl QueuedCommit {
    fn is_due(&self) -> bool {
        self.turns.iter().all(Turn::is_due)
    }

    /// Gives a commit whose turn has come the current versions of its locks. Returns false if it must go
    /// back to its caller.
    fn update(&mut self, now: Micros) -> bool {
        now < self.deadline
            && !self.reply.is_closed()
            && (!self.is_due() || self.locks.iter_mut().all(|lock| lock.update(&mut self.prepares)))
    }

    fn may_join(&self, first: &Self, now: Micros) -> bool {
        let tolerance = self.deadline.min(first.deadline).since(now) / DEADLINE_TOLERANCE_DIVISOR;
        self.max_group == first.max_group
            && self.masters == first.masters
            && Arc::ptr_eq(&self.client, &first.client)
            && Duration::from_micros(self.deadline.0.abs_diff(first.deadline.0)) <= tolerance / 2
    }

    fn send_back(self) {
        drop(self.reply.send(CommitTry::Again { max_group: self.max_group }));
    }
}

/// The waiting commits of one lock, oldest first.
pub(super) struct CommitQueue {
    permits: Arc<Semaphore>,
    arrivals: mpsc::UnboundedReceiver<Box<QueuedCommit>>,
    waiting: VecDeque<Box<QueuedCommit>>,
    /// The masters of each group that runs.
    running: watch::Sender<Vec<Vec<ServerId>>>,
}

impl CommitQueue {
    pub(super) fn new(
        permits: Arc<Semaphore>,
        arrivals: mpsc::UnboundedReceiver<Box<QueuedCommit>>,
    ) -> Self {
        Self { permits, arrivals, waiting: VecDeque::new(), running: watch::Sender::default() }
    }

    /// Serves the queue until `holding` ends.
    pub(super) async fn serve_during(mut self, holding: impl Future<Output = ()>) {
        unless(holding, self.serve()).await;
        // Each waiting commit gets an answer. A dropped one would tell its caller that it may have
        // been applied.
        self.arrivals.close();
        self.waiting.into_iter().for_each(|commit| commit.send_back());
        while let Some(commit) = self.arrivals.recv().await {
            commit.send_back();
        }
    }

    async fn serve(&mut self) {
        loop {
            if self.waiting.is_empty() {
                let Some(first) = self.arrivals.recv().await else {
                    return std::future::pending().await;
                };
                self.waiting.push_back(first);
            }
            let permit =
                tokio::time::timeout(CHECK_INTERVAL, self.permits.clone().acquire_owned()).await;
            let now = clock::now();
            let arrived = std::iter::from_fn(|| self.arrivals.try_recv().ok());
            for mut commit in std::mem::take(&mut self.waiting).into_iter().chain(arrived) {
                if commit.update(now) {
                    self.waiting.push_back(commit);
                } else {
                    commit.send_back();
                }
            }
            let Ok(Ok(permit)) = permit else { continue };
            if let Some(first) = self.take_first() {
                self.start_group(now, first, vec![permit]);
            } else {
                drop(permit);
                let _ = tokio::time::timeout(ARRIVAL_INTERVAL, self.running.subscribe().changed())
                    .await;
            }
        }
    }

    /// Takes the oldest commit whose turn has come, and whose masters may get a further group.
    fn take_first(&mut self) -> Option<QueuedCommit> {
        let running = self.running.borrow();
        let at = self.waiting.iter().position(|commit| {
            let same = running.iter().filter(|masters| **masters == commit.masters);
            (commit.masters.is_empty() || same.count() < GROUPS_PER_MASTERS) && commit.is_due()
        })?;
        Some(*self.waiting.remove(at)?)
    }

    /// Starts a commit, together with all that fit it.
    fn start_group(
        &mut self,
        now: Micros,
        first: QueuedCommit,
        mut permits: Vec<OwnedSemaphorePermit>,
    ) {
        if !try_permits(&first.locks, 0, &mut permits) {
            // It queues at its other lock next.
            return first.send_back();
        }
        let mut merged = MergedCommit::new(&first.prepares);
        let mut members = vec![first];
        for mut next in std::mem::take(&mut self.waiting) {
            if members.len() < next.max_group
                && next.may_join(&members[0], now)
                && next.is_due()
                && try_permits(&next.locks, 0, &mut permits)
            {
                match merged.add(&next.prepares) {
                    Ok(()) => {
                        members.push(*next);
                        continue;
                    }
                    // Its reads are about to be stale, so it would fail any group.
                    Err(MergeRefusal::Overlaps) => next.max_group = 1,
                    Err(MergeRefusal::DoesNotFit) => {}
                }
            }
            self.waiting.push_back(next);
        }
        let masters = members[0].masters.clone();
        let running = self.running.clone();
        running.send_modify(|all| all.push(masters.clone()));
        tokio::task::spawn_local(async move {
            commit_group(members, merged.finish().holding(permits)).await;
            running.send_modify(|all| _ = all.extract_if(.., |other| *other == masters).next());
        });
    }
}

async fn commit_group(members: Vec<QueuedCommit>, prepares: Prepares) {
    let deadline = members.iter().map(|member| member.deadline).fold(Micros::NEVER, Micros::min);
    let result =
        run_merged_commit(&members[0].shard, &prepares, deadline.since(clock::now())).await;
    let size = members.len();
    let is_renewed = members.iter().flat_map(|member| &member.locks).any(RequiredLock::is_renewed);
    for QueuedCommit { locks, max_group, reply, .. } in members {
        let tried = match (&result, size) {
            // A group that may have committed must not run again.
            (Ok(()) | Err(Error::Timeout { maybe_applied: true }), _) | (_, 1) => {
                CommitTry::of(result.clone(), &locks)
            }
            _ if is_renewed => CommitTry::Again { max_group },
            (_, ..=SMALL_GROUP) => CommitTry::Again { max_group: 1 },
            _ => CommitTry::Again { max_group: SMALL_GROUP },
        };
        drop(reply.send(tried));
    }
}
