//! Threads that make free frames resident, so that no worker waits for page faults. Usually one
//! thread keeps as many spares as the use calls for, and gives back the memory of all other free
//! frames. With `--prefault`, one thread replaces the frames that are taken, and another fills a
//! larger stock at low priority.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_rpc::clock;

use crate::core::Backup;
use crate::mapped::MappedStore;
use crate::spares::{FrameDemand, SPARES};

/// The highest nice value.
const LOWEST_PRIORITY: i32 = 19;

/// The stock is filled after no frame was taken for this long. During a recovery or a fast
/// load, frames are only replaced as they are taken.
const IDLE_DELAY: Duration = Duration::from_millis(100);

/// How often the spares are reviewed while no frame is taken.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// Which free frames are kept prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stock {
    /// A share of the frames in use, and more while frames are taken. The others give their memory
    /// back.
    ByUse,
    /// A share of all frames, from the start. The stock is refilled at low priority once no frame was
    /// taken for a moment, so that this does not slow a recovery down. No frame gives its memory back.
    AtOnce,
    /// No frame is prepared, so writes wait for page faults. The backup takes less memory, and it
    /// ends at once, also on a machine that has no time for a thread of low priority.
    Never,
}

/// The threads. Dropping this joins them, so no frame stays lent out.
#[derive(Debug)]
pub(super) struct Prefaulter {
    threads: Vec<PrefaultThread>,
}

impl Prefaulter {
    pub(super) fn start(core: &Arc<Mutex<Backup<MappedStore>>>, stock: Stock) -> io::Result<Self> {
        let threads = match stock {
            Stock::ByUse => {
                core.lock().follow_use();
                vec![PrefaultThread::start("prefaulter", core, Preparer::follow_use)?]
            }
            Stock::AtOnce => {
                let next = PrefaultThread::start("prefaulter", core, Preparer::replace_taken)?;
                next.wake();
                vec![next, PrefaultThread::start("frame stock", core, Preparer::fill_stock)?]
            }
            Stock::Never => Vec::new(),
        };
        Ok(Self { threads })
    }

    /// Wakes the threads after a frame was taken.
    pub(super) fn wake(&self) {
        self.threads.iter().for_each(PrefaultThread::wake);
    }
}

fn lower_priority() {
    if let Err(error) = rustix::process::nice(LOWEST_PRIORITY) {
        tracing::debug!(%error, "frames are prepared ahead at the usual priority");
    }
}

/// A thread that prepares frames when it is woken.
#[derive(Debug)]
struct PrefaultThread {
    wake: Option<SyncSender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// A thread's handle to the backup, and the channel that wakes the thread.
struct Preparer {
    core: Arc<Mutex<Backup<MappedStore>>>,
    woken: Receiver<()>,
}

impl PrefaultThread {
    fn start(
        name: &str,
        core: &Arc<Mutex<Backup<MappedStore>>>,
        work: impl FnOnce(&Preparer) + Send + 'static,
    ) -> io::Result<Self> {
        let (wake, woken) = sync_channel(1);
        let preparer = Preparer { core: Arc::clone(core), woken };
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || work(&preparer))?;
        Ok(Self { wake: Some(wake), thread: Some(thread) })
    }

    fn wake(&self) {
        if let Some(wake) = &self.wake {
            // If the channel is full, a wake is already pending.
            let _ = wake.try_send(());
        }
    }
}

impl Preparer {
    /// Prepares or releases one frame at a time, until the channel is closed.
    fn follow_use(&self) {
        let mut demand = FrameDemand::default();
        let mut wait = REVIEW_INTERVAL;
        while self.woken.recv_timeout(wait) != Err(RecvTimeoutError::Disconnected) {
            let target = demand.review(clock::now(), &self.core.lock());
            let has_worked =
                prepare_one(&self.core, target.wanted) || release_one(&self.core, target.kept);
            wait = if has_worked { Duration::ZERO } else { REVIEW_INTERVAL };
        }
    }

    fn replace_taken(&self) {
        while self.woken.recv().is_ok() {
            let wanted = self.core.lock().spares_for_writes();
            // Replace the frame that was taken, and prepare a few more toward `wanted`.
            let _ = (0..=SPARES).all(|_| prepare_one(&self.core, wanted));
        }
    }

    fn fill_stock(&self) {
        let wanted = self.core.lock().stock();
        if self.prepare(wanted, Duration::ZERO).is_some() {
            lower_priority();
            while self.woken.recv().is_ok() && self.prepare(wanted, IDLE_DELAY).is_some() {}
        }
    }

    /// Prepares frames until `wanted` are ready. Pauses for `quiet` at first, and after each wake.
    /// Returns `None` when the channel is closed.
    fn prepare(&self, wanted: usize, quiet: Duration) -> Option<()> {
        let mut wait = quiet;
        loop {
            match self.woken.recv_timeout(wait) {
                Ok(()) => wait = quiet,
                Err(RecvTimeoutError::Disconnected) => return None,
                Err(RecvTimeoutError::Timeout) if prepare_one(&self.core, wanted) => {
                    wait = Duration::ZERO;
                }
                Err(RecvTimeoutError::Timeout) => return Some(()),
            }
        }
    }
}

/// Prepares one frame without the lock; false when no more are wanted, or there is no memory.
fn prepare_one(core: &Mutex<Backup<MappedStore>>, wanted: usize) -> bool {
    let Some(mut spare) = core.lock().lend_spare(wanted) else {
        return false;
    };
    spare.prepare(thread::yield_now);
    let prepared = spare.is_prepared();
    core.lock().return_spare(spare);
    prepared
}

/// Gives back the memory of one frame without the lock; false when there is no surplus.
fn release_one(core: &Mutex<Backup<MappedStore>>, kept: usize) -> bool {
    let Some(mut spare) = core.lock().lend_surplus(kept) else {
        return false;
    };
    spare.release();
    core.lock().return_spare(spare);
    true
}

impl Drop for PrefaultThread {
    fn drop(&mut self) {
        // Closing the channel ends the thread.
        self.wake = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("a thread that prepares frames panicked");
        }
    }
}
