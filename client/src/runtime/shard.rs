//! A shard: one session behind a mutex, shared by its callers and its driver. Each shard has its own
//! connection to each server, so more shards let more threads work at once.
//!
//! Code that has changed the state unlocks it with [`Shard::release`]. The session only collects the wakers
//! of tasks, and `release` wakes them once the mutex is free.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use ramkeep_rpc::platform::ProcessMark;
use ramkeep_rpc::{Identity, Link, PollMode, SendError, clock};
use ramkeep_wire::{Micros, TableId};

use super::admission::AdmissionQueue;
use super::spin::{CallRhythm, PollWindow};
use crate::error::Error;
use crate::limits::{MAX_BATCH_BYTES, MAX_LINK_UNSENT, WATCHDOG_YIELDS};
use crate::session::{ClientSession, OpenConnection, Target};

/// The length of a [`CallersRound`].
const ROUND_INTERVAL: Duration = Duration::from_millis(10);

thread_local! {
    /// An empty list of wakers that this thread reuses, so that waking tasks needs no allocation.
    static SPARE_WAKES: Cell<Vec<Waker>> = const { Cell::new(Vec::new()) };
}

/// A period in which lone calls poll the servers' sockets, and the driver ignores those sockets. At its end,
/// the driver starts another round if any call has polled. Otherwise the driver receives again.
#[derive(Clone, Copy, Debug)]
pub(super) struct CallersRound {
    pub(crate) until: Micros,
    /// Number of turns that callers have had in this round.
    pub(super) turns: u64,
}

impl CallersRound {
    pub(super) fn new(now: Micros) -> Self {
        Self { until: now + ROUND_INTERVAL, turns: 0 }
    }
}

/// Where a shard's driver runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DriverLocation {
    /// On the runtime that connected the client.
    Runtime,
    /// On a thread of its own.
    Thread,
}

/// The stages by which the watchdog detects a driver that does not run, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DriverLiveness {
    /// The driver has run since the watchdog's last check.
    Running,
    /// The driver has not run since the watchdog's last check. That is normal while it has no work.
    Quiet,
    /// Callers wait, so the watchdog has woken the driver, `rounds` checks ago.
    Woken { rounds: u32 },
    /// The driver has still not run, so the watchdog has woken the callers. They yield repeatedly, which lets
    /// the driver run if it shares their runtime.
    Silent,
    /// A caller has yielded [`WATCHDOG_YIELDS`] times, and the driver has not run.
    Missed,
    /// The driver has until the next check to run, in case its runtime has only just resumed.
    Stranded,
    /// The runtime has dropped the driver.
    Dropped,
}

/// The state behind a shard's lock.
pub(crate) struct ShardState {
    pub(crate) session: ClientSession<Link>,
    pub(super) queue: AdmissionQueue,
    /// The polling callers that have yielded. The driver wakes them once its runtime has handled timers and
    /// IO.
    pub(super) yielding: Vec<Waker>,
    /// The current round of polling callers. `None` while the driver receives.
    pub(super) round: Option<CallersRound>,
    /// The driver's waker. `None` if the driver is about to run anyway.
    pub(super) driver: Option<Waker>,
    /// When the driver next checks the timers.
    pub(super) alarm: Micros,
    pub(super) window: PollWindow,
    pub(super) rhythm: CallRhythm,
    /// The number of concurrent calls that have begun since the last flush.
    pub(super) unsent_calls: usize,
    /// The number of watches of each prefix, if this is the shard for watches.
    pub(super) prefix_watches: BTreeMap<(TableId, Bytes), usize>,
    /// The client and all its tables were dropped.
    pub(super) stopping: bool,
    pub(super) location: DriverLocation,
    pub(super) liveness: DriverLiveness,
}

pub(crate) type ShardGuard<'a> = MutexGuard<'a, ShardState>;

impl ShardState {
    /// Returns whether the caller must yield, because the driver is [`DriverLiveness::Silent`]. `yields`
    /// counts this caller's yields in a row. One count for all callers would prove nothing, because a healthy
    /// runtime may poll any number of callers once each before it polls the driver.
    pub(super) fn yields_to_driver(&mut self, yields: &mut u32) -> bool {
        let is_silent = self.liveness == DriverLiveness::Silent;
        *yields = if is_silent { *yields + 1 } else { 0 };
        if *yields >= WATCHDOG_YIELDS {
            self.liveness = DriverLiveness::Missed;
        }
        is_silent
    }

    /// Wakes the driver when the state is released.
    #[inline]
    pub(super) fn wake_driver(&mut self) {
        if let Some(driver) = self.driver.take() {
            self.session.wake(driver);
        }
    }

    /// Makes the driver check the timers no later than `at`.
    #[inline]
    pub(super) fn wake_driver_by(&mut self, at: Micros) {
        if at < self.alarm {
            self.alarm = at;
            self.wake_driver();
        }
    }

    /// Records that a lone call polls the sockets, and starts a round if none is under way.
    pub(super) fn count_turn(&mut self, now: Micros) {
        let round = self.round.get_or_insert_with(|| CallersRound::new(now));
        round.turns += 1;
        let until = round.until;
        self.wake_driver_by(until);
    }

    /// Ends the callers' round before a caller sleeps, so that the driver receives the caller's answer. The
    /// caller must have registered its waker.
    #[inline]
    pub(super) fn sleep(&mut self, yields: &mut u32, waker: &Waker) {
        if self.round.take().is_some() {
            self.wake_driver();
        }
        if self.yields_to_driver(yields) {
            self.session.wake(waker.clone());
        }
    }

    /// Suspends a polling caller until the runtime has handled its timers and IO. The driver then wakes the
    /// caller.
    ///
    /// It would not be enough for the caller to wake itself, because tokio polls dozens of tasks before it
    /// checks timers and IO. Nor can the caller use tokio's `yield_now`: it may run in another executor that
    /// blocks the runtime's thread, and the runtime would then never wake it.
    pub(super) fn yield_to_runtime(&mut self, yields: &mut u32, waker: &Waker) {
        if self.yields_to_driver(yields) {
            self.session.wake(waker.clone());
        } else {
            self.yielding.push(waker.clone());
        }
        self.wake_driver();
    }

    /// Wakes the first callers in the queue for which there is capacity.
    pub(super) fn admit(&mut self) {
        let free = self.session.free_capacity();
        self.queue.admit(free, |waker| self.session.wake(waker));
        if let Some(at) = self.queue.next_timeout() {
            self.wake_driver_by(at);
        }
    }

    /// Handles the timers that are due.
    pub(super) fn handle_tick(&mut self, now: Micros) {
        let Self { session, queue, .. } = self;
        if session.next_timeout().is_some_and(|at| at <= now) {
            session.handle_tick(now);
        }
        if queue.next_timeout().is_some_and(|at| at <= now)
            && queue.check(now, session.waiting() == 0, |waker| session.wake(waker))
            && !queue.is_empty()
        {
            // The queue has stalled. A finished operation keeps its slot until its future is polled, which
            // may never happen. So free those slots for the queued callers.
            session.set_results_aside();
        }
    }

    /// Whether a caller waits for anything.
    pub(super) fn has_callers(&self) -> bool {
        self.session.has_callers() || !self.queue.is_empty()
    }

    /// Wakes every caller that waits.
    pub(super) fn wake_callers(&mut self) {
        self.session.wake_callers();
        self.queue.wake_all(|waker| self.session.wake(waker));
    }
}

/// A session, with the state that its callers and its driver share.
pub(crate) struct Shard {
    state: Mutex<ShardState>,
    pub(crate) identity: Identity,
    pub(super) mode: PollMode,
    /// The process that created the shard, by which a forked child is detected.
    pub(super) process: ProcessMark,
}

impl Shard {
    pub(super) fn new(session: ClientSession<Link>, identity: Identity, mode: PollMode) -> Self {
        let state = ShardState {
            session,
            queue: AdmissionQueue::default(),
            yielding: Vec::new(),
            round: None,
            driver: None,
            alarm: Micros::NEVER,
            window: PollWindow::SHORTEST,
            rhythm: CallRhythm::default(),
            unsent_calls: 0,
            prefix_watches: BTreeMap::new(),
            stopping: false,
            location: DriverLocation::Runtime,
            liveness: DriverLiveness::Running,
        };
        Self { state: Mutex::new(state), identity, mode, process: ProcessMark::current() }
    }

    /// Fails in a forked child, which shares connections, lease and rpc ids with its parent.
    #[inline]
    pub(crate) fn check_process(&self) -> Result<(), Error> {
        planted::hook!(CHILD_USES_CLIENT => return Ok(()));
        if self.process.is_inherited() { Err(Error::Forked) } else { Ok(()) }
    }

    /// Locks the state, but fails in a forked child, where the lock may be held forever.
    #[inline]
    pub(crate) fn lock_own(&self) -> Result<ShardGuard<'_>, Error> {
        self.check_process().map(|()| self.lock())
    }

    #[inline]
    pub(crate) fn lock(&self) -> ShardGuard<'_> {
        self.state.lock()
    }

    /// The name of a table in the cached map.
    pub(super) fn table_name(&self, table: TableId) -> Option<String> {
        self.lock_own().ok()?.session.table_name(table).map(str::to_owned)
    }

    /// Adds one to the counter of timeouts, if `error` means that a call has run out of time.
    pub(crate) fn count_timeout(&self, error: &Error) {
        if matches!(error, Error::Timeout { .. } | Error::Unavailable { .. })
            && let Ok(mut state) = self.lock_own()
        {
            state.session.counters_mut().timeouts += 1;
        }
    }

    /// Unlocks the state, and then wakes the tasks whose wakers the session has collected. Before that, it
    /// admits queued callers, closes the links that the session has given up, and passes new work to the
    /// driver.
    #[inline]
    pub(crate) fn release(mut state: ShardGuard<'_>) {
        if !state.queue.is_empty() {
            state.admit();
        }
        if state.session.take_attention() {
            state.wake_driver_by(Micros(0));
        }
        while let Some(link) = state.session.pop_closed() {
            link.close();
        }
        if state.session.has_wakes() {
            Self::unlock_and_wake(state);
        }
    }

    fn unlock_and_wake(mut state: ShardGuard<'_>) {
        // `try_with` fails if the thread is ending and has dropped its thread-locals.
        let spare = SPARE_WAKES.try_with(Cell::take).unwrap_or_default();
        let mut wakes = state.session.take_wakes(spare);
        // A woken task takes this lock first, so waking it under the lock would make it block.
        drop(state);
        wakes.drain(..).for_each(Waker::wake);
        let _ = SPARE_WAKES.try_with(|spare| spare.set(wakes));
    }

    /// Gives the client lease back to the coordinators, closes the connections and stops the driver.
    pub(super) fn shut(&self) {
        let mut state = self.lock();
        state.stopping = true;
        let close_request = state.session.close_request();
        drop(state);
        if let Some((link, bytes)) = close_request {
            // If the message is lost, the lease expires.
            let _ = link.send(|out| out.extend_from_slice(&bytes));
        }
        let mut state = self.lock();
        state.session.disconnect(clock::now(), "the client has stopped");
        state.wake_driver();
        Self::release(state);
    }

    /// Sends the queued operations. Wakes the driver if a connection is missing.
    pub(crate) fn flush(&self, state: &mut ShardGuard<'_>, mut now: Micros) {
        state.unsent_calls = 0;
        let mut is_first = true;
        while let Some((target, OpenConnection { link, number })) = state.session.next_send(now) {
            // The previous send took time. Read the clock again, so that no operation leaves after its
            // deadline.
            if !std::mem::take(&mut is_first) {
                now = clock::now();
            }
            // The lock order requires the link's send lock first, so unlock the state and lock it again
            // inside `send`. With both locks, the session writes directly into the link's buffer, which saves
            // a copy.
            let sent = ShardGuard::unlocked(state, move || {
                if link.unsent() > MAX_LINK_UNSENT {
                    return Err(SendError::Full);
                }
                link.send(|out| {
                    let session = &mut self.lock().session;
                    // Another thread may have replaced the connection meanwhile.
                    if session.is_up(target, number) {
                        session.fill(now, target, out, MAX_BATCH_BYTES);
                    }
                })
            });
            match sent {
                Ok(()) => state.window.open(now),
                Err(SendError::Full) => state.session.full(now, target),
                Err(SendError::Closed(reason)) => {
                    state.session.lost(now, target, number, &reason.to_string());
                }
            }
        }
        if state.session.has_connect_requests() {
            state.wake_driver();
        }
    }

    /// Polls each socket on which a response is due, once. Returns whether a message has arrived or a link
    /// has closed.
    pub(super) fn receive(&self, state: &mut ShardGuard<'_>, now: Micros) -> bool {
        let mut received = false;
        let mut after = None;
        while let Some((target, up)) = state.session.next_expecting(after) {
            // The connections can change while the state is unlocked. So the loop remembers the last target
            // instead of keeping an iterator.
            let up = up.clone();
            received |= ShardGuard::unlocked(state, move || self.receive_from(now, target, &up));
            after = Some(target);
        }
        received
    }

    /// Polls one socket once. Returns whether a message has arrived or the link has closed. The next
    /// [`Shard::release`] wakes the callers that have got their results.
    pub(super) fn receive_from(
        &self,
        now: Micros,
        from: Target,
        up: &OpenConnection<Link>,
    ) -> bool {
        let received = up.link.try_receive(&mut |envelope| {
            let taken = self.lock().session.receive(now, from, up.number, &envelope);
            if let Err(what) = taken {
                tracing::warn!(target = ?from, what, "connection closed");
            }
        });
        let Some(reason) = up.link.closed_reason() else {
            return received > 0;
        };
        let reason = reason.to_string();
        self.lock().session.lost(now, from, up.number, &reason);
        true
    }
}
