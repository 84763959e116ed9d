//! Bounds the commits under one lock, and holds them back while its key is written.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{maybe_done, poll_immediate};
use ramkeep_rpc::clock;
use tokio::sync::Semaphore;
use tokio::task::coop::unconstrained;

/// The commits under one lock that run at a time. As many earlier ones may still have their records.
const COMMIT_PERMITS: u32 = 10;
/// After a write has waited for shared locks, its master refuses new ones for as long again, up to this time.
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

    /// Lets no further commit start until a `write` of the lock's key is over.
    pub(super) async fn close_for<T>(&self, write: impl Future<Output = T>) -> T {
        self.is_closed.store(true, Ordering::Release);
        // Once it is in line, this request gets each permit that comes back, and keeps it until the end.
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
