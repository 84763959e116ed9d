//! Carries out the pauses of bulk work: wakes paused connections, and lets background threads sleep.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_master::share::{Share, SlicePace};
use ramkeep_rpc::{Wake, WorkerHandle, clock};
use ramkeep_wire::Micros;

/// A thread works at least this long before it yields its core again. With less, switching threads
/// costs as much as the work.
const MIN_TIME_SLICE: Duration = Duration::from_micros(40);

/// The connections whose bulk work is paused.
#[derive(Debug, Default)]
pub(super) struct PausedConnections {
    /// Ordered by the ends of the pauses.
    queue: Mutex<VecDeque<(Micros, Wake)>>,
    timer: Wake,
}

impl PausedConnections {
    /// Starts the timer on `worker`.
    pub(super) fn start(worker: &WorkerHandle) -> Arc<Self> {
        let paused = Arc::<Self>::default();
        let weak = Arc::downgrade(&paused);
        worker.repeat(paused.timer.clone(), move || Some(weak.upgrade()?.resume(clock::now())));
        paused
    }

    /// Raises `wake` no earlier than at `until`.
    pub(super) fn add(&self, until: Micros, wake: &Wake) {
        let mut queue = self.queue.lock();
        let at = queue.partition_point(|(other, _)| *other <= until);
        queue.insert(at, (until, wake.clone()));
        drop(queue);
        self.timer.wake();
    }

    /// Wakes the connections that are due, and returns when the next one is.
    fn resume(&self, now: Micros) -> Micros {
        let mut queue = self.queue.lock();
        while let Some((_, wake)) = queue.pop_front_if(|(until, _)| *until <= now) {
            wake.wake();
        }
        queue.front().map_or(Micros::NEVER, |(until, _)| *until)
    }
}

/// The slices of a background thread.
#[derive(Debug, Default)]
pub(super) struct ThreadPace {
    slices: SlicePace,
    yields_at: Micros,
}

impl ThreadPace {
    /// Call after each step, without any lock. A thread that does not give way only yields, and keeps
    /// half of a core that others want all the time.
    pub(super) fn end_step(&mut self, began: Micros, share: Share) {
        let now = clock::now();
        if let Some(until) = self.slices.charge(now, now.since(began), share) {
            thread::sleep(until.since(now));
        } else if share == Share::ALL && now >= self.yields_at {
            thread::yield_now();
            let after = clock::now();
            // Work for as long as the others have had the core.
            self.yields_at = after + MIN_TIME_SLICE.max(after.since(now));
        }
    }
}
