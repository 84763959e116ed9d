//! The watchdog: one thread per process that notices when a driver's runtime does not run it.
//!
//! A driver begins on the runtime that connected the client. There an answer wakes no other thread.
//! But that runtime may be idle, blocked or dropped while other threads make calls. The watchdog
//! then gives the driver a thread of its own.
//!
//! # Invariants
//! 1. A driver moves only if callers run and the driver does not. A runtime that is slow, or pauses
//!    with its callers, keeps its driver.
//! 2. The watchdog wakes no driver that takes turns, and no driver that nobody waits for.
//! 3. The thread runs exactly while [`WATCHED`] is not empty.

use std::io;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use ramkeep_rpc::clock;
use tokio::runtime::Handle;

use super::driver::{drive_on_runtime, drive_on_thread};
use super::lane::{DriverPlace, DriverPulse, Lane};
use crate::limits::WATCHDOG_ROUND;

static WATCHED: Mutex<Vec<Weak<Lane>>> = Mutex::new(Vec::new());

/// Starts a lane's driver on the current runtime, under watch. Outside of a runtime the driver gets
/// a thread at once.
pub(crate) fn drive(lane: &Arc<Lane>) -> io::Result<()> {
    let Ok(runtime) = Handle::try_current() else {
        return drive_on_thread(lane);
    };
    drive_on_runtime(lane, &runtime);
    let mut watched = WATCHED.lock();
    if watched.is_empty() {
        let thread = std::thread::Builder::new().name("ramkeep-watch".to_owned());
        thread.spawn(watch)?;
    }
    watched.push(Arc::downgrade(lane));
    Ok(())
}

fn watch() {
    let mut lanes = Vec::new();
    loop {
        std::thread::sleep(WATCHDOG_ROUND);
        let mut watched = WATCHED.lock();
        watched.retain(|lane| lane.strong_count() > 0);
        if watched.is_empty() {
            return;
        }
        lanes.extend(watched.iter().filter_map(Weak::upgrade));
        drop(watched);
        for lane in lanes.drain(..).filter(|lane| is_stranded(lane)) {
            if let Err(error) = drive_on_thread(&lane) {
                tracing::warn!(%error, "cannot start a thread for the client");
                // The calls still end at their deadlines, and these tries end with the calls.
                let mut state = lane.lock();
                state.session.handle_tick(clock::now());
                Lane::release(state);
            }
        }
    }
}

/// Advances the lane's pulse by one round. Returns whether the driver must move.
fn is_stranded(lane: &Lane) -> bool {
    let mut state = lane.lock();
    let stranded = state.pulse == DriverPulse::Stranded && state.place == DriverPlace::Runtime;
    state.pulse = match state.pulse {
        DriverPulse::Quiet if state.session.has_callers() => {
            state.wake_driver();
            DriverPulse::Woken
        }
        DriverPulse::Woken => {
            state.session.wake_callers();
            DriverPulse::Silent { yields: 0 }
        }
        silent @ DriverPulse::Silent { .. } => silent,
        DriverPulse::Missed => DriverPulse::Stranded,
        DriverPulse::Running | DriverPulse::Quiet | DriverPulse::Stranded => DriverPulse::Quiet,
    };
    Lane::release(state);
    stranded
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use ramkeep_rpc::{Identity, PollMode};
    use ramkeep_wire::Micros;

    use super::*;
    use crate::limits::WATCHDOG_YIELDS;
    use crate::session::ClientSession;

    #[test]
    fn a_driver_moves_only_when_callers_run_without_it() {
        let identity = Identity::from_files(None, None, false, false).unwrap();
        let session = ClientSession::new(identity.clone(), vec!["a:1".to_owned()], [0; 16]);
        let lane = Lane::new(session, identity, PollMode::Never);
        let moves = || (0..10).any(|_| is_stranded(&lane));
        let poll = || lane.lock().wait_for_room(Waker::noop(), Micros(1));
        assert!(!moves(), "nobody waits");
        poll();
        assert!(!moves(), "the caller pauses too");
        (1..WATCHDOG_YIELDS).for_each(|_| poll());
        assert!(!moves(), "the runtime may only be slow");
        poll();
        assert!(moves());
    }
}
