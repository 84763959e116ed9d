//! The connections of one process, and the handling of network events.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_rpc::hello::HANDSHAKE_TIMEOUT;
use ramkeep_rpc::outbound::{Attempt, OutboundAction, OutboundId};
use ramkeep_rpc::{Closed, Handshake, HelloError, Identity, Opened};
use ramkeep_wire::Micros;
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::hello::Refusal;

use super::states::{ConnectionEvent, Endpoint, HandshakeSide, OutboundState};
use crate::context::Context;
use crate::network::{ConnectionId, NetEvent};

/// The connections of one process.
#[derive(Debug)]
pub struct Connections {
    pub(super) identity: Identity,
    pub(super) serves: Vec<Kind>,
    /// Outbound connections that are being made or up.
    pub(super) outbound: BTreeMap<OutboundId, OutboundState>,
    pub(super) ends: BTreeMap<ConnectionId, Endpoint>,
    /// When handshakes are given up.
    deadlines: BTreeSet<(Micros, ConnectionId)>,
    /// Events not yet returned to the process.
    pub(super) pending: Vec<ConnectionEvent>,
    pub(super) last_plain: u64,
}

impl Connections {
    /// No connections. Requests of the kinds in `serves` are given to the process; one that serves
    /// none does not listen.
    #[must_use]
    pub fn new(identity: Identity, serves: &[Kind]) -> Self {
        Self {
            identity,
            serves: serves.to_vec(),
            outbound: BTreeMap::new(),
            ends: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            pending: Vec::new(),
            last_plain: 0,
        }
    }

    /// The identity that this process presents in handshakes.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Performs a core's request to connect, send or close.
    pub fn perform(&mut self, context: &mut Context<'_>, output: OutboundAction) {
        match output {
            OutboundAction::Connect { connection: outbound, addresses, to } => {
                self.make(context, outbound, addresses, to);
            }
            OutboundAction::Send { connection: outbound, bytes } => {
                self.send(context, outbound, &bytes);
            }
            OutboundAction::Close { connection: outbound } => self.close(context, outbound),
        }
    }

    /// Handles a network event. Returns the events for the process.
    #[must_use]
    pub fn handle(&mut self, context: &mut Context<'_>, event: &NetEvent) -> Vec<ConnectionEvent> {
        match event {
            NetEvent::Opened { connection, .. } => self.network_answered(context, *connection),
            NetEvent::Failed { connection, why, .. } => {
                self.network_failed(context, *connection, *why);
            }
            NetEvent::Accepted { connection, .. } => self.accept(context, *connection),
            NetEvent::Deliver { connection, bytes, .. } => {
                self.deliver(context, *connection, bytes);
            }
            NetEvent::Broken { connection, .. } => self.broken(context, *connection),
        }
        std::mem::take(&mut self.pending)
    }

    /// Ends handshakes that have timed out. Returns the pending events for the process.
    #[must_use]
    pub fn handle_tick(&mut self, context: &mut Context<'_>) -> Vec<ConnectionEvent> {
        while let Some((until, connection)) = self.deadlines.first().copied()
            && until <= context.now
        {
            let why = format!("the peer did not finish the handshake within {HANDSHAKE_TIMEOUT:?}");
            context.close(connection);
            if let Some(Endpoint::Handshaking { side, .. }) = self.take_end(connection) {
                self.not_opened(context, side, Attempt::Failed(why));
            }
        }
        std::mem::take(&mut self.pending)
    }

    /// When [`Connections::handle_tick`] has something to do.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        if !self.pending.is_empty() {
            return Some(Micros(0));
        }
        self.deadlines.first().map(|(until, _)| *until)
    }

    /// Closes all connections. Accepted peers are told that the process stops.
    pub fn stop(&mut self, context: &mut Context<'_>) {
        for outbound in self.outbound.keys().copied().collect::<Vec<_>>() {
            self.close(context, outbound);
        }
        for connection in self.ends.keys().copied().collect::<Vec<_>>() {
            self.refuse_inbound(context, connection, &Refusal::Stopping);
        }
    }

    pub(super) fn take_end(&mut self, connection: ConnectionId) -> Option<Endpoint> {
        let end = self.ends.remove(&connection)?;
        if let Endpoint::Handshaking { until, .. } = &end {
            self.deadlines.remove(&(*until, connection));
        }
        Some(end)
    }

    /// Registers a handshake and its deadline.
    pub(super) fn begin_handshake(
        &mut self,
        context: &mut Context<'_>,
        connection: ConnectionId,
        side: HandshakeSide,
        handshake: Handshake,
    ) {
        let until = context.now + HANDSHAKE_TIMEOUT;
        self.deadlines.insert((until, connection));
        let end = Endpoint::Handshaking { side, handshake: Box::new(handshake), until };
        self.ends.insert(connection, end);
    }

    fn deliver(&mut self, context: &mut Context<'_>, connection: ConnectionId, bytes: &[u8]) {
        match self.ends.get_mut(&connection) {
            Some(Endpoint::Handshaking { side, handshake, .. }) => {
                let side = *side;
                let mut out = Vec::new();
                let outcome = handshake.handle(bytes, &mut out);
                context.send(connection, &out);
                match outcome {
                    Ok(None) => {}
                    Ok(Some(opened)) => self.opened(context, connection, side, &opened),
                    Err(error) => self.handshake_failed(context, connection, side, &error),
                }
            }
            Some(Endpoint::Outbound { outbound, expect }) => {
                let outbound = *outbound;
                let expect = *expect;
                self.received(context, connection, outbound, expect, bytes);
            }
            Some(Endpoint::Inbound { peer }) => {
                let peer = *peer;
                self.requested(context, connection, peer, bytes);
            }
            Some(Endpoint::Connecting(_)) | None => {}
        }
    }

    fn opened(
        &mut self,
        context: &mut Context<'_>,
        connection: ConnectionId,
        side: HandshakeSide,
        opened: &Opened,
    ) {
        self.take_end(connection);
        match side {
            HandshakeSide::Connecting(outbound) => self.is_up(connection, outbound, opened),
            HandshakeSide::Accepting => self.is_accepted(connection, opened),
        }
        // The question for the cluster version, or its answer.
        if !opened.rest.is_empty() {
            self.deliver(context, connection, &opened.rest);
        }
    }

    fn handshake_failed(
        &mut self,
        context: &mut Context<'_>,
        connection: ConnectionId,
        side: HandshakeSide,
        error: &HelloError,
    ) {
        context.log(format_args!("no connection: {error}"));
        context.close(connection);
        self.take_end(connection);
        self.not_opened(context, side, Attempt::from(error));
    }

    /// Handles a connection that failed before it opened.
    fn not_opened(&mut self, context: &mut Context<'_>, side: HandshakeSide, attempt: Attempt) {
        match side {
            HandshakeSide::Connecting(outbound) => self.attempt_failed(context, outbound, attempt),
            HandshakeSide::Accepting => {}
        }
    }

    fn broken(&mut self, context: &mut Context<'_>, connection: ConnectionId) {
        match self.take_end(connection) {
            Some(Endpoint::Handshaking { side, .. }) => {
                let why = "the connection broke during the handshake".to_owned();
                self.not_opened(context, side, Attempt::Failed(why));
            }
            Some(Endpoint::Connecting(outbound)) => {
                let why = "the connection broke before it was made".to_owned();
                self.attempt_failed(context, outbound, Attempt::Failed(why));
            }
            Some(Endpoint::Outbound { outbound, .. }) => self.is_down(outbound, &Closed::ByPeer),
            Some(Endpoint::Inbound { peer }) => {
                let inbound = connection;
                self.pending.push(ConnectionEvent::Gone { inbound, peer });
            }
            None => {}
        }
    }
}
