//! Runs each replay on its own thread, so that clients do not wait while it verifies segments.
//! Worker 0 sends to the backups meanwhile. It handles their answers under the same lock.
//!
//! # Invariants
//! 1. A thread ends when its recovery has failed, is finished, or was given up, or when the server
//!    is stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ramkeep_master::recovery::{RecoveryId, Replayer, ReplayerOutcome, ReplayerStatus};
use ramkeep_rpc::{Link, clock};
use ramkeep_wire::LogPosition;

use super::server::ServerShell;
use crate::core::DataPlane;

/// The longest sleep while a replay waits for backups or the cleaner.
const DURABLE_WAIT: Duration = Duration::from_millis(2);
/// The longest sleep while a replay waits for segments.
const IDLE_WAIT: Duration = Duration::from_millis(20);
/// Bytes appended by a replay that go to the backups in one message, so that hashing them never
/// takes the lock for long.
const SEND_BATCH_BYTES: u32 = 128 << 10;

impl ServerShell {
    /// Starts the thread of a recovery.
    pub(super) fn start_replay(self: &Arc<Self>, id: RecoveryId, replayer: Replayer) {
        let Some(plane) = self.plane().cloned() else {
            return;
        };
        let work = {
            let shell = self.clone();
            let plane = plane.clone();
            move |is_stopped: &AtomicBool| {
                shell.threads.enter();
                replay(&shell, &plane, id, replayer, is_stopped);
                shell.threads.leave();
            }
        };
        if let Err(error) = self.background.spawn("replay", work) {
            let failed = ReplayerOutcome::Failed(format!(
                "the thread for the replay could not be started: {error}"
            ));
            plane.master().recoveries().handle_outcome(id, failed);
        }
    }
}

fn replay(
    shell: &ServerShell,
    plane: &DataPlane<Link>,
    id: RecoveryId,
    mut replayer: Replayer,
    is_stopped: &AtomicBool,
) {
    let master = plane.master();
    let store = plane.master().store();
    let mut sent = LogPosition::ZERO;
    let begun = Instant::now();
    let mut lap_began = begun;
    let mut lap = || std::mem::replace(&mut lap_began, Instant::now()).elapsed();
    // The time spent on replaying, and on waiting for backups, for the cleaner and for segments.
    let mut working = Duration::ZERO;
    let mut durable = Duration::ZERO;
    let mut cleaning = Duration::ZERO;
    let mut fetching = Duration::ZERO;
    let wait = |timeout, lap: &mut dyn FnMut() -> Duration| {
        plane.unsent().wake();
        std::thread::park_timeout(timeout);
        lap()
    };
    let mut has_measured = false;
    while !master.is_fenced() && !is_stopped.load(Ordering::Relaxed) {
        send_if_enough(plane, &mut sent);
        let driven = replayer.drive(clock::now(), id, store, || master.recoveries());
        working += lap();
        match driven {
            ReplayerStatus::Worked => {}
            ReplayerStatus::Reported => {
                shell.timer.wake();
                // Prepare memory for the next segment.
                shell.populating.unpark();
                // The log is about to need the memory of the measured keys.
                if replayer.has_measured() && !std::mem::replace(&mut has_measured, true) {
                    ramkeep_memory::release_free_heap();
                }
            }
            ReplayerStatus::WaitsForBackups => durable += wait(DURABLE_WAIT, &mut lap),
            ReplayerStatus::WaitsForCleaner => cleaning += wait(DURABLE_WAIT, &mut lap),
            ReplayerStatus::WaitsForSegments => fetching += wait(IDLE_WAIT, &mut lap),
            ReplayerStatus::Finished(_) => {
                shell.timer.wake();
                plane.unsent().wake();
                let whole = begun.elapsed();
                tracing::info!(
                    ?whole,
                    ?working,
                    ?durable,
                    ?cleaning,
                    ?fetching,
                    "a replay is done"
                );
                return;
            }
            ReplayerStatus::Ended => {
                shell.timer.wake();
                drop(replayer);
                return ramkeep_memory::release_free_heap();
            }
        }
    }
}

/// Wakes the worker to replicate the appended bytes, if they fill a message.
fn send_if_enough(plane: &DataPlane<Link>, sent: &mut LogPosition) {
    let appended = plane.master().store().writer().log().appended_position();
    if appended.bytes_since(*sent) >= SEND_BATCH_BYTES {
        *sent = appended;
        plane.unsent().wake();
    }
}
