//! Carries out a core's [`WireOutput`]s on sockets. Each wire has a task that connects, receives
//! and reports the end. In a process with workers, one of them receives.
//!
//! # Invariants
//! 1. A handler gets `up` before any envelope, and `down` once and last. After the core closes a
//!    wire, only a delivery that is under way still reaches the handler.
//! 2. No lock of this file is held while a handler is called.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use ramkeep_wire::envelope::Envelope;
use ramkeep_wire::{ClusterId, Micros, Party};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use crate::address::Address;
use crate::identity::Identity;
use crate::link::{ConnectError, Link};
use crate::polling::PollMode;
use crate::socket::Socket;
use crate::wires::{Attempt, Reach, WireEnd, WireId, WireOutput};
use crate::worker::{EventSource, NextTurn, WorkerHandle};

/// Receives the events of wires: on any thread, but never concurrently for one wire.
pub trait WireHandler: Send + Sync + 'static {
    /// A wire is up. The arguments are both parties and the peer's cluster, from the handshake.
    fn up(&self, wire: WireId, local: Party, peer: Party, cluster: ClusterId);
    /// An envelope came.
    fn received(&self, wire: WireId, envelope: &Envelope<'_>);
    /// All available envelopes were passed to `received`.
    fn received_all(&self) {}
    /// A wire has ended, or could not be made.
    fn down(&self, wire: WireId, end: WireEnd);
}

/// The wires of a process, with the sockets under them. Clones share them.
#[derive(Clone, Debug)]
pub struct Wiring {
    identity: Identity,
    mode: PollMode,
    runtime: Handle,
    worker: Option<WorkerHandle>,
    wires: Arc<Mutex<BTreeMap<WireId, Wire>>>,
}

#[derive(Debug)]
enum Wire {
    Connecting(AbortHandle),
    Up(Link),
}

impl Wiring {
    /// No wires yet. Their tasks run on `runtime`.
    #[must_use]
    pub fn new(identity: Identity, mode: PollMode, runtime: Handle) -> Self {
        Self {
            identity,
            mode,
            runtime,
            worker: None,
            wires: Arc::default(),
        }
    }

    /// No wires yet. Their envelopes are handled on `worker`, so that they wake no other thread.
    #[must_use]
    pub fn on_worker(identity: Identity, worker: &WorkerHandle) -> Self {
        Self {
            worker: Some(worker.clone()),
            ..Self::new(identity, PollMode::Never, worker.runtime.clone())
        }
    }

    /// Carries out one output of a core.
    pub fn perform(&self, output: WireOutput, handler: &Arc<impl WireHandler>) {
        match output {
            WireOutput::Connect {
                wire,
                addresses,
                to,
            } => self.connect(wire, addresses, to, handler.clone()),
            WireOutput::Send { wire, bytes } => self.send(wire, &bytes),
            WireOutput::Close { wire } => self.close(wire),
        }
    }

    /// The link under a wire that is up.
    #[must_use]
    pub fn link(&self, wire: WireId) -> Option<Link> {
        match self.wires.lock().get(&wire)? {
            Wire::Up(link) => Some(link.clone()),
            Wire::Connecting(_) => None,
        }
    }

    fn connect(
        &self,
        wire: WireId,
        addresses: Vec<String>,
        to: Party,
        handler: Arc<impl WireHandler>,
    ) {
        // Hold the lock until the wire is in the table, because the task may start at once.
        let mut wires = self.wires.lock();
        let reach = Reach::new(addresses, to);
        let task = self
            .runtime
            .spawn(self.clone().run(wire, reach, to, handler));
        wires.insert(wire, Wire::Connecting(task.abort_handle()));
    }

    fn send(&self, wire: WireId, bytes: &[u8]) {
        let Some(link) = self.link(wire) else { return };
        // The wire's task reports a closed link. A full link shows as a missing answer.
        if let Err(error) = link.send_parts(&[], bytes) {
            tracing::debug!(peer = ?link.peer(), %error, "an envelope is lost");
        }
    }

    fn close(&self, wire: WireId) {
        let closed = self.wires.lock().remove(&wire);
        match closed {
            Some(Wire::Connecting(task)) => task.abort(),
            Some(Wire::Up(link)) => link.close(),
            None => {}
        }
    }

    /// Connects one wire and receives until it ends.
    async fn run(self, wire: WireId, reach: Reach, to: Party, handler: Arc<impl WireHandler>) {
        let end = match self.reach(reach, to).await {
            Ok(link) => {
                let worker = self
                    .worker
                    .as_ref()
                    .map(|on| (on, link.take_over_flushing()));
                if !self.is_up(wire, &link) {
                    return;
                }
                handler.up(wire, link.local(), link.peer(), link.cluster());
                let (_open, closed) = oneshot::channel();
                let receiver = WireReceiver {
                    wire,
                    link: link.clone(),
                    handler: handler.clone(),
                    _open,
                };
                match worker {
                    Some((worker, wake)) => worker.add(receiver, wake),
                    None => receiver.run().await,
                }
                let _dropped = closed.await;
                let why = link.closed_reason();
                WireEnd::Closed(why.map_or_else(String::new, |why| why.to_string()))
            }
            Err(end) => end,
        };
        let known = self.wires.lock().remove(&wire).is_some();
        if known {
            handler.down(wire, end);
        }
    }

    /// Notes the link under a wire. False: it was closed meanwhile.
    fn is_up(&self, wire: WireId, link: &Link) -> bool {
        let mut wires = self.wires.lock();
        let known = wires.get_mut(&wire);
        known.map(|known| *known = Wire::Up(link.clone())).is_some()
    }

    async fn reach(&self, mut reach: Reach, to: Party) -> Result<Link, WireEnd> {
        loop {
            let text = reach.next_address()?;
            match self.try_address(&text, to).await {
                Ok(link) => return Ok(link),
                Err(attempt) => {
                    tracing::debug!(?to, %text, ?attempt, "can't connect");
                    reach.failed(attempt);
                }
            }
        }
    }

    async fn try_address(&self, text: &str, to: Party) -> Result<Link, Attempt> {
        let address: Address = text
            .parse()
            .map_err(|error| Attempt::Failed(format!("{error}")))?;
        let link = Link::connect(&address, &self.identity, to, self.mode).await;
        link.map_err(|error| attempt(&error))
    }
}

/// Passes envelopes to the handler until the link is closed.
struct WireReceiver<H> {
    wire: WireId,
    link: Link,
    handler: Arc<H>,
    /// Dropping this lets the wire's task report the end.
    _open: oneshot::Sender<()>,
}

impl<H: WireHandler> WireReceiver<H> {
    fn deliver(&self) {
        let mut hand_over = |envelope: Envelope<'_>| self.handler.received(self.wire, &envelope);
        if self.link.try_receive(&mut hand_over) > 0 {
            self.handler.received_all();
        }
    }

    async fn run(self) {
        loop {
            self.link.ready().await;
            self.deliver();
            if self.link.is_closed() {
                return;
            }
        }
    }
}

impl<H: WireHandler> EventSource for WireReceiver<H> {
    fn socket(&self) -> Option<&Socket> {
        Some(self.link.socket())
    }

    fn handle(&mut self, _: Micros, _: bool) {
        self.deliver();
    }

    fn finish(&mut self, _: Micros) -> NextTurn {
        let room = self.link.flush();
        if self.link.is_closed() {
            // If sending has failed, the peer may have said why.
            self.deliver();
            return NextTurn::Never;
        }
        NextTurn::When { bytes: true, room }
    }
}

/// Classifies a failure to connect.
pub(crate) fn attempt(error: &ConnectError) -> Attempt {
    use io::ErrorKind::{ConnectionRefused, NotFound};
    if let Some(refusal) = error.refusal().filter(|_| !error.is_no_coordinator()) {
        return Attempt::Refused(refusal.clone());
    }
    match error {
        ConnectError::Io { error: io, .. } if matches!(io.kind(), ConnectionRefused | NotFound) => {
            Attempt::NobodyListens(error.to_string())
        }
        other => Attempt::Failed(other.to_string()),
    }
}
