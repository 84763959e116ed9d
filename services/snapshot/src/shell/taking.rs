//! Runs a [`Taker`] on sockets, and stores its segments in a draft.
//!
//! # Invariants
//! 1. Actions on connections are carried out at once and under the taker's lock, so they keep their
//!    order, and the pause of writes never waits for the location.
//! 2. `take` returns only when the masters were notified of the end, and no file is being written.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use ramkeep_rpc::outbound::{OutboundEnd, OutboundId};
use ramkeep_rpc::{Identity, OutboundDriver, OutboundHandler, PollMode, clock};
use ramkeep_wire::envelope::Envelope;
use ramkeep_wire::{ClusterId, Micros, Party};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::{Draft, Error};
use crate::take::{Cut, Obstacle, TakeError, TakeOptions, TakeOutput, TakeReport, Taker};

/// A progress event of [`take`].
#[derive(Clone, Debug)]
pub enum TakingEvent {
    /// An attempt to cut has failed, and another follows.
    Waits(Obstacle),
    /// The bytes stored so far, and the total to copy.
    Stored(u64, u64),
}

/// A cut whose segments are all stored.
#[derive(Debug)]
pub struct Taken {
    pub cut: Box<Cut>,
    /// When it was made.
    pub time: SystemTime,
    /// The bytes of the segments that are not shared.
    pub copied: u64,
    /// The snapshot's impact on the cluster.
    pub report: TakeReport,
}

/// Cuts the logs of the cluster, and stores the segments that `draft` lacks. Gives up when `stop`
/// is ready.
///
/// # Errors
/// If the location or the cluster fails.
pub async fn take(
    draft: &Draft<'_>,
    identity: Identity,
    coordinators: Vec<String>,
    mut options: TakeOptions,
    on_event: &dyn Fn(TakingEvent),
    stop: impl Future<Output = ()>,
) -> Result<Taken, Error> {
    let shared = draft.stored();
    options.stored.clone_from(&shared);
    let taker = Taker::new(clock::now(), identity.clone(), coordinators, options);
    let driven = DrivenTaker::new(taker, identity);
    let mut stop = pin!(stop);
    let mut is_stopped = false;
    let mut failed = None;
    let mut writes = FuturesUnordered::new();
    let mut masters = BTreeMap::new();
    let mut taken = None;
    let mut stored = 0;
    let mut copied = 0;
    let report = loop {
        let (output, timeout) = driven.poll();
        match output {
            Some(TakeOutput::Waits(obstacle)) => on_event(TakingEvent::Waits(obstacle)),
            Some(TakeOutput::Cut(cut)) => {
                for log in &cut.masters {
                    masters.extend(log.segments.iter().map(|name| (name.log, log.master)));
                }
                let new = cut.segments().filter(|name| !shared.contains(name));
                copied = new.map(|name| u64::from(name.length)).sum();
                taken = Some((cut, SystemTime::now()));
                on_event(TakingEvent::Stored(0, copied));
            }
            Some(TakeOutput::Segment(name, bytes)) if failed.is_none() && !is_stopped => {
                let write = draft.store(masters[&name.log], name, bytes.into());
                writes.push(async move { write.await.map(|()| name) });
            }
            Some(TakeOutput::End(outcome)) => break outcome,
            Some(TakeOutput::Segment(..) | TakeOutput::Outbound(_)) => {}
            None => tokio::select! {
                () = driven.changed.notified() => {}
                () = tokio::time::sleep(timeout) => driven.step(Taker::handle_tick),
                () = &mut stop, if !is_stopped => {
                    is_stopped = true;
                    driven.step(Taker::cancel);
                }
                Some(written) = writes.next() => match written {
                    Ok(name) => {
                        driven.step(|taker, now| taker.handle_stored(now, &name));
                        stored += u64::from(name.length);
                        on_event(TakingEvent::Stored(stored, copied));
                    }
                    Err(error) => {
                        failed.get_or_insert(error);
                        driven.step(Taker::cancel);
                    }
                },
            },
        }
    };
    writes.count().await;
    let report = report.map_err(|error| failed.unwrap_or(Error::Take(error)))?;
    let (cut, time) = taken.ok_or(Error::Take(TakeError::Cancelled))?;
    Ok(Taken { cut, time, copied, report })
}

/// A taker with its connections.
struct DrivenTaker {
    /// The taker, and its queued outputs other than connection actions.
    state: Mutex<(Taker, VecDeque<TakeOutput>)>,
    driver: OutboundDriver,
    handler: Arc<TakerHandler>,
    /// Notified after each input, because the outputs and the timeout may have changed.
    changed: Notify,
}

/// Passes the events of connections to the taker, while that exists.
struct TakerHandler(Weak<DrivenTaker>);

impl DrivenTaker {
    fn new(taker: Taker, identity: Identity) -> Arc<Self> {
        let driven = Arc::new_cyclic(|driven| Self {
            state: Mutex::new((taker, VecDeque::new())),
            driver: OutboundDriver::new(identity, PollMode::Never, Handle::current()),
            handler: Arc::new(TakerHandler(driven.clone())),
            changed: Notify::new(),
        });
        driven.step(Taker::handle_tick);
        driven
    }

    /// Gives the taker an input, then acts on its connections.
    fn step(&self, input: impl FnOnce(&mut Taker, Micros)) {
        let (taker, outputs) = &mut *self.state.lock();
        input(taker, clock::now());
        while let Some(output) = taker.poll_output() {
            match output {
                TakeOutput::Outbound(action) => self.driver.perform(action, &self.handler),
                other => outputs.push_back(other),
            }
        }
        self.changed.notify_one();
    }

    /// The next output, and the time until the next tick.
    fn poll(&self) -> (Option<TakeOutput>, Duration) {
        let (taker, outputs) = &mut *self.state.lock();
        let next = taker.next_timeout().unwrap_or(Micros::NEVER);
        (outputs.pop_front(), next.since(clock::now()))
    }
}

impl TakerHandler {
    fn step(&self, input: impl FnOnce(&mut Taker, Micros)) {
        if let Some(driven) = self.0.upgrade() {
            driven.step(input);
        }
    }
}

impl OutboundHandler for TakerHandler {
    fn up(&self, connection: OutboundId, local: Party, peer: Party, cluster: ClusterId) {
        self.step(|taker, now| taker.handle_up(now, connection, local, peer, cluster));
    }

    fn received(&self, connection: OutboundId, envelope: &Envelope<'_>) {
        self.step(|taker, now| taker.handle_received(now, connection, envelope));
    }

    fn down(&self, connection: OutboundId, end: OutboundEnd) {
        self.step(|taker, now| taker.handle_down(now, connection, &end));
    }
}
