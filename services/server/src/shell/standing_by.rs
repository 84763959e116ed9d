//! The thread of a standby: it indexes the replicas of the followed masters, and copies adopted objects.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use ramkeep_master::share::{SLICE, Stake};
use ramkeep_master::store::StandbyStep;
use ramkeep_rpc::{Link, clock};

use super::pauses::ThreadPace;
use super::threads::{Background, MAX_IDLE_SLEEP, ParkedThreads};
use crate::core::DataPlane;

/// With more segments to index, the thread is behind its masters, which prolongs an outage. Two of
/// them may still be open.
const MAX_LAG: usize = 3;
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
        while !is_stopped.load(Ordering::Relaxed)
            && let Some(plane) = weak.upgrade()
        {
            let began = clock::now();
            let step = run_time_slice(&plane);
            let stake = match step {
                StandbyStep::Absorbed { is_urgent: true } => Stake::Blocking,
                StandbyStep::Absorbed { is_urgent: false } => Stake::Repair,
                _ if plane.master().standby_lag() > MAX_LAG => Stake::Repair,
                _ => Stake::Routine,
            };
            let share = plane.master().priority().share(began, stake);
            drop(plane);
            match step {
                StandbyStep::Followed | StandbyStep::Absorbed { .. } => pace.end_step(began, share),
                StandbyStep::Waits => thread::sleep(POLL_INTERVAL),
                StandbyStep::Idle => thread::park_timeout(MAX_IDLE_SLEEP),
            }
        }
        waiters.leave();
    };
    if let Err(error) = background.spawn("standby", work) {
        tracing::error!(%error, "cannot start the standby thread: this server takes over from no other");
    }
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
