//! Carries out a core's [`OutboundAction`]s on sockets. Each connection has a task that connects,
//! receives and reports the end. In a process with workers, one of them receives.
//!
//! # Invariants
//! 1. A handler gets `up` before any envelope, and `down` once and last. After the core closes a
//!    connection, only a delivery that is under way still reaches the handler.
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

use crate::net::link::{ConnectError, Link};
use crate::net::polling::PollMode;
use crate::net::transport::socket::Socket;
use crate::net::worker::{EventSource, NextTurn, WorkerHandle};
use crate::protocol::address::Address;
use crate::protocol::identity::Identity;
use crate::protocol::outbound::{
    AddressAttempts, Attempt, OutboundAction, OutboundEnd, OutboundId,
};

/// Receives the events of connections: on any thread, but never concurrently for one connection.
pub trait OutboundHandler: Send + Sync + 'static {
    /// A connection is up. The arguments are both parties and the peer's cluster, from the
    /// handshake.
    fn up(&self, connection: OutboundId, local: Party, peer: Party, cluster: ClusterId);
    /// An envelope was received.
    fn received(&self, connection: OutboundId, envelope: &Envelope<'_>);
    /// All available envelopes were passed to `received`.
    fn received_all(&self) {}
    /// A connection has ended, or could not be made.
    fn down(&self, connection: OutboundId, end: OutboundEnd);
}

/// The outbound connections of a process, with the sockets under them. Clones share them.
#[derive(Clone, Debug)]
pub struct OutboundDriver {
    identity: Identity,
    mode: PollMode,
    runtime: Handle,
    worker: Option<WorkerHandle>,
    outbound: Arc<Mutex<BTreeMap<OutboundId, Outbound>>>,
}

#[derive(Debug)]
enum Outbound {
    Connecting(AbortHandle),
    Up(Link),
}

impl OutboundDriver {
    /// Creates a driver whose connection tasks run on `runtime`.
    #[must_use]
    pub fn new(identity: Identity, mode: PollMode, runtime: Handle) -> Self {
        Self { identity, mode, runtime, worker: None, outbound: Arc::default() }
    }

    /// Creates a driver that handles envelopes on `worker`, so that they wake no other thread.
    #[must_use]
    pub fn on_worker(identity: Identity, worker: &WorkerHandle) -> Self {
        Self {
            worker: Some(worker.clone()),
            ..Self::new(identity, PollMode::Never, worker.runtime.clone())
        }
    }

    /// Carries out one output of a core.
    pub fn perform(&self, output: OutboundAction, handler: &Arc<impl OutboundHandler>) {
        match output {
            OutboundAction::Connect { connection, addresses, to } => {
                self.connect(connection, addresses, to, handler.clone());
            }
            OutboundAction::Send { connection, bytes } => self.send(connection, &bytes),
            OutboundAction::Close { connection } => self.close(connection),
        }
    }

    /// The link under a connection that is up.
    #[must_use]
    pub fn link(&self, connection: OutboundId) -> Option<Link> {
        match self.outbound.lock().get(&connection)? {
            Outbound::Up(link) => Some(link.clone()),
            Outbound::Connecting(_) => None,
        }
    }

    fn connect(
        &self,
        connection: OutboundId,
        addresses: Vec<String>,
        to: Party,
        handler: Arc<impl OutboundHandler>,
    ) {
        // Hold the lock until the connection is in the table, because the task may start at once.
        let mut outbound = self.outbound.lock();
        let reach = AddressAttempts::new(addresses, to);
        let task = self.runtime.spawn(self.clone().run(connection, reach, to, handler));
        outbound.insert(connection, Outbound::Connecting(task.abort_handle()));
    }

    fn send(&self, connection: OutboundId, bytes: &[u8]) {
        let Some(link) = self.link(connection) else {
            return;
        };
        // The connection's task reports a closed link. A full link shows as a missing answer.
        if let Err(error) = link.send_parts(&[], bytes) {
            tracing::debug!(peer = ?link.peer(), %error, "an envelope is lost");
        }
    }

    fn close(&self, connection: OutboundId) {
        let closed = self.outbound.lock().remove(&connection);
        match closed {
            Some(Outbound::Connecting(task)) => task.abort(),
            Some(Outbound::Up(link)) => link.close(),
            None => {}
        }
    }

    /// Makes one connection and receives until it ends.
    async fn run(
        self,
        connection: OutboundId,
        reach: AddressAttempts,
        to: Party,
        handler: Arc<impl OutboundHandler>,
    ) {
        let end = match self.reach(reach, to).await {
            Ok(link) => {
                let worker = self.worker.as_ref().map(|on| (on, link.take_over_flushing()));
                if !self.is_up(connection, &link) {
                    return;
                }
                handler.up(connection, link.local(), link.peer(), link.cluster());
                let (_open, closed) = oneshot::channel();
                let receiver = OutboundReceiver {
                    connection,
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
                OutboundEnd::Closed(why.map_or_else(String::new, |why| why.to_string()))
            }
            Err(end) => end,
        };
        // A connection that the core has closed is gone from the table, and gets no `down`.
        let known = self.outbound.lock().remove(&connection).is_some();
        if known {
            handler.down(connection, end);
        }
    }

    /// Records the link of a connection. Returns false if the connection was closed meanwhile.
    fn is_up(&self, connection: OutboundId, link: &Link) -> bool {
        let mut outbound = self.outbound.lock();
        let known = outbound.get_mut(&connection);
        known.map(|known| *known = Outbound::Up(link.clone())).is_some()
    }

    async fn reach(&self, mut reach: AddressAttempts, to: Party) -> Result<Link, OutboundEnd> {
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
        let address: Address = text.parse().map_err(|error| Attempt::Failed(format!("{error}")))?;
        let link = Link::connect(&address, &self.identity, to, self.mode).await;
        link.map_err(|error| attempt(&error))
    }
}

/// Passes envelopes to the handler until the link is closed.
struct OutboundReceiver<H> {
    connection: OutboundId,
    link: Link,
    handler: Arc<H>,
    /// Dropping this lets the connection's task report the end.
    _open: oneshot::Sender<()>,
}

impl<H: OutboundHandler> OutboundReceiver<H> {
    fn deliver(&self) {
        let mut deliver_batch =
            |envelope: Envelope<'_>| self.handler.received(self.connection, &envelope);
        if self.link.try_receive(&mut deliver_batch) > 0 {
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

impl<H: OutboundHandler> EventSource for OutboundReceiver<H> {
    fn socket(&self) -> Option<&Socket> {
        Some(self.link.socket())
    }

    fn handle(&mut self, _: Micros, _: bool) {
        self.deliver();
    }

    fn finish(&mut self, _: Micros) -> NextTurn {
        let writable = self.link.flush();
        if self.link.is_closed() {
            // If sending has failed, the peer may have sent its reason.
            self.deliver();
            return NextTurn::Never;
        }
        NextTurn::When { bytes: true, writable }
    }
}

/// Classifies a failure to connect.
pub(crate) fn attempt(error: &ConnectError) -> Attempt {
    use io::ErrorKind::{ConnectionRefused, NotFound};
    if let Some(refusal) = error.refusal().filter(|_| !error.is_not_a_coordinator()) {
        return Attempt::Refused(refusal.clone());
    }
    match error {
        ConnectError::Io { error: io, .. } if matches!(io.kind(), ConnectionRefused | NotFound) => {
            Attempt::NobodyListens(error.to_string())
        }
        other => Attempt::Failed(other.to_string()),
    }
}
