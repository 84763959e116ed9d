//! Gateways that are connected to each other, and servers as the test plays them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use paxos::Stored;
use paxos::limits::Timing;
use ramkeep_rpc::PeerPrincipal;
use ramkeep_rpc::outbound::{OutboundAction, OutboundEnd, OutboundId};
use ramkeep_wire::checkup::{ClockReading, Vitals};
use ramkeep_wire::coordinator::{Answer, Enlist, GroupFacts, Heartbeat, Request, Response};
use ramkeep_wire::envelope::{self, Envelope, Header, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::order::{Order, OrderCommand, OrderReply};
use ramkeep_wire::{
    ClusterId, ListVersion, LogPosition, Micros, Party, PeerId, ProtocolVersion, Role, ServerId,
    postcards,
};

use super::super::{Gateway, GatewayOutput, SessionId};
use crate::core::{Config, Coordinator, default_settings};

/// A step of time.
const STEP: Duration = Duration::from_millis(5);

pub(super) fn request(correlation: u64, from: Party, request: &Request) -> Vec<u8> {
    let header = Header::new(Kind::CoordinatorRequest, correlation, Party::NONE, from);
    let mut bytes = Vec::new();
    envelope::append(&mut bytes, header, &postcards::encode(request));
    bytes
}

pub(super) fn parsed(bytes: &[u8]) -> Envelope<'_> {
    let (envelope, len) = envelope::parse(bytes).unwrap().unwrap();
    assert_eq!(len, bytes.len(), "one envelope");
    envelope
}

pub(super) fn core(peer: u32, members: u32) -> Coordinator {
    core_that(peer, members, true)
}

pub(super) fn core_that(peer: u32, members: u32, founds: bool) -> Coordinator {
    core_from(peer, members, founds, &address(peer), Stored::default())
}

fn address(peer: u32) -> String {
    format!("coordinator-{peer}")
}

/// A core with this address and these stored records.
pub(super) fn core_from(
    peer: u32,
    members: u32,
    founds: bool,
    at: &str,
    stored: Stored,
) -> Coordinator {
    let seed = u8::try_from(peer).unwrap();
    let config = Config {
        peer: PeerId(peer),
        incarnation: [seed; 16],
        address: at.to_owned(),
        peers: (1..=members).map(|id| (PeerId(id), address(id))).collect(),
        settings: default_settings(),
        timing: Timing::default(),
        founds,
        newest: ProtocolVersion::NEWEST,
        entropy: [seed; 32],
    };
    Coordinator::new(Micros(1_000_000), config, stored).unwrap()
}

/// A server that the test plays.
#[derive(Default)]
pub(super) struct Played {
    /// The connection to it.
    pub(super) connection: Option<OutboundId>,
    /// The requests that it has not answered.
    pub(super) unanswered: Vec<Vec<u8>>,
    /// No process is there.
    pub(super) dead: bool,
}

pub(super) struct Lab {
    pub(super) now: Micros,
    /// Coordinators from 1.
    pub(super) gateways: Vec<Gateway>,
    /// Coordinators that nobody can connect to.
    pub(super) away: BTreeSet<u32>,
    /// The remote session of each connection between coordinators, by its initiator.
    peer_sessions: BTreeMap<(usize, OutboundId), (usize, SessionId)>,
    pub(super) servers: BTreeMap<ServerId, Played>,
    pub(super) replies: Vec<(SessionId, u64, Response)>,
    pub(super) others: Vec<GatewayOutput>,
    /// The delay between the creation of an output and its polling.
    pub(super) late: Duration,
    /// Disks sync nothing.
    pub(super) stuck: bool,
    correlation: u64,
    sessions: u64,
}

impl Lab {
    /// A group with a leader.
    pub(super) fn new(members: u32) -> Self {
        let gateways = (1..=members).map(|peer| Gateway::new(core(peer, members)));
        let mut lab = Self {
            now: Micros(1_000_000),
            gateways: gateways.collect(),
            away: BTreeSet::new(),
            peer_sessions: BTreeMap::new(),
            servers: BTreeMap::new(),
            replies: Vec::new(),
            others: Vec::new(),
            late: Duration::ZERO,
            stuck: false,
            correlation: 0,
            sessions: 0,
        };
        lab.until(|lab| lab.gateways.iter().any(|gateway| gateway.core().leads()));
        lab
    }

    /// Another coordinator comes, which is not of the group yet.
    pub(super) fn join_group(&mut self) -> PeerId {
        let members = u32::try_from(self.gateways.len()).unwrap();
        self.gateways.push(Gateway::new(core(members + 1, members)));
        PeerId(members + 1)
    }

    /// Which gateway leads.
    pub(super) fn leader(&self) -> usize {
        let leads = |gateway: &Gateway| gateway.core().leads();
        self.gateways.iter().position(leads).expect("a leader")
    }

    pub(super) fn leads_ref(&self) -> &Gateway {
        &self.gateways[self.leader()]
    }

    pub(super) fn leads(&mut self) -> &mut Gateway {
        let leader = self.leader();
        &mut self.gateways[leader]
    }

    /// Lets a little time pass.
    pub(super) fn step(&mut self) {
        self.now = self.now + STEP;
        for gateway in &mut self.gateways {
            if gateway.next_timeout().is_some_and(|due| due <= self.now) {
                gateway.handle_tick(self.now);
            }
        }
        self.settle();
    }

    pub(super) fn until(&mut self, fits: impl Fn(&Self) -> bool) {
        for _ in 0..2_000 {
            if fits(self) {
                return;
            }
            self.step();
        }
        panic!("it never comes");
    }

    pub(super) fn settle(&mut self) {
        let mut quiet = false;
        while !std::mem::replace(&mut quiet, true) {
            for at in 0..self.gateways.len() {
                while let Some(output) = self.gateways[at].poll_output(|| self.now + self.late) {
                    quiet = false;
                    self.perform(at, output);
                }
            }
        }
    }

    fn perform(&mut self, at: usize, output: GatewayOutput) {
        match output {
            GatewayOutput::Persist(job) => {
                if !self.stuck {
                    self.gateways[at].handle_persisted(self.now, job.seq);
                }
            }
            GatewayOutput::Outbound(OutboundAction::Connect { connection, to, .. }) => {
                self.connect(at, connection, to);
            }
            GatewayOutput::Outbound(OutboundAction::Send { connection, bytes }) => {
                self.carry(at, connection, &bytes);
            }
            GatewayOutput::Outbound(OutboundAction::Close { connection }) => {
                if let Some((to, session)) = self.peer_sessions.remove(&(at, connection)) {
                    self.gateways[to].close_session(self.now, session);
                }
            }
            GatewayOutput::Reply { session, bytes }
                if parsed(&bytes).header.kind == Kind::ProbeReply =>
            {
                let tester = self.peer_sessions.iter().find(|(_, end)| **end == (at, session));
                if let Some((&(from, connection), _)) = tester {
                    self.gateways[from].handle_received(self.now, connection, &parsed(&bytes));
                }
            }
            GatewayOutput::Reply { session, bytes } => {
                let envelope = parsed(&bytes);
                let response = postcards::decode(envelope.payload).unwrap();
                let correlation = envelope.header.correlation;
                self.replies.push((session, correlation, response));
            }
            other => self.others.push(other),
        }
    }

    fn connect(&mut self, at: usize, connection: OutboundId, to: Party) {
        let me = Party::coordinator(PeerId(u32::try_from(at).unwrap() + 1));
        let mut up = true;
        if let Some(server) = to.as_server() {
            let server = self.servers.entry(server).or_default();
            server.connection = Some(connection);
            server.unanswered.clear();
            up = !server.dead;
        } else {
            let mut reached = (1..).zip(0..self.gateways.len());
            let there = |id: u32| Party::coordinator(PeerId(id)) == to && !self.away.contains(&id);
            match reached.find(|(id, _)| there(*id)) {
                Some((_, other)) => {
                    let session = self.next_session();
                    let cluster = self.gateways[at].cluster;
                    self.gateways[other].open_session(
                        session,
                        me,
                        PeerPrincipal::Trusted,
                        cluster,
                        ProtocolVersion::NEWEST,
                    );
                    self.peer_sessions.insert((at, connection), (other, session));
                }
                None => up = false,
            }
        }
        if up {
            self.gateways[at].handle_outbound_up(connection, me, to);
        } else {
            self.gateways[at].handle_outbound_down(self.now, connection, &OutboundEnd::Nobody);
        }
    }

    fn carry(&mut self, at: usize, connection: OutboundId, bytes: &[u8]) {
        if let Some((to, session)) = self.peer_sessions.get(&(at, connection)).copied() {
            let envelope = parsed(bytes);
            let heard = self.gateways[to].handle_envelope(self.now, session, &envelope);
            return heard.unwrap();
        }
        // Servers answer checkups by themselves, so that they pass their probation.
        let envelope = parsed(bytes);
        if envelope.header.kind == Kind::Order
            && let Ok(Order { command: OrderCommand::Checkup(_), .. }) =
                postcards::decode(envelope.payload)
        {
            return self.reply_to(connection, bytes);
        }
        let mut servers = self.servers.values_mut();
        if let Some(server) = servers.find(|server| server.connection == Some(connection)) {
            server.unanswered.push(bytes.to_vec());
        }
    }

    /// Ends the connections between two coordinators, as their sockets do.
    pub(super) fn part(&mut self, left: usize, right: usize) {
        let ours =
            |(at, to): (usize, usize)| (at, to) == (left, right) || (at, to) == (right, left);
        let over = self.peer_sessions.extract_if(.., |(at, _), (to, _)| ours((*at, *to)));
        let over: Vec<_> = over.collect();
        let end = OutboundEnd::Closed("reset".into());
        for ((at, connection), (to, session)) in over {
            self.gateways[at].handle_outbound_down(self.now, connection, &end);
            self.gateways[to].close_session(self.now, session);
        }
        self.settle();
    }

    /// Opens a session of `party` with the leader.
    pub(super) fn session(&mut self, party: Party) -> SessionId {
        self.session_of(PeerPrincipal::Trusted, party)
    }

    /// Opens a session with an authenticated identity.
    pub(super) fn session_of(&mut self, proved: PeerPrincipal, party: Party) -> SessionId {
        let session = self.next_session();
        self.leads().open_session(
            session,
            party,
            proved,
            ClusterId::default(),
            ProtocolVersion::NEWEST,
        );
        session
    }

    fn next_session(&mut self) -> SessionId {
        self.sessions += 1;
        SessionId(self.sessions)
    }

    /// Asks the leader and returns the correlation. The answer arrives in `replies`.
    pub(super) fn ask(&mut self, session: SessionId, wanted: &Request) -> u64 {
        self.correlation += 1;
        let bytes = request(self.correlation, Party::NONE, wanted);
        let now = self.now;
        let taken = self.leads().handle_envelope(now, session, &parsed(&bytes));
        taken.unwrap();
        self.settle();
        self.correlation
    }

    /// The immediate answer to a caller with this authenticated identity.
    pub(super) fn answer_to(&mut self, proved: PeerPrincipal, wanted: &Request) -> Answer {
        let session = self.session_of(proved, Party::NONE);
        let asked = self.ask(session, wanted);
        self.answer(asked).expect("an answer").1
    }

    /// The answer to a request, if there is one.
    pub(super) fn answer(&self, correlation: u64) -> Option<(SessionId, Answer)> {
        let mut found = self.replies.iter();
        let (session, _, response) = found.find(|(_, of, _)| *of == correlation)?;
        Some((*session, response.answer.clone()))
    }

    /// The group facts in an answer.
    pub(super) fn told(&self, correlation: u64) -> Option<GroupFacts> {
        let mut found = self.replies.iter();
        let (_, _, response) = found.find(|(_, of, _)| *of == correlation)?;
        response.group.clone()
    }

    /// A server enlists and is ready.
    pub(super) fn join(&mut self, nonce: u8) -> ServerId {
        let session = self.session(Party::NONE);
        let asked = self.ask(session, &enlist(nonce, vec![format!("server-{nonce}")]));
        let Some((_, Answer::EnlistedWithDomains { server, changes: list, .. })) =
            self.answer(asked)
        else {
            panic!("not enlisted");
        };
        let report = Heartbeat { list: list.version, ..Heartbeat::of(server) };
        self.ask(session, &Request::Heartbeat(report.clone()));
        self.until(|lab| lab.leads_ref().core().state().probation().is_empty());
        self.ask(session, &Request::Heartbeat(report));
        server
    }

    /// A server answers the orders that it was given; the rest stays unanswered.
    pub(super) fn obey(&mut self, server: ServerId) {
        let played = self.servers.get_mut(&server).unwrap();
        let connection = played.connection.unwrap();
        let is_order = |bytes: &mut Vec<u8>| parsed(bytes).header.kind == Kind::Order;
        let orders: Vec<Vec<u8>> = played.unanswered.extract_if(.., is_order).collect();
        for bytes in orders {
            self.reply_to(connection, &bytes);
        }
        self.settle();
    }

    /// Answers an order on a connection.
    pub(super) fn reply_to(&mut self, connection: OutboundId, order: &[u8]) {
        let order = parsed(order);
        let given: Order = postcards::decode(order.payload).unwrap();
        let reply = match given.command {
            OrderCommand::TakeTablets(grants) => {
                OrderReply::Taken(grants.iter().map(|_| Some(LogPosition(9))).collect())
            }
            OrderCommand::Checkup(checkup) => OrderReply::Vitals(Vitals {
                list: ListVersion(u64::MAX),
                clock: ClockReading { now: checkup.sent, wall_us: checkup.sent.0, origin_us: 0 },
                ..Vitals::default()
            }),
            _ => OrderReply::Done,
        };
        let mut bytes = Vec::new();
        let header = order.header.reply(Kind::OrderReply);
        envelope::append(&mut bytes, header, &postcards::encode(&reply));
        let now = self.now;
        self.leads().handle_received(now, connection, &parsed(&bytes));
    }

    pub(super) fn end_connection(&mut self, server: ServerId, end: &OutboundEnd) {
        let connection = self.servers[&server].connection.unwrap();
        let now = self.now;
        self.leads().handle_outbound_down(now, connection, end);
        self.settle();
    }

    /// A coordinator's session brings a message of a coordinator.
    pub(super) fn say(
        &mut self,
        session: SessionId,
        message: &paxos::Envelope,
    ) -> Result<(), Refusal> {
        let mut bytes = Vec::new();
        let header = Header::new(Kind::Group, 0, Party::NONE, Party::NONE);
        envelope::append(&mut bytes, header, &postcards::encode(message));
        let now = self.now;
        self.leads().handle_envelope(now, session, &parsed(&bytes))
    }
}

pub(super) fn enlist(nonce: u8, addresses: Vec<String>) -> Request {
    Request::Enlist(Enlist { addresses, ..Enlist::server([nonce; 16], String::new()) })
}

/// The authenticated identity of a process with a certificate.
pub(super) fn certified(role: Role, name: &str) -> PeerPrincipal {
    let name = name.to_owned();
    PeerPrincipal::Certified { role, name }
}
