//! [`Coordinator`], which composes the features of the core: it passes inputs to them, and carries
//! out their effects. Each feature is a sibling of this module, and keeps its fields private.

mod decided;
mod opening;
mod orders;
mod publish;
mod reconcile;
mod replies;
mod requests;

use std::collections::{BTreeSet, VecDeque};

use paxos::{Record, Setup, Slot, Stored};
use ramkeep_wire::checkup::{MemberCheckup, MemberMachine, MemberVitals};
use ramkeep_wire::{Ballot, ListVersion, MapVersion, Micros, PeerId, ProtocolVersion, ServerId};

use super::audit::Audit;
use super::backlog::Backlog;
use super::backoff::FailedAddresses;
use super::checkups::Checkups;
use super::claims::DirectoryClaims;
use super::copies::CopyCounts;
use super::cuts::{Cuts, StepDown};
use super::damaged::DamageReports;
use super::detector::FailureDetector;
use super::effects::Origin;
use super::fences::Fences;
use super::growth::GrowthOrders;
use super::heartbeats::PendingReports;
use super::leases::LeaseTimers;
use super::list_history::ListHistory;
use super::moves::{Handbacks, MoveWork, Planner, TableSizes};
use super::opening::{OldPeers, Opening, check_settled};
use super::publishing::Publisher;
use super::recovery::{Partitioning, Recoveries, SizeRecorder};
use super::replacements::Replacements;
use super::retirement::Retirement;
use super::standbys::Standbys;
use super::tasks::OrderTasks;
use super::upgrade::PeerVersions;
use super::view::{LeaderPolicy, LeaderView};
use super::waiting::{WaitCondition, Waiting};
use super::{Config, CoreOutput, RecoverError};
use crate::command::Command;
use crate::consensus::{Consensus, Unreadable, peer, time};
use crate::entropy::Entropy;
use crate::state::{DivergedServers, State};

/// The state that only a leader has. It is not replicated, and is reset when leadership changes.
#[derive(Debug, Default)]
struct LeaderState {
    /// This leader's ballot, once it is decided and applied.
    ballot: Option<Ballot>,
    /// Set from the election until the raise is proposed, if the cluster version is too low to lead.
    opening: Option<Opening>,
    /// Servers that report a higher ballot.
    overtaken: BTreeSet<ServerId>,
    /// More than half of the servers report a higher ballot: another group leads.
    deposed: bool,
    detector: FailureDetector,
    cuts: Cuts,
    checkups: Checkups,
    retirement: Retirement,
    addresses: FailedAddresses,
    copies: CopyCounts,
    reported: PendingReports,
    fences: Fences,
    leases: LeaseTimers,
    tasks: OrderTasks,
    publisher: Publisher,
    /// Those that this leader has met. They count until the state has them.
    diverged: DivergedServers,
    lists: ListHistory,
    moves: MoveWork,
    handbacks: Handbacks,
    planner: Planner,
    size_recorder: SizeRecorder,
    sizes: TableSizes,
    growth: GrowthOrders,
    standbys: Standbys,
    damaged: DamageReports,
    /// The versions of servers, tables and recoveries at the last reconciliation. `None` forces
    /// another one.
    followed: Option<(ListVersion, MapVersion, u64)>,
    /// When the next timed work is due.
    next_check: Option<Micros>,
}

/// One peer's coordinator.
#[derive(Debug)]
pub struct Coordinator {
    config: Config,
    state: State,
    consensus: Consensus<Origin>,
    entropy: Entropy,
    policy: LeaderPolicy,
    outputs: VecDeque<CoreOutput>,
    now: Micros,
    leader: LeaderState,
    backlog: Backlog,
    /// The last applied slot.
    applied: Slot,
    /// The last applied slot that may have a binding command. A new leader must publish it.
    last_binding: Slot,
    /// Bytes of commands applied since the last image.
    unsaved: usize,
    /// An image is taken when `unsaved` reaches this.
    image_after: usize,
    /// The number of journal syncs.
    syncs: u64,
    /// A decision was unreadable, or the cluster cannot be opened. No more decisions are applied.
    stopped: bool,
    machine: MemberMachine,
    step_down: StepDown,
    recoveries: Recoveries,
    waiting: Waiting,
    replacements: Replacements,
    claims: DirectoryClaims,
    peer_versions: PeerVersions,
    old_peers: OldPeers,
    audit: Audit,
    /// An input may have made work due before the next timer.
    dirty: bool,
}

impl Coordinator {
    /// Restores a coordinator from its stored image and records.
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
            founds: config.founds,
            seed: entropy.draw(),
        };
        planted::hook!(FOUND_UNASKED => let setup = Setup { founds: true, ..setup });
        let last_accepted = stored.records.iter().filter_map(accepted_slot).max();
        let mut core = Self {
            consensus: Consensus::new(now, setup, stored)?,
            entropy,
            policy: LeaderPolicy {
                partitioning: Partitioning { bytes: None, cores: 1 },
                accepts_power_losses: false,
                balances_by_default: false,
                min_replicas: config.settings.replicas,
            },
            config,
            state: State::default(),
            outputs: VecDeque::new(),
            now,
            leader: LeaderState::default(),
            backlog: Backlog::default(),
            applied: Slot(0),
            last_binding: Slot(0),
            unsaved: 0,
            image_after: crate::limits::IMAGE_AFTER,
            syncs: 0,
            stopped: false,
            machine: MemberMachine::default(),
            step_down: StepDown::default(),
            recoveries: Recoveries::default(),
            waiting: Waiting::default(),
            replacements: Replacements::default(),
            claims: DirectoryClaims::default(),
            peer_versions: PeerVersions::default(),
            old_peers: OldPeers::default(),
            audit: Audit::default(),
            dirty: false,
        };
        // This replays the journal, so a decision of a newer build fails the start.
        core.reconcile();
        for output in &core.outputs {
            if let CoreOutput::Stop(Unreadable { slot, why }) = output {
                return Err(RecoverError::Unreadable {
                    what: format!("slot {slot}"),
                    why: why.clone(),
                });
            }
        }
        // Slots that are not known to be decided may settle a rescue. The leader checks the state after them.
        if last_accepted <= Some(core.applied) {
            check_settled(&core.state)?;
        }
        Ok(core)
    }

    /// Takes an image after `bytes` of commands, instead of
    /// [`IMAGE_AFTER`](crate::limits::IMAGE_AFTER).
    #[must_use]
    pub fn with_images_after(mut self, bytes: usize) -> Self {
        self.image_after = bytes;
        self
    }

    /// Sets the size of a partition. Without one, the leader chooses it from the data and the
    /// machines, and assumes that each machine has `cores` cores.
    #[must_use]
    pub fn partitioning_by(mut self, bytes: Option<u64>, cores: usize) -> Self {
        let bytes = bytes.map(|bytes| bytes.max(1));
        self.policy.partitioning = Partitioning { bytes, cores };
        self
    }

    /// Sets whether this coordinator, while it leads, accepts what a power failure cut off.
    #[must_use]
    pub fn accepting_power_losses(mut self, accepts: bool) -> Self {
        self.policy.accepts_power_losses = accepts;
        self
    }

    /// Sets whether this coordinator, while it leads, turns balancing on if it was never set.
    #[must_use]
    pub fn balancing_by_default(mut self, balances: bool) -> Self {
        self.policy.balances_by_default = balances;
        self
    }

    /// Sets the fewest backups of a write, if this coordinator creates the cluster. Otherwise it is k.
    #[must_use]
    pub fn with_min_replicas(mut self, min_replicas: u8) -> Self {
        self.policy.min_replicas = min_replicas;
        self
    }

    #[must_use]
    pub fn peer_id(&self) -> PeerId {
        self.config.peer
    }

    /// The address that the group has for this directory, if it differs from the current address.
    /// Another process may still run there with the original directory (rule `one-process-per-identity`).
    #[must_use]
    pub fn previous_address(&self) -> Option<String> {
        let setup = self.consensus.node().setup();
        let group = self.consensus.node().group()?;
        let member = group.member(setup.me)?;
        let own = member.incarnation == setup.incarnation;
        let elsewhere = own && member.address != setup.address;
        planted::hook!(START_COPIES => return None);
        elsewhere.then(|| member.address.clone())
    }

    /// The replicated state.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    #[must_use]
    pub fn node(&self) -> &paxos::Node {
        self.consensus.node()
    }

    /// The ballot that answers and orders carry: this leader's, or the highest that led.
    #[must_use]
    pub fn ballot(&self) -> Ballot {
        self.leader.ballot.unwrap_or(self.state.ballot())
    }

    /// Whether this coordinator leads, and so answers requests.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.leader.ballot.is_some() && !self.leader.deposed
    }

    /// The next action that the caller must perform.
    pub fn poll_output(&mut self) -> Option<CoreOutput> {
        self.outputs.pop_front()
    }

    /// Reports that all records and images up to `seq` are durable.
    pub fn handle_persisted(&mut self, now: Micros, seq: u64) {
        self.advance_clock(now);
        self.backlog.done(seq);
        self.syncs += 1;
        self.consensus.node_mut().handle_persisted(time(now), seq);
        self.reconcile();
    }

    /// Handles a message from another coordinator.
    pub fn handle_message(&mut self, now: Micros, message: paxos::Envelope) {
        self.advance_clock(now);
        // Paxos tolerates lost messages. Taking them would queue disk writes without a limit.
        if self.backlog.is_full() {
            tracing::debug!("the disk is far behind: a message is lost");
        } else {
            self.consensus.node_mut().handle_message(time(now), message);
        }
        self.reconcile();
    }

    /// Sets what checkups say of this coordinator's machine.
    pub(crate) fn set_machine(&mut self, machine: MemberMachine) {
        self.machine = machine;
    }

    pub(crate) fn machine(&self) -> MemberMachine {
        self.machine
    }

    /// The next checkup for a follower. It may be lost.
    pub(crate) fn poll_member_checkup(&mut self) -> Option<(PeerId, MemberCheckup)> {
        let (follower, retests) = self.leader.checkups.members.poll()?;
        Some((follower, MemberCheckup { ballot: self.ballot(), retests }))
    }

    pub(crate) fn handle_member_vitals(&mut self, now: Micros, from: PeerId, vitals: MemberVitals) {
        self.advance_clock(now);
        if self.leader.ballot == Some(vitals.checkup.ballot) {
            self.dirty |= !vitals.unproven.is_empty();
            self.leader.checkups.member_answered(self.now, from, vitals);
        }
        self.reconcile();
    }

    /// Records the protocol version of the connection on which a message of `peer` arrived.
    pub fn handle_peer_version(&mut self, now: Micros, peer: PeerId, version: ProtocolVersion) {
        let node = self.consensus.node();
        self.peer_versions.record(now, peer, version, |id| {
            self.config.peers.iter().any(|founder| founder.0 == id)
                || node.members().iter().any(|status| status.member.id.0 == id.0)
                || node.learners().iter().any(|learner| learner.id.0 == id.0)
        });
        if version < self.config.newest
            && let Err(why) = self.old_peers.record(now, peer, &self.state)
        {
            self.end_unopened(why);
        }
    }

    /// Invalidates a peer's version after a connection closed. It may return as another build.
    pub fn handle_peer_left(&mut self, peer: PeerId) {
        self.peer_versions.invalidate(peer);
    }

    /// Reports that no process listens at another coordinator's address.
    pub fn handle_peer_gone(&mut self, now: Micros, gone: PeerId) {
        self.advance_clock(now);
        let node = self.consensus.node_mut();
        node.handle_peer_gone(time(now), peer(gone));
        self.reconcile();
    }

    /// Reports that an inbound or outbound connection with a server closed.
    pub fn handle_link_down(&mut self, now: Micros, server: ServerId) {
        self.advance_clock(now);
        if let Some(watch) = self.leader.detector.watch(server) {
            watch.closed(now);
            self.dirty = true;
        }
        self.reconcile();
    }

    /// Runs the timers that are due.
    pub fn handle_tick(&mut self, now: Micros) {
        self.advance_clock(now);
        self.consensus.node_mut().handle_timeout(time(now));
        self.reconcile();
    }

    /// When [`Coordinator::handle_tick`] is due.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        let group = self.consensus.node().next_timeout();
        let look = self.leader.next_check.filter(|_| self.leads());
        let opening = self.leader.opening.as_ref().map(Opening::due);
        group.map(|due| Micros(due.0)).into_iter().chain(look).chain(opening).min()
    }

    /// Advances the time. Time in which this process was paused or had no CPU does not count as
    /// silence of the servers.
    fn advance_clock(&mut self, now: Micros) {
        // Sleeping until the timer is due is no stall. Only the time beyond that counts.
        let promised = self.next_timeout().map_or(now, |due| due.max(self.now));
        let late = now.since(promised);
        self.dirty |= self.leader.detector.discount_stall(now, self.now, late);
        self.now = self.now.max(now);
    }

    fn view(&self) -> LeaderView<'_> {
        let Self { now, policy, ref state, .. } = *self;
        let LeaderState { detector, cuts, checkups, addresses, standbys, sizes, .. } = &self.leader;
        let diverged =
            if state.diverged().is_empty() { &self.leader.diverged } else { state.diverged() };
        let node = self.node();
        LeaderView {
            applied: self.applied,
            now,
            state,
            policy,
            node,
            leader_lease: self.config.timing.lease,
            detector,
            cuts,
            checkups,
            addresses,
            standbys,
            sizes,
            diverged,
        }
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

fn accepted_slot(record: &Record) -> Option<Slot> {
    match record {
        Record::Accepted { slot, .. } => Some(*slot),
        _ => None,
    }
}
