//! Passes each request to its feature, or proposes its command.

use ramkeep_rpc::PeerPrincipal;
use ramkeep_wire::checkup::CheckupDetails;
use ramkeep_wire::coordinator::{AcceptedLoss, Answer, Heartbeat, Refused, Request, Symptom};
use ramkeep_wire::limits::MAX_HELD_ATTEMPTS;
use ramkeep_wire::memory::MemoryAccount;
use ramkeep_wire::mirror::DecisionId;
use ramkeep_wire::moves::Balancing;
use ramkeep_wire::order::OrderCommand;
use ramkeep_wire::standby::Readiness;
use ramkeep_wire::{
    ClientId, ListVersion, MapVersion, Micros, Party, PeerId, ProtocolVersion, ServerId, TableId,
};

use super::Coordinator;
use crate::command::{Command, Principal};
use crate::core::claims::{Enlisting, claimed};
use crate::core::effects::Origin;
use crate::core::moves::placement;
use crate::core::request_checks::{check_request, check_sender, is_lease_authentic};
use crate::core::upgrade::{check_server_version, enlistment};
use crate::core::waiting::WaitCondition;
use crate::state::check_enlist;

impl Coordinator {
    /// Handles a request. The sender claims to be `from`, has authenticated as `proved`, and speaks
    /// `version`. The answer comes as [`crate::CoreOutput::Reply`] with `token`, now or later.
    pub fn handle_request(
        &mut self,
        now: Micros,
        from: Party,
        proved: &PeerPrincipal,
        version: ProtocolVersion,
        token: u64,
        request: Request,
    ) {
        self.advance_clock(now);
        // Before the checks, so that refused requests are logged too.
        if self.leads() {
            self.audit.begin(token, proved, &request, &self.state);
        }
        let role = proved.role(from);
        // The counters are this peer's own, so a follower answers too.
        if request == Request::Counters {
            self.reply_decided(token, Answer::Counters(self.counters()));
        } else if !request.may_come_from(role) {
            self.refuse(token, Refused::Role(role.to_string()));
        } else if !self.leads() {
            self.redirect(token);
        } else if let Err(why) = check_sender(&self.state, from, proved, &request) {
            self.refuse(token, why);
        } else if !is_lease_authentic(&self.state, proved, &request) {
            self.refuse(token, Refused::Unknown);
        } else {
            self.request(token, proved, version, request);
        }
        self.reconcile();
    }

    fn request(
        &mut self,
        token: u64,
        caller: &PeerPrincipal,
        version: ProtocolVersion,
        request: Request,
    ) {
        let user = caller.user().map(str::to_owned);
        let is_own = |who: &_| caller.holder().as_ref() == Some(who);
        match request {
            Request::Heartbeat(report) => self.heartbeat(token, report, None, version),
            Request::HeartbeatWithAccount(report, account) => {
                self.heartbeat(token, report, Some(*account), version);
            }
            Request::HeartbeatWithPlan(report, account, planned_log) => {
                self.leader.detector.record_plan(report.server, planned_log);
                self.heartbeat(token, report, Some(*account), version);
            }
            Request::Suspect { server, by, symptom } => self.suspect(token, server, by, symptom),
            Request::SilentPeers { by, peers, needed } => {
                self.silent_peers(token, by, &peers, needed);
            }
            Request::Standbys { by, masters } => self.record_standbys(token, by, masters),
            Request::Leaving { server } => self.leaving(token, server),
            Request::RenewClientLease { lease } => self.renew(token, lease.client),
            Request::CreateTable { name, once } => {
                self.create_table(token, name, Principal { user, once });
            }
            Request::Map { known } => self.map(token, known),
            Request::Servers { known } => self.servers(token, user, known),
            Request::Status => self.answer_status(token),
            Request::AcceptLoss(accepted) => self.accept_loss(token, accepted),
            Request::PowerLosses => self.answer_power_losses(token),
            Request::LossRecords => self.answer_loss_records(token),
            Request::Directories => self.answer_directories(token),
            Request::Domains => self.reply(token, Answer::Domains(self.state.domains())),
            Request::Copies => self.answer_copies(token),
            Request::Redundancy => self.reply(token, Answer::Redundancy(self.redundancy())),
            Request::Together => self.tables_together(token),
            Request::Placements => self.placements(token),
            Request::Successor(table) => self.successor(token, table),
            Request::Headroom => self.reply(token, Answer::Headroom(self.headroom())),
            Request::Failures => self.reply(token, Answer::Failures(self.failures())),
            Request::Checkups => self.answer_checkups(token),
            Request::Recheck => self.recheck(token),
            Request::Moves => self.answer_moves(token),
            Request::Indexes => self.reply(token, Answer::Indexes(self.state.indexes().clone())),
            Request::HoldCrashes => self.hold_crashes(token),
            Request::Counters => {} // Answered already.
            Request::ReplaceCoordinator { lost, by } => self.replace(token, lost, by),
            Request::Enlist(request) => self.enlist(Enlisting { token, request, version }),
            Request::EnlistAfter { request, published } => {
                self.enlist_after(Enlisting { token, request, version }, published);
            }
            Request::RaiseVersion(version) => self.raise_version(token, version),
            Request::Block { who, blocked: true } if is_own(&who) => self.refuse_own_block(token),
            _ => self.propose_request(token, user, request),
        }
    }

    /// This ensures that an operator is left who can unblock.
    fn refuse_own_block(&mut self, token: u64) {
        let why = "an operator can't block itself: use the certificate of another operator";
        self.refuse(token, Refused::Invalid(why.into()));
    }

    /// Proposes the command for a request. `user` is set if the sender's rights must be checked.
    fn propose_request(&mut self, token: u64, user: Option<String>, request: Request) {
        if let Err(why) = self.may_propose(&request) {
            return self.refuse(token, why);
        }
        if request == Request::BalanceOnce {
            self.leader.addresses.reset_backoffs();
        }
        let command = match request {
            Request::Enlist(request) => {
                enlistment(&self.state, &self.config, &mut self.entropy, request)
            }
            Request::RecordEpoch { master, segment, epoch, backups } => {
                Command::RecordEpoch { master, segment, epoch, backups }
            }
            Request::OpenClientLease { nonce } => Command::OpenClientLease { nonce, user },
            Request::CloseClientLease { lease } => {
                let client = lease.client;
                // From here on a renewal fails, although the end is not decided yet.
                self.leader.leases.close(client);
                Command::ExpireClientLease { client }
            }
            Request::DropTable { name, once } => {
                let by = Principal { user, once };
                Command::DropTable { name, by }
            }
            Request::AcceptLoss(accepted) => self.recoveries.acceptance(&self.state, accepted),
            Request::ChangeAccess { change, once } => {
                let by = Principal { user, once };
                Command::ChangeAccess { change, by }
            }
            Request::Block { who, blocked } => Command::Block { who, blocked },
            Request::SetQuota { table, bytes } => Command::SetQuota { table, bytes },
            Request::SetEviction { table, policy } => Command::SetEviction { table, policy },
            Request::SetIndex { table, name, by: sorted_by, once } => {
                Command::SetIndex { table, name, sorted_by, by: Principal { user, once } }
            }
            Request::RenameTables(names) => Command::RenameTables(names),
            Request::ReplaceTables(names) => Command::ReplaceTables(names),
            Request::ForceDrop(table) => Command::ForceDrop(table),
            Request::Replace(replacement) => Command::Replace(replacement),
            Request::SetDomain { server, name } => Command::SetDomain { server, name },
            Request::SetDirectory { server, path } => Command::SetDirectory { server, path },
            Request::BeginMove { ranges, from, to } => Command::BeginMove { ranges, from, to },
            Request::SetDraining { server, drains } => Command::SetDraining { server, drains },
            Request::SetMinReplicas(backups) => Command::SetMinReplicas(backups),
            Request::SetTogether { name, is_together } => {
                placement::on_request(name, is_together, Principal { user, once: None })
            }
            Request::SetBalancing(true) => Command::SetBalancing(Balancing::On),
            Request::SetBalancing(false) => Command::SetBalancing(Balancing::Off),
            Request::BalanceOnce if self.view().needs_default_balancing() => {
                Command::BalanceByDefault
            }
            Request::BalanceOnce => Command::SetBalancing(Balancing::Once),
            Request::CreateTable { name, once } => {
                let by = Principal { user, once };
                let command = placement::creation(&self.view(), name.clone(), by.clone());
                return self.propose(&command, Origin::Create(token, name, by));
            }
            _ => return self.refuse(token, Refused::Invalid("this needs no command".into())),
        };
        self.propose(&command, Origin::Request(token));
    }

    fn may_propose(&self, request: &Request) -> Result<(), Refused> {
        check_request(request)?;
        // Until the version is raised, a coordinator may run a build that cannot read the command.
        if request.since() > self.state.cluster_version() {
            let why = "the cluster version is too low for that; see `ramkeep upgrade`";
            return Err(Refused::Invalid(why.into()));
        }
        if self.consensus.accepts_requests() && !self.backlog.is_full() {
            Ok(())
        } else {
            Err(Refused::Limit("commands under way".into()))
        }
    }

    pub(super) fn create_table(&mut self, token: u64, name: String, by: Principal) {
        let tables = self.state.tables();
        match tables.by_name(&name).map(|record| (tables.is_ending(record), record.table.table)) {
            None if !self.state.tables().has_ids_left() => {
                self.refuse(token, Refused::Limit("ids for tables".into()));
            }
            None => {
                let Principal { user, once } = by;
                self.propose_request(token, user, Request::CreateTable { name, once });
            }
            Some((true, _)) => self.wait(token, WaitCondition::NameFree(name, by)),
            // If the table is served already, the request is answered before this input ends.
            Some((false, table)) => self.wait(token, WaitCondition::Served(table)),
        }
    }

    fn map(&mut self, token: u64, known: MapVersion) {
        if known == self.state.map_version() {
            self.reply(token, Answer::Map(None));
        } else {
            self.reply_map(token, known);
        }
    }

    fn heartbeat(
        &mut self,
        token: u64,
        report: Heartbeat,
        account: Option<MemoryAccount>,
        version: ProtocolVersion,
    ) {
        let server = report.server;
        let found = match self.state.live_server(server) {
            Ok(found) => found,
            Err(why) => return self.refuse(token, why),
        };
        let is_on_probation = self.leader.cuts.is_on_probation(server);
        let commands = self.leader.reported.commands(&report, found, is_on_probation);
        // Without backups only the coordinator can grant the master lease (rule `leases-allow-for-drift`). Grants stop
        // when a crash is decided, and the fence waits for the last one to expire.
        let lease_us = match self.state.settings() {
            Some(settings) if settings.replicas == 0 && found.roles.master => settings.lease_us,
            _ => 0,
        };
        let known = report.list;
        let ended = report.clients.map(|from| self.state.clients().ended_from(from));
        let attempts = report.tries.iter().take(MAX_HELD_ATTEMPTS);
        let recoveries = self.state.recoveries();
        let over =
            attempts.filter(|held| !recoveries.needs_attempt(server, held, self.state.tables()));
        let over = over.copied().collect();
        self.list_confirmed(server, report.list);
        let damaged = report.damaged.iter();
        damaged.for_each(|replica| self.leader.damaged.record(*replica));
        let now = self.now;
        let interval = self.state.heartbeat_interval();
        if self.leader.detector.heard(now, &self.state, server) {
            self.leader.cuts.record(server, |links| links.record_heartbeat(now, interval, &report));
            self.refuse_claims_on(server);
            self.leader.planner.rounds.record_fresh_report(server);
            if self.leader.copies.poll(now, &self.state, &report) {
                self.order(server, OrderCommand::CountCopies);
            }
            if report.master.is_some() {
                self.limit_growth(server);
            }
            // The detector stores the report below, so ask before that.
            let is_first = self.leader.detector.heartbeat(server).is_none();
            self.dirty |= self.leader.checkups.record_heartbeat(now, &report, is_first);
            if self.leader.checkups.disks.has_fault(server) {
                self.dirty |= self.leader.cuts.start_checks(now);
            }
            self.leader.detector.record_heartbeat(report, account, version);
        }
        for command in commands {
            self.propose(&command, Origin::Report(server));
        }
        let ended = ended.unwrap_or_default();
        // An unpublished list follows with an order.
        let is_behind = known < self.state.list_version() && self.leader.publisher.is_current();
        let answer = if is_behind {
            Answer::HeardWithChanges { changes: self.list_changes(known), lease_us, ended, over }
        } else {
            Answer::Heard { list: None, lease_us, ended, over }
        };
        self.reply(token, answer);
    }

    fn suspect(&mut self, token: u64, server: ServerId, by: ServerId, symptom: Symptom) {
        match self.state.live_server(by) {
            Ok(_) => {
                // Behind a full link, a server's next heartbeat waits for the answer to its last one.
                self.leader.detector.heard(self.now, &self.state, by);
                planted::hook!(BELIEVE_PEERS => self.declare_crashed(server, None));
                if let Some(watch) = self.leader.detector.watch(server)
                    && watch.report(self.now)
                {
                    tracing::debug!(%server, %by, ?symptom, "probing a server that was reported dead");
                    self.dirty = true;
                }
                self.reply(token, Answer::Noted);
            }
            Err(why) => self.refuse(token, why),
        }
    }

    /// Handles a server's report of the peers that it cannot reach.
    fn silent_peers(
        &mut self,
        token: u64,
        by: ServerId,
        peers: &[ServerId],
        needed: Option<ServerId>,
    ) {
        if let Err(why) = self.state.live_server(by) {
            return self.refuse(token, why);
        }
        if self.leader.detector.heard(self.now, &self.state, by) {
            let others = peers.iter().copied().filter(|peer| *peer != by);
            self.leader.cuts.record(by, |links| links.report(self.now, others, needed));
            self.dirty |= self.leader.cuts.start_checks(self.now);
        }
        self.reply(token, Answer::Noted);
    }

    fn record_standbys(&mut self, token: u64, by: ServerId, masters: Vec<(ServerId, Readiness)>) {
        if let Err(why) = self.state.live_server(by) {
            return self.refuse(token, why);
        }
        self.leader.standbys.record_claims(self.now, &self.state, by, masters);
        self.reply(token, Answer::Noted);
    }

    /// A server has stopped serving for good. It is declared crashed without a probe, unless the whole
    /// cluster stops, or it has the last sound directory.
    fn leaving(&mut self, token: u64, server: ServerId) {
        let scarce = self.leader.checkups.disks.scarce_directories(&self.state);
        let detector = &mut self.leader.detector;
        let is_spared = detector.staying_among(&scarce) == [server];
        if !detector.holds_crashes(self.now) && !is_spared && detector.set_declaring(server, true) {
            tracing::info!(%server, "a server leaves");
            self.declare_crashed(server, None);
        }
        self.reply(token, Answer::Noted);
    }

    /// Answers with the server list, if it has changed. A client sees only its own rights.
    fn servers(&mut self, token: u64, user: Option<String>, known: ListVersion) {
        let mut list = (known != self.state.list_version()).then(|| self.state.server_list());
        if let (Some(list), Some(user)) = (&mut list, user) {
            list.access = list.access.of(&user);
        }
        self.reply(token, Answer::Servers(list));
    }

    fn placements(&mut self, token: u64) {
        self.reply(token, Answer::Placements(self.state.placements().iter().collect()));
    }

    fn successor(&mut self, token: u64, table: TableId) {
        self.reply(token, Answer::Successor(self.state.successor_of(table)));
    }

    fn tables_together(&mut self, token: u64) {
        let names = self.state.tables_together().map(|table| table.name.clone()).collect();
        self.reply(token, Answer::Together(names));
    }

    fn answer_checkups(&mut self, token: u64) {
        let mut report = self.checkups();
        let details = std::mem::take(&mut report.details);
        let also_absent = std::mem::take(&mut report.also_absent);
        if !also_absent.is_empty() {
            self.reply(token, Answer::CheckupsWithAbsent { report, details, also_absent });
        } else if details == CheckupDetails::default() {
            self.reply(token, Answer::Checkups(report));
        } else {
            self.reply(token, Answer::DetailedCheckups(report, details));
        }
    }

    fn recheck(&mut self, token: u64) {
        self.leader.checkups.recheck(self.now);
        self.dirty = true;
        self.reply(token, Answer::Noted);
    }

    fn hold_crashes(&mut self, token: u64) {
        self.leader.detector.hold_crashes(self.now);
        self.reply(token, Answer::Noted);
    }

    fn renew(&mut self, token: u64, client: ClientId) {
        if self.leader.leases.renew(self.now, client) {
            self.reply(token, Answer::Noted);
        } else {
            self.refuse(token, Refused::Unknown);
        }
    }

    /// Enlists a server with a mirror, unless it has diverged. Its first server list would make it free
    /// the replicas of the masters that the rescue has lost (rule `lost-decision-bars-server`).
    fn enlist_after(&mut self, server: Enlisting, published: DecisionId) {
        planted::hook!(ENLIST_THE_DIVERGED => return self.enlist(server));
        if !self.state.lineage().has_lost(published) {
            return self.enlist(server);
        }
        if let Err(why) = check_enlist(&server.request) {
            return self.refuse(server.token, why);
        }
        tracing::error!(addresses = server.request.addresses.join(","), %published,
            "a server has followed decisions that the rescue has lost, and is refused. Its data may be \
             newer than the cluster's: stop the coordinators, start all servers, and rescue again");
        self.record_diverged(
            &server.request.addresses,
            server.request.replaces.unwrap_or_default(),
        );
        self.reply(server.token, Answer::Diverged);
    }

    pub(super) fn record_diverged(&mut self, addresses: &[String], server: ServerId) {
        let Some(address) = addresses.first() else { return };
        self.dirty = true;
        // A supervisor restarts such a server again and again, which is not worth a decision each.
        let is_new = self.leader.diverged.add(address, server);
        planted::hook!(ELECTION_FORGETS_DIVERGED => let is_new = false);
        if is_new {
            self.propose(
                &Command::ServerDiverged { address: address.clone(), server },
                Origin::Own,
            );
        }
    }

    /// Enlists a server, once the previous owner of its directory is known to be gone.
    fn enlist(&mut self, server: Enlisting) {
        let Enlisting { token, ref request, version } = server;
        if let Err(why) = check_server_version(&self.state, version).and(check_enlist(request)) {
            return self.refuse(token, why);
        }
        self.leader.diverged.remove(&request.addresses);
        let Some((original, elsewhere)) = claimed(&self.state, request) else {
            return self.admit(server);
        };
        match self.claims.add(self.now, server, original, elsewhere) {
            Ok(true) => {
                if let Some(watch) = self.leader.detector.watch(original) {
                    watch.suspect(self.now);
                }
                self.dirty = true;
            }
            Ok(false) => {}
            Err(why) => self.refuse(token, why),
        }
    }

    /// Proposes to enlist a server. The cluster version may have risen while it waited.
    pub(super) fn admit(&mut self, server: Enlisting) {
        match check_server_version(&self.state, server.version) {
            Ok(()) => self.propose_request(server.token, None, Request::Enlist(server.request)),
            Err(why) => self.refuse(server.token, why),
        }
    }

    pub(super) fn refuse_claims_on(&mut self, original: ServerId) {
        for (token, why) in self.claims.refuse(self.now, &self.state, original) {
            self.refuse(token, why);
        }
    }

    fn accept_loss(&mut self, token: u64, accepted: AcceptedLoss) {
        // A retry succeeds, even if the recovery has ended since and misses nothing any more.
        if self.state.losses().of(accepted.master) == Some(&accepted.loss) {
            return self.reply(token, Answer::Noted);
        }
        if let Some(why) = self.view().diverged.objection() {
            return self.refuse(token, Refused::Invalid(why));
        }
        match self.recoveries.check_loss(&accepted) {
            Ok(()) => self.propose_request(token, None, Request::AcceptLoss(accepted)),
            Err(why) => self.refuse(token, why),
        }
    }

    fn answer_loss_records(&mut self, token: u64) {
        self.reply(token, Answer::LossRecords(self.state.losses().records().collect()));
    }

    fn answer_directories(&mut self, token: u64) {
        self.reply(token, Answer::Directories(self.state.absent_directories()));
    }

    fn raise_version(&mut self, token: u64, version: ProtocolVersion) {
        if version <= self.state.cluster_version() {
            return self.reply(token, Answer::Noted);
        }
        match self.peer_versions.raise(&self.view(), &self.config, &self.coordinators(), version) {
            Ok(command) => self.propose(&command, Origin::Request(token)),
            Err(why) => self.refuse(token, why),
        }
    }

    fn replace(&mut self, token: u64, lost: PeerId, by: PeerId) {
        match self.replacements.begin(self.now, self.consensus.node_mut(), token, lost, by) {
            Ok(true) => {}
            Ok(false) => self.redirect(token),
            Err(why) => self.refuse(token, why),
        }
    }
}
