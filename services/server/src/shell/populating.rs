//! The thread that makes the master's memory resident before it is needed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ramkeep_rpc::{Link, clock};

use super::threads::{Background, MAX_IDLE_SLEEP, ParkedThreads};
use crate::core::DataPlane;

/// The longest pause between two checks for memory that will be needed next.
const POPULATE_INTERVAL: Duration = Duration::from_millis(25);
/// Maximum number of segments that are kept resident for clients, beside the next head.
const MAX_SEGMENTS_AHEAD: usize = 15;

/// Starts a thread that makes memory resident ahead of its use, so that workers do not lose
/// milliseconds to page faults. Unless it has made `all` resident, the master's RAM follows its
/// data, and the thread gives back the rest. The thread ends with the server. `idle_threads` wakes it when the
/// master gets work, and `replays` when a replay has used up a segment.
pub(super) fn populate_ahead(
    background: &Background,
    plane: &Arc<DataPlane<Link>>,
    all: bool,
    idle_threads: Arc<ParkedThreads>,
    replays: Arc<ParkedThreads>,
) {
    if !all {
        plane.master().store().make_memory_elastic();
    }
    let weak = Arc::downgrade(plane);
    let work = move |is_stopped: &AtomicBool| {
        if let Some(plane) = weak.upgrade().filter(|_| all) {
            plane.master().store().populate();
        }
        while !is_stopped.load(Ordering::Relaxed)
            && let Some(plane) = weak.upgrade()
        {
            let store = plane.master().store();
            let now = clock::now();
            let filled = MAX_SEGMENTS_AHEAD
                .min(store.recently_filled_segments(now, POPULATE_INTERVAL) as usize);
            let has_more = store.populate_ahead(now, filled);
            let is_quiescent = plane.master().is_quiescent();
            // A sleeping thread must not keep the master's memory alive.
            drop(plane);
            match (has_more, is_quiescent) {
                (true, _) => std::thread::yield_now(),
                (false, true) => idle_threads.wait(MAX_IDLE_SLEEP),
                (false, false) => replays.wait(POPULATE_INTERVAL / (1 + filled as u32)),
            }
        }
    };
    if let Err(error) = background.spawn("populate", work) {
        tracing::warn!(%error, "no thread to prepare memory; growing will cost page faults");
    }
}
