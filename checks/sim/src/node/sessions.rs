//! The connections of a process's client sessions, driven as the async client's shards drive theirs.

use std::collections::BTreeMap;

use ramkeep_client::limits::MAX_LINK_UNSENT;
use ramkeep_client::session::{ClientSession, Target};
use ramkeep_rpc::Identity;
use ramkeep_rpc::outbound::{OutboundEnd, OutboundId};
use ramkeep_wire::Micros;

use crate::connections::{ConnectionEvent, Connections};
use crate::context::{Context, delivered};
use crate::network::NetEvent;

type Sessions = [ClientSession<OutboundId>];

/// The connections of a process's client sessions. Each method gets the same sessions.
#[derive(Debug)]
pub(super) struct SessionLinks {
    /// For each outbound connection: its session, target and connection number.
    outbound: BTreeMap<OutboundId, (usize, Target, u64)>,
    connections: Connections,
}

impl SessionLinks {
    pub(super) fn new(identity: Identity) -> Self {
        Self { outbound: BTreeMap::new(), connections: Connections::new(identity, &[]) }
    }

    /// Sends the close requests and closes all connections.
    pub(super) fn leave(&mut self, context: &mut Context<'_>, sessions: &Sessions) {
        for (outbound, bytes) in sessions.iter().filter_map(ClientSession::close_request) {
            self.connections.send(context, outbound, &bytes);
        }
        self.connections.stop(context);
    }

    pub(super) fn next_timeout(&self) -> Option<Micros> {
        self.connections.next_timeout()
    }

    pub(super) fn timer(&mut self, context: &mut Context<'_>, sessions: &mut Sessions) {
        for session in sessions.iter_mut() {
            session.handle_tick(context.now);
        }
        for event in self.connections.handle_tick(context) {
            self.handle_event(context.now, sessions, event);
        }
    }

    pub(super) fn net(
        &mut self,
        context: &mut Context<'_>,
        sessions: &mut Sessions,
        event: &NetEvent,
    ) {
        for event in self.connections.handle(context, event) {
            self.handle_event(context.now, sessions, event);
        }
    }

    fn handle_event(&mut self, now: Micros, sessions: &mut Sessions, event: ConnectionEvent) {
        let (ConnectionEvent::Up { outbound, .. }
        | ConnectionEvent::Received { outbound, .. }
        | ConnectionEvent::Down { outbound, .. }) = event
        else {
            return;
        };
        let Some((session, target, number)) = self.outbound.get(&outbound).copied() else {
            return;
        };
        let session = &mut sessions[session];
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

    /// Sends, connects and closes as the sessions ask.
    pub(super) fn perform_io(&mut self, context: &mut Context<'_>, sessions: &mut Sessions) {
        for (at, session) in sessions.iter_mut().enumerate() {
            while let Some((target, connection)) = session.next_send(context.now) {
                let mut bytes = Vec::new();
                session.fill(context.now, target, &mut bytes, MAX_LINK_UNSENT);
                self.connections.send(context, connection.link, &bytes);
            }
            while let Some(request) = session.poll_connect() {
                let to = request.party();
                let addresses = request.addresses;
                let outbound = self.connections.connect(context, addresses, to);
                self.outbound.insert(outbound, (at, request.target, request.number));
            }
            while let Some(outbound) = session.pop_closed() {
                self.outbound.remove(&outbound);
                self.connections.close(context, outbound);
            }
        }
    }
}
