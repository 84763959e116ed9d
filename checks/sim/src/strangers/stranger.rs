//! A stranger process, with its outgoing visits and incoming connections.

use std::collections::BTreeMap;

use ramkeep_rpc::{Handshake, PeerPrincipal};
use ramkeep_wire::envelope::{Header, Kind};
use ramkeep_wire::{Micros, Party};

use super::behaviour::{Behaviour, StrangerConfig, VISITOR};
use super::visit::{Visit, VisitEffect};
use crate::context::{Context, delivered};
use crate::network::{ConnectionId, NetEvent};

/// The state of a connection that a stranger has accepted.
#[derive(Debug)]
enum InboundState {
    /// The stranger does not answer.
    Ignored,
    /// The handshake is running. Holds the party that the hello addressed.
    Handshaking(Box<Handshake>, Party),
    /// The handshake is done. Holds the party that the hello addressed (`NONE`: any).
    In(Party),
}

#[derive(Debug)]
pub struct StrangerNode {
    config: StrangerConfig,
    visit: Option<Visit>,
    next_visit: Micros,
    /// The accepted connections.
    inbound: BTreeMap<ConnectionId, InboundState>,
    /// Violations by processes of the cluster.
    pub violations: Vec<String>,
    /// The number of finished visits, and how many of them the peer refused or closed.
    pub ended: (u64, u64),
    /// The number of requests received.
    pub requests: u64,
}

impl StrangerNode {
    /// A stranger that has not begun.
    #[must_use]
    pub fn new(config: StrangerConfig) -> Self {
        Self {
            config,
            visit: None,
            next_visit: Micros(0),
            inbound: BTreeMap::new(),
            violations: Vec::new(),
            ended: (0, 0),
            requests: 0,
        }
    }

    pub(crate) fn start(&mut self, context: &mut Context<'_>) {
        self.next_visit = context.now + self.config.visit_interval;
    }

    pub(crate) fn next_timeout(&self) -> Option<Micros> {
        match &self.visit {
            Some(visit) => Some(visit.until),
            None if self.config.visits.is_empty() => None,
            None => Some(self.next_visit),
        }
    }

    pub(crate) fn timer(&mut self, context: &mut Context<'_>) {
        if let Some(visit) = self.visit.take_if(|visit| visit.until <= context.now) {
            // A timeout is no violation: the link may be cut.
            context.close(visit.connection);
            self.over(context, false);
        }
        if self.visit.is_none() && !self.config.visits.is_empty() && context.now >= self.next_visit
        {
            let address = context.rng.choose(&self.config.visits).clone();
            self.visit = Some(Visit::begin(context, address));
        }
    }

    fn over(&mut self, context: &Context<'_>, by_the_visited: bool) {
        self.ended.0 += 1;
        self.ended.1 += u64::from(by_the_visited);
        self.next_visit = context.now + self.config.visit_interval;
    }

    pub(crate) fn net(&mut self, context: &mut Context<'_>, event: &NetEvent) {
        let connection = match event {
            NetEvent::Accepted { connection, .. } => return self.receive(context, *connection),
            NetEvent::Opened { connection, .. }
            | NetEvent::Failed { connection, .. }
            | NetEvent::Deliver { connection, .. }
            | NetEvent::Broken { connection, .. } => *connection,
        };
        let visits = |visit: &mut Visit| visit.connection == connection;
        match (self.visit.take_if(visits), event) {
            (Some(visit), _) => self.visiting(context, visit, event),
            (None, NetEvent::Deliver { bytes, .. }) => {
                self.handle_inbound(context, connection, bytes);
            }
            (None, _) => {
                self.inbound.remove(&connection);
            }
        }
    }

    fn visiting(&mut self, context: &mut Context<'_>, mut visit: Visit, event: &NetEvent) {
        let heard = match event {
            NetEvent::Opened { .. } => visit.enter(context, &self.config),
            NetEvent::Deliver { bytes, .. } => visit.handle_envelope(context, &self.config, bytes),
            NetEvent::Failed { .. } => VisitEffect::NotReached,
            NetEvent::Broken { .. } | NetEvent::Accepted { .. } => VisitEffect::Closed,
        };
        match heard {
            VisitEffect::Nothing => {
                self.visit = Some(visit);
                return;
            }
            VisitEffect::Closed => self.over(context, true),
            VisitEffect::LetIn | VisitEffect::NotReached => self.over(context, false),
            VisitEffect::Wrong(what) => {
                self.report_violation(format_args!("at {}: {what}", visit.address));
                self.over(context, false);
            }
        }
        context.close(visit.connection);
    }

    fn report_violation(&mut self, what: std::fmt::Arguments<'_>) {
        let StrangerConfig { number, behaviour, .. } = &self.config;
        self.violations.push(format!("stranger {number}, {behaviour:?}, {what}"));
    }

    /// Accepts a connection that was meant for another process.
    fn receive(&mut self, context: &mut Context<'_>, connection: ConnectionId) {
        if self.config.behaviour == Behaviour::Silent {
            self.inbound.insert(connection, InboundState::Ignored);
            return;
        }
        let nonce = context.rng.bytes();
        let handshake = Handshake::accept(&self.config.identity, PeerPrincipal::Trusted, nonce);
        let state = InboundState::Handshaking(Box::new(handshake), Party::NONE);
        self.inbound.insert(connection, state);
    }

    /// Handles an envelope on an accepted connection.
    fn handle_inbound(
        &mut self,
        context: &mut Context<'_>,
        connection: ConnectionId,
        bytes: &[u8],
    ) {
        let header = delivered(bytes).header;
        match self.inbound.get_mut(&connection) {
            Some(InboundState::Handshaking(handshake, to)) => {
                if header.kind == Kind::Hello {
                    *to = header.to;
                }
                let to = *to;
                let mut out = Vec::new();
                let outcome = handshake.handle(bytes, &mut out);
                context.send(connection, &out);
                match outcome {
                    Ok(None) => {}
                    Ok(Some(opened)) if opened.peer != Party::client(VISITOR) => {
                        self.inbound.insert(connection, InboundState::In(to));
                    }
                    // Strangers do not check each other.
                    Ok(Some(_)) | Err(_) => {
                        self.inbound.remove(&connection);
                        context.close(connection);
                    }
                }
            }
            Some(InboundState::In(to)) => {
                let to = *to;
                self.asked(context, connection, to, header);
            }
            Some(InboundState::Ignored) | None => {}
        }
    }

    /// Handles a request. It is a violation if the sender's hello addressed another party.
    fn asked(
        &mut self,
        context: &mut Context<'_>,
        connection: ConnectionId,
        to: Party,
        asked: Header,
    ) {
        self.requests += 1;
        let me = self.config.identity.party();
        if to != Party::NONE && to != me {
            let from = asked.from;
            let kind = asked.kind;
            self.report_violation(format_args!(
                "the stranger {me:?}: {from:?} sent it a {kind:?} for {to:?}"
            ));
        }
        if self.config.behaviour == Behaviour::WrongKinds {
            context.send_payload(connection, asked.reply(Kind::Probe), &[]);
        }
    }
}
