//! The replicated state: the cluster's servers, the owners of tablets, and the epochs of each log.
//!
//! # Invariants
//! 1. [`State::apply`] is a function of the state and the command alone: the same commands in the
//!    same order give the same bytes on every peer.
//! 2. Ids of servers, tables and clients grow and are never used twice.
//! 3. The tablets of a table cover all hashes, each once.
//! 4. Nothing changes on behalf of a server declared crashed (SAFETY 4).
//! 5. Every change of the server list raises its version. The same holds for the tablet map.
//! 6. A refused command changes nothing, except that its result may be stored.

mod adoptions;
mod clients;
mod degraded;
mod diverged;
mod domains;
mod indexes;
mod invariants;
mod losses;
mod merges;
mod moves;
mod recoveries;
mod replacing;
mod servers;
mod standing;
mod tables;
mod together;
mod version;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use paxos::sessions::{Admission, Sessions};
use ramkeep_wire::access::{Access, AccessChange, Holder, Rights};
use ramkeep_wire::coordinator::{Refused, ServerList, Settings, TabletMap};
use ramkeep_wire::copies::check_min_replicas;
use ramkeep_wire::eviction::EvictionPolicy;
use ramkeep_wire::indexes::Indexes;
use ramkeep_wire::limits::MAX_NAME;
use ramkeep_wire::mirror::{DecisionId, Lineage};
use ramkeep_wire::{
    Ballot, ClientId, ClusterId, HashSeed, ListVersion, MapVersion, ProtocolVersion, Secrets,
    ServerId, TableId,
};
use serde::{Deserialize, Serialize};

use crate::command::{Applied, Command, CommandOutcome, Principal};
use crate::mutants;

pub use adoptions::Adoption;
pub use clients::ClientLeases;
use degraded::DegradedWrites;
pub(crate) use degraded::ShortHead;
pub use diverged::DivergedServers;
pub use losses::Losses;
pub(crate) use losses::check_loss;
pub use moves::Moves;
pub(crate) use moves::{MOVE_WHOLE, check_ranges};
pub use recoveries::{Partition, PlannedRecoveries, RecoveryRecord};
pub(crate) use servers::check_enlist;
pub use servers::{RecordedEpoch, Server, Servers};
pub use tables::{TableRecord, Tables};
pub(crate) use tables::{check_renames, grant, takeover_of};

/// The ids that a rescue skips for servers, tables and recovery attempts. It is more than the lost
/// coordinators can have issued without the survivor.
const SKIPPED_IDS: u32 = 1 << 20;

/// The values that never change in a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Constants {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The cluster's random secrets.
    pub secrets: Secrets,
    /// The cluster's settings.
    pub settings: Settings,
}

/// The replicated state. Its fields are the layout of every stored snapshot: a new one is skipped
/// here, and written by [`State::to_bytes`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    constants: Option<Constants>,
    ballot: Ballot,
    list_version: ListVersion,
    servers: Servers,
    tables: Tables,
    clients: ClientLeases,
    /// The results of requests that clients may repeat.
    results: Sessions<ClientId, CommandOutcome>,
    recoveries: PlannedRecoveries,
    losses: Losses,
    access: Access,
    #[serde(skip)]
    version: ProtocolVersion,
    /// The domains that listed servers have named.
    #[serde(skip)]
    domains: BTreeMap<ServerId, String>,
    #[serde(skip)]
    moves: Moves,
    #[serde(skip)]
    indexes: Indexes,
    /// The adoptions, by the master whose log needs the segments.
    #[serde(skip)]
    adoptions: BTreeMap<ServerId, Adoption>,
    #[serde(skip)]
    degraded: DegradedWrites,
    /// The names of the tables that lie together on one master.
    #[serde(skip)]
    together: BTreeSet<String>,
    /// The rescues since cluster version 16.
    #[serde(skip)]
    lineage: Lineage,
    #[serde(skip)]
    diverged: DivergedServers,
    #[serde(skip)]
    standing: standing::Standing,
}

impl State {
    /// Applies a decided command.
    pub fn apply(&mut self, command: &Command) -> CommandOutcome {
        match command {
            Command::Bootstrap { cluster, secrets, settings } => {
                self.bootstrap(ProtocolVersion::V12, *cluster, *secrets, settings)
            }
            Command::BootstrapAt { version, cluster, secrets, settings } => {
                self.bootstrap(*version, *cluster, *secrets, settings)
            }
            Command::BootstrapWithMinimum { version, cluster, secrets, settings, min_replicas } => {
                check_min_replicas(*min_replicas, settings.replicas).map_err(invalid)?;
                self.bootstrap(*version, *cluster, *secrets, settings)?;
                self.set_min_replicas(*min_replicas)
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
            Command::Bootstrap { .. }
            | Command::BootstrapAt { .. }
            | Command::BootstrapWithMinimum { .. }
            | Command::Lead { .. } => unreachable!("these need no cluster"),
            Command::Enlist { request, key } => self.enlist(ProtocolVersion::V12, request, *key),
            Command::EnlistAt { version, request, key } => self.enlist(*version, request, *key),
            Command::RaiseVersion { version, list } => self.raise_version(*version, *list),
            Command::DeclareCrashed { server } => self.declare_crashed(*server),
            Command::Fenced { server } => self.fenced(*server),
            Command::ServerReady { server } => self.server_ready(*server),
            Command::CreateTable { name, by } => self.create_table_once(name, by),
            Command::TabletsTaken { owner, taken } => self.tablets_taken(*owner, taken),
            Command::DropTable { name, by } => self.drop_table_once(name, by),
            Command::TableDropped { table, owner } => self.tables_dropped(*owner, &[*table]),
            Command::RecordEpoch { master, segment, epoch, backups } => {
                self.record_epoch(*master, *segment, *epoch, backups)
            }
            Command::RaiseFloor { master, segment, epoch } => {
                self.raise_floor(*master, *segment, *epoch)
            }
            Command::OpenClientLease { nonce, user } => self.open_client(*nonce, user.as_ref()),
            Command::ExpireClientLease { client } => self.expire_client(*client),
            Command::PlanRecovery { .. }
            | Command::AssignRecovery { .. }
            | Command::PartitionRecovered { .. }
            | Command::PartitionAdopted { .. }
            | Command::AdoptionEnded { .. }
            | Command::AdoptionFound { .. }
            | Command::AcceptLoss(_)
            | Command::GiveUpPlan { .. }
            | Command::GiveBackPartition { .. } => self.apply_recovery_step(command),
            Command::TablesDropped { owner, tables } => self.tables_dropped(*owner, tables),
            Command::ChangeAccess { change, by } => self.change_access_once(change, by),
            Command::Block { who, blocked } => self.block(who, *blocked),
            Command::SetQuota { table, bytes } => self.set_quota(*table, *bytes),
            Command::SetEviction { table, policy } => self.set_eviction(*table, *policy),
            Command::RenameTables(names) => self.rename_tables(names),
            Command::ReplaceTables(names) => self.replace_tables(names),
            Command::SetDomain { server, name } => self.set_domain(*server, name),
            Command::BeginMove { ranges, from, to } => self.begin_move(ranges, *from, *to),
            Command::EndMove { id, outcome } => self.end_move(*id, outcome),
            Command::CloseMove(id) => Ok(self.close_move(*id)),
            Command::SetDraining { server, drains } => self.set_draining(*server, *drains),
            Command::SetBalancing(wanted) => Ok(self.set_balancing(*wanted)),
            Command::BalanceByDefault => Ok(self.balance_by_default()),
            Command::SetMinReplicas(backups) => self.set_min_replicas(*backups),
            Command::MoveFound { after, found } => self.move_found(*after, found.as_ref()),
            Command::SetTogether { name, is_together, by } => {
                self.set_together(name, *is_together, by)
            }
            Command::ServerDiverged { address, server } => self.server_diverged(address, *server),
            Command::EndProbation(server) => Ok(self.end_probation(*server)),
            Command::ForgetServer(server) => self.forget_retired(*server),
            Command::CheckJournals => Ok(Applied::Done),
            Command::Balanced => Ok(self.balanced()),
            Command::MergeTablets { owner, tablets, at } => self.merge(*owner, tablets, *at),
            Command::SetIndex { table, name, sorted_by, by } => {
                self.set_index(*table, name, sorted_by.as_ref(), by)
            }
        }
    }

    fn apply_recovery_step(&mut self, command: &Command) -> CommandOutcome {
        match command {
            Command::PlanRecovery { master, end, parts } => self.plan_recovery(*master, end, parts),
            Command::AssignRecovery { master, attempt, by } => {
                self.assign_recovery(*master, *attempt, *by)
            }
            Command::PartitionRecovered { master, attempt, by, taken } => {
                self.partition_recovered(*master, *attempt, *by, taken)
            }
            Command::PartitionAdopted { master, attempt, by, taken } => {
                self.partition_adopted(*master, *attempt, *by, taken)
            }
            &Command::AdoptionEnded { master, by } => self.adoption_ended(master, by),
            &Command::AdoptionFound { master, by, takeover } => {
                self.adoption_found(master, by, takeover)
            }
            Command::AcceptLoss(accepted) => self.accept_loss(accepted),
            Command::GiveUpPlan { master, end } => self.replace_plan(*master, end),
            &Command::GiveBackPartition { master, attempt } => self.give_back(master, attempt),
            _ => unreachable!("this is no step of a recovery"),
        }
    }

    fn create_table_once(&mut self, name: &str, by: &Principal) -> CommandOutcome {
        // This refusal is not stored, because the leader retries once the name is free.
        let kept = !self.tables.is_dropping(name);
        self.run_once(by, kept, |state| state.create_table(name, by))
    }

    fn open_client(&mut self, nonce: [u8; 16], user: Option<&String>) -> CommandOutcome {
        self.clients.open(nonce, user).map(Applied::Client)
    }

    fn expire_client(&mut self, client: ClientId) -> CommandOutcome {
        self.clients.expire(client);
        self.results.expire(&client);
        Ok(Applied::Done)
    }

    /// Runs a client's request, or returns its stored result. A result is stored if `kept` is set.
    /// `NoMaster` is never stored, because the client retries it.
    fn run_once(
        &mut self,
        by: &Principal,
        kept: bool,
        run: impl FnOnce(&mut Self) -> CommandOutcome,
    ) -> CommandOutcome {
        let once = by.once.filter(|_| !mutants::FORGET_ONCE.is_planted());
        let Some(once) = once else { return run(self) };
        let client = once.lease.client;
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
        self.tables.version = MapVersion(1);
        Ok(Applied::Done)
    }

    fn lead(&mut self, ballot: Ballot) -> CommandOutcome {
        if ballot <= self.ballot {
            return Err(Refused::Invalid(format!("ballot {ballot} is not above {}", self.ballot)));
        }
        self.ballot = ballot;
        Ok(Applied::Done)
    }

    /// Raises all versions and ids above any that lost coordinators published (SAFETY 38).
    pub(crate) fn skip_versions(&mut self, skipped: u64) {
        self.list_version.0 += skipped;
        self.tables.skip_versions(skipped);
        self.clients.skip_ids(skipped);
        if self.version >= ProtocolVersion::V13 {
            self.moves.rescued(self.version);
        }
        if !mutants::RESCUE_REUSES_SERVER_IDS.is_planted() {
            self.servers.skip_ids();
        }
        if !mutants::RESCUE_REUSES_TRIES.is_planted() {
            self.skip_attempts();
        }
    }

    /// Records that a rescue continues this state after `slot`, as the era `next`.
    pub(crate) fn begin_era(&mut self, slot: u64, next: u32) {
        if self.version >= ProtocolVersion::V16 {
            self.lineage.begin_era(slot, next);
        }
        // The operator has chosen anew which servers count.
        self.diverged = DivergedServers::default();
    }

    /// The servers that have refused this group since the last rescue.
    pub(crate) fn diverged(&self) -> &DivergedServers {
        &self.diverged
    }

    fn server_diverged(&mut self, address: &str, server: ServerId) -> CommandOutcome {
        self.diverged.add(address, server);
        Ok(Applied::Done)
    }

    /// The decisions from which this state descends.
    #[must_use]
    pub fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// Whether a rescue has lost a decision that a server knows from its mirror. Below version 16
    /// there are no mirrors, so a rescue has lost even the raise of the version.
    pub(crate) fn has_lost(&self, decision: DecisionId) -> bool {
        self.version < ProtocolVersion::V16 || self.lineage.has_lost(decision)
    }

    fn list_changed(&mut self) {
        self.list_version.0 += 1;
    }

    fn drop_table_once(&mut self, name: &str, by: &Principal) -> CommandOutcome {
        self.run_once(by, true, |state| state.drop_table(name, by))
    }

    fn change_access_once(&mut self, change: &AccessChange, by: &Principal) -> CommandOutcome {
        self.run_once(by, true, |state| state.change_access(change, by))
    }

    fn map_changed(&mut self) {
        self.tables.version.0 += 1;
        let tables = &self.tables;
        let exists = |table| tables.by_id(table).is_some();
        if self.access.retain(exists) | self.indexes.retain(|table, _| exists(table)) {
            self.list_changed();
        }
    }

    /// Blocks or unblocks a holder. A blocked server is unreachable, so it is declared crashed.
    fn block(&mut self, who: &Holder, blocked: bool) -> CommandOutcome {
        check_name(who.name())?;
        let before = self.access.clone();
        self.access.block(who, blocked).map_err(Refused::Limit)?;
        if self.access == before {
            return Ok(Applied::Done);
        }
        self.list_changed();
        if let (Holder::Server(name), true) = (who, blocked) {
            let of_that_name = self.servers.iter();
            let of_that_name =
                of_that_name.filter(|(_, server)| server.name.as_ref() == Some(name));
            let crashed: Vec<_> = of_that_name.map(|(id, _)| id).collect();
            crashed.into_iter().for_each(|server| self.crash(server));
        }
        Ok(Applied::Done)
    }

    fn set_quota(&mut self, table: TableId, bytes: Option<u64>) -> CommandOutcome {
        self.tables.by_id(table).ok_or(Refused::NoSuchTable)?;
        if self.access.quota(table) != bytes {
            self.access.set_quota(table, bytes).map_err(Refused::Limit)?;
            self.list_changed();
        }
        Ok(Applied::Done)
    }

    fn set_eviction(&mut self, table: TableId, policy: EvictionPolicy) -> CommandOutcome {
        self.tables.by_id(table).ok_or(Refused::NoSuchTable)?;
        if self.access.eviction(table) != policy {
            self.access.set_eviction(table, policy).map_err(Refused::Limit)?;
            self.spread_cache(table);
            self.list_changed();
        }
        Ok(Applied::Done)
    }

    /// Checks that `by` administers `table`, or all tables. The check runs in command order, so no
    /// command after a revocation still has the right.
    fn check_admin(
        &self,
        by: &Principal,
        table: Option<TableId>,
        what: &str,
    ) -> Result<(), Refused> {
        let Some(user) = &by.user else {
            return Ok(());
        };
        if self.access.permissions(user).on(table).has(Rights::ADMIN) {
            return Ok(());
        }
        Err(Refused::Denied { user: user.clone(), what: what.to_owned() })
    }

    fn change_access(&mut self, change: &AccessChange, by: &Principal) -> CommandOutcome {
        check_change(change)?;
        let table = change.scope.table;
        self.check_admin(by, table, "say what others may do there")?;
        if table.is_some_and(|table| self.tables.by_id(table).is_none()) {
            return Err(Refused::NoSuchTable);
        }
        let before = self.access.clone();
        self.access.change(change).map_err(Refused::Limit)?;
        if self.access != before {
            self.list_changed();
        }
        Ok(Applied::Done)
    }

    /// Cluster and settings, once there is a cluster.
    #[must_use]
    pub fn constants(&self) -> Option<&Constants> {
        self.constants.as_ref()
    }

    /// The cluster's settings, once there is a cluster.
    pub(crate) fn settings(&self) -> Option<&Settings> {
        Some(&self.constants.as_ref()?.settings)
    }

    /// The length of a master lease; zero before there is a cluster.
    pub(crate) fn master_lease(&self) -> Duration {
        Duration::from_micros(self.settings().map_or(0, |s| s.lease_us).into())
    }

    /// The interval between a server's heartbeats; zero before there is a cluster.
    pub(crate) fn heartbeat_interval(&self) -> Duration {
        Duration::from_micros(self.settings().map_or(0, |s| s.heartbeat_us).into())
    }

    /// The silence after which a server is suspected; zero before there is a cluster.
    pub(crate) fn suspect_after(&self) -> Duration {
        Duration::from_micros(self.settings().map_or(0, |s| s.suspect_us).into())
    }

    /// The highest ballot that led.
    #[must_use]
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Version of the server list.
    #[must_use]
    pub fn list_version(&self) -> ListVersion {
        self.list_version
    }

    /// Version of tables and tablets.
    #[must_use]
    pub fn map_version(&self) -> MapVersion {
        self.tables.version
    }

    /// The servers.
    #[must_use]
    pub fn servers(&self) -> &Servers {
        &self.servers
    }

    /// The tables.
    #[must_use]
    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    /// The client leases.
    #[must_use]
    pub fn clients(&self) -> &ClientLeases {
        &self.clients
    }

    /// The recoveries that are planned.
    #[must_use]
    pub fn recoveries(&self) -> &PlannedRecoveries {
        &self.recoveries
    }

    /// The losses that operators have accepted.
    #[must_use]
    pub fn losses(&self) -> &Losses {
        &self.losses
    }

    /// The access rules for clients.
    #[must_use]
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Returns a server that is up or joining, or the refusal for a crashed or unknown one.
    pub fn live_server(&self, server: ServerId) -> Result<&Server, Refused> {
        self.servers.live_server(server)
    }

    /// A table by its id.
    #[must_use]
    pub fn table(&self, table: TableId) -> Option<&TableRecord> {
        self.tables.by_id(table)
    }

    /// The whole server list of version 12.
    #[must_use]
    pub fn server_list(&self) -> ServerList {
        ServerList {
            version: self.list_version,
            servers: self.servers.entries().collect(),
            access: self.access.clone(),
            ..ServerList::default()
        }
    }

    /// The next page of the tablet map for a client that has version `known`.
    #[must_use]
    pub fn tablet_map(&self, known: MapVersion) -> TabletMap {
        let owners = self.tables.owners();
        TabletMap {
            hash_seed: self
                .constants
                .as_ref()
                .map_or_else(HashSeed::default, |all| all.secrets.hash_seed),
            owners: owners
                .into_iter()
                .filter_map(|id| Some(self.servers.live_server(id).ok()?.as_owner(id)))
                .collect(),
            ..self.tables.changes_since(known)
        }
    }
}

fn invalid(why: impl Into<String>) -> Refused {
    Refused::Invalid(why.into())
}

pub(crate) fn check_change(change: &AccessChange) -> Result<(), Refused> {
    change.scope.user.as_deref().map_or(Ok(()), check_name)
}

/// Refuses names that no certificate can have, before they reach the journal.
pub(crate) fn check_name(name: &str) -> Result<(), Refused> {
    if name.is_empty() || name.len() > MAX_NAME {
        return Err(Refused::Limit(format!("names of {MAX_NAME} characters")));
    }
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        let why = format!("{name:?} matches no certificate: write the name in lower case");
        return Err(Refused::Invalid(why));
    }
    Ok(())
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

#[cfg(test)]
#[test]
fn a_name_with_a_capital_is_refused_because_it_matches_no_peer() {
    assert!(matches!(check_name("Alice"), Err(Refused::Invalid(_))));
    assert_eq!(check_name("alice"), Ok(()));
}
