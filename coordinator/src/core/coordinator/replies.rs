//! Answers to requests: from the state under the lease, from a decision, or as a redirect.

use ramkeep_wire::checkup::CheckupReport;
use ramkeep_wire::coordinator::{
    Answer, ClusterStatus, CoordinatorReport, FailureReport, GroupCounters, GroupFacts, Headroom,
    ListChanges, PowerLoss, RecoveryReport, Refused, Response, ServerReport, ServerState, Shortage,
    SuspicionCounts,
};
use ramkeep_wire::copies::Redundancy;
use ramkeep_wire::limits::{MAX_COORDINATORS, MAX_PAYLOAD};
use ramkeep_wire::moves::MovesReport;
use ramkeep_wire::{Ballot, ClientId, ListVersion, MapVersion, Micros, PeerId, Secrets, ServerId};

use super::Coordinator;
use crate::consensus::peer;
use crate::core::publishing::Publication;
use crate::core::{CoreOutput, recovery};
use crate::limits::{CLIENT_LEASE, LEARNER_TTL};

impl Coordinator {
    /// Answers from the state. The answer is valid while the leader lease runs.
    pub(super) fn reply(&mut self, token: u64, answer: Answer) {
        self.respond(token, Response::new(self.ballot(), answer), self.leased());
    }

    /// Answers with the tablet map. The answer is valid while the leader lease runs.
    pub(super) fn reply_map(&mut self, token: u64, known: MapVersion) {
        let until = self.leased();
        self.outputs.push_back(CoreOutput::ReplyMap { token, known, until });
    }

    /// The deadline of an answer from the state.
    fn leased(&self) -> Option<Micros> {
        planted::hook!(ANSWER_WITHOUT_LEASE => return None);
        Some(self.consensus.lease_until())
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
    pub(super) fn reply_decided(&mut self, token: u64, answer: Answer) {
        self.respond(token, Response::new(self.ballot(), answer), None);
    }

    fn respond(&mut self, token: u64, response: Response, until: Option<Micros>) {
        self.audit.end(token, &response.answer);
        self.outputs.push_back(CoreOutput::Reply { token, response, until });
    }

    pub(super) fn refuse(&mut self, token: u64, why: Refused) {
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
        // This peer may lead in Paxos and still be unable to answer. It must not redirect to itself.
        let leader = node.leader().filter(|id| *id != peer(self.config.peer));
        let leader = leader.and_then(|id| self.address_of(id));
        let coordinators = members.filter_map(|member| self.address_of(member.id));
        let mut coordinators: Vec<String> = coordinators.collect();
        if coordinators.is_empty() {
            coordinators = self.config.peers.iter().map(|(_, at)| at.clone()).collect();
        }
        let refused = Refused::NotLeader { leader, coordinators, why: None };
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
            let addresses = if member.id == peer(self.config.peer) {
                vec![own]
            } else {
                node.addresses_of(member.id)
            };
            for address in addresses {
                if !coordinators.iter().any(|known| known == address) {
                    coordinators.push(address.to_owned());
                }
            }
        }
        coordinators.truncate(MAX_COORDINATORS);
        Some(GroupFacts { generation: group.generation, coordinators })
    }

    /// Tells the caller to ask the leader.
    pub(super) fn redirect(&mut self, token: u64) {
        let response = self.not_leader();
        self.respond(token, response, None);
    }

    /// The changes to the server list since `known`.
    pub(super) fn list_changes(&mut self, known: ListVersion) -> ListChanges {
        let mut changes = self.leader.lists.changes(&self.state, known);
        // Masters would take a joining server that an operator drains for one on probation.
        let is_up = |id| self.state.live_server(id).is_ok_and(|it| it.state == ServerState::Up);
        changes.draining.retain(|id| is_up(*id));
        changes.draining.extend(self.state.probation());
        changes.draining.sort_unstable();
        changes.draining.dedup();
        changes
    }

    pub(super) fn answer_enlisted(&mut self, token: u64, server: ServerId) {
        let (Some(found), Some(constants)) =
            (self.state.servers().by_id(server), self.state.constants())
        else {
            return self.refuse(token, Refused::Crashed);
        };
        let cluster = constants.cluster;
        let key = found.key;
        let settings = constants.settings.clone();
        // Only masters hash keys and verify leases.
        let secrets = if found.roles.master { constants.secrets } else { Secrets::default() };
        let changes = self.list_changes(ListVersion(0));
        let answer =
            Answer::EnlistedWithDomains { server, cluster, key, secrets, settings, changes };
        self.publish(Publication::Enlisted { token, server, answer: Box::new(answer) });
    }

    pub(super) fn answer_lease(&mut self, token: u64, client: ClientId) {
        let Some(constants) = self.state.constants() else {
            return self.redirect(token);
        };
        let holder = self.state.clients().holder(client);
        let lease = constants.secrets.leases.lease_of(client, holder);
        self.leader.leases.expire_at(client, self.now + CLIENT_LEASE);
        self.dirty = true;
        let lease_us = u64::try_from(CLIENT_LEASE.as_micros()).unwrap_or(u64::MAX);
        self.reply_decided(token, Answer::ClientLease { lease, lease_us });
    }

    /// This coordinator's Paxos and journal counters.
    #[must_use]
    pub fn counters(&self) -> GroupCounters {
        let stats = self.consensus.node().stats();
        GroupCounters {
            slots: stats.slots_proposed,
            commands: stats.commands_decided,
            accepts_sent: stats.accepts_sent,
            accepts_resent: stats.accepts_resent,
            accepts_taken: stats.accepts_answered,
            writes: stats.persists,
            syncs: self.syncs,
            heartbeats: stats.heartbeats,
            elections: stats.elections,
        }
    }

    /// The members of the group, then the learners.
    pub(super) fn coordinators(&self) -> Vec<CoordinatorReport> {
        let node = self.consensus.node();
        let micros = |silent: std::time::Duration| u64::try_from(silent.as_micros()).ok();
        let members = node.members().into_iter().map(|member| CoordinatorReport {
            peer: PeerId(member.member.id.0),
            address: self.address_of(member.member.id).unwrap_or_default(),
            member: true,
            decided: member.decided.map(|slot| slot.0),
            silent_us: member.silent.and_then(micros),
        });
        let learners = node.learners().into_iter().filter(|learner| learner.silent < LEARNER_TTL);
        let learners = learners.map(|learner| CoordinatorReport {
            peer: PeerId(learner.id.0),
            address: learner.address,
            member: false,
            decided: Some(learner.decided.0),
            silent_us: micros(learner.silent),
        });
        members.chain(learners).collect()
    }

    pub(super) fn answer_status(&mut self, token: u64) {
        match self.status() {
            Some(status) => self.reply(token, Answer::Status(Box::new(status))),
            None => self.redirect(token),
        }
    }

    pub(super) fn answer_copies(&mut self, token: u64) {
        self.reply(token, Answer::Copies(self.leader.copies.report(&self.state)));
    }

    /// How many backups writes reach.
    #[must_use]
    pub fn redundancy(&self) -> Redundancy {
        self.leader.copies.redundancy(&self.state)
    }

    /// The cluster's status, once there is a cluster.
    #[must_use]
    pub fn status(&self) -> Option<ClusterStatus> {
        let constants = self.state.constants()?;
        let entries = self.state.servers().entries();
        let servers = entries.map(|entry| ServerReport {
            heartbeat: self.leader.detector.heartbeat(entry.server).cloned(),
            suspected: self.suspected(entry.server),
            entry,
        });
        let mut status = ClusterStatus {
            cluster: constants.cluster,
            settings: constants.settings.clone(),
            leader: self.config.peer,
            decided: self.consensus.node().decided().0,
            coordinators: self.coordinators(),
            servers: servers.collect(),
            tables: self.state.tables().count(),
            tablets: self.state.tables().counts().collect(),
            recoveries: self.recovery_reports(),
            losses: self.state.losses().iter().collect(),
            recovered: self.recoveries.finished(self.now, &self.state),
            damaged: self.leader.damaged.report(),
            shortages: self.shortages(),
        };
        if let Some(waiting) = self.describe_waiting_drops() {
            let stuck = status.recoveries.iter_mut().filter(|report| report.stuck);
            stuck.for_each(|report| report.phase += &waiting);
        }
        // The server list fits by its limit; in a cluster that uses it up, reports are left out.
        if ramkeep_wire::postcards::encode(&status).len() + 1_024 > MAX_PAYLOAD {
            status.servers.iter_mut().for_each(|s| s.heartbeat = None);
            status.recoveries.iter_mut().for_each(|r| r.missing = None);
            status.losses.clear();
        }
        Some(status)
    }

    /// The addition to the phase of a stuck recovery, if a drop may wait for that recovery.
    fn describe_waiting_drops(&self) -> Option<String> {
        let first = &self.state.closing_tables().next()?.table.name;
        let others = match self.state.closing_tables().count() - 1 {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        Some(format!(
            "; the drop or replacement of table {first:?}{others} has begun, and goes on when its transactions end, \
             which may need this recovery, or after `ramkeep table drop --accept-torn-transactions`"
        ))
    }

    pub(super) fn answer_moves(&mut self, token: u64) {
        // Otherwise the masters could be called even by a map that a recovery has just changed.
        self.leader.sizes.refresh(&self.state);
        self.reply(token, Answer::Moves(self.moves_report()));
    }

    /// The moves, and whether the masters are even, as far as this leader has checked.
    #[must_use]
    pub fn moves_report(&self) -> MovesReport {
        let moves = self.leader.moves.reports(&self.state);
        let drain_obstacle = self.leader.copies.drain_obstacle(&self.state);
        self.leader.planner.report(&self.view(), moves, drain_obstacle)
    }

    /// How often this leader has suspected a live server.
    #[must_use]
    pub fn suspected(&self, server: ServerId) -> SuspicionCounts {
        self.leader.detector.counts(server)
    }

    /// The links and servers that fail.
    #[must_use]
    pub fn failures(&self) -> FailureReport {
        self.leader.cuts.report(&self.view())
    }

    /// The disks, journals and clocks that fail, and why servers are kept out.
    #[must_use]
    pub fn checkups(&self) -> CheckupReport {
        self.leader.checkups.report(
            self.now,
            &self.state,
            self.node(),
            self.machine,
            self.leader.cuts.excluded(&self.state),
        )
    }

    /// The recoveries under way, the longest first.
    #[must_use]
    pub fn recovery_reports(&self) -> Vec<RecoveryReport> {
        self.recoveries.reports(&self.view())
    }

    /// The logs that wait only for the acceptance of what a power failure cut off.
    #[must_use]
    pub fn power_losses(&self) -> Vec<PowerLoss> {
        match self.view().diverged.objection() {
            Some(_) => Vec::new(),
            None => self.recoveries.power_losses(),
        }
    }

    pub(super) fn answer_power_losses(&mut self, token: u64) {
        let losses = self.power_losses();
        let opened =
            losses.iter().find_map(|it| self.state.version_of_unsynced_log(it.accept.master));
        match opened {
            Some(opened) => self.reply(token, Answer::PowerLossesMayTear { losses, opened }),
            None => self.reply(token, Answer::PowerLosses(losses)),
        }
    }

    /// The resources that the cluster lacks now, or would lack if a server died.
    #[must_use]
    pub fn shortages(&self) -> Vec<Shortage> {
        let mut shortages = recovery::shortages(&self.view());
        shortages.extend(self.recoveries.memory_shortages());
        shortages
    }

    /// How much more data the cluster takes before it has such a shortage.
    #[must_use]
    pub fn headroom(&self) -> Option<Headroom> {
        recovery::headroom(&self.view())
    }

    /// The crashed masters whose log ends this leader knows.
    #[must_use]
    pub fn ends_found(&self) -> Vec<ServerId> {
        self.recoveries.ends_found()
    }
}
