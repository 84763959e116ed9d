//! A lane: a session with one connection per server, shared by many tasks.

use std::task::{Context, Poll, Waker};

use parking_lot::{Mutex, MutexGuard};
use ramkeep_rpc::{Identity, Link, PollMode, SendError, clock};
use ramkeep_wire::coordinator::MappedTable;
use ramkeep_wire::{KeyHasher, Micros, TableId};
use tokio::sync::Notify;

use super::spin::{PollWindow, Spin};
use crate::limits::{MAX_LINK_UNSENT, WATCHDOG_YIELDS};
use crate::session::{CallId, ClientSession, OpenConnection, Target};

/// Socket polls per turn of a leader that is the only waiting call. Bounds how long other tasks of
/// its runtime wait.
const LOOKS_ALONE: u32 = 16;

/// Where a lane's driver runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum DriverPlace {
    /// On the runtime that connected the client.
    #[default]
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
    /// Turns of leaders so far.
    pub(super) turns: u64,
    /// The driver sleeps until it is woken: the next operation wakes it.
    pub(super) dozing: bool,
    pub(super) window: PollWindow,
    /// The client and all its tables were dropped.
    pub(super) stopping: bool,
    pub(super) place: DriverPlace,
    pub(super) pulse: DriverPulse,
}

impl LaneState {
    /// While the driver is silent, counts a yield of this caller and returns true.
    fn yields_to_driver(&mut self, waker: &Waker) -> bool {
        let DriverPulse::Silent { yields } = &mut self.pulse else {
            return false;
        };
        *yields += 1;
        if *yields == WATCHDOG_YIELDS {
            self.pulse = DriverPulse::Missed;
        }
        self.session.wake(waker);
        true
    }

    /// Makes a waiting call the leader. Returns false if calls wait but none may lead.
    fn pass_lead(&mut self) -> bool {
        self.leader = self.session.pass_lead();
        self.leader.is_some() || self.session.waiting() == 0
    }
}

/// A session and all that drives it.
pub(crate) struct Lane {
    state: Mutex<LaneState>,
    /// Wakes the driver.
    pub(super) driver: Notify,
    pub(super) identity: Identity,
    pub(super) mode: PollMode,
}

/// How far a call's polling is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    /// Its operations may not have been sent yet.
    pub(super) fresh: bool,
    spin: Spin,
}

impl Turn {
    pub(super) fn new(now: Micros) -> Self {
        Self {
            fresh: true,
            spin: Spin::new(now),
        }
    }
}

impl Lane {
    pub(crate) fn new(session: ClientSession<Link>, identity: Identity, mode: PollMode) -> Self {
        let state = LaneState {
            session,
            leader: None,
            turns: 0,
            dozing: false,
            window: PollWindow::default(),
            stopping: false,
            place: DriverPlace::Runtime,
            pulse: DriverPulse::Running,
        };
        Self {
            state: Mutex::new(state),
            driver: Notify::new(),
            identity,
            mode,
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, LaneState> {
        self.state.lock()
    }

    /// Unlocks the state, then wakes the pending wakers. Wakes the driver if the core has work for
    /// it.
    pub(super) fn release(&self, mut state: MutexGuard<'_, LaneState>) {
        let session = &mut state.session;
        if session.take_attention() {
            self.driver.notify_one();
        }
        while let Some(link) = session.pop_closed() {
            link.close();
        }
        if !session.has_wakes() {
            return;
        }
        let mut wakes = session.take_wakes(Vec::new());
        drop(state);
        wakes.drain(..).for_each(Waker::wake);
        // Return the buffer, so that waking does not allocate once warm.
        let mut state = self.state.lock();
        if !state.session.has_wakes() {
            state.session.take_wakes(wakes);
        }
    }

    /// Registers a caller that waits for room or for a map. The driver watches its deadline.
    pub(super) fn wait_for_room(&self, state: &mut LaneState, waker: &Waker, deadline: Micros) {
        if !state.yields_to_driver(waker) {
            state.session.wait_for_room(waker, deadline);
            self.driver.notify_one();
        }
    }

    /// Asks for the map anew; returns the number to wait for.
    pub(crate) fn refresh_map(&self) -> u64 {
        let mut state = self.lock();
        let number = state.session.refresh_map();
        self.release(state);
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
        self.release(state);
        self.driver.notify_one();
    }

    /// Polls for a call's results. The call leads, or sleeps if another call leads.
    pub(super) fn poll_call(
        &self,
        call: CallId,
        turn: &mut Turn,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        let mut state = self.lock();
        if state.session.is_over(call) {
            self.leave(state, call);
            return Poll::Ready(());
        }
        if state.yields_to_driver(cx.waker()) {
            self.release(state);
            return Poll::Pending;
        }
        if state.leader.is_some_and(|leader| leader != call) {
            state.session.follow(call, cx.waker());
            self.release(state);
            return Poll::Pending;
        }
        state.leader = Some(call);
        state.turns += 1;
        // If the last envelope held several operations, let other tasks add theirs first.
        let wait_for_company = turn.fresh && state.session.last_batch() > 1;
        let alone = state.session.waiting() == 1;
        self.release(state);
        if !wait_for_company {
            self.pump();
        }
        let looks = match (std::mem::take(&mut turn.fresh), alone) {
            (true, _) => 0,
            (false, true) => LOOKS_ALONE,
            (false, false) => 1,
        };
        self.poll_sockets(call, turn, looks, cx)
    }

    /// The leader polls the sockets up to `looks` times. Then it yields to other tasks, or sleeps.
    fn poll_sockets(
        &self,
        call: CallId,
        turn: &mut Turn,
        looks: u32,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        for _ in 0..looks {
            if self.receive() > 0 {
                let state = self.lock();
                if state.session.is_over(call) {
                    self.learn(state, call, turn);
                    return Poll::Ready(());
                }
                self.release(state);
                turn.spin.restart(clock::now());
                break;
            }
            let window = self.lock().window;
            if !turn.spin.keeps_on(self.mode, window, clock::now) {
                return self.sleep(call, cx);
            }
            std::thread::yield_now();
        }
        if self.mode == PollMode::Never {
            return self.sleep(call, cx);
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn learn(&self, mut state: MutexGuard<'_, LaneState>, call: CallId, turn: &Turn) {
        let elapsed = turn.spin.elapsed(clock::now());
        state.window.learn(elapsed);
        self.leave(state, call);
    }

    /// The leader has polled for long enough: the driver takes over.
    fn sleep(&self, call: CallId, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if state.session.is_over(call) {
            self.leave(state, call);
            return Poll::Ready(());
        }
        state.session.follow(call, cx.waker());
        if state.leader == Some(call) {
            state.leader = None;
        }
        state.window.learn(u64::MAX);
        self.release(state);
        self.driver.notify_one();
        Poll::Pending
    }

    /// Passes the lead on, if this finished or cancelled call has it.
    fn leave(&self, mut state: MutexGuard<'_, LaneState>, call: CallId) {
        if state.leader == Some(call) && !state.pass_lead() {
            self.driver.notify_one();
        }
        self.release(state);
    }

    /// The caller is done with the call.
    pub(super) fn close(&self, mut state: MutexGuard<'_, LaneState>, call: CallId) {
        state.session.close(call);
        self.leave(state, call);
    }

    /// Sends the queued operations. Wakes the driver if a connection is missing.
    pub(super) fn pump(&self) {
        let now = clock::now();
        loop {
            let mut state = self.lock();
            let next = state.session.next_send(now);
            let wishes = state.session.has_wishes();
            self.release(state);
            if wishes {
                self.driver.notify_one();
            }
            let Some((target, connection)) = next else {
                return;
            };
            self.send(now, target, &connection);
        }
    }

    /// Sends what is queued for one target, as far as its socket takes it.
    fn send(&self, now: Micros, target: Target, connection: &OpenConnection<Link>) {
        if connection.link.unsent() > MAX_LINK_UNSENT {
            return self.rest(now, target);
        }
        let sent = connection.link.send(|out| {
            let session = &mut self.lock().session;
            session.fill(now, target, out, MAX_LINK_UNSENT);
        });
        match sent {
            Ok(()) => {}
            Err(SendError::Full) => self.rest(now, target),
            Err(SendError::Closed(reason)) => {
                let mut state = self.lock();
                let session = &mut state.session;
                session.lost(now, target, connection.number, &reason.to_string());
                self.release(state);
            }
        }
    }

    /// Pauses sending to a target whose send buffer is full.
    fn rest(&self, now: Micros, target: Target) {
        let mut state = self.lock();
        state.session.full(now, target);
        self.release(state);
    }

    /// Polls once each socket on which an answer is owed. Returns the number of envelopes received.
    pub(super) fn receive(&self) -> usize {
        let mut received = 0;
        let mut after = None;
        loop {
            let next = (self.lock().session.next_expecting(after))
                .map(|(target, connection)| (target, connection.clone()));
            let Some((target, connection)) = next else {
                return received;
            };
            received += self.receive_from(target, &connection);
            after = Some(target);
        }
    }

    /// Polls one socket once.
    pub(super) fn receive_from(&self, target: Target, connection: &OpenConnection<Link>) -> usize {
        let link = &connection.link;
        let received = link.try_receive(&mut |envelope| {
            let mut state = self.lock();
            let now = clock::now();
            let session = &mut state.session;
            if let Err(what) = session.receive(now, target, connection.number, &envelope) {
                tracing::warn!(?target, what, "connection closed");
            }
            self.release(state);
        });
        match link.closed_reason() {
            None => received,
            Some(reason) => {
                let mut state = self.lock();
                let (now, number) = (clock::now(), connection.number);
                let session = &mut state.session;
                session.lost(now, target, number, &reason.to_string());
                self.release(state);
                received + 1
            }
        }
    }
}
