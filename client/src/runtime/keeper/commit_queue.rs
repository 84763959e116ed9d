//! Runs the commits that require a lock, and that must wait for a [permit](crate::runtime::required_lock) or for
//! their [turn](super::turns). The keeper starts them, because a caller's future may not be polled.
//!
//! # Invariants
//! 1. A commit is tried again only if it has certainly not taken effect.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ramkeep_rpc::clock;
use ramkeep_wire::Micros;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::turns::Turn;
use super::unless;
use crate::Error;
use crate::runtime::call::run_queued_commit;
use crate::runtime::required_lock::{RequiredLock, try_permits};
use crate::runtime::shard::Shard;
use crate::runtime::shards::Shards;
use crate::transaction::Prepares;

/// How often the queue is checked while a permit is free but no waiting commit may start.
const TURN_INTERVAL: Duration = Duration::from_millis(1);
/// How often deadlines are checked while no permit is free.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A commit that waits for a permit, or for its turn.
pub(in crate::runtime) struct QueuedCommit {
    /// Keeps the driver of `shard` running.
    pub(in crate::runtime) _client: Arc<Shards>,
    pub(in crate::runtime) shard: Arc<Shard>,
    pub(in crate::runtime) prepares: Prepares,
    pub(in crate::runtime) locks: Vec<RequiredLock>,
    /// The commit's place in the order of each lock that it requires.
    pub(in crate::runtime) turns: Vec<Turn>,
    pub(in crate::runtime) deadline: Micros,
    pub(in crate::runtime) reply: oneshot::Sender<CommitTry>,
}

/// How one try of a commit has ended.
#[derive(Clone, Debug)]
pub(in crate::runtime) enum CommitTry {
    Ended(Result<(), Error>),
    /// The commit was not sent. The transaction checks its locks and its deadline, and tries again.
    Again,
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
    /// The permits of the commit, if its turn has come and they are free.
    fn try_start(&self) -> Option<Vec<OwnedSemaphorePermit>> {
        self.turns.iter().all(Turn::is_due).then(|| try_permits(&self.locks, 0))?
    }

    /// Runs the commit with the current versions of its locks, unless a version cannot be updated.
    async fn run(mut self: Box<Self>, permits: Vec<OwnedSemaphorePermit>) {
        if !self.locks.iter_mut().all(|lock| lock.update(&mut self.prepares)) {
            return self.send_back();
        }
        let prepares = self.prepares.holding(permits);
        let result =
            run_queued_commit(&self.shard, &prepares, self.deadline.since(clock::now())).await;
        drop(self.reply.send(CommitTry::of(result, &self.locks)));
    }

    fn send_back(self) {
        drop(self.reply.send(CommitTry::Again));
    }
}

/// The waiting commits of one lock, oldest first.
pub(super) struct CommitQueue {
    permits: Arc<Semaphore>,
    arrivals: mpsc::UnboundedReceiver<Box<QueuedCommit>>,
    waiting: VecDeque<Box<QueuedCommit>>,
}

impl CommitQueue {
    pub(super) fn new(
        permits: Arc<Semaphore>,
        arrivals: mpsc::UnboundedReceiver<Box<QueuedCommit>>,
    ) -> Self {
        Self { permits, arrivals, waiting: VecDeque::new() }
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
            drop(tokio::time::timeout(CHECK_INTERVAL, self.permits.acquire()).await);
            if self.start_due() {
                tokio::task::yield_now().await;
            } else {
                tokio::time::sleep(TURN_INTERVAL).await;
            }
        }
    }

    /// Starts the commits that can, and sends back those whose deadline has passed. Returns whether any has started.
    fn start_due(&mut self) -> bool {
        let now = clock::now();
        let mut has_started = false;
        let arrived = std::iter::from_fn(|| self.arrivals.try_recv().ok());
        for commit in std::mem::take(&mut self.waiting).into_iter().chain(arrived) {
            if now >= commit.deadline || commit.reply.is_closed() {
                commit.send_back();
            } else if let Some(permits) = commit.try_start() {
                tokio::task::spawn_local(commit.run(permits));
                has_started = true;
            } else {
                self.waiting.push_back(commit);
            }
        }
        has_started
    }
}
