//! The thread that cleans the master's log and removes overdue objects, so that clients need not.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use ramkeep_master::share::{Share, Stake};
use ramkeep_master::store::Cleaned;
use ramkeep_rpc::{Link, clock};

use super::pauses::ThreadPace;
use super::threads::{Background, MAX_IDLE_SLEEP, ParkedThreads};
use crate::core::DataPlane;

/// The pause of an idle cleaner. Clients write less in this time than is kept free.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// The longest sleep while the cleaner waits for backups.
const DURABLE_WAIT: Duration = Duration::from_millis(2);
/// The cleaner's steps for each step of expiry, while both give way. Freeing an object's memory is more
/// work than removing it, and a cleaner that falls behind stops giving way.
const STEPS_PER_EXPIRY: u32 = 6;
/// The cleaner packs at most one segment in this time, so that the network hardly notices.
const PACK_INTERVAL: Duration = Duration::from_millis(200);
/// The same while clients send requests, because packing delays some of them.
const SLOW_PACK_INTERVAL: Duration = Duration::from_secs(2);

/// Cleans the log on a thread of its own, which ends with the server. `threads` wake it when more
/// is durable, and `idle_threads` when the master gets work.
pub(super) fn clean(
    background: &Background,
    plane: &Arc<DataPlane<Link>>,
    threads: Arc<ParkedThreads>,
    idle_threads: Arc<ParkedThreads>,
) {
    let weak = Arc::downgrade(plane);
    let work = move |is_stopped: &AtomicBool| {
        let mut expires_at = clock::now();
        let mut pace = ThreadPace::default();
        let mut packs_at = clock::now();
        let mut is_packing = false;
        let mut steps = 0;
        while !is_stopped.load(Ordering::Relaxed)
            && let Some(plane) = weak.upgrade()
        {
            let now = clock::now();
            if now >= expires_at && steps == 0 {
                expires_at = plane.remove_overdue(now, clock::wall());
            }
            let master = plane.master();
            if now >= packs_at {
                is_packing = master.store().allow_packing();
                let has_clients = master.priority().has_had_requests(now, PACK_INTERVAL);
                packs_at = now + if has_clients { SLOW_PACK_INTERVAL } else { PACK_INTERVAL };
            }
            let share = master.share_of_cleaning(now);
            let cleaned = master.clean(None);
            steps = if share != Share::ALL && cleaned == Cleaned::Worked {
                (steps + 1) % STEPS_PER_EXPIRY
            } else {
                0
            };
            match cleaned {
                Cleaned::Worked => pace.end_step(now, share),
                Cleaned::Sealed => plane.unsent().wake(),
                Cleaned::Idle | Cleaned::Waits if now >= expires_at => {
                    pace.end_step(now, master.priority().share(now, Stake::Routine));
                }
                Cleaned::Waits => {
                    // Register first, so that a quick answer of the backups is not missed.
                    threads.enter();
                    plane.unsent().wake();
                    thread::park_timeout(DURABLE_WAIT);
                    threads.leave();
                }
                Cleaned::Idle if master.is_quiescent() => {
                    let wall = plane.time().correct(now, clock::wall());
                    let until_expiry = wall.until(master.store().next_expiry()).unwrap_or_default();
                    let longest = if is_packing { PACK_INTERVAL } else { MAX_IDLE_SLEEP };
                    drop(plane);
                    idle_threads.wait(until_expiry.clamp(CHECK_INTERVAL, longest));
                }
                Cleaned::Idle => {
                    drop(plane);
                    thread::sleep(CHECK_INTERVAL);
                }
            }
        }
    };
    if let Err(error) = background.spawn("clean", work) {
        tracing::error!(%error, "cannot start the cleaner thread: dead entries will fill memory");
    }
}
