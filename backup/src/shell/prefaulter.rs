//! Threads that make free frames resident, so that no worker waits for page faults. One thread
//! replaces the frames that are taken. The other fills a larger stock at low priority, and gives
//! back the memory of the free frames beyond it.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;

use crate::core::Backup;
use crate::mapped::MappedStore;
use crate::spares::SPARES;

/// The lowest priority that there is.
const LOWEST_PRIORITY: i32 = 19;

/// The stock is filled after no frame was taken for this long. During a recovery or a fast
/// load, frames are only replaced as they are taken.
const QUIET: Duration = Duration::from_millis(100);

/// Free frames beyond the stock give their memory back after no frame was taken for this long.
const RELEASE_AFTER: Duration = Duration::from_secs(10);

/// When the stock of prepared frames is filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stock {
    /// At low priority, once no frame was taken for a moment.
    WhenQuiet,
    /// At start, with twice as many frames. Refilled as with [`Stock::WhenQuiet`], so that
    /// refilling does not slow a recovery down. No frame gives its memory back.
    AtOnce,
    /// No frame is prepared, so writes wait for page faults. The backup takes less memory, and it
    /// ends at once, also on a machine that has no time for a thread of low priority.
    Never,
}

/// The two threads. Dropping this joins them, so no frame stays lent out.
#[derive(Debug)]
pub(super) struct Prefaulter {
    next: Preparing,
    stock: Preparing,
}

impl Prefaulter {
    /// `None` for [`Stock::Never`].
    pub(super) fn start(
        core: &Arc<Mutex<Backup<MappedStore>>>,
        stock: Stock,
    ) -> io::Result<Option<Self>> {
        let wanted = match stock {
            Stock::WhenQuiet => core.lock().stock(),
            Stock::AtOnce => 2 * core.lock().stock(),
            Stock::Never => return Ok(None),
        };
        let prefaulter = Self {
            next: Preparing::start("prefaulter", core, move |frames| {
                while frames.woken.recv().is_ok() {
                    let wanted = frames.core.lock().spares_for_writes();
                    // Replace the frame that was taken, and gain on `wanted`.
                    let _ = (0..=SPARES).all(|_| prepare_one(&frames.core, wanted));
                }
            })?,
            stock: Preparing::start("frame stock", core, move |frames| {
                if stock == Stock::AtOnce && frames.prepare(wanted, Duration::ZERO).is_none() {
                    return;
                }
                lower_priority();
                while frames.await_wake(stock == Stock::WhenQuiet).is_some()
                    && frames.prepare(wanted, QUIET).is_some()
                {}
            })?,
        };
        if stock == Stock::AtOnce {
            prefaulter.next.wake();
        }
        Ok(Some(prefaulter))
    }

    /// Wakes both threads after a frame was taken.
    pub(super) fn wake(&self) {
        self.next.wake();
        self.stock.wake();
    }
}

fn lower_priority() {
    if let Err(error) = rustix::process::nice(LOWEST_PRIORITY) {
        tracing::debug!(%error, "frames are prepared ahead at the usual priority");
    }
}

/// A thread that prepares frames when it is woken.
#[derive(Debug)]
struct Preparing {
    wake: Option<SyncSender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// A thread's handle to the backup, and the channel that wakes the thread.
struct Preparer {
    core: Arc<Mutex<Backup<MappedStore>>>,
    woken: Receiver<()>,
}

impl Preparing {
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
    /// Waits until a frame is taken. Meanwhile it `releases` the surplus. Returns `None` when the
    /// channel is closed.
    fn await_wake(&self, releases: bool) -> Option<()> {
        let mut wait = RELEASE_AFTER;
        loop {
            wait = match self.woken.recv_timeout(wait) {
                Ok(()) => return Some(()),
                Err(RecvTimeoutError::Disconnected) => return None,
                Err(RecvTimeoutError::Timeout) if releases && release_one(&self.core) => {
                    Duration::ZERO
                }
                Err(RecvTimeoutError::Timeout) => RELEASE_AFTER,
            };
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
    core.lock().give_back(spare);
    prepared
}

/// Gives back the memory of one frame without the lock; false when there is no surplus.
fn release_one(core: &Mutex<Backup<MappedStore>>) -> bool {
    let Some(mut spare) = core.lock().lend_surplus() else {
        return false;
    };
    spare.release();
    core.lock().give_back(spare);
    true
}

impl Drop for Preparing {
    fn drop(&mut self) {
        self.wake = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("a thread that prepares frames panicked");
        }
    }
}
