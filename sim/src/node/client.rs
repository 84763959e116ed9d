//! A client process: its sessions over the network, driven as the async client's shards are.

use std::collections::BTreeMap;

use ramkeep_client::limits::MAX_LINK_UNSENT;
use ramkeep_client::session::{ClientSession, Target};
use ramkeep_rpc::Identity;
use ramkeep_rpc::outbound::{OutboundEnd, OutboundId};
use ramkeep_wire::{Micros, ProtocolVersion};

use crate::connections::{ConnectionEvent, Connections};
use crate::context::{Context, delivered};
use crate::network::NetEvent;
use crate::workload::client::ClientBooks;
use crate::workload::teller::Teller;

/// A client process.
#[derive(Debug)]
pub struct ClientNode {
    sessions: Vec<ClientSession<OutboundId>>,
    /// For each outbound connection: its session, target and connection number.
    outbound: BTreeMap<OutboundId, (usize, Target, u64)>,
    connections: Connections,
    /// The workload and its results.
    pub books: ClientBooks,
    /// Its transactions, on its first session.
    pub teller: Option<Teller>,
}

impl ClientNode {
    /// A client with a session for each nonce.
    #[must_use]
    pub fn new(
        coordinators: &[String],
        nonces: &[[u8; 16]],
        books: ClientBooks,
        release: ProtocolVersion,
    ) -> Self {
        let identity = Identity::new(None).speaking(release);
        let session =
            |nonce: &[u8; 16]| ClientSession::new(identity.clone(), coordinators.to_vec(), *nonce);
        Self {
            sessions: nonces.iter().map(session).collect(),
            outbound: BTreeMap::new(),
            connections: Connections::new(identity, &[]),
            books,
            teller: None,
        }
    }

    /// Sends the close requests and closes all connections.
    pub fn leave(&mut self, context: &mut Context<'_>) {
        for (outbound, bytes) in self
            .sessions
            .iter()
            .filter_map(ClientSession::close_request)
        {
            self.connections.send(context, outbound, &bytes);
        }
        self.connections.stop(context);
    }

    pub(super) fn next_timeout(&self) -> Option<Micros> {
        let sessions = self.sessions.iter().filter_map(ClientSession::next_timeout);
        let teller = self.teller.as_ref().and_then(Teller::next_timeout);
        let others = [
            self.books.next_timeout(),
            teller,
            self.connections.next_timeout(),
        ];
        sessions.chain(others.into_iter().flatten()).min()
    }

    pub(super) fn timer(&mut self, context: &mut Context<'_>) {
        for session in &mut self.sessions {
            session.handle_tick(context.now);
        }
        let events = self.connections.handle_tick(context);
        self.handle_events(context, events);
    }

    pub(super) fn net(&mut self, context: &mut Context<'_>, event: &NetEvent) {
        let events = self.connections.handle(context, event);
        self.handle_events(context, events);
    }

    fn handle_events(&mut self, context: &mut Context<'_>, events: Vec<ConnectionEvent>) {
        for event in events {
            self.handle_event(context.now, event);
        }
        self.poke(context);
    }

    fn handle_event(&mut self, now: Micros, event: ConnectionEvent) {
        let (ConnectionEvent::Up { outbound, .. }
        | ConnectionEvent::Received { outbound, .. }
        | ConnectionEvent::Down { outbound, .. }) = event
        else {
            return;
        };
        let Some((session, target, number)) = self.outbound.get(&outbound).copied() else {
            return;
        };
        let session = &mut self.sessions[session];
        match event {
            ConnectionEvent::Up { cluster, .. } => {
                session.connected(target, number, outbound, cluster);
            }
            ConnectionEvent::Received { bytes, .. } => {
                // On an error, the session closes the connection itself.
                let _ = session.receive(now, target, number, &delivered(&bytes));
            }
            ConnectionEvent::Down { end, .. } => {
                self.outbound.remove(&outbound);
                let why = end.to_string();
                match end {
                    OutboundEnd::Refused(refusal) if refusal.is_final() => {
                        session.refused(now, target, number, &why);
                    }
                    _ => session.lost(now, target, number, &why),
                }
            }
            _ => {}
        }
    }

    /// Advances the workload and sends its requests.
    pub fn poke(&mut self, context: &mut Context<'_>) {
        while self.books.act(context, &mut self.sessions) {
            self.pump(context);
        }
        while (self.teller.as_mut()).is_some_and(|one| one.act(context, &mut self.sessions[0])) {}
        self.pump(context);
    }

    fn pump(&mut self, context: &mut Context<'_>) {
        for (at, session) in self.sessions.iter_mut().enumerate() {
            while let Some((target, connection)) = session.next_send(context.now) {
                let mut bytes = Vec::new();
                session.fill(context.now, target, &mut bytes, MAX_LINK_UNSENT);
                self.connections.send(context, connection.link, &bytes);
            }
            while let Some(request) = session.poll_connect() {
                let (to, addresses) = (request.party(), request.addresses);
                let outbound = self.connections.connect(context, addresses, to);
                self.outbound
                    .insert(outbound, (at, request.target, request.number));
            }
            while let Some(outbound) = session.pop_closed() {
                self.outbound.remove(&outbound);
                self.connections.close(context, outbound);
            }
        }
    }
}
