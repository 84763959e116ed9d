//! The coordinator of one peer: requests, messages, replies and time in; things to persist,
//! answers, messages and orders out.
//!
//! Call any `handle_*`, then drain [`Coordinator::poll_output`]; call [`Coordinator::handle_tick`]
//! at [`Coordinator::next_timeout`] at the latest.
//!
//! # Invariants
//! 1. An answer that depends on a command is given only after the command was decided and applied;
//!    any other answer counts only while the leader's lease runs.
//! 2. Orders are derived from the replicated state, so a new or restarted leader continues
//!    unfinished work. Orders carry the ballot, and are repeated until they are confirmed.
//! 3. Requests get `NotLeader` until this leader's ballot is decided and applied, and after most
//!    servers report a higher ballot.
//! 4. A new leader starts all timers afresh (SAFETY 8).

mod audit;
mod backlog;
mod claims;
mod damaged;
mod decided;
mod detector;
mod duties;
mod reconcile;
mod recovery;
mod requests;
mod tablet_batch;
mod upgrade;
mod waiting;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use paxos::limits::Timing;
use paxos::{Record, RestoreError, Setup, Snapshot, Stored};
use ramkeep_wire::backup::BackupRequest;
use ramkeep_wire::coordinator::{
    Answer, Enlist, GroupFacts, Refused, Response, Settings, SuspicionCounts,
};
use ramkeep_wire::limits::MAX_COORDINATORS;
use ramkeep_wire::order::{Order, OrderCommand, OrderReply, TabletGrant};
use ramkeep_wire::{
    Ballot, ClientId, ListVersion, MapVersion, Micros, PeerId, ProtocolVersion, ReplicationEpoch,
    SegmentId, ServerId,
};

use crate::command::{Command, Principal};
use crate::consensus::{Consensus, UPGRADE_ADVICE, Unreadable, peer, time};
use crate::entropy::Entropy;
use crate::limits::{PAUSE_SEEN, STARVED};
use crate::mutants;
use crate::state::State;
use audit::Audit;
use backlog::Backlog;
use damaged::DamageReports;
use detector::{Grace, Liveness};
use duties::{Duties, Duty};
use recovery::Recoveries;
use upgrade::ShownVersion;
use waiting::{Waiting, Wanted};

/// What a coordinator is started with.
#[derive(Clone, Debug)]
pub struct Config {
    /// Which peer this is.
    pub peer: PeerId,
    /// The random id of this peer's directory.
    pub incarnation: [u8; 16],
    /// Where clients, servers and the other coordinators reach it.
    pub address: String,
    /// The founders of the group, including this peer. For a joining peer: the current members.
    pub peers: Vec<(PeerId, String)>,
    /// Constants of the cluster, in case this start makes it.
    pub settings: Settings,
    /// The timeouts of the Paxos group.
    pub timing: Timing,
    /// Whether this start may make a cluster: if its disk is empty, and so are those of all its
    /// peers.
    pub founds: bool,
    /// The newest version that it speaks. Only tests play an earlier release.
    pub newest: ProtocolVersion,
    /// 32 random bytes, fresh for this start.
    pub entropy: [u8; 32],
}

/// The settings of a cluster, unless others are asked for.
#[must_use]
pub fn default_settings() -> Settings {
    Settings {
        replicas: 2,
        lease_us: 200_000,
        backup_wait_us: 2_000_000,
        heartbeat_us: 100_000,
        suspect_us: 500_000,
        segment_size: u32::try_from(ramkeep_wire::limits::SEGMENT_SIZE)
            .expect("a segment's size fits u32"),
    }
}

/// A durable write. Jobs must be done in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskJob {
    /// The job's sequence number, which grows.
    pub seq: u64,
    /// Takes the place of the last snapshot and of all records.
    pub snapshot: Option<Snapshot>,
    /// Appended to the journal. With a snapshot, they start a new journal.
    pub records: Vec<Record>,
}

/// What must happen outside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CoreOutput {
    /// Write this to disk durably and in order, then call [`Coordinator::handle_persisted`].
    Persist(DiskJob),
    /// Send a message to another coordinator. May be lost.
    Send {
        /// The receiver's possible addresses, the likeliest first. Empty if none is known.
        addresses: Vec<String>,
        /// The message, which names its receiver.
        message: paxos::Envelope,
    },
    /// Answer the request that came with `token`, if the caller is still connected.
    Reply {
        /// As given to [`Coordinator::handle_request`].
        token: u64,
        /// The answer.
        response: Response,
        /// The answer's deadline. Read the clock before sending; after the deadline, send
        /// [`Coordinator::not_leader`] instead. `None`: no deadline.
        until: Option<Micros>,
    },
    /// Like `Reply`, with the current [`Coordinator::map_response`]. The map is large and often
    /// requested, so encode it once for each [`Coordinator::map_stamp`].
    ReplyMap {
        /// As given to [`Coordinator::handle_request`].
        token: u64,
        /// The version that the asker has.
        known: MapVersion,
        /// As above.
        until: Option<Micros>,
    },
    /// Send an order, which may be lost. Pass its reply to [`Coordinator::handle_order_reply`]. If
    /// the queue is full, call [`Coordinator::handle_no_room`].
    Order {
        /// The receiver.
        server: ServerId,
        /// Where it listens.
        addresses: Vec<String>,
        /// The order.
        order: Order,
    },
    /// Send a request to a backup. Pass the answer, or its loss, to
    /// [`Coordinator::handle_backup_answer`].
    Ask {
        /// The backup.
        server: ServerId,
        /// Where it listens.
        addresses: Vec<String>,
        /// Names the question.
        token: u64,
        /// The request.
        request: BackupRequest,
    },
    /// Another coordinator took this one's place: the process ends.
    Removed,
    /// This build can't read a decision: the process ends.
    Stop(Unreadable),
}

/// Why a coordinator can't be restored from its journal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// The snapshot or a record can't be read although its checksum fits: a newer build wrote it.
    #[error("a newer version of ramkeep wrote {what} ({why}). {UPGRADE_ADVICE}")]
    Unreadable {
        /// The unreadable part.
        what: String,
        /// What is wrong.
        why: String,
    },
    /// The stored records are inconsistent.
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

/// Where a proposed command came from: what to do with its outcome.
#[derive(Clone, Debug)]
enum Origin {
    /// The coordinator itself.
    Own,
    /// A request to be answered.
    Request(u64),
    /// A request for a table.
    Create(u64, String, Principal),
    /// A server was found crashed.
    Crash(ServerId),
    /// A server became ready, or its floor rose.
    Report(ServerId),
    /// A recovery of this master goes on.
    Recovery(ServerId),
    /// A server has taken or dropped these pieces.
    Confirmed(ServerId, Duty, BTreeSet<TabletGrant>),
    /// A crashed server is fenced.
    Fence(ServerId),
    /// A client's lease has run out.
    Expire(ClientId),
}

/// Things proposed on a server's behalf and not decided yet, so that no heartbeat proposes twice.
#[derive(Debug, Default)]
struct PendingReports {
    ready: bool,
    floor: Option<(SegmentId, ReplicationEpoch)>,
}

/// An enlisting server's claim to the directory of a living server.
#[derive(Debug)]
struct DirectoryClaim {
    token: u64,
    request: Enlist,
    /// The newest version that the claimant speaks.
    version: ProtocolVersion,
    original: ServerId,
    /// The original's addresses that the claimant does not use.
    elsewhere: Vec<String>,
    since: Micros,
    next: Micros,
}

/// A pending request to replace a coordinator.
#[derive(Clone, Copy, Debug)]
struct Replacing {
    token: u64,
    lost: PeerId,
    by: PeerId,
}

/// The state that only a leader has. It is not replicated, and is reset when leadership changes.
#[derive(Debug, Default)]
struct LeaderState {
    /// This leader's ballot, once it is decided and applied.
    ballot: Option<Ballot>,
    /// Servers that report a higher ballot.
    overtaken: BTreeSet<ServerId>,
    /// More than half of the servers report a higher ballot: another group leads.
    deposed: bool,
    watches: BTreeMap<ServerId, Liveness>,
    grace: Grace,
    reported: BTreeMap<ServerId, PendingReports>,
    /// When to propose that a crashed server is fenced.
    fences: BTreeMap<ServerId, Micros>,
    /// When each client lease expires.
    leases: BTreeMap<ClientId, Micros>,
    duties: Duties,
    damaged: DamageReports,
    /// The versions of servers, tables and recoveries at the last reconciliation. `None` forces
    /// another one.
    followed: Option<(ListVersion, MapVersion, u64)>,
    /// When the next timed work is due.
    next_look: Option<Micros>,
}

/// One peer's coordinator.
#[derive(Debug)]
pub struct Coordinator {
    config: Config,
    state: State,
    consensus: Consensus<Origin>,
    entropy: Entropy,
    /// Bytes of a crashed master's log for one recovery master.
    partition_bytes: u64,
    outputs: VecDeque<CoreOutput>,
    now: Micros,
    leader: LeaderState,
    backlog: Backlog,
    /// Members that have this slot know who the members are.
    regrouped: u64,
    /// Bytes of commands applied since the last snapshot.
    unsaved: usize,
    /// A snapshot is taken when `unsaved` reaches this.
    snapshot_after: usize,
    /// Syncs of the journal.
    syncs: u64,
    /// A decision was unreadable, so no more are applied.
    stopped: bool,
    leases_checked: Micros,
    recoveries: Recoveries,
    waiting: Waiting,
    replacing: Vec<Replacing>,
    claims: Vec<DirectoryClaim>,
    shown: BTreeMap<PeerId, ShownVersion>,
    audit: Audit,
    /// An input may have made work due before the next timer.
    dirty: bool,
}

impl Coordinator {
    /// Restores a coordinator from its stored snapshot and records.
    ///
    /// # Errors
    /// When the stored data is inconsistent or unreadable.
    pub fn new(now: Micros, config: Config, stored: Stored) -> Result<Self, RecoverError> {
        let mut entropy = Entropy::new(config.entropy);
        let peers = config.peers.iter();
        let setup = Setup {
            me: peer(config.peer),
            incarnation: paxos::Incarnation(config.incarnation),
            address: config.address.clone(),
            peers: peers.map(|(id, at)| (peer(*id), at.clone())).collect(),
            timing: config.timing,
            founds: config.founds || mutants::FOUND_UNASKED.is_planted(),
            seed: entropy.draw(),
        };
        let mut core = Self {
            consensus: Consensus::new(now, setup, stored)?,
            entropy,
            partition_bytes: crate::limits::PARTITION_BYTES,
            config,
            state: State::default(),
            outputs: VecDeque::new(),
            now,
            leader: LeaderState::default(),
            backlog: Backlog::default(),
            regrouped: 0,
            unsaved: 0,
            snapshot_after: crate::limits::SNAPSHOT_AFTER,
            syncs: 0,
            stopped: false,
            leases_checked: now,
            recoveries: Recoveries::default(),
            waiting: Waiting::default(),
            replacing: Vec::new(),
            claims: Vec::new(),
            shown: BTreeMap::new(),
            audit: Audit::default(),
            dirty: false,
        };
        core.reconcile();
        for output in &core.outputs {
            if let CoreOutput::Stop(Unreadable { slot, why }) = output {
                return Err(RecoverError::Unreadable {
                    what: format!("slot {slot}"),
                    why: why.clone(),
                });
            }
        }
        Ok(core)
    }

    /// Which coordinator this is.
    #[must_use]
    pub fn peer_id(&self) -> PeerId {
        self.config.peer
    }

    /// The address that the group has for this directory, if it differs from the current address.
    /// Another process may still run there with the original directory (SAFETY 30).
    #[must_use]
    pub fn was_elsewhere(&self) -> Option<String> {
        let setup = self.consensus.node().setup();
        let group = self.consensus.node().group()?;
        let member = group.member(setup.me)?;
        let own = member.incarnation == setup.incarnation;
        let elsewhere = own && member.address != setup.address;
        let asks = elsewhere && !mutants::START_COPIES.is_planted();
        asks.then(|| member.address.clone())
    }

    /// The replicated state.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The peer of the group.
    #[must_use]
    pub fn node(&self) -> &paxos::Node {
        self.consensus.node()
    }

    /// The ballot that answers and orders carry: this leader's, or the highest that led.
    #[must_use]
    pub fn ballot(&self) -> Ballot {
        self.leader.ballot.unwrap_or(self.state.ballot())
    }

    /// Whether requests are answered.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.leader.ballot.is_some() && !self.leader.deposed
    }

    /// How often this leader has suspected a living server.
    #[must_use]
    pub fn suspected(&self, server: ServerId) -> SuspicionCounts {
        let watch = self.leader.watches.get(&server);
        watch.map(|watch| watch.counts).unwrap_or_default()
    }

    /// The next thing that must happen outside.
    pub fn poll_output(&mut self) -> Option<CoreOutput> {
        self.outputs.pop_front()
    }

    /// All records and snapshots up to `seq` are on the disk for good.
    pub fn handle_persisted(&mut self, now: Micros, seq: u64) {
        self.wake(now);
        self.backlog.done(seq);
        self.syncs += 1;
        self.consensus.node_mut().handle_persisted(time(now), seq);
        self.reconcile();
    }

    /// Another coordinator's message came in.
    pub fn handle_message(&mut self, now: Micros, message: paxos::Envelope) {
        self.wake(now);
        if self.backlog.is_full() {
            tracing::debug!("the disk is far behind: a message is lost");
        } else {
            self.consensus.node_mut().handle_message(time(now), message);
        }
        self.reconcile();
    }

    /// No process listens where another coordinator was.
    pub fn handle_peer_gone(&mut self, now: Micros, gone: PeerId) {
        self.wake(now);
        let node = self.consensus.node_mut();
        node.handle_peer_gone(time(now), peer(gone));
        self.reconcile();
    }

    /// A server answered an order.
    pub fn handle_order_reply(
        &mut self,
        now: Micros,
        server: ServerId,
        command: &OrderCommand,
        reply: OrderReply,
    ) {
        self.wake(now);
        if self.hear(server).is_some() {
            if *command == OrderCommand::Probe {
                self.claim_is_refused(server);
            }
            self.order_answered(server, command, reply);
        }
        self.reconcile();
    }

    /// The queue to a server is full. The order is given again when there is room.
    pub fn handle_no_room(&mut self, now: Micros, server: ServerId, command: &OrderCommand) {
        self.wake(now);
        if let Some(duty) = Duty::of(command) {
            self.leader.duties.no_room(server, duty);
        }
        self.reconcile();
    }

    /// There is room for orders to a server again.
    pub fn handle_room(&mut self, now: Micros, server: ServerId) {
        self.wake(now);
        self.dirty |= self.leader.duties.room(now, server);
        self.reconcile();
    }

    /// An order did not reach a server: `refused` when no process listens at its address, else it
    /// was lost or not answered in time.
    pub fn handle_probe_failed(&mut self, now: Micros, server: ServerId, refused: bool) {
        self.wake(now);
        if let Some(watch) = self.leader.watches.get_mut(&server)
            && refused
        {
            watch.refused(now);
            self.dirty = true;
            self.claim_is_free(server);
        }
        self.reconcile();
    }

    /// A connection with a server closed, from whichever side it had been opened.
    pub fn handle_link_down(&mut self, now: Micros, server: ServerId) {
        self.wake(now);
        if let Some(watch) = self.leader.watches.get_mut(&server) {
            watch.closed(now);
            self.dirty = true;
        }
        self.reconcile();
    }

    /// Time has passed.
    pub fn handle_tick(&mut self, now: Micros) {
        self.wake(now);
        self.consensus.node_mut().handle_timeout(time(now));
        self.reconcile();
    }

    /// When [`Coordinator::handle_tick`] is due.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        let group = self.consensus.node().next_timeout();
        let look = self.leader.next_look.filter(|_| self.leads());
        group.map(|due| Micros(due.0)).into_iter().chain(look).min()
    }

    /// Advances the time. Time in which this process was paused or had no CPU does not count as
    /// silence of the servers.
    fn wake(&mut self, now: Micros) {
        let promised = self.next_timeout().map_or(now, |due| due.max(self.now));
        let late = now.since(promised);
        self.leader.grace.stalled(now, late);
        if now.since(self.now) >= PAUSE_SEEN {
            for watch in self.leader.watches.values_mut() {
                watch.hear(now);
            }
            self.dirty = true;
        } else if late >= STARVED {
            let watches = self.leader.watches.values_mut();
            watches.for_each(|watch| watch.starved(late));
        }
        self.now = self.now.max(now);
    }

    /// Answers from the state. The answer is valid while the leader lease runs.
    fn reply(&mut self, token: u64, answer: Answer) {
        self.respond(token, Response::new(self.ballot(), answer), self.leased());
    }

    /// Answers with the tablet map. The answer is valid while the leader lease runs.
    fn reply_map(&mut self, token: u64, known: MapVersion) {
        let until = self.leased();
        self.outputs.push_back(CoreOutput::ReplyMap {
            token,
            known,
            until,
        });
    }

    /// The deadline of an answer from the state.
    fn leased(&self) -> Option<Micros> {
        let until = Some(self.consensus.lease_until());
        until.filter(|_| !mutants::ANSWER_WITHOUT_LEASE.is_planted())
    }

    /// The answer with the page of the tablet map that follows version `known`.
    #[must_use]
    pub fn map_response(&self, known: MapVersion) -> Response {
        let map = self.state.tablet_map(known);
        Response::new(self.ballot(), Answer::Map(Some(map)))
    }

    /// Changes whenever [`Coordinator::map_response`] changes.
    #[must_use]
    pub fn map_stamp(&self) -> (Ballot, ListVersion, MapVersion) {
        let state = &self.state;
        (self.ballot(), state.list_version(), state.map_version())
    }

    /// Answers with the result of a decided command, which needs no lease.
    fn reply_decided(&mut self, token: u64, answer: Answer) {
        self.respond(token, Response::new(self.ballot(), answer), None);
    }

    fn respond(&mut self, token: u64, response: Response, until: Option<Micros>) {
        self.audit.end(token, &response.answer);
        self.outputs.push_back(CoreOutput::Reply {
            token,
            response,
            until,
        });
    }

    fn refuse(&mut self, token: u64, why: Refused) {
        self.reply(token, Answer::Refused(why));
    }

    /// The address of a coordinator, as told to callers.
    fn address_of(&self, id: paxos::PeerId) -> Option<String> {
        if id == peer(self.config.peer) {
            return Some(self.config.address.clone());
        }
        let addresses = self.consensus.node().addresses_of(id);
        addresses.first().map(|address| (*address).to_owned())
    }

    /// The `NotLeader` answer, with the addresses to try instead.
    #[must_use]
    pub fn not_leader(&self) -> Response {
        let node = self.consensus.node();
        let members = node.group().into_iter().flat_map(|group| &group.members);
        let leader = node.leader().filter(|id| *id != peer(self.config.peer));
        let leader = leader.and_then(|id| self.address_of(id));
        let coordinators = members.filter_map(|member| self.address_of(member.id));
        let mut coordinators: Vec<String> = coordinators.collect();
        if coordinators.is_empty() {
            coordinators = self.config.peers.iter().map(|(_, at)| at.clone()).collect();
        }
        let refused = Refused::NotLeader {
            leader,
            coordinators,
            why: None,
        };
        Response::new(self.ballot(), Answer::Refused(refused))
    }

    /// The addresses of all coordinators. `None` unless this peer leads.
    #[must_use]
    pub fn group_facts(&self) -> Option<GroupFacts> {
        let node = self.consensus.node();
        let group = node.group().filter(|_| self.leads())?;
        let own = self.config.address.as_str();
        let mut coordinators: Vec<String> = Vec::new();
        for member in &group.members {
            let addresses = match member.id == peer(self.config.peer) {
                true => vec![own],
                false => node.addresses_of(member.id),
            };
            for address in addresses {
                if !coordinators.iter().any(|known| known == address) {
                    coordinators.push(address.to_owned());
                }
            }
        }
        coordinators.truncate(MAX_COORDINATORS);
        Some(GroupFacts {
            generation: group.generation,
            coordinators,
        })
    }

    /// Tells the caller to ask the leader.
    fn redirect(&mut self, token: u64) {
        let response = self.not_leader();
        self.respond(token, response, None);
    }

    fn propose(&mut self, command: &Command, origin: Origin) {
        if let Err(origin) = self.consensus.propose(self.now, command, origin) {
            self.lost(&origin);
        }
    }

    fn wait(&mut self, token: u64, wanted: Wanted) {
        if !self.leads() {
            return self.redirect(token);
        }
        self.dirty = true;
        if let Err(why) = self.waiting.add(self.now, token, wanted) {
            self.refuse(token, why);
        }
    }

    /// A server reports a higher ballot. A server may lie, so only a majority deposes this leader.
    fn overtaken_at(&mut self, server: ServerId, seen: Ballot) {
        let ours = self.ballot();
        if self.leader.overtaken.insert(server) {
            tracing::warn!(%server, %seen, %ours, "a server says that it has seen a higher ballot");
        }
        let servers = self.state.servers().iter();
        let living = servers.filter(|(_, server)| !server.is_crashed());
        let (say, others): (Vec<_>, Vec<_>) =
            living.partition(|(id, _)| self.leader.overtaken.contains(id));
        if say.len() > others.len() {
            tracing::error!(%ours, "most servers report a higher ballot: giving up the lead");
            self.leader.deposed = true;
            self.redirect_all();
        }
    }

    fn order_answered(&mut self, server: ServerId, command: &OrderCommand, reply: OrderReply) {
        match (command, reply) {
            (_, OrderReply::StaleBallot(seen)) if seen > self.ballot() => {
                self.overtaken_at(server, seen);
            }
            (OrderCommand::TakeTablets(grants), OrderReply::Taken(positions))
                if grants.len() == positions.len() =>
            {
                let taken = grants.iter().copied().zip(positions);
                self.tablets_taken(server, Duty::Take, taken);
            }
            (OrderCommand::TakeRecovered(recovered), OrderReply::Taken(positions))
                if recovered.len() == positions.len() =>
            {
                let taken = recovered.iter().map(|one| one.range).zip(positions);
                self.tablets_taken(server, Duty::TakeRecovered, taken);
            }
            (OrderCommand::DropTables(tables), OrderReply::Done) => {
                self.tables_dropped(server, tables);
            }
            (OrderCommand::UpdateServers(list), OrderReply::Done) => {
                self.list_confirmed(server, list.version);
            }
            (OrderCommand::Probe, _) | (_, OrderReply::StaleBallot(_)) => {}
            (OrderCommand::Recover(recovery), reply) => {
                self.recover_answered(server, recovery, reply);
            }
            (_, OrderReply::NotReady) => {}
            (command, reply) => {
                tracing::warn!(%server, ?command, ?reply, "reply does not fit its order");
            }
        }
    }
}
