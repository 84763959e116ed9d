//! The watchdog: one thread per process that notices when a driver's runtime does not run it.
//!
//! A driver begins as a task on the runtime that connected the client. If the callers run there too, an
//! answer reaches them without waking another thread. But that runtime may be idle, blocked or dropped while
//! other threads make calls, and nobody would receive their answers. The watchdog then gives the driver a
//! thread of its own.
//!
//! For example, a program connects inside `block_on` of a runtime with one thread, and then reads from
//! another thread. Nobody runs the driver. The watchdog checks every 25 ms, and the driver's
//! [`DriverLiveness`] advances:
//!
//! ```text
//!  Running -> Quiet -> Woken -> Silent -> Missed -> Stranded -> moved to a thread
//!     ^_________|________|________|_________|__________|   any turn of the driver
//! ```
//!
//! # Invariants
//! 1. A driver moves only if a caller runs and the driver does not. So a runtime keeps its driver if it is
//!    only slow, or if the callers are paused together with it.
//! 2. A runtime counts as busy, not idle, if it has worker threads or has run other tasks meanwhile. A busy
//!    runtime keeps its driver for [`WATCHDOG_PATIENCE`]. Meanwhile the watchdog ends calls at their
//!    deadlines.
//! 3. The watchdog wakes a driver only if callers wait and the driver has not run since the last check.
//! 4. The thread runs exactly while [`WATCHED`] is not empty.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_rpc::clock;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::driver::{drive_on_runtime, drive_on_thread};
use super::shard::{DriverLiveness, DriverLocation, Shard};
use crate::limits::{WATCHDOG_PATIENCE, WATCHDOG_ROUND};

static WATCHED: Mutex<Vec<WatchedShard>> = Mutex::new(Vec::new());

/// A shard whose driver is a task of `runtime`.
struct WatchedShard {
    shard: Weak<Shard>,
    runtime: Handle,
    /// The runtime's busy time when the watchdog woke the driver.
    busy_time_at_wake: Duration,
}

/// Starts a shard's driver on the current runtime, and has the watchdog check it.
///
/// The driver gets a thread at once if there is no runtime, or if the process is a forked child. A child's
/// runtime may be its parent's, and the child has inherited [`WATCHED`] without the watchdog's thread.
pub(crate) fn drive(shard: &Arc<Shard>) -> io::Result<()> {
    let runtime = Handle::try_current().ok();
    let Some(runtime) = runtime.filter(|_| !shard.process.is_of_child()) else {
        return drive_on_thread(shard);
    };
    drive_on_runtime(shard, &runtime);
    let mut watched = WATCHED.lock();
    if watched.is_empty() {
        let thread = std::thread::Builder::new().name("ramkeep-watch".to_owned());
        thread.spawn(watch)?;
    }
    watched.push(WatchedShard::new(shard, runtime));
    Ok(())
}

fn watch() {
    loop {
        std::thread::sleep(WATCHDOG_ROUND);
        let mut watched = WATCHED.lock();
        watched.retain_mut(WatchedShard::check);
        if watched.is_empty() {
            return;
        }
    }
}

impl WatchedShard {
    fn new(shard: &Arc<Shard>, runtime: Handle) -> Self {
        Self { shard: Arc::downgrade(shard), runtime, busy_time_at_wake: Duration::ZERO }
    }

    /// Moves the driver if it must. Returns whether the shard still needs watching.
    fn check(&mut self) -> bool {
        let Some(shard) = self.shard.upgrade() else {
            return false;
        };
        if !self.is_stranded(&shard) {
            return true;
        }
        let moved = drive_on_thread(&shard);
        match &moved {
            Ok(()) => tracing::info!(
                "the runtime does not run the client's driver; the driver moves to a thread"
            ),
            Err(error) => tracing::warn!(%error, "cannot start a thread for the client"),
        }
        // A driver on its own thread needs no more checks. If the thread could not start, a later check tries
        // again.
        moved.is_err()
    }

    /// Advances the driver's liveness state by one round. Returns whether the driver must move.
    fn is_stranded(&mut self, shard: &Shard) -> bool {
        let mut state = shard.lock();
        let is_gone = matches!(state.liveness, DriverLiveness::Stranded | DriverLiveness::Dropped);
        let stranded = is_gone && state.has_callers() && state.location == DriverLocation::Runtime;
        state.liveness = match state.liveness {
            DriverLiveness::Dropped => DriverLiveness::Dropped,
            _ if !state.has_callers() => DriverLiveness::Quiet,
            DriverLiveness::Running | DriverLiveness::Stranded => DriverLiveness::Quiet,
            DriverLiveness::Quiet => {
                state.wake_driver();
                self.busy_time_at_wake = self.busy_time();
                DriverLiveness::Woken { rounds: 0 }
            }
            // Do not wake the callers yet: their yields would only add load to a busy runtime.
            DriverLiveness::Woken { rounds }
                if WATCHDOG_ROUND * rounds < self.silence_timeout() =>
            {
                DriverLiveness::Woken { rounds: rounds + 1 }
            }
            DriverLiveness::Woken { .. } => {
                state.wake_callers();
                DriverLiveness::Silent
            }
            DriverLiveness::Silent => DriverLiveness::Silent,
            DriverLiveness::Missed => DriverLiveness::Stranded,
        };
        if !matches!(state.liveness, DriverLiveness::Quiet | DriverLiveness::Woken { rounds: 0 }) {
            // Run the timers in the driver's place, so that calls still end at their deadlines.
            state.handle_tick(clock::now());
        }
        Shard::release(state);
        stranded
    }

    /// How long a woken driver may stay silent before the callers are asked to yield to it.
    fn silence_timeout(&self) -> Duration {
        let has_workers = self.runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
        if has_workers || self.busy_time() != self.busy_time_at_wake {
            WATCHDOG_PATIENCE
        } else {
            Duration::ZERO
        }
    }

    /// The total time for which the runtime's first thread has run tasks. Tokio updates this value only from
    /// time to time.
    fn busy_time(&self) -> Duration {
        self.runtime.metrics().worker_total_busy_duration(0)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use ramkeep_rpc::{Identity, PollMode};
    use ramkeep_wire::Micros;
    use tokio::runtime::{Builder, Runtime};

    use super::*;
    use crate::limits::WATCHDOG_YIELDS;
    use crate::session::ClientSession;

    /// A shard whose driver never runs. A caller waits on it after the first call of `poll`.
    fn watched(runtime: &Runtime) -> (Arc<Shard>, WatchedShard) {
        let identity = Identity::from_files(None, None, false, false).unwrap();
        let session = ClientSession::new(identity.clone(), vec!["a:1".to_owned()], [0; 16]);
        let shard = Arc::new(Shard::new(session, identity, PollMode::Never));
        let watched = WatchedShard::new(&shard, runtime.handle().clone());
        (shard, watched)
    }

    fn poll(shard: &Shard, yields: &mut u32) {
        let mut state = shard.lock();
        state.session.wait_for_room(Waker::noop(), Micros::NEVER);
        state.sleep(yields, Waker::noop());
    }

    /// The number of checks until the driver moves, while each caller runs only once.
    fn rounds(watched: &mut WatchedShard, shard: &Shard) -> Option<u32> {
        (0..1_000).find(|_| {
            poll(shard, &mut 0);
            watched.is_stranded(shard)
        })
    }

    #[test]
    fn a_driver_moves_only_when_one_caller_runs_on_without_it() {
        let runtime = Builder::new_current_thread().build().unwrap();
        let (shard, mut watched) = watched(&runtime);
        assert!(!(0..10).any(|_| watched.is_stranded(&shard)), "nobody waits");
        assert_eq!(rounds(&mut watched, &shard), None, "many run once each");
        let mut yields = 0;
        (1..WATCHDOG_YIELDS).for_each(|_| poll(&shard, &mut yields));
        assert_eq!(rounds(&mut watched, &shard), None, "it may only be slow");
        poll(&shard, &mut yields);
        assert_eq!(rounds(&mut watched, &shard), Some(1));
    }

    #[test]
    fn a_runtime_with_workers_keeps_its_driver_for_longer() {
        let runtime = Builder::new_multi_thread().build().unwrap();
        let (shard, mut watched) = watched(&runtime);
        let asks_callers = |_: &u32| {
            poll(&shard, &mut 0);
            !watched.is_stranded(&shard) && shard.lock().liveness == DriverLiveness::Silent
        };
        let rounds = (0..1_000).find(asks_callers).unwrap();
        assert_eq!(WATCHDOG_ROUND * (rounds - 2), WATCHDOG_PATIENCE);
    }
}
