//! Wakes the threads that wait: for backups, or for a calm master to get work.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Wake;
use std::thread::Thread;
use std::time::Duration;

use parking_lot::Mutex;

/// The longest sleep of a background thread while the master is calm.
pub(super) const CALM_WAIT: Duration = Duration::from_millis(500);

/// Threads that wait.
#[derive(Debug, Default)]
pub(super) struct Threads {
    count: AtomicUsize,
    all: Mutex<Vec<Thread>>,
}

impl Threads {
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

impl Wake for Threads {
    fn wake(self: Arc<Self>) {
        self.unpark();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.unpark();
    }
}
