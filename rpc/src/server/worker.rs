//! Worker threads: each a tokio runtime of its own, with the connections that it was given.
//!
//! # Invariants
//! 1. A connection stays with its worker, and its requests run to completion there.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::thread::JoinHandle;

use tokio::runtime::{Builder, Handle};
use tokio::sync::Notify;

use crate::poller::Poller;
use crate::polling::PollMode;

/// Tasks that run before tokio checks epoll and its timers, even if more are ready.
const TASKS_PER_EPOLL: u32 = 128;

/// A handle for spawning connections on a worker.
#[derive(Clone)]
pub(super) struct WorkerHandle {
    pub(super) runtime: Handle,
    pub(super) poller: Arc<Poller>,
}

/// The worker threads of a process.
pub struct WorkerPool {
    pub(super) workers: Vec<WorkerHandle>,
    threads: Vec<(Arc<Notify>, JoinHandle<()>)>,
    /// Counts the connections of all listeners, to assign workers round-robin.
    pub(super) next: Arc<AtomicUsize>,
}

impl WorkerPool {
    /// Starts `count` workers (at least one).
    ///
    /// # Errors
    /// When the system gives no thread or no epoll.
    pub fn start(count: usize, mode: PollMode) -> io::Result<Self> {
        let mut pool = Self {
            workers: Vec::new(),
            threads: Vec::new(),
            next: Arc::new(AtomicUsize::new(0)),
        };
        for index in 0..count.max(1) {
            let runtime = Builder::new_current_thread()
                .enable_all()
                .event_interval(TASKS_PER_EPOLL)
                .build()?;
            let poller = Poller::of_worker();
            pool.workers.push(WorkerHandle {
                runtime: runtime.handle().clone(),
                poller: poller.clone(),
            });
            let stop = Arc::new(Notify::new());
            let stopped = stop.clone();
            let thread = std::thread::Builder::new()
                .name(format!("ramkeep-worker-{index}"))
                .spawn(move || {
                    runtime.block_on(async {
                        poller.start(mode);
                        stopped.notified().await;
                    });
                })?;
            pool.threads.push((stop, thread));
        }
        Ok(pool)
    }

    /// The runtime of worker 0: control loops and timers are spawned there.
    #[must_use]
    pub fn runtime(&self) -> &Handle {
        &self.workers[0].runtime
    }

    /// Ends the workers with everything that runs on them, and waits for it. Call
    /// [`super::Serving::stop`] before, so that held replies still go out. Not to be called from a
    /// worker.
    pub fn shutdown(mut self) {
        self.signal();
        for (_, thread) in std::mem::take(&mut self.threads) {
            if thread.join().is_err() {
                tracing::error!("a worker thread had panicked");
            }
        }
    }

    fn signal(&self) {
        // A worker that isn't waiting yet finds the permit.
        self.threads.iter().for_each(|(stop, _)| stop.notify_one());
    }
}

impl Drop for WorkerPool {
    fn drop(&mut self) {
        self.signal();
    }
}
