//! The thread of a standby: it indexes the replicas of the followed masters, and copies adopted objects.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use ramkeep_master::core::Pause;
use ramkeep_master::store::StandbyStep;
use ramkeep_rpc::{Link, clock};

use super::pauses::ThreadPace;
use super::threads::{Background, MAX_IDLE_SLEEP, ParkedThreads};
use crate::core::{DataPlane, SLICE};

/// With more segments to index, the thread is behind its masters. Two of them may still be open.
const MAX_LAG: usize = 3;
/// A thread that is behind makes short pauses, and none after this time. Its lag prolongs an outage.
const MAX_DEFERRAL: Duration = Duration::from_secs(1);
/// Minimum sleep after a time slice of copying. Each copy is also work for a worker and k backups,
/// and the keys are served meanwhile.
const MIN_COPY_DELAY: Duration = SLICE.saturating_mul(2);
/// Maximum bytes copied per second. They need fresh pages on k + 1 servers, and in a virtual
/// machine a fresh huge page can stop its core for milliseconds.
const COPYING_RATE: f64 = (128 << 20) as f64;
/// Maximum sleep after a time slice of copying. The bytes of a dropped table count as copied.
const MAX_COPY_DELAY: Duration = Duration::from_millis(20);
/// The longest sleep while the copying waits.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Starts the thread, which ends with the server. `waiters` wakes it when it has work.
pub(super) fn stand_by(
    background: &Background,
    plane: &Arc<DataPlane<Link>>,
    waiters: Arc<ParkedThreads>,
) {
    let weak = Arc::downgrade(plane);
    let work = move |is_stopped: &AtomicBool| {
        waiters.enter();
        let mut pace = ThreadPace::default();
        let mut caught_up_at = clock::now();
        while !is_stopped.load(Ordering::Relaxed)
            && let Some(plane) = weak.upgrade()
        {
            let began = clock::now();
            let mut pause = plane.master().priority().maintenance_pause(began);
            if plane.master().standby_lag() <= MAX_LAG {
                caught_up_at = began;
            } else if began >= caught_up_at + MAX_DEFERRAL {
                pause = Pause::None;
            } else if pause == Pause::Long {
                pause = Pause::Short;
            }
            let left = left_to_copy(&plane);
            let step = run_time_slice(&plane);
            let copied = left.saturating_sub(left_to_copy(&plane));
            drop(plane);
            match step {
                StandbyStep::Followed if pause != Pause::None => pace.end_step(began, pause),
                StandbyStep::Followed | StandbyStep::Absorbed { is_urgent: true } => {
                    thread::yield_now();
                }
                StandbyStep::Absorbed { is_urgent: false } => {
                    let delay = Duration::from_secs_f64(copied as f64 / COPYING_RATE);
                    thread::sleep(delay.clamp(MIN_COPY_DELAY, MAX_COPY_DELAY));
                }
                StandbyStep::Waits => thread::sleep(POLL_INTERVAL),
                StandbyStep::Idle => {
                    thread::park_timeout(MAX_IDLE_SLEEP);
                    caught_up_at = clock::now();
                }
            }
        }
        waiters.leave();
    };
    if let Err(error) = background.spawn("standby", work) {
        tracing::error!(%error, "cannot start the standby thread: this server takes over from no other");
    }
}

/// The bytes that remain to be copied. Takes the writer's lock only during an adoption.
fn left_to_copy(plane: &DataPlane<Link>) -> u64 {
    let store = plane.master().store();
    let absorbing = store.tablets().is_adopting().then(|| store.absorbing());
    absorbing.flatten().map_or(0, |(_, progress)| progress.left)
}

/// Runs steps for one time slice, and triggers replication of the copies. Returns the last step.
fn run_time_slice(plane: &DataPlane<Link>) -> StandbyStep {
    let began = clock::now();
    let mut has_copied = false;
    let mut now = began;
    loop {
        let step = plane.master().stand_by(now);
        has_copied |= matches!(step, StandbyStep::Absorbed { .. });
        now = clock::now();
        if matches!(step, StandbyStep::Waits | StandbyStep::Idle) || now.since(began) >= SLICE {
            if has_copied {
                plane.unsent().wake();
            }
            return step;
        }
    }
}
