//! The gateway: the core of one coordinator with its connection logic. It tracks callers'
//! requests, calls to servers, and the connections to other coordinators.
//!
//! ```text
//!  sessions' envelopes, what becomes of connections, disk, time
//!      │                                         ▲
//!      ▼                                         │ GatewayOutput: persist, connections, replies
//!  gateway::Gateway ────> core::Coordinator ──> Output ──┘
//! ```
//! Call any `handle_*`, then drain [`Gateway::poll_output`]; call [`Gateway::handle_tick`] at
//! [`Gateway::next_timeout`] at the latest.
//!
//! # Invariants
//! 1. The core's outputs leave in order.
//! 2. A reply that depends on the leader lease is sent only if the lease still runs. The clock is
//!    read after the core made the reply.
//! 3. A coordinator's messages are accepted only on its own connections.
//! 4. Messages from another cluster are refused.
//! 5. There is no output after the end.

mod callers;
mod calls;
mod leaderless;
mod maps;
mod member_paths;
mod moved;
mod peers;
mod server_probes;
mod server_requests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_rpc::PeerPrincipal;
use ramkeep_rpc::outbound::{Calls, OutboundAction, OutboundEnd, OutboundId};
use ramkeep_wire::access::Holder;
use ramkeep_wire::checkup::MemberMachine;
use ramkeep_wire::coordinator::{Answer, Refused, Request, Response};
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::limits::MAX_UNSENT;
use ramkeep_wire::{
    AttemptId, ClusterId, ListVersion, Micros, Party, PeerId, ProtocolVersion, ServerId, postcards,
};

use crate::consensus::Unreadable;
use crate::core::opening::{Unopenable, is_unopened};
use crate::core::{Coordinator, CoreOutput, check_sender};
use callers::Callers;
use calls::ServerRequest;
use maps::EncodedMap;
use member_paths::MemberPaths;
use moved::OldAddressCheck;
use peers::PeerConnections;
use server_probes::ServerProbes;

pub use crate::core::DiskJob;
pub use callers::{MAX_UNANSWERED, SessionId};

/// An action that the caller must perform. Actions are performed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GatewayOutput {
    /// Write this to disk durably, then call [`Gateway::handle_persisted`].
    Persist(DiskJob),
    /// Perform this action on an outbound connection.
    Outbound(OutboundAction),
    /// Send an answer.
    Reply {
        session: SessionId,
        /// A whole envelope.
        bytes: Vec<u8>,
    },
    /// Sets the cluster's id. Refuse connections of other clusters from here on.
    SetCluster(ClusterId),
    /// The cluster's servers with their certificate names, and the blocked holders. Accept no other
    /// process as a server, and no blocked holder at all.
    SetServers(Vec<(ServerId, Option<String>)>, BTreeSet<Holder>),
    /// The process ends.
    End(GatewayEnd),
}

/// Why a coordinator process must exit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GatewayEnd {
    /// Another coordinator has replaced this one.
    #[error("another coordinator took this one's place; its directory is of no more use")]
    Removed,
    /// This process has a copy of a running coordinator's directory.
    #[error(
        "the coordinator whose directory this is runs at {0}: this is a copy of it, and takes part in \
         nothing. Stop that one before this one is started in its place"
    )]
    Copy(String),
    /// The group has decided what this build can't read.
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    /// The cluster is of an earlier release, and cannot be opened as it is.
    #[error(transparent)]
    Unopenable(#[from] Unopenable),
}

/// A coordinator process without its disk, sockets and clock.
#[derive(Debug)]
pub struct Gateway {
    core: Coordinator,
    callers: Callers,
    server_requests: Calls<ServerId, ServerRequest>,
    /// Servers whose queues were too full for an order.
    congested: BTreeSet<ServerId>,
    /// The replays whose orders are in flight.
    polled: BTreeSet<(ServerId, AttemptId)>,
    /// The list version at which connections to crashed servers were last closed.
    pruned_at: ListVersion,
    peers: PeerConnections,
    paths: MemberPaths,
    probes: ServerProbes,
    maps: EncodedMap,
    /// The cluster of the last `SetCluster`.
    cluster: ClusterId,
    /// The list version of the last `SetServers`.
    servers: ListVersion,
    /// Since when no leader is known, and whether the reason was logged.
    leaderless: Option<(Micros, bool)>,
    /// The unexpected addresses of members that were logged already.
    warned_addresses: BTreeMap<paxos::PeerId, String>,
    /// Set while the gateway checks whether this coordinator still runs at its old address.
    moved: Option<OldAddressCheck>,
    /// The group generation that was announced to all sessions.
    announced_generation: Option<u32>,
    /// The reason to end, until it is output.
    last: Option<GatewayEnd>,
    ended: bool,
}

impl Gateway {
    /// The kinds of envelopes for [`Gateway::handle_envelope`].
    pub const KINDS: &[Kind] = &[
        Kind::CoordinatorRequest,
        Kind::Group,
        Kind::MemberCheckup,
        Kind::MemberVitals,
        Kind::Probe,
    ];

    #[must_use]
    pub fn new(core: Coordinator) -> Self {
        let me = core.peer_id();
        let moved = core.previous_address().map(|at| OldAddressCheck::from(me, at));
        Self {
            moved,
            last: None,
            announced_generation: None,
            core,
            callers: Callers::default(),
            server_requests: calls::new_table(),
            congested: BTreeSet::new(),
            polled: BTreeSet::new(),
            pruned_at: ListVersion(0),
            peers: PeerConnections::new(),
            paths: MemberPaths::new(),
            probes: ServerProbes::new(),
            maps: EncodedMap::default(),
            cluster: ClusterId::default(),
            servers: ListVersion(0),
            leaderless: None,
            warned_addresses: BTreeMap::new(),
            ended: false,
        }
    }

    /// The core, for inspection.
    #[must_use]
    pub fn core(&self) -> &Coordinator {
        &self.core
    }

    /// Opens a session after its hello, with the caller's party, authenticated identity, cluster
    /// (the default id if the caller knows none) and newest version.
    pub fn open_session(
        &mut self,
        session: SessionId,
        party: Party,
        proved: PeerPrincipal,
        cluster: ClusterId,
        version: ProtocolVersion,
    ) {
        self.callers.open(session, party, proved, cluster, version);
    }

    /// Closes a session. Its pending answers are dropped.
    pub fn close_session(&mut self, now: Micros, session: SessionId) {
        if !self.paths.close_session(session)
            && let Some(peer) = self.callers.party(session).and_then(Party::as_coordinator)
        {
            self.core.handle_peer_left(peer);
        }
        if let Some(server) = self.callers.close(session) {
            self.core.handle_link_down(now, server);
        }
    }

    /// The number of a session's unanswered requests.
    #[must_use]
    pub fn unanswered(&self, session: SessionId) -> usize {
        self.callers.unanswered(session)
    }

    /// Whether the gateway accepts a session's next envelope while `unsent` bytes of answers are
    /// queued. If not, offer the envelope again after a reply.
    #[must_use]
    pub fn takes(&self, session: SessionId, unsent: usize) -> bool {
        unsent <= MAX_UNSENT && self.unanswered(session) < MAX_UNANSWERED
    }

    /// Handles an envelope from a session.
    ///
    /// # Errors
    /// When the gateway refuses the envelope. The session must then be closed.
    pub fn handle_envelope(
        &mut self,
        now: Micros,
        session: SessionId,
        envelope: &Envelope<'_>,
    ) -> Result<(), Refusal> {
        if self.moved.is_some() {
            return Err(Refusal::Busy);
        }
        self.check_cluster(session)?;
        match (envelope.header.kind, self.callers.party(session).and_then(Party::as_coordinator)) {
            (Kind::CoordinatorRequest, _) => self.request(now, session, envelope)?,
            (Kind::Group, _) => self.handle_peer_message(now, session, envelope)?,
            (Kind::Probe, Some(_)) => self.paths.handle_probe(session, envelope),
            (Kind::MemberCheckup, Some(leader)) => {
                let vitals = self.paths.check(now, leader, read(envelope)?, &self.core);
                self.peers.send_checkup(leader, Kind::MemberVitals, &vitals);
            }
            (Kind::MemberVitals, Some(from)) => {
                self.core.handle_member_vitals(now, from, read(envelope)?);
            }
            _ => {
                return Err(Refusal::Malformed("a coordinator does not serve this message".into()));
            }
        }
        Ok(())
    }

    /// A caller that connected before this coordinator had a cluster may belong to another cluster
    /// (rule `one-process-per-identity`).
    fn check_cluster(&self, session: SessionId) -> Result<(), Refusal> {
        let unknown = ClusterId::default();
        let ours = self.core.state().constants().map_or(unknown, |constants| constants.cluster);
        let theirs = self.callers.cluster(session).unwrap_or(unknown);
        let differ = ours != unknown && theirs != unknown && ours != theirs;
        planted::hook!(KEEP_OLD_SESSIONS => let differ = false);
        if differ {
            return Err(Refusal::Cluster(ours));
        }
        Ok(())
    }

    fn request(
        &mut self,
        now: Micros,
        session: SessionId,
        envelope: &Envelope<'_>,
    ) -> Result<(), Refusal> {
        let request: Request = read(envelope)?;
        let header = &envelope.header;
        let Some(proved) = self.callers.proved(session).cloned() else {
            return Ok(());
        };
        let version = self.callers.version(session);
        if request.since() > version {
            let why = format!("the request is not of version {version}");
            return Err(Refusal::Malformed(why));
        }
        // The end of this session will make the server a suspect, so the sender must be that server.
        if let Some(report) = request.heartbeat()
            && check_sender(self.core.state(), header.from, &proved, &request).is_ok()
        {
            self.callers.set_server(session, report.server);
        }
        if let Some(token) = self.callers.ask(session, header) {
            self.core.handle_request(now, header.from, &proved, version, token, request);
        }
        Ok(())
    }

    /// Handles a Paxos message. Any answer goes out on this coordinator's own connection.
    fn handle_peer_message(
        &mut self,
        now: Micros,
        session: SessionId,
        envelope: &Envelope<'_>,
    ) -> Result<(), Refusal> {
        let message: paxos::Envelope = read(envelope)?;
        let party = self.callers.party(session).unwrap_or(Party::NONE);
        let itself = party == Party::coordinator(PeerId(message.from.0));
        planted::hook!(HEAR_ANY_PEER => let itself = true);
        if !itself {
            let why = format!("only coordinator {} may send this message", message.from);
            return Err(Refusal::Malformed(why));
        }
        let peer = PeerId(message.from.0);
        let version = self.callers.version(session);
        self.core.handle_peer_version(now, peer, version);
        self.core.handle_message(now, message);
        Ok(())
    }

    /// Handles an outbound connection that was established between these parties.
    pub fn handle_outbound_up(&mut self, connection: OutboundId, local: Party, peer: Party) {
        if let Some(moved) = &mut self.moved {
            if moved.is_original(connection, local, peer) {
                self.last = Some(GatewayEnd::Copy(moved.address().to_owned()));
            }
        } else if connection.space == member_paths::ID_SPACE {
            self.paths.tests.handle_up(connection, local, peer);
        } else if let Some((server, is_old)) = self.probes.handle_up(connection, local, peer) {
            self.core.handle_server_probed(server, is_old);
        } else if !self.peers.handle_up(connection, local, peer) {
            self.server_requests.handle_up(connection, local, peer);
        }
    }

    /// Handles an outbound connection that ended or failed to connect.
    pub fn handle_outbound_down(&mut self, now: Micros, connection: OutboundId, end: &OutboundEnd) {
        if *end == OutboundEnd::Refused(Refusal::OldProcess)
            && let Some(peer) = self.peers.peer_of(connection)
        {
            self.core.handle_old_coordinator(peer);
        }
        if let Some(moved) = &mut self.moved {
            match moved.ended(now, connection, end) {
                None => {}
                Some(true) => self.last = Some(GatewayEnd::Copy(moved.address().to_owned())),
                Some(false) => self.finish_old_address_check(now),
            }
        } else if connection.space == member_paths::ID_SPACE {
            self.paths.tests.handle_down(now, connection, end);
        } else if let Some((server, is_old)) = self.probes.handle_down(now, connection, end) {
            self.core.handle_server_probed(server, is_old);
        } else if !self.server_requests_ended(now, connection, end)
            && let Some(gone) = self.peers.handle_down(now, connection, end)
        {
            self.core.handle_peer_gone(now, gone);
        }
    }

    /// Reports that all records and images up to `seq` are durable.
    pub fn handle_persisted(&mut self, now: Micros, seq: u64) {
        self.core.handle_persisted(now, seq);
    }

    /// Sets what checkups say of this coordinator's machine.
    pub fn set_machine(&mut self, machine: MemberMachine) {
        self.core.set_machine(machine);
    }

    /// Runs the timers that are due.
    pub fn handle_tick(&mut self, now: Micros) {
        if let Some(moved) = &self.moved {
            if moved.until().is_some_and(|until| until <= now) {
                self.finish_old_address_check(now);
            }
            return;
        }
        self.core.handle_tick(now);
        self.warn_if_leaderless(now);
        self.warn_of_new_addresses();
        self.expire_server_requests(now);
        self.peers.handle_tick(now);
    }

    /// When [`Gateway::handle_tick`] is due.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        if let Some(moved) = &self.moved {
            return moved.until().filter(|_| !self.ended);
        }
        let due = [
            self.core.next_timeout(),
            self.server_requests.next_timeout(),
            self.peers.next_timeout(),
        ];
        due.into_iter().flatten().min().filter(|_| !self.ended)
    }

    /// Stops all output, after a failure outside the gateway.
    pub fn end(&mut self) {
        self.ended = true;
    }

    /// The next output. The clock is read again for each output of the core, including outputs that
    /// this call itself causes.
    pub fn poll_output(&mut self, clock: impl Fn() -> Micros) -> Option<GatewayOutput> {
        loop {
            let now = clock();
            if self.ended {
                while self.core.poll_output().is_some() {}
                return None;
            }
            if let Some(why) = self.last.take() {
                return Some(self.ends(why));
            }
            if self.moved.is_some() {
                // The check of the old address must connect with this cluster's id.
                let cluster = self.announce_cluster();
                let moved = self.moved.as_mut();
                let asks = || Some(GatewayOutput::Outbound(moved?.poll_output(now)?));
                return cluster.or_else(asks);
            }
            // Before the core's replies: a new server must be known here before it connects with its
            // id.
            if let Some(known) = self.announce_servers() {
                return Some(known);
            }
            // A caller must know the cluster version before any answer that is given under it.
            if let Some(update) = self.announce_version() {
                return Some(update);
            }
            if let Some(output) = self.poll_outbound() {
                return Some(GatewayOutput::Outbound(output));
            }
            if let Some(output) = self.paths.poll_output() {
                return Some(output);
            }
            match self.core.poll_output() {
                Some(output) => {
                    if let Some(output) = self.translate_output(now, output) {
                        return Some(output);
                    }
                }
                None if self.disconnect_crashed(now) => {}
                None => return self.announce_cluster().or_else(|| self.announce_group()),
            }
        }
    }

    /// Names the cluster version to a session that lacks it, if the cluster can run.
    fn announce_version(&mut self) -> Option<GatewayOutput> {
        let state = self.core.state();
        if state.constants().is_none() || is_unopened(state) {
            return None;
        }
        let (session, bytes) =
            self.callers.next_version_update(self.core.ballot(), state.cluster_version())?;
        Some(GatewayOutput::Reply { session, bytes })
    }

    /// Tells idle sessions about new members. Otherwise all coordinators that a caller knows may be
    /// gone when it next asks.
    fn announce_group(&mut self) -> Option<GatewayOutput> {
        let generation = self.core.node().group().map(|group| group.generation);
        if !self.core.leads() || generation == self.announced_generation {
            return None;
        }
        let facts = self.core.group_facts()?;
        let update = self.callers.next_group_update(self.core.ballot(), &facts);
        if update.is_none() {
            self.announced_generation = generation;
        }
        let (session, bytes) = update?;
        Some(GatewayOutput::Reply { session, bytes })
    }

    /// Whether the check of this coordinator's old address is still running.
    #[must_use]
    pub fn is_checking_old_address(&self) -> bool {
        self.moved.is_some() && !self.ended && self.last.is_none()
    }

    /// Starts to take part in the group: no original runs at the old address.
    fn finish_old_address_check(&mut self, now: Micros) {
        if let Some(moved) = self.moved.take() {
            let was = moved.address();
            let node = self.core.node();
            match node.has_moved_to() {
                Some(at) => tracing::info!(was, at, "this coordinator has moved"),
                None => tracing::info!(
                    was,
                    listens = node.setup().address,
                    "this coordinator listens at an address that the group does not use: if it was moved, start it with its new \
                     address in --peers, too"
                ),
            }
        }
        self.core.handle_tick(now);
    }

    fn poll_outbound(&mut self) -> Option<OutboundAction> {
        while let Some((follower, checkup)) = self.core.poll_member_checkup() {
            self.peers.send_checkup(follower, Kind::MemberCheckup, &checkup);
        }
        let output = self.peers.poll_output().or_else(|| self.probes.poll_output());
        output.or_else(|| self.server_requests.outbound().poll_output())
    }

    fn translate_output(&mut self, now: Micros, output: CoreOutput) -> Option<GatewayOutput> {
        match output {
            CoreOutput::Persist(job) => Some(GatewayOutput::Persist(job)),
            CoreOutput::Send { addresses, message } => {
                self.peers.send(now, addresses, &message);
                None
            }
            CoreOutput::Reply { token, until, .. } | CoreOutput::ReplyMap { token, until, .. }
                if !self.is_within_deadline(now, until) =>
            {
                // The lease has ended, so another leader may have changed what the answer says.
                self.reply(token, self.core.not_leader())
            }
            CoreOutput::Reply { token, response, .. } => self.reply(token, response),
            CoreOutput::ReplyMap { token, known, .. } => {
                let map = self.maps.current(&self.core, known);
                self.reply_encoded(token, &map)
            }
            CoreOutput::Order { server, addresses, order } => {
                let payload = postcards::encode(&order);
                let server_request = ServerRequest::Order(Box::new(order.command));
                self.send(now, server, &addresses, &payload, server_request);
                None
            }
            CoreOutput::Ask { server, addresses, token, request } => {
                let payload = postcards::encode(&request);
                self.send(now, server, &addresses, &payload, ServerRequest::Ask(token));
                None
            }
            CoreOutput::Probe { server, addresses } => {
                self.probes.begin(now, server, &addresses);
                None
            }
            CoreOutput::Removed => Some(self.ends(GatewayEnd::Removed)),
            CoreOutput::Stop(why) => Some(self.ends(why.into())),
            CoreOutput::Unopenable(why) => Some(self.ends(why.into())),
        }
    }

    fn ends(&mut self, why: GatewayEnd) -> GatewayOutput {
        self.ended = true;
        GatewayOutput::End(why)
    }

    /// Whether an answer with the deadline `until` may still be sent.
    fn is_within_deadline(&self, now: Micros, until: Option<Micros>) -> bool {
        planted::hook!(STALE_REPLY => return true);
        until.is_none_or(|until| now < until)
    }

    fn reply(&mut self, token: u64, mut response: Response) -> Option<GatewayOutput> {
        if let Answer::Refused(Refused::NotLeader { leader: None, why, .. }) = &mut response.answer
        {
            *why = self.why_no_leader();
        }
        self.reply_encoded(token, &callers::encode(&response))
    }

    fn reply_encoded(&mut self, token: u64, payload: &[u8]) -> Option<GatewayOutput> {
        let facts = self.core.group_facts();
        let (session, bytes) = self.callers.reply(token, payload, facts)?;
        Some(GatewayOutput::Reply { session, bytes })
    }

    /// Announces the cluster's id once, so that other clusters are refused.
    fn announce_cluster(&mut self) -> Option<GatewayOutput> {
        let constants = self.core.state().constants()?;
        let cluster = constants.cluster;
        if std::mem::replace(&mut self.cluster, cluster) == cluster {
            return None;
        }
        tracing::info!(%cluster, settings = ?constants.settings, "cluster");
        Some(GatewayOutput::SetCluster(cluster))
    }

    fn announce_servers(&mut self) -> Option<GatewayOutput> {
        let state = self.core.state();
        let version = state.list_version();
        if std::mem::replace(&mut self.servers, version) == version {
            return None;
        }
        let servers = state.servers().iter();
        let named = servers.map(|(id, server)| (id, server.name.clone()));
        let blocked = state.access().blocked().clone();
        Some(GatewayOutput::SetServers(named.collect(), blocked))
    }
}

fn read<T: serde::de::DeserializeOwned>(envelope: &Envelope<'_>) -> Result<T, Refusal> {
    postcards::decode(envelope.payload)
        .map_err(|malformed| Refusal::Malformed(malformed.to_string()))
}
