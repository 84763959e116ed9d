//! A server's background threads: starts and stops them, and wakes those that wait for backups, or
//! for an idle master to get work.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Wake;
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use parking_lot::Mutex;

/// The longest sleep of a background thread while the master is idle.
pub(super) const MAX_IDLE_SLEEP: Duration = Duration::from_secs(1);

/// The threads that clean, replay and prepare memory.
#[derive(Debug, Default)]
pub(super) struct Background {
    is_stopped: Arc<AtomicBool>,
    running: Mutex<Vec<JoinHandle<()>>>,
}

impl Background {
    /// Runs `work` on a new thread. It must return soon after the flag that it gets is set.
    pub(super) fn spawn(
        &self,
        name: &str,
        work: impl FnOnce(&AtomicBool) + Send + 'static,
    ) -> io::Result<()> {
        let is_stopped = self.is_stopped.clone();
        let thread = std::thread::Builder::new().name(name.to_owned());
        let thread = thread.spawn(move || work(&is_stopped))?;
        let mut running = self.running.lock();
        running.retain(|thread| !thread.is_finished());
        running.push(thread);
        Ok(())
    }

    /// Ends all threads, and waits for them.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        let running = std::mem::take(&mut *self.running.lock());
        for thread in running {
            thread.thread().unpark();
            if thread.join().is_err() {
                tracing::error!("a thread of the server had panicked");
            }
        }
    }
}

/// A set of threads that are unparked together.
#[derive(Debug, Default)]
pub(super) struct ParkedThreads {
    count: AtomicUsize,
    all: Mutex<Vec<Thread>>,
}

impl ParkedThreads {
    /// Wakes all registered threads.
    pub(super) fn unpark(&self) {
        // A thread that registers right now checks for work before it sleeps.
        if self.count.load(Ordering::Relaxed) > 0 {
            self.all.lock().iter().for_each(Thread::unpark);
        }
    }

    /// Sleeps until the threads are woken, at most for `time`.
    pub(super) fn wait(&self, time: Duration) {
        self.enter();
        std::thread::park_timeout(time);
        self.leave();
    }

    pub(super) fn enter(&self) {
        let mut all = self.all.lock();
        all.push(std::thread::current());
        self.count.store(all.len(), Ordering::Relaxed);
    }

    pub(super) fn leave(&self) {
        let me = std::thread::current().id();
        let mut all = self.all.lock();
        all.retain(|thread| thread.id() != me);
        self.count.store(all.len(), Ordering::Relaxed);
    }
}

impl Wake for ParkedThreads {
    fn wake(self: Arc<Self>) {
        self.unpark();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.unpark();
    }
}
