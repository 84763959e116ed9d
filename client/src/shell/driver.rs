//! The driver: the task that connects, watches the time, and sleeps on the sockets when no caller
//! polls them.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, mpsc};
use std::task::Poll;
use std::time::Duration;

use ramkeep_rpc::{Address, Link, clock};
use ramkeep_wire::Micros;
use tokio::runtime::{Builder, Handle};

use super::lane::{DriverPlace, DriverPulse, Lane};
use crate::session::Connect;

/// The driver's interval while callers poll. Each turn fails late operations, and replaces a leader
/// whose future is no longer polled.
const ROUND: Duration = Duration::from_millis(10);

/// What the driver does until its next turn.
#[derive(Default)]
struct DriverPlan {
    connect: Vec<Connect>,
    /// Sleep on these.
    links: Vec<Link>,
    wake_at: Option<Micros>,
}

/// What the driver remembers between turns.
#[derive(Default)]
struct DriverState {
    place: DriverPlace,
    turns: u64,
    begun: u64,
}

/// Starts a lane's driver as a task. The task ends when the lane is shut or the driver moves.
pub(super) fn drive_on_runtime(lane: &Arc<Lane>, runtime: &Handle) {
    runtime.spawn(run(lane.clone(), DriverPlace::Runtime));
}

/// Starts a lane's driver on a new thread, in place of its task. The thread ends when the lane is
/// shut.
pub(super) fn drive_on_thread(lane: &Arc<Lane>) -> io::Result<()> {
    let (lane, (failed, failure)) = (lane.clone(), mpsc::channel());
    let thread = std::thread::Builder::new().name("ramkeep-client".to_owned());
    thread.spawn(
        move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let mut state = lane.lock();
                state.place = DriverPlace::Thread;
                // Only the runtime that opened a socket can sleep on it.
                state
                    .session
                    .disconnect(clock::now(), "the client moves to another thread");
                lane.release(state);
                drop(failed);
                runtime.block_on(run(lane, DriverPlace::Thread));
            }
            Err(error) => drop(failed.send(error)),
        },
    )?;
    failure.recv().map_or(Ok(()), Err)
}

async fn run(lane: Arc<Lane>, place: DriverPlace) {
    let mut memory = DriverState {
        place,
        ..DriverState::default()
    };
    while let Some(plan) = lane.turn(&mut memory) {
        for wish in plan.connect {
            tokio::spawn(connect(lane.clone(), wish));
        }
        wait(&lane, plan.wake_at, &plan.links).await;
    }
    // The last notification may have been meant for this driver's successor.
    lane.driver.notify_one();
}

async fn wait(lane: &Lane, wake_at: Option<Micros>, links: &[Link]) {
    let mut woken = pin!(lane.driver.notified());
    let mut late = pin!(async {
        match wake_at {
            Some(at) => tokio::time::sleep(at.since(clock::now())).await,
            None => std::future::pending().await,
        }
    });
    let mut ready: Vec<Pin<Box<_>>> = links.iter().map(|link| Box::pin(link.ready())).collect();
    poll_fn(|cx| {
        let woken = woken.as_mut().poll(cx).is_ready() || late.as_mut().poll(cx).is_ready();
        if woken
            || ready
                .iter_mut()
                .any(|link| link.as_mut().poll(cx).is_ready())
        {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

impl Lane {
    /// Handles timers, receives if no caller does, and returns what to wait for. `None`: the client
    /// was dropped, or the driver has moved.
    fn turn(&self, memory: &mut DriverState) -> Option<DriverPlan> {
        let led = self.tick(memory)?;
        self.pump();
        if !led {
            self.receive_all();
            self.pump();
        }
        let mut state = self.lock();
        if state.place != memory.place {
            return None;
        }
        let mut plan = DriverPlan::default();
        let session = &mut state.session;
        plan.connect
            .extend(std::iter::from_fn(|| session.poll_connect()));
        let busy = session.begun() != memory.begun;
        memory.begun = session.begun();
        plan.wake_at = session.next_timeout();
        let idle = session.waiting() == 0;
        if state.leader.is_some() || (busy && idle) {
            let round = clock::now() + ROUND;
            plan.wake_at = Some(plan.wake_at.map_or(round, |at| at.min(round)));
        } else {
            let connections = state.session.connections();
            plan.links
                .extend(connections.map(|(_, up)| up.link.clone()));
            state.dozing = idle;
        }
        // This plan already covers the reasons for attention.
        state.session.take_attention();
        self.release(state);
        Some(plan)
    }

    /// Returns whether a caller leads.
    fn tick(&self, memory: &mut DriverState) -> Option<bool> {
        let now = clock::now();
        let mut state = self.lock();
        if state.stopping || state.place != memory.place {
            return None;
        }
        state.pulse = DriverPulse::Running;
        if state.session.next_timeout().is_some_and(|at| at <= now) {
            state.session.handle_tick(now);
        }
        if state.leader.is_some() && state.turns == memory.turns {
            state.leader = None;
        }
        memory.turns = state.turns;
        state.dozing = false;
        let led = state.leader.is_some();
        self.release(state);
        Some(led)
    }

    /// Receives on all links, also on idle ones, to notice when they close.
    fn receive_all(&self) {
        let connections: Vec<_> = (self.lock().session.connections())
            .map(|(target, connection)| (target, connection.clone()))
            .collect();
        for (target, connection) in connections {
            while self.receive_from(target, &connection) > 0 && !connection.link.is_closed() {}
        }
    }
}

/// Opens a connection to the first of a target's addresses that answers.
async fn connect(lane: Arc<Lane>, wish: Connect) {
    let party = wish.party();
    let mut reason = "it has no address".to_owned();
    let mut is_final = false;
    for address in &wish.addresses {
        let address: Address = match address.parse() {
            Ok(address) => address,
            Err(error) => {
                reason = error.to_string();
                continue;
            }
        };
        match Link::connect(&address, &lane.identity, party, lane.mode).await {
            Ok(link) => {
                let mut state = lane.lock();
                let cluster = link.cluster();
                let session = &mut state.session;
                session.connected(wish.target, wish.number, link, cluster);
                lane.release(state);
                return lane.driver.notify_one();
            }
            Err(error) => {
                reason = error.to_string();
                is_final = error.is_final();
            }
        }
    }
    let (now, mut state) = (clock::now(), lane.lock());
    let (target, number) = (wish.target, wish.number);
    let session = &mut state.session;
    if is_final {
        session.refused(now, target, number, &reason);
    } else {
        session.lost(now, target, number, &reason);
    }
    lane.release(state);
    lane.driver.notify_one();
}
