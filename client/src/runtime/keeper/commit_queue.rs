//! Group commit for the transactions that require a lock. A commit comes here if it must wait for a
//! [permit](crate::runtime::required_lock) or for its [turn](super::turns). The keeper merges waiting commits
//! into a *group*, which runs as one commit and needs only one permit.
//!
//! A group commits or fails as a whole, and a failure does not say which member has caused it. So the members
//! of a failed group try again in smaller groups. Say that one of 256 members has a stale read. The second
//! round has 16 groups of 16, of which 15 commit. In the third round, the remaining 16 members run alone. A
//! member reports a refusal to its caller only if it ran alone.
//!
//! # Invariants
//! 1. A commit is tried again only if it has certainly not taken effect.
//! 2. All members of a group come from one client, whose rights the group uses. The group has the earliest
//!    deadline of its members.
//! 3. All members of a group involve the same masters, and the groups for one set of masters take only some
//!    of the permits. So a master that is down delays only the commits that need it.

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

/// The maximum size of a group in the first try.
pub(in crate::runtime) const LARGE_GROUP: usize = 256;
/// The maximum size of a group after a larger group has failed.
const SMALL_GROUP: usize = 16;
/// A group has the earliest deadline of its members. So commits are merged only if that costs each member at
/// most `1 / DEADLINE_TOLERANCE_DIVISOR` of its remaining time.
const DEADLINE_TOLERANCE_DIVISOR: u32 = 8;
/// How many two-phase groups may run at once on the same set of masters.
const GROUPS_PER_MASTERS: usize = 2;
/// How often the queue checks for new commits while a permit is free but no waiting commit may start.
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(1);
/// How often deadlines are checked while no permit is free.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A commit that waits for a permit, or for its turn.
pub(in crate::runtime) struct QueuedCommit {
    pub(in crate::runtime) client: Arc<Shards>,
    pub(in crate::runtime) shard: Arc<Shard>,
    pub(in crate::runtime) prepares: Prepares,
    pub(in crate::runtime) locks: Vec<RequiredLock>,
    /// The commit's place in the order of each lock that it requires.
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
    /// The commit has not taken effect. The transaction checks its locks and its deadline, and tries again in
    /// a group of at most `max_group` members.
    Again {
        max_group: usize,
    },
    /// The commit has had a conflict while the keeper wrote the key of one of its locks. That write may be
    /// the cause.
    Overtaken,
}

impl CommitTry {
    /// Classifies a commit's result. Call this as soon as the result is known: after a later renewal, a real
    /// conflict would look like [`Self::Overtaken`].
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

    /// If the commit's turn has come, updates it to the current versions of its locks. Returns false if the
    /// commit must go back to its caller: its deadline has passed, its caller is gone, or a version cannot be
    /// updated.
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
        // Answer each waiting commit. If its channel were only dropped, the caller would have to assume that
        // the commit may have been applied.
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

    /// Takes the oldest commit whose turn has come, and whose masters have not reached
    /// [`GROUPS_PER_MASTERS`].
    fn take_first(&mut self) -> Option<QueuedCommit> {
        let running = self.running.borrow();
        let at = self.waiting.iter().position(|commit| {
            let same = running.iter().filter(|masters| **masters == commit.masters);
            (commit.masters.is_empty() || same.count() < GROUPS_PER_MASTERS) && commit.is_due()
        })?;
        Some(*self.waiting.remove(at)?)
    }

    /// Starts `first`, merged with all waiting commits that can join its group.
    fn start_group(
        &mut self,
        now: Micros,
        first: QueuedCommit,
        mut permits: Vec<OwnedSemaphorePermit>,
    ) {
        if !try_permits(&first.locks, 0, &mut permits) {
            // Another lock of this commit has no free permit. The caller's next try queues at that lock.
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
                    // This group and `next` use the same key, so `next` is likely to conflict once the group
                    // has committed. Let it run alone, so that it fails no other group.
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
