//! The threads of a process that serve connections.
//!
//! Workers handle open connections. One more thread runs tokio for what is rare and may wait:
//! accepting, connecting, handshakes and closing.
//!
//! # Invariants
//! 1. A connection stays with its worker, and its requests run to completion there.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::{fmt, io};

use ramkeep_wire::Micros;
use ramkeep_wire::ram::RamLimits;
use tokio::runtime::{Builder, Handle};
use tokio::sync::Notify;

use super::event_loop::EventLoop;
use super::inbox::{LoopInbox, LoopMessage};
use super::{EventSource, RepeatedCall};
use crate::net::polling::PollMode;
use crate::protocol::wake::Wake;

/// Gives work to one worker.
#[derive(Clone)]
pub struct WorkerHandle {
    pub(crate) runtime: Handle,
    inbox: Arc<LoopInbox>,
    busy_us: Arc<[AtomicU64]>,
}

impl fmt::Debug for WorkerHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkerHandle").finish_non_exhaustive()
    }
}

impl WorkerHandle {
    /// Moves a source from the pool's runtime to the worker. It has a turn at once.
    pub(crate) fn add(&self, source: impl EventSource + 'static, wake: Wake) {
        if let Some(socket) = source.socket() {
            socket.stream().leave_runtime();
        }
        self.inbox.post(LoopMessage::Add(Box::new(source), wake));
    }

    /// The microseconds that each worker of the pool has worked so far, without polling and sleeping.
    #[must_use]
    pub fn busy_us_of_pool(&self) -> Vec<u64> {
        self.busy_us.iter().map(|micros| micros.load(Ordering::Relaxed)).collect()
    }

    /// Runs `call` on the worker: at once, after each wake, and at the time that it returned last,
    /// until it returns `None`. A sleeping worker is up to a millisecond late. The connections that
    /// are ready have their turns between two calls.
    pub fn repeat(&self, wake: Wake, call: impl FnMut() -> Option<Micros> + Send + 'static) {
        self.add(RepeatedCall { call, due: None }, wake);
    }
}

/// The worker threads of a process.
pub struct WorkerPool {
    pub(crate) workers: Vec<WorkerHandle>,
    threads: Vec<JoinHandle<()>>,
    stop: Arc<Notify>,
    /// Counts the connections of all listeners, to assign workers round-robin.
    pub(crate) next: Arc<AtomicUsize>,
    pub(crate) limits: RamLimits,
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
            stop: Arc::default(),
            next: Arc::default(),
            limits: RamLimits::LARGEST,
        };
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let stop = pool.stop.clone();
        let connect = move || runtime.block_on(stop.notified());
        pool.spawn("ramkeep-connect".to_owned(), connect)?;
        let busy_us: Arc<[AtomicU64]> = (0..count.max(1)).map(|_| AtomicU64::new(0)).collect();
        for index in 0..busy_us.len() {
            let counters = busy_us.clone();
            let runtime = handle.clone();
            let inbox = LoopInbox::new()?;
            let events = EventLoop::new(inbox.clone())?;
            pool.spawn(format!("ramkeep-worker-{index}"), move || {
                let _entered = runtime.enter();
                events.run(mode, &counters[index]);
            })?;
            let runtime = handle.clone();
            pool.workers.push(WorkerHandle { runtime, inbox, busy_us: busy_us.clone() });
        }
        Ok(pool)
    }

    /// Sets what each listener of this pool may hold for its clients.
    #[must_use]
    pub fn with_limits(mut self, limits: RamLimits) -> Self {
        self.limits = limits;
        self
    }

    fn spawn(&mut self, name: String, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let thread = std::thread::Builder::new().name(name).spawn(work)?;
        self.threads.push(thread);
        Ok(())
    }

    /// The runtime on which connections are opened and closed.
    #[must_use]
    pub fn runtime(&self) -> &Handle {
        &self.workers[0].runtime
    }

    /// Worker 0, which also has the timers and outbound connections of the process.
    #[must_use]
    pub fn first_worker(&self) -> WorkerHandle {
        self.workers[0].clone()
    }

    /// Ends the workers with everything that runs on them, and waits for it. Call
    /// [`crate::Serving::stop`] before, so that held replies still go out. Not to be called from a
    /// worker.
    pub fn shutdown(mut self) {
        let threads = std::mem::take(&mut self.threads);
        drop(self);
        for thread in threads {
            if thread.join().is_err() {
                tracing::error!("a worker thread had panicked");
            }
        }
    }
}

impl Drop for WorkerPool {
    fn drop(&mut self) {
        // A thread that isn't waiting yet finds the permit.
        self.stop.notify_one();
        for worker in &self.workers {
            worker.inbox.post(LoopMessage::Stop);
        }
    }
}
