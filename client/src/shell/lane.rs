//! A lane: a session with one connection per server, shared by many tasks.

use std::cell::Cell;
use std::task::Waker;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use ramkeep_rpc::{Identity, Link, PollMode, SendError, clock};
use ramkeep_wire::coordinator::MappedTable;
use ramkeep_wire::{KeyHasher, Micros, TableId};

use super::spin::PollWindow;
use crate::limits::{MAX_BATCH_BYTES, MAX_LINK_UNSENT, WATCHDOG_YIELDS};
use crate::session::{CallId, ClientSession, OpenConnection, Target};

/// The driver's interval while callers poll.
const ROUND: Duration = Duration::from_millis(10);

thread_local! {
    /// An empty buffer, so that waking does not allocate once warm.
    static SPARE_WAKES: Cell<Vec<Waker>> = const { Cell::new(Vec::new()) };
}

/// A time in which the driver leaves the servers' sockets to the callers.
#[derive(Clone, Copy, Debug)]
pub(super) struct CallersRound {
    pub(super) until: Micros,
    /// Turns of leaders so far.
    pub(super) turns: u64,
}

impl CallersRound {
    pub(super) fn new(now: Micros) -> Self {
        let until = now + ROUND;
        Self { until, turns: 0 }
    }
}

/// Where a lane's driver runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DriverPlace {
    /// On the runtime that connected the client.
    Runtime,
    /// On a thread of its own.
    Thread,
}

/// What has happened since the driver's last turn, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DriverPulse {
    /// Nothing.
    Running,
    /// The watchdog has looked.
    Quiet,
    /// Callers wait, so the watchdog has woken the driver.
    Woken,
    /// The watchdog has woken the callers too. They yield, so that a shared runtime runs the driver.
    Silent { yields: u32 },
    /// The callers have yielded in vain.
    Missed,
    /// The driver has one last round, in case its runtime has only just resumed.
    Stranded,
}

/// What a lane's lock guards.
pub(super) struct LaneState {
    pub(super) session: ClientSession<Link>,
    /// The call that receives for all calls.
    pub(super) leader: Option<CallId>,
    /// `None`: the driver receives, and no call leads.
    pub(super) round: Option<CallersRound>,
    /// Wakes the driver. `None`: the driver is woken already.
    pub(super) driver: Option<Waker>,
    /// When the driver next looks at the timers.
    pub(super) alarm: Micros,
    pub(super) window: PollWindow,
    /// The client and all its tables were dropped.
    pub(super) stopping: bool,
    pub(super) place: DriverPlace,
    pub(super) pulse: DriverPulse,
}

pub(super) type LaneGuard<'a> = MutexGuard<'a, LaneState>;

impl LaneState {
    /// While the driver is silent, counts a yield of this caller and returns true.
    pub(super) fn yields_to_driver(&mut self) -> bool {
        let DriverPulse::Silent { yields } = &mut self.pulse else {
            return false;
        };
        *yields += 1;
        if *yields == WATCHDOG_YIELDS {
            self.pulse = DriverPulse::Missed;
        }
        true
    }

    /// Wakes the driver when the state is released.
    #[inline]
    pub(super) fn wake_driver(&mut self) {
        if let Some(driver) = self.driver.take() {
            self.session.wake(driver);
        }
    }

    /// Makes the driver look at the timers at this time at the latest.
    #[inline]
    pub(super) fn wake_driver_by(&mut self, at: Micros) {
        if at < self.alarm {
            self.alarm = at;
            self.wake_driver();
        }
    }

    /// Counts a turn of this call as the leader.
    pub(super) fn lead(&mut self, call: CallId, now: Micros) {
        self.leader = Some(call);
        let round = self.round.get_or_insert_with(|| CallersRound::new(now));
        round.turns += 1;
        let until = round.until;
        self.wake_driver_by(until);
    }

    /// The callers stop polling, and the driver takes over.
    #[inline]
    pub(super) fn hand_to_driver(&mut self) {
        self.leader = None;
        if self.round.take().is_some() {
            self.wake_driver();
        }
    }

    /// Closes a finished or cancelled call, and passes the lead on if the call has it.
    #[inline]
    pub(super) fn close(&mut self, call: CallId) {
        self.session.close(call);
        if self.leader == Some(call) {
            self.leader = self.session.pass_lead();
            if self.leader.is_none() && self.session.has_callers() {
                self.hand_to_driver();
            }
        }
    }

    /// Registers a caller that waits for room or for a map. The driver watches its deadline.
    pub(super) fn wait_for_room(&mut self, waker: &Waker, deadline: Micros) {
        if self.yields_to_driver() {
            return self.session.wake(waker.clone());
        }
        self.session.wait_for_room(waker, deadline);
        self.wake_driver_by(deadline);
        if self.leader.is_none() {
            self.hand_to_driver();
        }
    }
}

/// A session and all that drives it.
pub(crate) struct Lane {
    state: Mutex<LaneState>,
    pub(super) identity: Identity,
    pub(super) mode: PollMode,
}

impl Lane {
    pub(crate) fn new(session: ClientSession<Link>, identity: Identity, mode: PollMode) -> Self {
        let state = LaneState {
            session,
            leader: None,
            round: None,
            driver: None,
            alarm: Micros::NEVER,
            window: PollWindow::SHORTEST,
            stopping: false,
            place: DriverPlace::Runtime,
            pulse: DriverPulse::Running,
        };
        Self {
            state: Mutex::new(state),
            identity,
            mode,
        }
    }

    #[inline]
    pub(super) fn lock(&self) -> LaneGuard<'_> {
        self.state.lock()
    }

    /// Unlocks the state, then wakes the pending wakers. Wakes the driver if the core has work for
    /// it.
    #[inline]
    pub(super) fn release(mut state: LaneGuard<'_>) {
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

    fn unlock_and_wake(mut state: LaneGuard<'_>) {
        // A thread that is ending has no spare buffer any more.
        let spare = SPARE_WAKES.try_with(Cell::take).unwrap_or_default();
        let mut wakes = state.session.take_wakes(spare);
        drop(state);
        wakes.drain(..).for_each(Waker::wake);
        let _ = SPARE_WAKES.try_with(|spare| spare.set(wakes));
    }

    /// Asks for the map anew; returns the number to wait for.
    pub(crate) fn refresh_map(&self) -> u64 {
        let mut state = self.lock();
        let number = state.session.refresh_map();
        Self::release(state);
        number
    }

    /// The id of the table with this name in the latest map.
    #[must_use]
    pub(crate) fn table_named(&self, name: &str) -> Option<TableId> {
        self.lock().session.table_named(name)
    }

    /// Looks at the tables of the map.
    pub(crate) fn with_tables<T>(&self, look: impl FnOnce(&[MappedTable]) -> T) -> T {
        look(self.lock().session.tables())
    }

    /// How keys are hashed, by the map.
    pub(crate) fn key_hasher(&self) -> KeyHasher {
        *self.lock().session.key_hasher()
    }

    /// Returns the lease, closes the connections and stops the driver.
    pub(crate) fn shut(&self) {
        let mut state = self.lock();
        state.stopping = true;
        let farewell = state.session.farewell();
        drop(state);
        if let Some((link, bytes)) = farewell {
            // If the message is lost, the lease expires.
            let _ = link.send(|out| out.extend_from_slice(&bytes));
        }
        let mut state = self.lock();
        state
            .session
            .disconnect(clock::now(), "the client has stopped");
        state.wake_driver();
        Self::release(state);
    }

    /// Sends the queued operations. Wakes the driver if a connection is missing.
    pub(super) fn pump(&self, state: &mut LaneGuard<'_>, now: Micros) {
        while let Some((target, OpenConnection { link, number })) = state.session.next_send(now) {
            let sent = LaneGuard::unlocked(state, move || {
                if link.unsent() > MAX_LINK_UNSENT {
                    return Err(SendError::Full);
                }
                link.send(|out| {
                    let session = &mut self.lock().session;
                    // Another thread may have replaced the connection meanwhile.
                    if session.connections().any(|(_, up)| up.number == number) {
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
        if state.session.has_wishes() {
            state.wake_driver();
        }
    }

    /// Looks once at each socket on which an answer is owed. Returns whether anything happened.
    pub(super) fn receive(&self, state: &mut LaneGuard<'_>, now: Micros) -> bool {
        let (mut received, mut after) = (false, None);
        while let Some((target, up)) = state.session.next_expecting(after) {
            let up = up.clone();
            received |= LaneGuard::unlocked(state, move || self.receive_from(now, target, &up));
            after = Some(target);
        }
        received
    }

    /// Looks once at one socket, and returns whether anything happened. The next
    /// [`Lane::release`] wakes the callers.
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
