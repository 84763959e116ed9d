//! Limits how many commits that require one lock run at once, and pauses new commits while the keeper writes
//! the lock's key. [`crate::runtime::required_lock`] explains why.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{maybe_done, poll_immediate};
use ramkeep_rpc::clock;
use tokio::sync::Semaphore;
use tokio::task::coop::unconstrained;

/// How many commits that require one lock may run at once. A renewal waits until these have ended.
const COMMIT_PERMITS: u32 = 1_024;
/// After a write has waited for shared locks, its master refuses new shared locks for as long as the write
/// has waited, up to this time. The gate stays closed for that time too, because a commit would fail.
const MAX_WRITERS_TURN: Duration = Duration::from_millis(10);

/// The permits of one lock.
#[derive(Debug)]
pub(in crate::runtime) struct CommitGate {
    pub(in crate::runtime) permits: Arc<Semaphore>,
    is_closed: AtomicBool,
}

impl CommitGate {
    pub(super) fn new() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(COMMIT_PERMITS as usize)),
            is_closed: AtomicBool::new(false),
        }
    }

    /// Whether the lock's key is being written, which fails the commits that have just passed the gate.
    pub(in crate::runtime) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Runs a `write` of the lock's key, and lets no new commit start until the write is over.
    pub(super) async fn close_for<T>(&self, write: impl Future<Output = T>) -> T {
        self.is_closed.store(true, Ordering::Release);
        // Ask for all permits, but do not wait for them. The semaphore is fair, so this request collects each
        // permit that a running commit gives back, and holds it until this function returns.
        let mut all = pin!(maybe_done(unconstrained(self.permits.acquire_many(COMMIT_PERMITS))));
        let has_commits = poll_immediate(&mut all).await.is_none();
        let began = clock::now();
        let written = write.await;
        if has_commits {
            tokio::time::sleep(clock::now().since(began).min(MAX_WRITERS_TURN)).await;
        }
        self.is_closed.store(false, Ordering::Release);
        written
    }
}
