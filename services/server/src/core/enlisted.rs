//! An enlisted server: its heartbeats, its master's requests, and its connections to other servers.

use std::sync::Arc;
use std::time::Duration;

use ramkeep_backup::FrameStore;
use ramkeep_coordinator_client::Answered;
use ramkeep_coordinator_client::limits::MAX_OPEN_REQUESTS;
use ramkeep_master::core::Master;
use ramkeep_rpc::outbound::{
    OutboundAction, OutboundEnd, OutboundId, OutboundRules, OutboundTable,
};
use ramkeep_wire::checkup::{Checkup, MAX_PATH_FAULTS, Vitals};
use ramkeep_wire::coordinator::{
    Answer, Domain, Heartbeat, Refused, Request, ServerList, ServerState, Settings,
};
use ramkeep_wire::envelope::Envelope;
use ramkeep_wire::order::{Order, OrderCommand, OrderReply};
use ramkeep_wire::{Ballot, ClusterId, Micros, Party, ProtocolVersion, ServerId, WallTime};

use super::cluster_time::ClusterTime;
use super::fetching::Fetches;
use super::interface::{
    OutboundPurpose, Outbox, RequestPurpose, ServerConfig, ServerOutput, SharedBackup,
};
use super::links::LinkCarrier;
use super::paths::WorkPaths;
use super::plane::DataPlane;
use super::probes::Probes;
use super::pulls::Pulls;
use super::resolver::Resolver;
use super::standby::StandbyCalls;
use super::stopping::Stops;
use super::surveys::QuotaSurveys;

const TICK: Duration = Duration::from_millis(10);
/// The interval between ticks while idle. Waking up is most of an idle server's work.
const IDLE_TICK: Duration = Duration::from_millis(50);
/// Minimum number of ticks per lease duration, because ticks renew the master lease.
const TICKS_PER_LEASE: u32 = 4;
/// The interval between replication passes while segments are being re-replicated.
const HEALING_TICK: Duration = Duration::from_millis(1);
/// Timeout of a request to the leader. It is long enough for an election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for reporting a suspicion to the leader. By then a lasting symptom has recurred.
const SUSPICION_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Enlisted<S, C> {
    pub(super) cluster: ClusterId,
    pub(super) me: ServerId,
    pub(super) backup: Option<SharedBackup<S>>,
    pub(super) plane: Option<Arc<DataPlane<C>>>,
    /// The highest ballot of a leader that this server knows.
    pub(super) ballot: Ballot,
    pub(super) list: ServerList,
    report_interval: Duration,
    next_report: Micros,
    is_reporting: bool,
    /// The last logged reason why reports are refused.
    refused: Option<Refused>,
    next_tick: Micros,
    idle_tick: Duration,
    /// The time until which the next tick can wait, while the server is idle.
    pub(super) idle_until: Option<Micros>,
    /// The [`Master::links_version`] whose connections are all up.
    connected: Option<u64>,
    /// This server's configured failure domain, and when it may next be registered.
    domain: Option<(String, Micros)>,
    /// The backup's directory until the coordinators have stored it, and when it may next be sent.
    pub(super) directory: Option<(String, Micros)>,
    last_pass: Micros,
    pub(super) links: OutboundTable<ServerId>,
    pub(super) probes: Probes,
    fetches: Fetches,
    pulls: Pulls,
    resolver: Resolver,
    standby_calls: StandbyCalls,
    surveys: QuotaSurveys,
    paths: WorkPaths,
    pub(super) stops: Stops,
    pub(super) standby_from: Option<u64>,
    planned_log: Option<u64>,
    /// Whether the last report named masters that this server can take over from.
    has_claims: bool,
    /// Whether this server has stopped serving of its own accord.
    is_leaving: bool,
    /// Whether this server was declared crashed.
    pub(super) is_crashed: bool,
}

impl<S: FrameStore, C: LinkCarrier> Enlisted<S, C> {
    pub(super) fn new(
        now: Micros,
        cluster: ClusterId,
        me: ServerId,
        config: &ServerConfig,
        settings: &Settings,
        backup: Option<SharedBackup<S>>,
        plane: Option<Arc<DataPlane<C>>>,
    ) -> Self {
        let heartbeat = Duration::from_micros(settings.heartbeat_us.into());
        let lease = Duration::from_micros(settings.lease_us.into());
        let renew = plane.as_ref().and_then(|plane| plane.master().renew_interval());
        if let Some(plane) = &plane {
            plane.master().set_restart_grace(config.restart_grace);
            plane.master().plan_log(config.planned_log);
        }
        let links = OutboundRules {
            backoff: config.reconnect,
            // Nothing is sent before a connection is there.
            max_waiting: 0,
        };
        Self {
            cluster,
            me,
            backup,
            plane,
            ballot: Ballot::default(),
            list: ServerList::default(),
            report_interval: renew.map_or(heartbeat, |renew| renew.min(heartbeat)),
            next_report: now,
            is_reporting: false,
            refused: None,
            next_tick: now,
            idle_tick: IDLE_TICK.min(lease / TICKS_PER_LEASE),
            idle_until: None,
            connected: None,
            domain: config.domain.clone().map(|name| (name, now)),
            directory: None,
            last_pass: now,
            links: OutboundTable::new(OutboundPurpose::Links as u8, links),
            probes: Probes::new(OutboundPurpose::Probes as u8, me, config.seed),
            fetches: Fetches::new(OutboundPurpose::Fetches as u8, me, config.scrub_every),
            pulls: Pulls::new(OutboundPurpose::Pulls as u8),
            resolver: Resolver::new(OutboundPurpose::Votes as u8),
            standby_calls: StandbyCalls::new(OutboundPurpose::Standby as u8),
            surveys: QuotaSurveys::new(OutboundPurpose::Surveys as u8, me),
            paths: WorkPaths::new(),
            stops: Stops::default(),
            standby_from: config.standby_from,
            planned_log: config.planned_log,
            has_claims: false,
            is_leaving: false,
            is_crashed: false,
        }
    }

    /// Applies the first server list, under the ballot of the enlistment.
    pub(super) fn begin(&mut self, ballot: Ballot, list: &ServerList) {
        self.take_list(list);
        if let Some(plane) = &self.plane {
            let command = OrderCommand::UpdateServers(list.clone());
            plane.master().handle_order(Order { ballot, command });
        }
    }

    pub(super) fn master(&self) -> Option<&Arc<Master>> {
        self.plane.as_ref().map(|plane| plane.master())
    }

    /// Whether an answer, a server list or a backup says that this server was declared crashed.
    pub(super) fn is_over(&self) -> bool {
        // A server that leaves has fenced its own master, and must still tell the leader.
        let is_fenced = !self.is_leaving && self.master().is_some_and(|master| master.is_fenced());
        planted::hook!(OUTLIVE_THE_DECISION => return false);
        self.is_crashed || is_fenced
    }

    /// Applies a newer server list to the backup and the prober. The master gets it afterwards.
    pub(super) fn take_list(&mut self, list: &ServerList) {
        if list.version <= self.list.version {
            return;
        }
        self.list = list.clone();
        self.idle_until = None;
        self.probes.take_list(list);
        self.paths.peers.retain(|peer| self.probes.knows(*peer));
        let me = list.servers.iter().find(|entry| entry.server == self.me);
        self.is_crashed |= me.is_some_and(|entry| entry.state == ServerState::Crashed);
        planted::hook!(KNOW_BEFORE_FENCING => return);
        self.fence();
    }

    /// Gives the list to the backup, which fences crashed masters and frees recovered ones.
    fn fence(&self) {
        if let Some(backup) = &self.backup {
            backup.lock().take_list(&self.list);
        }
    }

    pub(super) fn handle_tick(&mut self, now: Micros, outbox: &mut Outbox, resident: u64) {
        if now >= self.next_tick {
            self.next_tick = now + TICK;
            planted::hook!(KNOW_BEFORE_FENCING => self.fence());
            if let Some(plane) = self.plane.clone() {
                plane.master().handle_tick(now);
                plane.master().request_min_replicas();
                self.surveys.handle_tick(now, plane.master().store(), &self.list);
                self.connect_backups(now, &plane);
                self.resolve(now, plane.master(), outbox);
                let from = self.standby_from;
                plane.set_may_have_standby(from.is_some());
                if let Some(backup) = self.backup.as_ref().filter(|_| from.is_some()) {
                    backup.lock().free_returned_frames();
                }
                self.standby_calls.handle_tick(now, plane.master(), self.backup.as_deref(), from);
                self.last_pass = now;
                outbox.request_replication();
            }
            self.probe(now, outbox);
            let is_quiescent =
                self.probes.is_idle() && self.master().is_none_or(|master| master.is_quiescent());
            // Even the longer pause ends within a lease that a reader gets meanwhile.
            let is_lease_suspended = self.master().is_none_or(|master| master.is_lease_suspended());
            let pause = self.idle_tick * if is_lease_suspended { 2 } else { 1 };
            // A lease in use needs every tick, so that a hung backup is replaced in time (rule `bound-suspicion`).
            let renews =
                !is_lease_suspended && self.master().is_some_and(|master| master.has_backups());
            self.idle_until = (is_quiescent && !renews).then_some(now + pause);
        }
        self.register_domain(now, outbox);
        self.register_directory(now, outbox);
        self.report(now, outbox, resident);
        let Some(plane) = self.plane.clone() else {
            return;
        };
        self.forward_requests(now, plane.master(), outbox);
        self.surveys.begin(now, plane.master().store(), &self.list);
        self.recover(now, plane.master(), outbox);
        self.pulls.advance(now, plane.master(), outbox);
        if self.next_healing().is_some_and(|due| due <= now) {
            self.last_pass = now;
            outbox.request_replication();
        }
    }

    /// Probes other servers, and reports those that do not answer to the leader.
    fn probe(&mut self, now: Micros, outbox: &mut Outbox) {
        let mut requests = self.probes.handle_tick(now);
        if self.probes.is_round_due(now)
            && let failing = self.failing_paths(now)
            && let Some(peers) = self.probes.poll_silent(now, failing)
        {
            let needed = self.resolver.needed_among(now, &peers);
            requests.push(Request::SilentPeers { by: self.me, peers, needed });
        }
        for request in requests {
            let until = Some(now + SUSPICION_TIMEOUT);
            // If the queue is full, a later probe sees the symptom again.
            let _ = outbox.leader.ask(now, RequestPurpose::Suspicion, request, until);
        }
    }

    /// The peers to which real work does not get through, although they may answer probes.
    fn failing_paths(&mut self, now: Micros) -> Vec<ServerId> {
        let mut awaited = self.master().map(|master| master.awaited_backups()).unwrap_or_default();
        let unconnected = self.links.keys().filter(|backup| !self.links.is_up(backup));
        awaited.extend(unconnected.map(|backup| (*backup, Micros(0))));
        self.paths.watch_replication(now, &awaited);
        self.paths.peers.handle_tick(now);
        self.paths.faults(now).into_iter().map(|(peer, _)| peer).collect()
    }

    /// Answers the leader's checkup.
    pub(super) fn vitals(
        &mut self,
        now: Micros,
        wall: WallTime,
        checkup: &Checkup,
        outbox: &Outbox,
    ) -> OrderReply {
        // Without a master nothing expires, but the wall clock still has a vote.
        let unused = ClusterTime::default();
        let time = self.plane.as_ref().map_or(&unused, |plane| plane.time());
        let disk =
            self.backup.as_ref().map(|backup| backup.lock().check_disk(now, checkup.is_thorough));
        let anew = checkup.is_thorough;
        let mut unanswered = self.probes.probe_unanswered(now, anew);
        unanswered.extend(self.paths.check_peers(now, &self.probes.probed(), anew));
        unanswered.sort_unstable();
        unanswered.dedup();
        let coordinators = outbox.leader.conversation().peers().members();
        let vitals = Vitals {
            list: self.list.version,
            unanswered,
            unreached_coordinators: self.paths.check_coordinators(now, coordinators, anew),
            disk: disk.unwrap_or_default(),
            clock: time.set(now, wall, checkup.origin_us),
        };
        let mut faults = self.paths.faults(now);
        faults.truncate(MAX_PATH_FAULTS);
        let is_lost = |backup: &SharedBackup<S>| !backup.lock().store().is_in_place();
        if self.backup.as_ref().is_some_and(is_lost) {
            OrderReply::VitalsWithoutDirectory(Box::new(vitals), faults)
        } else if faults.is_empty() {
            OrderReply::Vitals(vitals)
        } else {
            OrderReply::VitalsWithFaults(Box::new(vitals), faults)
        }
    }

    fn resolve(&mut self, now: Micros, master: &Master, outbox: &mut Outbox) {
        self.resolver.handle_tick(now, master);
        if let Some(request) = self.resolver.poll_request(now) {
            let until = Some(now + REQUEST_TIMEOUT);
            if outbox.leader.ask(now, RequestPurpose::Map, request, until).is_err() {
                self.resolver.handle_map(now, None);
            }
        }
    }

    fn next_healing(&self) -> Option<Micros> {
        let master = self.master()?;
        master.is_healing().then_some(self.last_pass + HEALING_TICK)
    }

    pub(super) fn next_timeout(&self) -> Micros {
        let idle = self.idle_until.unwrap_or_default().min(self.next_report);
        let due = self.next_tick.max(idle);
        let pull = self.master().and_then(|master| master.move_timeout());
        let is_survey_due = self.master().is_some_and(|master| self.surveys.is_due(master.store()));
        let survey = is_survey_due.then_some(self.last_pass);
        // These cannot wait for the next tick.
        let sooner = [self.next_healing(), self.fetches.next_timeout(), pull, survey];
        sooner.into_iter().flatten().fold(due, Micros::min)
    }

    /// Keeps a connection to every backup that the master uses, and none to others.
    fn connect_backups(&mut self, now: Micros, plane: &DataPlane<C>) {
        let version = plane.master().links_version();
        if self.connected == Some(version) {
            return;
        }
        let backups = plane.master().backups();
        let wanted =
            |server: &ServerId| backups.binary_search_by_key(server, |backup| backup.0).is_ok();
        self.links.retain(wanted);
        for (server, addresses) in &backups {
            let to = Party::server(*server);
            self.links.ensure(now, server, addresses, to);
        }
        let links = &self.links;
        let are_up = backups.iter().all(|(server, _)| links.is_up(server));
        // While a connection is missing, each tick tries again.
        self.connected = are_up.then_some(version);
        let is_over = |server, number| {
            links.connection(&server).is_none_or(|current| current.number != number)
        };
        plane.links().remove(plane.master(), is_over);
    }

    /// Registers the failure domain until the list shows it.
    fn register_domain(&mut self, now: Micros, outbox: &mut Outbox) {
        let is_unnamed = matches!(self.list.domains.get(&self.me), Some(Domain::Machine(_)));
        if let Some((name, due)) = &mut self.domain
            && is_unnamed
            && *due <= now
        {
            *due = now + REQUEST_TIMEOUT;
            let request = Request::SetDomain { server: self.me, name: name.clone() };
            // If the queue is full, a later tick retries.
            let _ = outbox.leader.ask(now, RequestPurpose::Domain, request, Some(*due));
        }
    }

    /// Tells the coordinators where the frames are, so that `status` can say so when this server is dead.
    fn register_directory(&mut self, now: Micros, outbox: &mut Outbox) {
        if let Some((path, due)) = &mut self.directory
            && *due <= now
            && outbox.leader.conversation().peers().cluster_version() >= ProtocolVersion::V20
        {
            *due = now + REQUEST_TIMEOUT;
            let request = Request::SetDirectory { server: self.me, path: path.clone() };
            // If the queue is full, a later tick retries.
            let _ = outbox.leader.ask(now, RequestPurpose::Directory, request, Some(*due));
        }
    }

    fn report(&mut self, now: Micros, outbox: &mut Outbox, resident: u64) {
        if self.is_reporting || now < self.next_report {
            return;
        }
        self.next_report = now + self.report_interval;
        self.claim_standbys(now, outbox);
        let report = self.heartbeat(resident);
        let account = self.master().map(|master| Box::new(master.store().memory_account()));
        let has_plans =
            outbox.leader.conversation().peers().cluster_version() >= ProtocolVersion::V20;
        let request = match (account, self.planned_log.filter(|_| has_plans)) {
            (Some(account), Some(planned)) => Request::HeartbeatWithPlan(report, account, planned),
            (Some(account), None) => Request::HeartbeatWithAccount(report, account),
            (None, _) => Request::Heartbeat(report),
        };
        let until = Some(now + REQUEST_TIMEOUT);
        let asked = outbox.leader.ask(now, RequestPurpose::Report, request, until);
        self.is_reporting = asked.is_ok();
    }

    /// Names the masters that this server can take over from. A leader that has its heartbeat then
    /// knows them too.
    fn claim_standbys(&mut self, now: Micros, outbox: &mut Outbox) {
        let masters = self.master().map(|master| master.standby_claims()).unwrap_or_default();
        let had_claims = std::mem::replace(&mut self.has_claims, !masters.is_empty());
        // One empty list withdraws the earlier claims.
        if had_claims || self.has_claims {
            let request = Request::Standbys { by: self.me, masters };
            // If the queue is full, the heartbeat is not sent either.
            let until = Some(now + REQUEST_TIMEOUT);
            let _ = outbox.leader.ask(now, RequestPurpose::Standbys, request, until);
        }
    }

    /// Stops serving permanently, so that others can take over at once. Returns the leases to the
    /// backups, and notifies the leader (rule `stop-before-returning-leases`). Returns false if the master
    /// has no backups.
    pub(super) fn leave(&mut self, now: Micros, outbox: &mut Outbox) -> bool {
        let has_backups = self.master().is_some_and(|master| master.has_backups());
        let Some(plane) = self.plane.clone().filter(|_| has_backups) else {
            return false;
        };
        // Reads must stop first: once the leases are back, another master may take writes.
        self.stop_serving();
        plane.links().return_leases(self.me);
        let request = Request::Leaving { server: self.me };
        let until = Some(now + SUSPICION_TIMEOUT);
        outbox.leader.ask(now, RequestPurpose::Leaving, request, until).is_ok()
    }

    /// Fences the master, in a way that does not look like a decision of the leader.
    pub(super) fn stop_serving(&mut self) {
        self.is_leaving = true;
        planted::hook!(LEAVE_WITHOUT_FENCE => return);
        self.master().inspect(|master| master.fence());
    }

    fn heartbeat(&self, resident: u64) -> Heartbeat {
        let report = match self.master() {
            Some(master) => master.heartbeat(),
            None => Heartbeat { list: self.list.version, ready: true, ..Heartbeat::of(self.me) },
        };
        Heartbeat {
            backup: self.backup.as_ref().map(|backup| backup.lock().stats()),
            resident,
            ..report
        }
    }

    fn forward_requests(&mut self, now: Micros, master: &Master, outbox: &mut Outbox) {
        while outbox.leader.conversation().open_requests() < MAX_OPEN_REQUESTS
            && let Some(request) = master.poll_request()
        {
            let until = Some(now + REQUEST_TIMEOUT);
            // Cannot fail: the loop checked that the queue has room.
            let _ = outbox.leader.ask(now, RequestPurpose::Master, request, until);
        }
    }

    pub(super) fn handle_answered(
        &mut self,
        outbox: &mut Outbox,
        now: Micros,
        answered: &Answered<RequestPurpose>,
    ) {
        let response = answered.outcome.as_ref().ok();
        match response.map(|response| &response.answer) {
            Some(Answer::Refused(Refused::Crashed)) => self.is_crashed = true,
            Some(Answer::Refused(refused)) => self.refused(answered.owner, refused),
            Some(Answer::Heard { list: Some(list), .. }) => self.take_list(list),
            Some(_) => {}
            None => tracing::debug!(asked = ?answered.owner, "no coordinator answers"),
        }
        match answered.owner {
            RequestPurpose::Suspicion
            | RequestPurpose::Enlistment
            | RequestPurpose::Domain
            | RequestPurpose::Standbys => return,
            RequestPurpose::Directory => {
                if response.is_some_and(|response| response.answer == Answer::Noted) {
                    self.directory = None;
                }
                return;
            }
            RequestPurpose::Leaving => return outbox.outputs.push_back(ServerOutput::Left),
            RequestPurpose::Map => {
                let page = response.and_then(|response| match &response.answer {
                    Answer::Map(page) => Some(page.clone()),
                    _ => None,
                });
                return self.resolver.handle_map(answered.sent, page);
            }
            RequestPurpose::Report => self.is_reporting = false,
            RequestPurpose::Master => {}
        }
        if let Some(plane) = &self.plane {
            plane.master().handle_answer(now, answered.sent, &answered.request, response);
            outbox.request_replication();
        }
    }

    /// Logs that a report was refused, unless the reason is the same as last time.
    fn refused(&mut self, purpose: RequestPurpose, refused: &Refused) {
        if purpose == RequestPurpose::Report && self.refused.as_ref() != Some(refused) {
            tracing::warn!(%refused, "the coordinator refuses this server's reports");
            self.refused = Some(refused.clone());
        }
    }

    /// Starts new replays, and sends the fetches that are due.
    fn recover(&mut self, now: Micros, master: &Master, outbox: &mut Outbox) {
        loop {
            // A statement of its own, so that the lock is released at once.
            let started = master.recoveries().poll_started();
            let Some((id, replayer)) = started else { break };
            let start = ServerOutput::StartReplay(id, Box::new(replayer));
            outbox.outputs.push_back(start);
        }
        if self.fetches.handle_tick(now, master, self.backup.as_deref()) {
            outbox.request_replication();
        }
    }

    pub(super) fn handle_up(
        &mut self,
        outbox: &mut Outbox,
        purpose: OutboundPurpose,
        connection: OutboundId,
        local: Party,
        peer: Party,
        carrier: impl FnOnce() -> Option<C>,
    ) {
        let server = match purpose {
            OutboundPurpose::Control => return,
            OutboundPurpose::CoordinatorChecks => {
                return self.paths.coordinators.handle_up(connection, local, peer);
            }
            OutboundPurpose::PathTests => {
                return self.paths.peers.handle_up(connection, local, peer);
            }
            OutboundPurpose::Probes => self.probes.calls.handle_up(connection, local, peer),
            OutboundPurpose::Fetches => self.fetches.calls().handle_up(connection, local, peer),
            OutboundPurpose::Pulls => self.pulls.calls.handle_up(connection, local, peer),
            OutboundPurpose::Votes => self.resolver.calls.handle_up(connection, local, peer),
            OutboundPurpose::Standby => self.standby_calls.calls.handle_up(connection, local, peer),
            OutboundPurpose::Surveys => self.surveys.calls.handle_up(connection, local, peer),
            OutboundPurpose::Links => self.links.handle_up(connection, local, peer),
        };
        if let (OutboundPurpose::Links, Some(server), Some(plane)) = (purpose, server, &self.plane)
            && let Some(carrier) = carrier()
        {
            plane.links().add(plane.master(), server, connection.number, carrier);
            outbox.request_replication();
        }
    }

    pub(super) fn handle_received(
        &mut self,
        outbox: &mut Outbox,
        now: Micros,
        purpose: OutboundPurpose,
        connection: OutboundId,
        envelope: &Envelope<'_>,
    ) {
        match (purpose, self.master().cloned().as_deref()) {
            (
                OutboundPurpose::Control
                | OutboundPurpose::Links
                | OutboundPurpose::CoordinatorChecks,
                _,
            ) => {}
            (OutboundPurpose::PathTests, _) => self.paths.peers.handle_received(connection),
            (OutboundPurpose::Votes, _) => self.resolver.handle_received(connection, envelope),
            (OutboundPurpose::Probes, _) => {
                if let Some(peer) = self.probes.calls.outbound().key(connection) {
                    self.stops.handle_probe_reply(now, *peer, envelope.payload);
                }
                self.probes.handle_received(connection, envelope);
            }
            // Only a master opens the other connections.
            (_, None) => {}
            (OutboundPurpose::Surveys, Some(master)) => {
                self.surveys.handle_received(master.store(), connection, envelope);
            }
            (OutboundPurpose::Standby, Some(master)) => {
                self.standby_calls.handle_received(now, master, connection, envelope);
            }
            (OutboundPurpose::Pulls, Some(master)) => {
                self.pulls.handle_received(now, master, connection, envelope);
                self.pulls.advance(now, master, outbox);
            }
            (OutboundPurpose::Fetches, Some(master)) => {
                if self.fetches.handle_received(now, master, connection, envelope) {
                    outbox.request_replication();
                }
                self.recover(now, master, outbox);
            }
        }
    }

    pub(super) fn handle_down(
        &mut self,
        outbox: &mut Outbox,
        now: Micros,
        purpose: OutboundPurpose,
        connection: OutboundId,
        end: &OutboundEnd,
    ) {
        self.idle_until = None;
        match (purpose, self.master().cloned().as_deref()) {
            (OutboundPurpose::Probes, _) => self.probes.handle_down(now, connection, end),
            (OutboundPurpose::Votes, _) => self.resolver.handle_down(now, connection, end),
            (OutboundPurpose::Links, _) => self.backup_lost(outbox, now, connection, end),
            (OutboundPurpose::CoordinatorChecks, _) => {
                self.paths.coordinators.handle_down(now, connection, end);
            }
            (OutboundPurpose::PathTests, _) => self.paths.peers.handle_down(now, connection, end),
            (OutboundPurpose::Control, _) | (_, None) => {}
            (OutboundPurpose::Fetches, Some(master)) => {
                if self.fetches.handle_down(now, master, connection, end) {
                    outbox.request_replication();
                }
                self.recover(now, master, outbox);
            }
            (OutboundPurpose::Pulls, Some(master)) => {
                self.pulls.handle_down(now, master, connection, end);
            }
            (OutboundPurpose::Standby, Some(master)) => {
                self.standby_calls.handle_down(now, master, connection, end);
            }
            (OutboundPurpose::Surveys, Some(master)) => {
                self.surveys.handle_down(now, master.store(), connection, end);
            }
        }
    }

    fn backup_lost(
        &mut self,
        outbox: &mut Outbox,
        now: Micros,
        connection: OutboundId,
        end: &OutboundEnd,
    ) {
        let Some((server, was_up)) = self.links.handle_down(now, connection) else {
            return;
        };
        self.connected = None;
        // The master never heard of a connection that did not come up.
        if !was_up {
            return;
        }
        tracing::info!(%server, %end, "the connection to a backup broke");
        if let Some(plane) = &self.plane {
            let is_it = |_, number| number == connection.number;
            plane.links().remove(plane.master(), is_it);
        }
        self.probes.handle_closed(server);
        outbox.request_replication();
    }

    pub(super) fn poll_outbound(&mut self) -> Option<OutboundAction> {
        let links = self.links.poll_output();
        let probes = links.or_else(|| self.probes.calls.outbound().poll_output());
        let fetches = probes.or_else(|| self.fetches.calls().outbound().poll_output());
        let pulls = fetches.or_else(|| self.pulls.calls.outbound().poll_output());
        let votes = pulls.or_else(|| self.resolver.calls.outbound().poll_output());
        let surveys = votes.or_else(|| self.surveys.calls.outbound().poll_output());
        let checks = surveys.or_else(|| self.paths.coordinators.poll_output());
        let tests = checks.or_else(|| self.paths.peers.poll_output());
        tests.or_else(|| self.standby_calls.calls.outbound().poll_output())
    }
}
