//! Requests and their answers.

use ramkeep_rpc::Proved;
use ramkeep_wire::coordinator::{
    Answer, CRASH_HOLD, ClusterStatus, CoordinatorReport, GroupCounters, Heartbeat, Refused,
    Request, ServerReport, ServerState, Symptom,
};
use ramkeep_wire::limits::{MAX_PAYLOAD, MAX_TRIES_HELD};
use ramkeep_wire::moves::Balancing;
use ramkeep_wire::{
    ClientId, EndedClients, HeldTry, ListVersion, Micros, Party, PeerId, ProtocolVersion, Secrets,
    ServerId,
};

use super::request_checks::fits;
use super::waiting::WaitCondition;
use super::{Coordinator, Origin, Replacing};
use crate::command::{Command, Principal};
use crate::limits::CLIENT_LEASE;
use crate::mutants;

impl Coordinator {
    /// Handles a request. The sender claims to be `from`, has authenticated as `proved`, and speaks
    /// `version`. The answer comes as [`super::CoreOutput::Reply`] with `token`, now or later.
    pub fn handle_request(
        &mut self,
        now: Micros,
        from: Party,
        proved: &Proved,
        version: ProtocolVersion,
        token: u64,
        request: Request,
    ) {
        self.wake(now);
        if self.leads() {
            self.audit.begin(token, proved, &request, &self.state);
        }
        let role = proved.role(from);
        if request == Request::Counters {
            self.reply_decided(token, Answer::Counters(self.counters()));
        } else if !request.may_come_from(role) {
            self.refuse(token, Refused::Role(format!("{role:?}").to_lowercase()));
        } else if !self.leads() {
            self.redirect(token);
        } else if let Err(why) = self.speaks_for_itself(from, proved, &request) {
            self.refuse(token, why);
        } else if !self.has_sealed(proved, &request) {
            self.refuse(token, Refused::Unknown);
        } else {
            self.request(token, proved, version, request);
        }
        self.reconcile();
    }

    fn request(&mut self, token: u64, asker: &Proved, version: ProtocolVersion, request: Request) {
        let user = asker.user().map(str::to_owned);
        match request {
            Request::Heartbeat(report) => self.heartbeat(token, report, version),
            Request::Suspect { server, by, symptom } => self.suspect(token, server, by, symptom),
            Request::SilentPeers { by, peers, needed } => {
                self.silent_peers(token, by, &peers, needed);
            }
            Request::Standbys { by, masters } => self.note_standbys(token, by, masters),
            Request::Leaving { server } => self.leaving(token, server),
            Request::RenewClientLease { lease } => self.renew(token, lease.client),
            Request::CreateTable { name, once } => {
                self.create_table(token, name, Principal { user, once });
            }
            Request::Map { known } => {
                if known == self.state.map_version() {
                    self.reply(token, Answer::Map(None));
                } else {
                    self.reply_map(token, known);
                }
            }
            Request::Servers { known } => {
                let newer = known != self.state.list_version();
                let mut list = newer.then(|| self.state.server_list());
                if let (Some(list), Some(user)) = (&mut list, user) {
                    list.access = list.access.of(&user);
                }
                self.reply(token, Answer::Servers(list));
            }
            Request::Status => self.status(token),
            Request::AcceptLoss(accepted) => self.accept_loss(token, accepted),
            Request::PowerLosses => self.reply(token, Answer::PowerLosses(self.power_losses())),
            Request::Domains => self.reply(token, Answer::Domains(self.state.domains())),
            Request::Copies => self.reply(token, Answer::Copies(self.copies())),
            Request::Failures => self.reply(token, Answer::Failures(self.failures())),
            Request::Moves => self.reply(token, Answer::Moves(self.moves_report())),
            Request::Indexes => self.reply(token, Answer::Indexes(self.state.indexes().clone())),
            Request::HoldCrashes => self.hold_crashes(token),
            // Answered already.
            Request::Counters => {}
            Request::ReplaceCoordinator { lost, by } => {
                self.replace(Replacing { token, lost, by });
            }
            Request::Enlist(enlist) => self.enlist(token, enlist, version),
            Request::RaiseVersion(version) => self.raise_version(token, version),
            // This ensures that an operator is left who can unblock.
            Request::Block { who, blocked: true } if asker.holder().as_ref() == Some(&who) => {
                let why = "an operator can't block itself: use the certificate of another operator";
                self.refuse(token, Refused::Invalid(why.into()));
            }
            Request::RecordEpoch { .. }
            | Request::RenameTables(_)
            | Request::ReplaceTables(_)
            | Request::SetDomain { .. }
            | Request::BeginMove { .. }
            | Request::SetDraining { .. }
            | Request::SetBalancing(_)
            | Request::BalanceOnce
            | Request::CloseClientLease { .. }
            | Request::DropTable { .. }
            | Request::ChangeAccess { .. }
            | Request::OpenClientLease { .. }
            | Request::SetQuota { .. }
            | Request::SetEviction { .. }
            | Request::SetIndex { .. }
            | Request::Block { .. } => self.propose_request(token, user, request),
        }
    }

    fn hold_crashes(&mut self, token: u64) {
        if !mutants::IGNORE_CRASH_HOLD.is_planted() {
            self.leader.holds_crashes_until = self.now + CRASH_HOLD;
        }
        self.reply(token, Answer::Noted);
    }

    /// Proposes the command for a request. `user` is set if the sender's rights must be checked.
    pub(super) fn propose_request(&mut self, token: u64, user: Option<String>, request: Request) {
        if let Err(why) = self.may_propose(&request) {
            return self.refuse(token, why);
        }
        if request == Request::BalanceOnce {
            self.leader.addresses.forgive();
        }
        let command = match request {
            Request::Enlist(request) => self.enlistment(request),
            Request::RecordEpoch { master, segment, epoch, backups } => {
                Command::RecordEpoch { master, segment, epoch, backups }
            }
            Request::OpenClientLease { nonce } => Command::OpenClientLease { nonce, user },
            Request::CloseClientLease { lease } => {
                let client = lease.client;
                self.leader.leases.remove(&client);
                Command::ExpireClientLease { client }
            }
            Request::DropTable { name, once } => {
                let by = Principal { user, once };
                Command::DropTable { name, by }
            }
            Request::AcceptLoss(accepted) => Command::AcceptLoss(accepted),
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
            Request::SetDomain { server, name } => Command::SetDomain { server, name },
            Request::BeginMove { ranges, from, to } => Command::BeginMove { ranges, from, to },
            Request::SetDraining { server, drains } => Command::SetDraining { server, drains },
            Request::SetBalancing(true) => Command::SetBalancing(Balancing::On),
            Request::SetBalancing(false) => Command::SetBalancing(Balancing::Off),
            Request::BalanceOnce if self.owes_default() => Command::BalanceByDefault,
            Request::BalanceOnce => Command::SetBalancing(Balancing::Once),
            Request::CreateTable { name, once } => {
                let by = Principal { user, once };
                let command = Command::CreateTable { name: name.clone(), by: by.clone() };
                return self.propose(&command, Origin::Create(token, name, by));
            }
            _ => return self.refuse(token, Refused::Invalid("this needs no command".into())),
        };
        self.propose(&command, Origin::Request(token));
    }

    fn may_propose(&self, request: &Request) -> Result<(), Refused> {
        fits(request)?;
        if request.since() > self.state.cluster_version() {
            let why = "the cluster version is too low for that; see `ramkeep upgrade`";
            return Err(Refused::Invalid(why.into()));
        }
        match self.consensus.has_room() && !self.backlog.is_full() {
            true => Ok(()),
            false => Err(Refused::Limit("commands under way".into())),
        }
    }

    pub(super) fn create_table(&mut self, token: u64, name: String, by: Principal) {
        let known = self.state.tables().by_name(&name);
        match known.map(|record| (record.dropping.is_some(), record.table.table)) {
            None if !self.state.tables().has_ids_left() => {
                self.refuse(token, Refused::Limit("ids for tables".into()));
            }
            None => {
                let Principal { user, once } = by;
                self.propose_request(token, user, Request::CreateTable { name, once });
            }
            Some((true, _)) => self.wait(token, WaitCondition::Room(name, by)),
            // If the table is served already, the request is answered before this input ends.
            Some((false, table)) => self.wait(token, WaitCondition::Served(table)),
        }
    }

    fn heartbeat(&mut self, token: u64, report: Heartbeat, version: ProtocolVersion) {
        let server = report.server;
        let found = match self.state.living(server) {
            Ok(found) => found,
            Err(why) => return self.refuse(token, why),
        };
        let reported = self.leader.reported.get(&server);
        let ready = report.ready
            && found.state == ServerState::Joining
            && !self.leader.watches.get(&server).is_some_and(|one| one.links.is_on_probation())
            && !reported.is_some_and(|reported| reported.ready);
        let known = reported.and_then(|reported| reported.floor).max(found.floor);
        let floor = report.floor.filter(|floor| known.is_none_or(|k| k < *floor));
        // Without backups only the coordinator can grant the master lease (SAFETY 7). Grants stop
        // when a crash is decided, and `fence` then waits for the last one to expire.
        let lease_us = match self.state.settings() {
            Some(settings) if settings.replicas == 0 && found.roles.master => settings.lease_us,
            _ => 0,
        };
        let known = report.list;
        let ended = report.clients.map(|from| self.state.clients().ended_from(from));
        let tries = report.tries.iter().take(MAX_TRIES_HELD);
        let over = tries.filter(|held| !self.state.wants_try(server, held));
        let over = over.copied().collect();
        self.list_confirmed(server, report.list);
        let damaged = report.damaged.iter();
        damaged.for_each(|replica| self.leader.damaged.note(*replica));
        let now = self.now;
        let interval = self.heartbeat_interval();
        if let Some(watch) = self.hear(server) {
            watch.links.beat(now, interval, &report);
            watch.heartbeat = Some(report);
            watch.version = Some(version);
            self.claim_is_refused(server);
            self.note_fresh_report(server);
            self.ask_for_copies(server);
        }
        if ready {
            self.leader.reported.entry(server).or_default().ready = true;
            let command = Command::ServerReady { server };
            self.propose(&command, Origin::Report(server));
        }
        if let Some((segment, epoch)) = floor {
            self.leader.reported.entry(server).or_default().floor = floor;
            let command = Command::RaiseFloor { master: server, segment, epoch };
            self.propose(&command, Origin::Report(server));
        }
        let heard = self.heard(known, lease_us, ended.unwrap_or_default(), over);
        self.reply(token, heard);
    }

    /// The answer to the heartbeat of a server that has the list `known`.
    fn heard(
        &mut self,
        known: ListVersion,
        lease_us: u32,
        ended: EndedClients,
        over: Vec<HeldTry>,
    ) -> Answer {
        let is_behind = known < self.state.list_version();
        let changes = is_behind.then(|| self.list_changes(known));
        match changes.flatten() {
            Some(changes) => Answer::HeardWithChanges { changes, lease_us, ended, over },
            None => Answer::Heard {
                list: is_behind.then(|| self.state.server_list()),
                lease_us,
                ended,
                over,
            },
        }
    }

    fn suspect(&mut self, token: u64, server: ServerId, by: ServerId, symptom: Symptom) {
        match self.state.living(by) {
            Ok(_) => {
                // Behind a full link, a server's next heartbeat waits for the answer to its last one.
                self.hear(by);
                if mutants::BELIEVE_PEERS.is_planted() {
                    let crashed = Command::DeclareCrashed { server };
                    self.propose(&crashed, Origin::Crash(server));
                } else if let Some(watch) = self.leader.watches.get_mut(&server)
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

    fn renew(&mut self, token: u64, client: ClientId) {
        match self.leader.leases.get_mut(&client) {
            Some(until) => {
                *until = self.now + CLIENT_LEASE;
                self.reply(token, Answer::Noted);
            }
            None => self.refuse(token, Refused::Unknown),
        }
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
        // Only masters hash keys and judge leases.
        let secrets = match found.roles.master {
            true => constants.secrets,
            false => Secrets::default(),
        };
        let answer = match self.list_changes(ListVersion(0)) {
            Some(changes) => {
                Answer::EnlistedWithDomains { server, cluster, key, secrets, settings, changes }
            }
            None => Answer::Enlisted {
                server,
                cluster,
                key,
                secrets,
                settings,
                list: self.state.server_list(),
            },
        };
        self.reply_decided(token, answer);
    }

    pub(super) fn answer_lease(&mut self, token: u64, client: ClientId) {
        let Some(constants) = self.state.constants() else {
            return self.redirect(token);
        };
        let holder = self.state.clients().holder(client);
        let lease = constants.secrets.leases.lease_of(client, holder);
        self.leader.leases.insert(client, self.now + CLIENT_LEASE);
        self.dirty = true;
        let lease_us = u64::try_from(CLIENT_LEASE.as_micros()).unwrap_or(u64::MAX);
        self.reply_decided(token, Answer::ClientLease { lease, lease_us });
    }

    /// What this coordinator has done in its group.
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
        let learners = node.learners().into_iter().map(|learner| CoordinatorReport {
            peer: PeerId(learner.id.0),
            address: learner.address,
            member: false,
            decided: Some(learner.decided.0),
            silent_us: micros(learner.silent),
        });
        members.chain(learners).collect()
    }

    fn status(&mut self, token: u64) {
        let Some(constants) = self.state.constants() else {
            return self.redirect(token);
        };
        let entries = self.state.servers().entries();
        let servers = entries.map(|entry| {
            let watch = self.leader.watches.get(&entry.server);
            ServerReport {
                heartbeat: watch.and_then(|watch| watch.heartbeat.clone()),
                suspected: self.suspected(entry.server),
                entry,
            }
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
        // The server list fits by its limit; in a cluster that uses it up, reports are left out.
        if ramkeep_wire::postcards::encode(&status).len() + 1_024 > MAX_PAYLOAD {
            status.servers.iter_mut().for_each(|s| s.heartbeat = None);
            status.recoveries.iter_mut().for_each(|r| r.missing = None);
            status.losses.clear();
        }
        self.reply(token, Answer::Status(Box::new(status)));
    }
}
