//! The driver: a shard's background task. It opens connections, runs the timers, and sends and receives for
//! the callers that sleep.
//!
//! A *turn* of the driver is one poll of its task. Each turn handles the timers that are due, receives what
//! has arrived, flushes the queued operations, and starts the connections that the session asks for. The
//! driver then sleeps until a socket, its timer or a caller wakes it. While answers come quickly, it polls
//! again instead.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::ptr;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ramkeep_rpc::polling::{is_core_busy, pause};
use ramkeep_rpc::{Address, ConnectError, Link, clock};
use ramkeep_wire::Micros;
use tokio::runtime::{Builder, Handle};
use tokio::time::sleep;

use super::gathering::{Gathering, MIN_CALLERS};
use super::shard::{CallersRound, DriverLiveness, DriverLocation, Shard, ShardGuard, ShardState};
use super::spin;
use crate::session::{Connect, OpenConnection, Target};

/// Maximum number of receives on one link in one turn. Other tasks then run first.
const MAX_RECEIVES: usize = 4;
/// If lone calls take this many turns in one round, the driver removes the servers' sockets from `epoll`. The
/// calls poll those sockets anyway, and `epoll` would wake an idle thread for each answer.
const BUSY_TURNS: u64 = 32;

/// The driver's state between turns.
struct DriverState {
    shard: Arc<Shard>,
    location: DriverLocation,
    /// The connections whose sockets wake the driver. They include idle connections, so that the driver
    /// notices when one closes.
    watched: Vec<(Target, OpenConnection<Link>)>,
    /// The index in `watched` at which a turn begins to receive. When a server's answers cause a backlog (see
    /// [`receive_watched`]), the index moves past that server, so that it cannot starve the later ones.
    first_watched: usize,
    gathering: Gathering,
}

/// Starts a shard's driver as a task. The task ends when the shard is shut, or when a driver on a thread
/// replaces it.
pub(super) fn drive_on_runtime(shard: &Arc<Shard>, runtime: &Handle) {
    runtime.spawn(run(DriverState::new(shard.clone(), DriverLocation::Runtime)));
}

/// Starts a shard's driver on a new thread, in place of its task. The thread ends when the shard is
/// shut.
pub(super) fn drive_on_thread(shard: &Arc<Shard>) -> io::Result<()> {
    let shard = shard.clone();
    let (failed, failure) = mpsc::channel();
    let thread = std::thread::Builder::new().name("ramkeep-client".to_owned());
    thread.spawn(move || match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            let mut state = shard.lock();
            state.location = DriverLocation::Thread;
            state.wake_driver();
            // A socket is registered with the runtime that opened it, so this new runtime needs new sockets.
            state.session.reconnect(clock::now());
            Shard::release(state);
            // Closing the channel tells the starting thread that the move has succeeded.
            drop(failed);
            runtime.block_on(run(DriverState::new(shard, DriverLocation::Thread)));
        }
        Err(error) => drop(failed.send(error)),
    })?;
    failure.recv().map_or(Ok(()), Err)
}

async fn run(mut driver: DriverState) {
    let mut timer = pin!(sleep(Duration::ZERO));
    let mut set_for = Micros::NEVER;
    poll_fn(|cx| {
        let Some(alarm) = driver.turn(cx) else {
            return Poll::Ready(());
        };
        if std::mem::replace(&mut set_for, alarm) != alarm {
            timer.set(sleep(alarm.since(clock::now())));
        }
        if alarm != Micros::NEVER && timer.as_mut().poll(cx).is_ready() {
            set_for = Micros::NEVER;
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await;
}

impl Drop for DriverState {
    fn drop(&mut self) {
        let Ok(mut state) = self.shard.lock_own() else {
            // A forked child is dropping the runtime that it has inherited. Leak the connections, because the
            // parent still uses them.
            return std::mem::forget((self.shard.clone(), std::mem::take(&mut self.watched)));
        };
        if drives(&state, self.location) {
            state.liveness = DriverLiveness::Dropped;
        }
        // If a driver on a thread has replaced this one, wake it to finish the pending work.
        state.wake_driver();
        Shard::release(state);
    }
}

impl DriverState {
    fn new(shard: Arc<Shard>, location: DriverLocation) -> Self {
        Self {
            shard,
            location,
            watched: Vec::new(),
            first_watched: 0,
            gathering: Gathering::default(),
        }
    }

    /// Handles timers, receives, sends and connects. Returns when the timers are next due. Returns `None` if
    /// this driver must end: the client was dropped, the process is a forked child, or another driver has
    /// replaced this one.
    fn turn(&mut self, cx: &mut Context<'_>) -> Option<Micros> {
        let Self { shard, location, watched, first_watched, gathering } = self;
        let now = clock::now();
        let mut state = shard.lock_own().ok()?;
        if !drives(&state, *location) {
            return None;
        }
        state.liveness = DriverLiveness::Running;
        let mut polled = Vec::new();
        if state.alarm <= now {
            if state.round.is_some_and(|round| round.turns >= BUSY_TURNS) {
                let servers = state.session.connections().filter(|(to, _)| is_server(*to));
                polled.extend(servers.map(|(_, up)| up.link.clone()));
            }
            tick(&mut state, now);
        }
        state.driver.get_or_insert_with(|| cx.waker().clone());
        let numbers = watched.iter().map(|(_, up)| up.number);
        if !to_watch(&state).map(|(_, up)| up.number).eq(numbers) {
            watched.clear();
            watched.extend(to_watch(&state).map(|(target, up)| (target, up.clone())));
        }
        let is_backlogged = state.session.is_backlogged();
        // A link's locks come before the state's, so the driver must release the state to receive.
        drop(state);
        polled.iter().for_each(Link::unwatch);
        let received = receive_watched(shard, now, watched, first_watched, is_backlogged, cx);
        let mut state = shard.lock();
        let now = clock::now();
        let gathers = state.session.waiting() >= MIN_CALLERS
            && state.rhythm.is_back_to_back()
            && gathering.goes_on(state.session.unsent(), received, expects_answer(&state));
        if !gathers {
            shard.flush(&mut state, now);
        }
        // The state was unlocked meanwhile, so the driver may have been stopped or replaced.
        if !drives(&state, *location) {
            return None;
        }
        let requests: Vec<_> = std::iter::from_fn(|| state.session.poll_connect()).collect();
        let timeout = state.session.next_timeout().unwrap_or(Micros::NEVER);
        let round = state.round.map_or(Micros::NEVER, |round| round.until);
        // Keep an alarm that is earlier than needed. One needless turn costs less than setting a new timer
        // for each batch.
        let alarm = state.alarm.min(timeout).min(round);
        state.alarm = alarm;
        let keeps_polling = keeps_polling(shard, &mut state, now, received);
        let yielding = std::mem::take(&mut state.yielding);
        Shard::release(state);
        yielding.iter().for_each(wake_after_timers);
        if keeps_polling || gathers {
            // `pause` can yield the core. If a CPU-bound thread shares the core, that costs a whole time
            // slice, which a larger batch is not worth.
            if !received && (keeps_polling || !is_core_busy(now)) {
                pause();
            }
            wake_after_timers(cx.waker());
        }
        for request in requests {
            tokio::spawn(shard.process.confine(connect(shard.clone(), request)));
        }
        Some(alarm)
    }
}

/// Whether the driver polls for answers again without sleeping. Callers then need not wake it.
fn keeps_polling(shard: &Shard, state: &mut ShardGuard<'_>, now: Micros, received: bool) -> bool {
    if received {
        state.window.answered(now);
    }
    if state.round.is_some() || !expects_answer(state) {
        return false;
    }
    spin::record_call_resume(ptr::from_ref(shard).addr(), || now);
    let polls = shard.polls(state, now) && !shard.stops_polling(state, now);
    if polls {
        // The driver wakes itself while it polls. Without its waker, callers skip the cost of waking it.
        state.driver = None;
    }
    polls
}

fn expects_answer(state: &ShardState) -> bool {
    state.session.connections().any(|(to, _)| is_server(to) && state.session.expects(to))
}

/// Wakes a task when the current runtime has run its ready tasks and has handled timers and IO.
fn wake_after_timers(waker: &Waker) {
    let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(waker));
}

/// Whether the driver at `location` is the active one.
fn drives(state: &ShardState, location: DriverLocation) -> bool {
    !state.stopping && state.location == location
}

/// Handles the timers. If no call has polled during a whole round, the driver receives from the servers'
/// sockets again.
fn tick(state: &mut ShardState, now: Micros) {
    state.alarm = Micros::NEVER;
    state.handle_tick(now);
    // Clear the session's request for a turn of the driver, because this turn does that work.
    state.session.take_attention();
    if let Some(ended) = state.round.take_if(|round| round.until <= now) {
        state.round = (ended.turns > 0).then(|| CallersRound::new(now));
    }
}

fn is_server(target: Target) -> bool {
    matches!(target, Target::Server(_))
}

fn to_watch(state: &ShardState) -> impl Iterator<Item = (Target, &OpenConnection<Link>)> {
    let all = state.session.connections();
    // During a round, lone calls poll the servers' sockets, and an answer must not wake the driver
    // too.
    all.filter(|(target, _)| state.round.is_none() || !is_server(*target))
}

/// Receives on all connections, beginning at the index `first`. Returns whether a message has arrived or a
/// link has closed.
///
/// A *backlog* means that the results which callers have not taken yet exceed the limit of
/// `limit_ready_results`. During a backlog the driver does not read from servers, which makes them hold back
/// further answers. The caller that ends the backlog wakes the driver.
fn receive_watched(
    shard: &Shard,
    now: Micros,
    watched: &[(Target, OpenConnection<Link>)],
    first: &mut usize,
    mut is_backlogged: bool,
    cx: &mut Context<'_>,
) -> bool {
    let mut received = false;
    for at in (*first..).take(watched.len()).map(|at| at % watched.len()) {
        let (target, up) = &watched[at];
        if is_backlogged && is_server(*target) {
            continue;
        }
        if receive_ready(shard, now, *target, up, cx) {
            received = true;
            is_backlogged = shard.lock().session.is_backlogged();
            if is_backlogged && is_server(*target) {
                *first = at + 1;
            }
        }
    }
    received
}

/// Receives what has arrived on a connection, and arranges that the next arrival wakes the driver. Returns
/// whether a message has arrived or the link has closed.
fn receive_ready(
    shard: &Shard,
    now: Micros,
    from: Target,
    up: &OpenConnection<Link>,
    cx: &mut Context<'_>,
) -> bool {
    let mut received = false;
    for _ in 0..MAX_RECEIVES {
        if up.link.poll_ready(cx).is_pending() {
            return received;
        }
        received |= shard.receive_from(now, from, up);
    }
    // The link may have more to read. It has not returned `Pending`, so it may not wake the driver again.
    cx.waker().wake_by_ref();
    received
}

/// Opens a connection to the first of a target's addresses that answers.
async fn connect(shard: Arc<Shard>, request: Connect) {
    let party = request.party();
    let mut reason = "the client knows no address of this process".to_owned();
    let mut failure: Option<ConnectError> = None;
    for address in &request.addresses {
        let address: Address = match address.parse() {
            Ok(address) => address,
            Err(error) => {
                reason = error.to_string();
                continue;
            }
        };
        match Link::connect(&address, &shard.identity, party, shard.mode).await {
            Ok(link) => {
                let mut state = shard.lock();
                let cluster = link.cluster();
                let session = &mut state.session;
                session.connected(request.target, request.number, link, cluster);
                state.wake_driver();
                return Shard::release(state);
            }
            Err(error) => {
                reason = error.to_string();
                failure = Some(error);
            }
        }
    }
    let now = clock::now();
    let mut state = shard.lock();
    let Connect { target, number, .. } = request;
    let session = &mut state.session;
    if let Some(cluster) = failure.as_ref().and_then(ConnectError::other_cluster) {
        session.record_foreign_cluster(target, cluster);
    }
    if failure.is_some_and(|error| error.is_final()) {
        session.refused(now, target, number, &reason);
    } else {
        session.lost(now, target, number, &reason);
    }
    state.wake_driver();
    Shard::release(state);
}
