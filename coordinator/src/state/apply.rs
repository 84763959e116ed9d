//! Applies commands: passes each to its feature, and carries the consequences to the other features.
//!
//! A crash shows how far one command can reach:
//!
//! ```text
//! DeclareCrashed       servers: crashed ─> moves: aborted ─> tables: its tablets are down
//! Fenced               servers: fenced ──> tables: drops stop waiting for it ─> settle_recovery
//! PartitionRecovered   tables: a new owner ───────────────────────────────────> settle_recovery
//! settle_recovery      recoveries: over ─> adoptions: ended ─> servers: recovered
//! ```
//!
//! Every release replays old journals, and must reach the same bytes. The versions of list and map
//! are among those bytes, so even the number and order of their raises are frozen. So are the texts
//! that the state stores: the refusals of commands that pass `run_once`, and why a move was aborted.

use paxos::sessions::Admission;
use ramkeep_wire::access::Holder;
use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::coordinator::{AcceptedLoss, Enlist, LossKind, LossRecord, Refused, Settings};
use ramkeep_wire::copies::check_min_replicas;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::placement::Placement;
use ramkeep_wire::{
    Ballot, ClientId, ClusterId, ListVersion, LogPosition, ProtocolVersion, Secrets, ServerId,
};

use super::access::{self, check_admin};
use super::{
    Adoption, Changed, Constants, DivergedServers, Server, ShortHead, State, indexes, invalid,
    merges, together,
};
use crate::command::{Applied, Command, CommandOutcome, Principal};

impl State {
    /// Applies a decided command.
    pub fn apply(&mut self, command: &Command) -> CommandOutcome {
        let outcome = self.apply_earlier(command).unwrap_or_else(|| self.apply_current(command));
        self.keep_to_stored_version();
        outcome
    }

    pub(super) fn apply_current(&mut self, command: &Command) -> CommandOutcome {
        match command {
            Command::BootstrapAt { version, cluster, secrets, settings } => {
                self.bootstrap(*version, *cluster, *secrets, settings)
            }
            Command::BootstrapWithMinimum { version, cluster, secrets, settings, min_replicas } => {
                // Check first, or a refused minimum would leave a cluster behind.
                check_min_replicas(*min_replicas, settings.replicas).map_err(invalid)?;
                self.bootstrap(*version, *cluster, *secrets, settings)?;
                self.apply(&Command::SetMinReplicas(*min_replicas))
            }
            Command::Lead { ballot } => self.lead(*ballot),
            _ if self.constants.is_none() => {
                Err(Refused::Invalid("there is no cluster yet".into()))
            }
            _ => self.apply_in_cluster(command),
        }
    }

    fn apply_in_cluster(&mut self, command: &Command) -> CommandOutcome {
        match command {
            Command::BootstrapAt { .. }
            | Command::BootstrapWithMinimum { .. }
            | Command::Lead { .. } => unreachable!("these need no cluster"),
            Command::Bootstrap { .. }
            | Command::Enlist { .. }
            | Command::AdoptionFound { .. }
            | Command::MoveFound { .. } => unreachable!("`apply_earlier` takes these"),
            Command::EnlistAt { version, request, key } => self.enlist(*version, request, *key),
            Command::OpenClientLease { nonce, user } => {
                self.clients.open(*nonce, user.as_ref()).map(Applied::Client)
            }
            Command::ExpireClientLease { client } => self.expire_lease(*client),
            Command::CreateTable { name, by } => self.create_once(name, by, false),
            Command::CreateOnOneMaster { name, by } => self.create_once(name, by, true),
            Command::DropTable { by, .. } => {
                self.run_once(by, true, |state| state.apply_to_drops(command))
            }
            Command::ForceDrop(_)
            | Command::ReplaceTables(_)
            | Command::Replace(_)
            | Command::TabletsPrepared { .. } => self.apply_to_drops(command),
            Command::ChangeAccess { by, .. } | Command::SetIndex { by, .. } => {
                self.run_once(by, true, |state| state.apply_to_tables(command))
            }
            Command::TabletsTaken { .. }
            | Command::TableDropped { .. }
            | Command::TablesDropped { .. }
            | Command::TablesDroppedAt { .. }
            | Command::RenameTables { .. }
            | Command::MergeTablets { .. }
            | Command::SetQuota { .. }
            | Command::SetEviction { .. } => self.apply_to_tables(command),
            Command::SetTogether { .. }
            | Command::SpreadTable { .. }
            | Command::SetPlacement { .. } => self.apply_to_placements(command),
            Command::RaiseVersion { .. }
            | Command::DeclareCrashed { .. }
            | Command::Fenced { .. }
            | Command::ServerReady { .. }
            | Command::RecordEpoch { .. }
            | Command::RaiseFloor { .. }
            | Command::Block { .. }
            | Command::SetDomain { .. }
            | Command::SetDirectory { .. }
            | Command::SetMinReplicas { .. }
            | Command::ServerDiverged { .. }
            | Command::EndProbation { .. }
            | Command::RecordSizes { .. }
            | Command::ForgetServer { .. } => self.apply_to_servers(command),
            Command::PlanRecovery { .. }
            | Command::AssignRecovery { .. }
            | Command::PartitionRecovered { .. }
            | Command::PartitionAdopted { .. }
            | Command::AdoptionEnded { .. }
            | Command::AcceptLoss { .. }
            | Command::AcceptPowerLoss { .. }
            | Command::GiveUpPlan { .. }
            | Command::GiveBackPartition { .. } => self.apply_to_recoveries(command),
            Command::BeginMove { .. }
            | Command::EndMove { .. }
            | Command::CloseMove { .. }
            | Command::SetDraining { .. }
            | Command::SetBalancing { .. }
            | Command::BalanceByDefault
            | Command::Balanced => self.apply_to_moves(command),
            Command::CheckJournals => Ok(Applied::Done),
        }
    }

    fn expire_lease(&mut self, client: ClientId) -> CommandOutcome {
        self.clients.expire(client);
        self.results.expire(&client);
        Ok(Applied::Done)
    }

    /// Raises the version of what has changed.
    pub(super) fn announce(&mut self, changed: Changed) {
        match changed {
            Changed::Nothing => {}
            Changed::List => self.list_version.0 += 1,
            Changed::Map => {
                self.tables.raise_version();
                // The rules and indexes of a table go with it. `|` runs both, where `||` would not.
                let exists = |table| self.tables.by_id(table).is_some();
                if self.access.retain(exists) | self.indexes.retain(|table, _| exists(table)) {
                    self.announce(Changed::List);
                }
            }
        }
    }

    /// Runs a client's request, or returns its stored result. A result is stored if `kept` is set.
    /// `NoMaster` is never stored, because the client retries it.
    fn run_once(
        &mut self,
        by: &Principal,
        kept: bool,
        run: impl FnOnce(&mut Self) -> CommandOutcome,
    ) -> CommandOutcome {
        planted::hook!(FORGET_ONCE => return run(self));
        let Some(once) = by.once else { return run(self) };
        let client = once.lease.client;
        // The results ended with the lease, so a retry could not be told from a new request.
        if !self.clients.holds(client) {
            return Err(Refused::Unknown);
        }
        match self.results.admit(client, once.sequence, once.acked) {
            Admission::Run => {
                let outcome = run(self);
                if kept && outcome != Err(Refused::NoMaster) {
                    let result = outcome.clone();
                    self.results.finish(&client, once.sequence, result);
                }
                outcome
            }
            Admission::Replay(outcome) => outcome,
            Admission::Stale => Err(Refused::Invalid("its result was received before".into())),
            Admission::Full => Err(Refused::Limit("results that were not acknowledged".into())),
        }
    }

    fn bootstrap(
        &mut self,
        version: ProtocolVersion,
        cluster: ClusterId,
        secrets: Secrets,
        settings: &Settings,
    ) -> CommandOutcome {
        if self.constants.is_some() {
            return Err(Refused::Invalid("the cluster exists already".into()));
        }
        check_settings(settings)?;
        self.version = version;
        self.constants = Some(Constants { cluster, secrets, settings: settings.clone() });
        // Version 0 is reserved for callers that have no list or map.
        self.list_version = ListVersion(1);
        self.tables.start_versions();
        Ok(Applied::Done)
    }

    fn lead(&mut self, ballot: Ballot) -> CommandOutcome {
        if ballot <= self.ballot {
            return Err(Refused::Invalid(format!("ballot {ballot} is not above {}", self.ballot)));
        }
        self.ballot = ballot;
        Ok(Applied::Done)
    }

    /// Raises all versions and ids above any that lost coordinators published (rule `rescue-reuses-no-id`).
    pub(crate) fn skip_versions(&mut self, skipped: u64) {
        self.list_version.0 += skipped;
        self.tables.skip_versions(skipped);
        self.clients.skip_ids(skipped);
        self.moves.skip_ids();
        planted::hook!(RESCUE_REUSES_SERVER_IDS => return self.recoveries.skip_attempts(&self.servers));
        self.servers.skip_ids();
        planted::hook!(RESCUE_REUSES_TRIES => return);
        self.recoveries.skip_attempts(&self.servers);
    }

    /// Records that a rescue continues this state after `slot`, as the era `next`.
    pub(crate) fn begin_era(&mut self, slot: u64, next: u32) {
        self.lineage.begin_era(slot, next);
        // The operator has chosen anew which servers count.
        self.diverged = DivergedServers::default();
    }

    /// A planted fault: a build that numbers, and so places, new tables in a way of its own.
    pub(crate) fn diverge_placement(&mut self, command: &Command) {
        if let Command::CreateTable { .. } | Command::CreateOnOneMaster { .. } = command {
            self.tables.skip_versions(1);
        }
    }
}

/// Servers.
impl State {
    fn apply_to_servers(&mut self, command: &Command) -> CommandOutcome {
        let replicas = self.replicas();
        let Self { servers, degraded, domains, standing, tables, .. } = self;
        let mut changed = Changed::Nothing;
        match *command {
            Command::RaiseVersion { version, list } => {
                changed = self.raise_version(version, list)?;
            }
            Command::ServerReady { server } => self.server_ready(server)?,
            Command::DeclareCrashed { server } if servers.was_issued(server) => self.crash(server),
            Command::DeclareCrashed { .. } => return Err(Refused::Unknown),
            Command::Fenced { server } => {
                if servers.mark_fenced(server)? {
                    let dropped = tables.owner_fenced(server);
                    self.announce(dropped);
                    self.settle_recovery(server);
                }
            }
            Command::RecordEpoch { master, segment, epoch, ref backups } => {
                if servers.record_epoch(master, segment, epoch, backups, replicas)? {
                    let head = ShortHead { backups: backups.len(), since: self.list_version };
                    degraded.record(master, segment, head, replicas);
                }
            }
            Command::RaiseFloor { master, segment, epoch } => {
                if servers.raise_floor(master, segment, epoch)? {
                    degraded.raise_floor(master, segment);
                }
            }
            Command::Block { ref who, blocked } => self.block(who, blocked)?,
            Command::SetDomain { server, ref name } => {
                changed = domains.set(server, name, servers)?;
            }
            Command::SetDirectory { server, ref path } => {
                self.directories.set(server, path, servers)?;
            }
            Command::SetMinReplicas(backups) => {
                changed = degraded.set_min_replicas(backups, replicas, servers)?;
            }
            Command::ServerDiverged { ref address, server } => {
                self.diverged.add(address, server);
            }
            Command::EndProbation(server) => changed = standing.end_probation(server),
            Command::RecordSizes(ref sizes) => self.sizes.record(sizes, servers),
            Command::ForgetServer(server) => {
                if let Some(gone) = standing.forget_retired(server, servers, tables) {
                    self.forget_servers(gone);
                    changed = Changed::List;
                }
            }
            _ => unreachable!("this command is not about servers"),
        }
        self.announce(changed);
        Ok(Applied::Done)
    }

    fn raise_version(
        &mut self,
        version: ProtocolVersion,
        list: ListVersion,
    ) -> Result<Changed, Refused> {
        // The leader has asked the servers of `list`. One that has joined since may be too old.
        let has_changed = list != self.list_version;
        planted::hook!(RAISE_IGNORES_LIST => let has_changed = false);
        if version > self.version && has_changed {
            return Err(Refused::NotUpgraded("the server list has changed".into()));
        }
        if version > self.version {
            self.version = version;
            return Ok(Changed::List);
        }
        Ok(Changed::Nothing)
    }

    fn enlist(
        &mut self,
        version: ProtocolVersion,
        request: &Enlist,
        key: CertificateKey,
    ) -> CommandOutcome {
        if let Some(known) = self.servers.by_nonce(&request.nonce) {
            self.servers.live_server(known)?;
            return Ok(Applied::Server(known));
        }
        // The server was checked against `version`, and may be too old for a higher one.
        let has_risen = version < self.version;
        planted::hook!(ENLIST_ACROSS_RAISE => let has_risen = false);
        if has_risen {
            return Err(Refused::NotUpgraded("the cluster version has risen".into()));
        }
        let forgettable = self.servers.admit(request, &self.access, &self.tables.owners())?;
        self.forget_servers(forgettable);
        // The new server has the old one's directory, so there is no need to wait for a timeout.
        if let Some(old) = request.replaces {
            self.crash(old);
        }
        self.diverged.remove(&request.addresses);
        self.announce(Changed::List);
        let id = self.servers.issue(request, key, self.list_version);
        self.standing.note_enlistment(id, request.replaces, &self.servers);
        Ok(Applied::Server(id))
    }

    fn forget_servers(&mut self, gone: Vec<ServerId>) {
        for server in gone {
            self.servers.forget(server);
            self.domains.forget(server);
            self.directories.forget(server);
        }
    }

    pub(super) fn server_ready(&mut self, server: ServerId) -> Result<(), Refused> {
        let changes = [self.servers.mark_ready(server)?, self.standing.end_probation(server)];
        changes.into_iter().for_each(|changed| self.announce(changed));
        Ok(())
    }

    /// Blocks or unblocks a holder. A blocked server is unreachable, so it is declared crashed.
    fn block(&mut self, who: &Holder, blocked: bool) -> Result<(), Refused> {
        if access::block(&mut self.access, who, blocked)? == Changed::Nothing {
            return Ok(());
        }
        self.announce(Changed::List);
        if let (Holder::Server(name), true) = (who, blocked) {
            let of_that_name = self.servers.iter();
            let of_that_name =
                of_that_name.filter(|(_, server)| server.name.as_ref() == Some(name));
            let crashed: Vec<_> = of_that_name.map(|(id, _)| id).collect();
            crashed.into_iter().for_each(|server| self.crash(server));
        }
        Ok(())
    }

    /// Marks a server as crashed. Idempotent.
    pub(super) fn crash(&mut self, server: ServerId) {
        let found = self.servers.by_id(server);
        if found.is_none_or(Server::is_crashed) {
            return;
        }
        self.announce(Changed::List);
        self.servers.mark_crashed(server, self.list_version);
        // In this order: `standing` looks for the drain that `moves` is about to forget.
        self.standing.note_crash(server, &self.moves, &self.tables);
        self.moves.server_crashed(server);
        if self.tables.owner_crashed(server) {
            self.announce(Changed::Map);
        }
    }
}

/// Tables.
impl State {
    fn apply_to_tables(&mut self, command: &Command) -> CommandOutcome {
        let Self { servers, tables, access, indexes, together, .. } = self;
        let mut changed = Changed::Nothing;
        match command {
            Command::TabletsTaken { owner, taken } => {
                servers.live_server(*owner)?;
                changed = tables.taken(*owner, taken);
            }
            Command::TableDropped { table, owner } => {
                servers.live_server(*owner)?;
                changed = tables.confirm_drops(*owner, &[*table]);
            }
            Command::TablesDropped { owner, tables: dropped } => {
                servers.live_server(*owner)?;
                changed = tables.confirm_drops(*owner, dropped);
            }
            Command::TablesDroppedAt { owner, tables: dropped, safe } => {
                servers.live_server(*owner)?;
                tables.record_last_version(dropped, *safe);
                changed = tables.confirm_drops(*owner, dropped);
            }
            Command::MergeTablets { owner, tablets, at } => {
                servers.live_server(*owner)?;
                merges::merge(tables, *owner, tablets, *at);
            }
            Command::RenameTables(names) => tables.try_rename(names)?,
            Command::ChangeAccess { change, by } => {
                changed = access::change(access, change, by, tables)?;
            }
            Command::SetQuota { table, bytes } => {
                changed = access::set_quota(access, *table, *bytes, tables)?;
            }
            Command::SetEviction { table, policy } => {
                changed = access::set_eviction(access, *table, *policy, tables)?;
                if changed == Changed::List {
                    together.spread_cache(*table, access, tables);
                }
            }
            Command::SetIndex { table, name, sorted_by, by } => {
                changed =
                    indexes::set(indexes, *table, name, sorted_by.as_ref(), by, access, tables)?;
            }
            _ => unreachable!("this command is not about tables"),
        }
        self.announce(changed);
        Ok(Applied::Done)
    }

    fn apply_to_placements(&mut self, command: &Command) -> CommandOutcome {
        let Self { tables, access, together, placements, .. } = self;
        let table_of = |name| {
            let record = tables.by_name(name).filter(|record| record.dropping.is_none());
            record.map(|record| record.table.table)
        };
        match command {
            Command::SetTogether { name, is_together, by } => {
                together.set(name, *is_together, by, access, tables)?;
                if *is_together {
                    placements.cancel_spread(name, table_of(name));
                }
            }
            Command::SpreadTable { name, by } => {
                together.set(name, false, by, access, tables)?;
                placements.request_spread(name, table_of(name));
            }
            Command::SetPlacement { tables: placed, placement } => {
                for record in placed.iter().filter_map(|table| tables.kept(*table).ok()) {
                    placements.set(record.table.table, *placement);
                    if matches!(placement, Placement::Spreading(_)) {
                        together.forget(&record.table.name);
                    }
                }
            }
            _ => unreachable!("this command is not about placements"),
        }
        Ok(Applied::Done)
    }

    fn create_once(&mut self, name: &str, by: &Principal, on_one_master: bool) -> CommandOutcome {
        let placement =
            self.placements.for_new(name, on_one_master && together::is_in_force(&self.moves));
        // This refusal is not stored, because the leader retries once the name is free.
        let kept = !self.tables.is_dropping(name);
        self.run_once(by, kept, |state| state.create_table(name, by, placement))
    }

    fn create_table(
        &mut self,
        name: &str,
        by: &Principal,
        placement: Option<Placement>,
    ) -> CommandOutcome {
        // A program may make sure at each start that its table exists, so this needs no right.
        if let Some(table) = self.tables.existing_or_free(name)? {
            return Ok(Applied::Table(table));
        }
        check_admin(&self.access, by, None, "make tables")?;
        let mut owners = self.tables.least_loaded_masters(&self.eligible_masters());
        self.together.place(name, &mut owners, &self.tables, &self.moves);
        if placement == Some(Placement::OneMaster) {
            owners.truncate(1);
        }
        let table = self.tables.create(name, &owners)?;
        if let Some(placement) = placement {
            self.placements.forget_request(name);
            self.placements.set(table, placement);
        }
        self.announce(Changed::Map);
        Ok(Applied::Table(table))
    }
}

/// Recoveries and adoptions.
impl State {
    fn apply_to_recoveries(&mut self, command: &Command) -> CommandOutcome {
        let Self { recoveries, servers, tables, .. } = self;
        let changed = match *command {
            Command::PlanRecovery { master, ref end, ref parts } => {
                recoveries.plan(master, end, parts, servers, tables)?;
                planted::hook!(FREED_EARLY => self.recovered(master));
                Changed::Map
            }
            Command::AssignRecovery { master, attempt, by } => {
                recoveries.assign(master, attempt, by, servers)?
            }
            Command::GiveUpPlan { master, ref end } => {
                recoveries.replace_plan(master, end, tables)?
            }
            Command::GiveBackPartition { master, attempt } => {
                recoveries.give_back(master, attempt, tables)?
            }
            Command::PartitionRecovered { master, attempt, by, ref taken } => {
                recoveries.replayed_partition(master, attempt, by, taken, servers)?;
                self.give_replayed(master, by, taken)
            }
            Command::PartitionAdopted { master, attempt, by, ref taken } => {
                self.partition_adopted(master, attempt, by, taken)?
            }
            Command::AdoptionEnded { master, by } => {
                servers.live_server(by)?;
                if self.adopted_master(by) == Some(master) {
                    self.end_adoption(by);
                }
                Changed::Nothing
            }
            Command::AcceptLoss(ref accepted) => {
                self.accept_loss(accepted, LossRecord::from(accepted).kind)?
            }
            Command::AcceptPowerLoss(ref accepted) => {
                self.accept_loss(accepted, LossKind::PowerFailure)?
            }
            _ => unreachable!("this command is not about recoveries"),
        };
        self.announce(changed);
        Ok(Applied::Done)
    }

    fn accept_loss(&mut self, accepted: &AcceptedLoss, kind: LossKind) -> Result<Changed, Refused> {
        let master = accepted.master;
        let may_hide_takeover = self.may_hide_takeover(master);
        let earlier = self.losses.record_of(master);
        if self.losses.accept(accepted, may_hide_takeover, &self.servers, &self.tables)? {
            if self.version >= ProtocolVersion::V20 {
                self.losses.record(master, kind, earlier, &self.tables);
            }
            self.give_up_plan(master);
        }
        Ok(Changed::Nothing)
    }

    /// Gives the tablets of a replayed partition to their recovery master.
    fn give_replayed(
        &mut self,
        master: ServerId,
        by: ServerId,
        taken: &[(TabletGrant, LogPosition)],
    ) -> Changed {
        self.tables.replayed(master, by, &taken.iter().copied().collect());
        self.recoveries.mark_partly_recovered(master);
        self.settle_recovery(master);
        Changed::Map
    }

    pub(super) fn give_up_plan(&mut self, master: ServerId) {
        let changed = self.recoveries.give_up_plan(master, &mut self.tables);
        self.announce(changed);
    }

    /// Ends the recovery of a crashed master if no tablet waits for its log, and lets backups free the log.
    pub(super) fn settle_recovery(&mut self, master: ServerId) {
        if self.servers.check_crashed(master).is_err() || self.moves.doubts(master) {
            return;
        }
        if self.recoveries.settle(master, &self.tables) {
            // Nothing waits for this log, and so nothing waits for the segments that it had adopted.
            self.end_adoption(master);
            if !self.adoptions.is_adopted(master) {
                self.recovered(master);
            }
        }
    }

    fn recovered(&mut self, server: ServerId) {
        if self.servers.mark_recovered(server) {
            self.degraded.forget(server);
            self.announce(Changed::List);
        }
    }

    fn partition_adopted(
        &mut self,
        master: ServerId,
        attempt: u32,
        by: ServerId,
        taken: &[(TabletGrant, LogPosition)],
    ) -> Result<Changed, Refused> {
        let part = self.recoveries.replayed_partition(master, attempt, by, taken, &self.servers)?;
        let tablets = part.tablets.clone();
        let &(_, takeover) = taken.first().ok_or(Refused::Unknown)?;
        let has_another = self.adopted_master(by).or(self.adopted_master(master)).is_some();
        if has_another && !self.may_hide_takeover(master) {
            return Err(Refused::Invalid("a log needs the segments of one other at most".into()));
        }
        // The adoption comes first, or the end of the recovery would free the adopted segments.
        self.begin_adoption(by, Adoption { master, tablets, takeover });
        Ok(self.give_replayed(master, by, taken))
    }

    /// Records an adoption. Another one of its two masters exists only if a rescue has lost its end.
    pub(super) fn begin_adoption(&mut self, by: ServerId, adoption: Adoption) {
        self.end_adoption(adoption.master);
        self.end_adoption(by);
        self.adoptions.begin(by, adoption);
    }

    /// Ends the adoption of `by`, whose log needs no adopted segments any more.
    fn end_adoption(&mut self, by: ServerId) {
        if let Some(master) = self.adoptions.end(by) {
            self.recoveries.record_change();
            self.settle_recovery(master);
        }
    }
}

/// Moves.
impl State {
    fn apply_to_moves(&mut self, command: &Command) -> CommandOutcome {
        let replicas = self.replicas();
        let Self { moves, servers, tables, standing, .. } = self;
        let mut changed = Changed::Nothing;
        match *command {
            Command::BeginMove { ref ranges, from, to } => {
                return moves.begin(ranges, from, to, servers, tables).map(Applied::Move);
            }
            Command::EndMove { id, ref outcome } => {
                changed = moves.end(id, outcome, tables)?;
            }
            Command::CloseMove(id) => moves.close(id),
            Command::SetDraining { server, drains } => {
                // An operator drains a dead server to say that it will not return.
                if !(drains && standing.retire(server, servers)) {
                    let probation = standing.probation();
                    changed = moves.set_draining(server, drains, replicas, servers, probation)?;
                }
            }
            Command::SetBalancing(wanted) => changed = moves.set_balancing(wanted),
            Command::BalanceByDefault => changed = moves.balance_by_default(),
            Command::Balanced => changed = moves.balanced(),
            _ => unreachable!("this command is not about moves"),
        }
        self.announce(changed);
        Ok(Applied::Done)
    }
}

/// Segments are whole pages, as frames are.
const SEGMENT_UNIT: usize = 4096;

fn check_settings(settings: &Settings) -> Result<(), Refused> {
    let refuse = |why: &str| Err(Refused::Invalid(why.into()));
    if usize::from(settings.replicas) > ramkeep_wire::limits::MAX_REPLICAS {
        return refuse("more replicas than a segment may have");
    }
    let size = settings.segment_size as usize;
    if !size.is_multiple_of(SEGMENT_UNIT)
        || !(1..=ramkeep_wire::limits::SEGMENT_SIZE).contains(&size)
    {
        return refuse("the segment size must be a multiple of 4096 bytes, within the limit");
    }
    if settings.lease_us == 0 || settings.heartbeat_us == 0 {
        return refuse("lease and heartbeat must be above zero");
    }
    if settings.suspect_us <= settings.heartbeat_us {
        return refuse("the time until a suspicion must be longer than the heartbeat interval");
    }
    Ok(())
}
