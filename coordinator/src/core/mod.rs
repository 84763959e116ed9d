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
mod backoff;
mod claims;
mod copies;
mod cuts;
mod damaged;
mod decided;
mod detector;
mod duties;
mod interface;
mod list_history;
mod moves;
mod orders;
mod reconcile;
mod recovery;
mod replies;
mod request_checks;
mod requests;
mod standbys;
mod tablet_batch;
mod upgrade;
mod waiting;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use paxos::{Setup, Stored};
use ramkeep_wire::coordinator::SuspicionCounts;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{
    Ballot, ClientId, ListVersion, MapVersion, Micros, MoveId, PeerId, ReplicationEpoch, SegmentId,
    ServerId,
};

use crate::command::{Command, Principal};
use crate::consensus::{Consensus, Unreadable, peer, time};
use crate::entropy::Entropy;
use crate::limits::{PAUSE_SEEN, STARVED};
use crate::mutants;
use crate::state::State;
use audit::Audit;
use backlog::Backlog;
use backoff::FailedAddresses;
use claims::DirectoryClaim;
use cuts::Cuts;
use damaged::DamageReports;
use detector::{Grace, Liveness};
use duties::{Duties, Duty};
use list_history::ListHistory;
use moves::MoveWork;
use recovery::Recoveries;
use standbys::Standbys;
use upgrade::ShownVersion;
use waiting::{WaitCondition, Waiting};

pub use interface::{Config, CoreOutput, DiskJob, RecoverError, default_settings};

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
    /// A move ends, or is closed.
    Move(MoveId),
    /// The leader begins a move.
    PlannedMove,
}

/// Things proposed on a server's behalf and not decided yet, so that no heartbeat proposes twice.
#[derive(Debug, Default)]
struct PendingReports {
    ready: bool,
    floor: Option<(SegmentId, ReplicationEpoch)>,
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
    /// Whether `watches` has followed the server list yet.
    has_watched: bool,
    grace: Grace,
    cuts: Cuts,
    addresses: FailedAddresses,
    /// No silent server is declared crashed until then, because the cluster is stopping.
    holds_crashes_until: Micros,
    reported: BTreeMap<ServerId, PendingReports>,
    /// When to propose that a crashed server is fenced.
    fences: BTreeMap<ServerId, Micros>,
    /// When each client lease expires.
    leases: BTreeMap<ClientId, Micros>,
    duties: Duties,
    lists: ListHistory,
    moves: MoveWork,
    standbys: Standbys,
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
    partitioning: recovery::Partitioning,
    /// Whether to accept what a power failure cut off without an operator.
    accepts_power_losses: bool,
    /// Whether to turn balancing on in a cluster in which nobody has set it.
    balances_by_default: bool,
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
    /// From when this coordinator may give up the lead because of its links.
    may_step_down_at: Micros,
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
            partitioning: recovery::Partitioning { bytes: None, cores: 1 },
            accepts_power_losses: false,
            balances_by_default: false,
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
            may_step_down_at: now,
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

    fn propose(&mut self, command: &Command, origin: Origin) {
        if let Err(origin) = self.consensus.propose(self.now, command, origin) {
            self.lost(&origin);
        }
    }

    fn wait(&mut self, token: u64, wanted: WaitCondition) {
        if !self.leads() {
            return self.redirect(token);
        }
        self.dirty = true;
        if let Err(why) = self.waiting.add(self.now, token, wanted) {
            self.refuse(token, why);
        }
    }
}
