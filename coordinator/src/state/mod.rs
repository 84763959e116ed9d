//! The replicated state: the cluster's servers, the owners of tablets, and the epochs of each log.
//!
//! Each feature has a module that checks and changes its own part, and is given the other parts that
//! it uses. [`State`] only joins them: this file has the queries, `apply.rs` passes commands and their
//! consequences from part to part, and `image.rs` stores the whole. `earlier/` has what only the
//! journals and images of earlier releases need.
//!
//! # Invariants
//! 1. [`State::apply`] is a function of the state and the command alone: the same commands in the
//!    same order give the same bytes on every peer.
//! 2. Ids of servers, tables and clients grow and are never used twice.
//! 3. The tablets of a table cover all hashes, each once.
//! 4. Nothing changes on behalf of a server declared crashed (rule `refuse-crashed-servers`).
//! 5. Every change of the server list raises its version. The same holds for the tablet map.
//! 6. A refused command changes nothing, except that its result may be stored.
//! 7. The cluster version never falls, and no live server is older than it (rule `no-server-below-version`).

mod access;
mod adoptions;
mod apply;
mod clients;
mod degraded;
mod directories;
mod diverged;
mod domains;
mod drops;
mod earlier;
mod image;
mod indexes;
mod losses;
mod merges;
mod moves;
mod placements;
mod recoveries;
mod replacing;
mod servers;
mod sizes;
mod spare_versions;
mod standing;
mod tables;
mod together;

use std::collections::BTreeSet;
use std::time::Duration;

use paxos::sessions::Sessions;
use ramkeep_wire::access::Access;
use ramkeep_wire::coordinator::{Domain, MappedTable, Refused, ServerList, Settings, TabletMap};
use ramkeep_wire::indexes::Indexes;
use ramkeep_wire::mirror::Lineage;
use ramkeep_wire::placement::Placement;
use ramkeep_wire::standby::AdoptedLog;
use ramkeep_wire::{
    Ballot, ClientId, ClusterId, HashSeed, ListVersion, MapVersion, ProtocolVersion, Secrets,
    ServerId, TableId,
};
use serde::{Deserialize, Serialize};

use crate::command::CommandOutcome;

pub(crate) use access::{check_change, check_name};
pub use adoptions::Adoption;
pub use clients::ClientLeases;
use degraded::DegradedWrites;
pub(crate) use degraded::ShortHead;
pub(crate) use directories::check_directory;
pub use diverged::DivergedServers;
pub(crate) use earlier::LAST_RELEASE_WITHOUT_MIRRORS;
pub use losses::Losses;
pub(crate) use losses::check_loss;
pub use moves::Moves;
pub(crate) use moves::{MOVE_WHOLE, check_ranges};
pub use placements::Placements;
pub use recoveries::{Partition, PlannedRecoveries, RecoveryRecord};
pub(crate) use servers::check_enlist;
pub use servers::{RecordedEpoch, Server, Servers};
pub use sizes::MasterSizes;
pub use tables::{TableRecord, Tables};
pub(crate) use tables::{check_renames, grant, takeover_of, width};

/// The ids that a rescue skips for servers, tables and recovery attempts. It is more than the lost
/// coordinators can have issued without the survivor.
const SKIPPED_IDS: u32 = 1 << 20;

/// The values that never change in a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Constants {
    pub cluster: ClusterId,
    pub secrets: Secrets,
    pub settings: Settings,
}

/// The replicated state. Its fields are the layout of every stored image: a new one is skipped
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
    #[serde(skip)]
    domains: domains::NamedDomains,
    #[serde(skip)]
    moves: Moves,
    #[serde(skip)]
    indexes: Indexes,
    #[serde(skip)]
    adoptions: adoptions::Adoptions,
    #[serde(skip)]
    degraded: DegradedWrites,
    #[serde(skip)]
    together: together::Together,
    /// The rescues.
    #[serde(skip)]
    lineage: Lineage,
    #[serde(skip)]
    diverged: DivergedServers,
    #[serde(skip)]
    standing: standing::Standing,
    #[serde(skip)]
    placements: Placements,
    #[serde(skip)]
    sizes: MasterSizes,
    #[serde(skip)]
    unsynced_logs: Option<earlier::UnsyncedLogs>,
    #[serde(skip)]
    predecessors: replacing::Predecessors,
    #[serde(skip)]
    directories: directories::Directories,
}

impl State {
    /// Cluster and settings, once there is a cluster.
    #[must_use]
    pub fn constants(&self) -> Option<&Constants> {
        self.constants.as_ref()
    }

    /// The cluster's settings, once there is a cluster.
    pub(crate) fn settings(&self) -> Option<&Settings> {
        Some(&self.constants.as_ref()?.settings)
    }

    /// The backups that each segment should have: k.
    pub(crate) fn replicas(&self) -> u8 {
        self.settings().map_or(0, |settings| settings.replicas)
    }

    /// The bytes of a segment; zero before there is a cluster.
    pub(crate) fn segment_size(&self) -> u32 {
        self.settings().map_or(0, |settings| settings.segment_size)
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

    /// The newest version whose commands, formats and operations the cluster may use.
    #[must_use]
    pub fn cluster_version(&self) -> ProtocolVersion {
        self.version
    }

    #[must_use]
    pub fn list_version(&self) -> ListVersion {
        self.list_version
    }

    /// Version of tables and tablets.
    #[must_use]
    pub fn map_version(&self) -> MapVersion {
        self.tables.version()
    }

    #[must_use]
    pub fn servers(&self) -> &Servers {
        &self.servers
    }

    #[must_use]
    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    #[must_use]
    pub fn clients(&self) -> &ClientLeases {
        &self.clients
    }

    #[must_use]
    pub fn recoveries(&self) -> &PlannedRecoveries {
        &self.recoveries
    }

    #[must_use]
    pub fn master_sizes(&self) -> &MasterSizes {
        &self.sizes
    }

    /// The losses that operators have accepted.
    #[must_use]
    pub fn losses(&self) -> &Losses {
        &self.losses
    }

    /// The data directories of crashed backups that no live server has brought back.
    #[must_use]
    pub fn absent_directories(&self) -> Vec<(ServerId, String)> {
        self.directories.absent(&self.servers)
    }

    /// The access rules for clients.
    #[must_use]
    pub fn access(&self) -> &Access {
        &self.access
    }

    #[must_use]
    pub fn moves(&self) -> &Moves {
        &self.moves
    }

    #[must_use]
    pub fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    /// The decisions from which this state descends.
    #[must_use]
    pub fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// The servers that have refused this group since the last rescue.
    pub(crate) fn diverged(&self) -> &DivergedServers {
        &self.diverged
    }

    pub(crate) fn standing(&self) -> &standing::Standing {
        &self.standing
    }

    /// Returns a server that is up or joining, or the refusal for a crashed or unknown one.
    pub fn live_server(&self, server: ServerId) -> Result<&Server, Refused> {
        self.servers.live_server(server)
    }

    #[must_use]
    pub fn table(&self, table: TableId) -> Option<&TableRecord> {
        self.tables.by_id(table)
    }

    /// The table that has replaced `table`, once that is gone.
    #[must_use]
    pub fn successor_of(&self, table: TableId) -> Option<TableId> {
        let is_gone = self.table(table).is_none();
        planted::hook!(SUCCESSOR_BEFORE_DROP => let is_gone = true);
        self.predecessors.successor_of(table).filter(|_| is_gone)
    }

    /// The joining servers that masters neither use nor count as backups (rule `check-new-servers`).
    #[must_use]
    pub fn probation(&self) -> &BTreeSet<ServerId> {
        self.standing.probation()
    }

    /// The adoptions, each with the master whose log needs the segments.
    pub fn adoptions(&self) -> impl Iterator<Item = (ServerId, &Adoption)> {
        self.adoptions.iter()
    }

    /// The log whose segments the log of `by` needs, if any.
    #[must_use]
    pub fn adopted_by(&self, by: ServerId) -> Option<AdoptedLog> {
        self.adoptions.log_of(by, &self.servers)
    }

    /// The crashed master whose segments the log of `by` needs, if any.
    #[must_use]
    pub fn adopted_master(&self, by: ServerId) -> Option<ServerId> {
        self.adoptions.master_of(by)
    }

    /// The failure domain of a listed server.
    #[must_use]
    pub fn domain_of(&self, id: ServerId, server: &Server) -> Domain {
        self.domains.of(id, server)
    }

    /// The live servers with their domains.
    #[must_use]
    pub fn domains(&self) -> Vec<(ServerId, Domain)> {
        let live = self.servers.live();
        live.map(|(id, server)| (id, self.domain_of(id, server))).collect()
    }

    /// The tables that the leader keeps together.
    pub fn tables_together(&self) -> impl Iterator<Item = &MappedTable> {
        self.together.iter(&self.tables, &self.moves)
    }

    /// Whether a table belongs on one master, alone or together with others.
    pub(crate) fn is_kept(&self, table: TableId) -> bool {
        self.placements.of(table) == Some(Placement::OneMaster)
            || (self.has_together_mark(table) && together::is_in_force(&self.moves))
    }

    /// Whether a table is to lie together with others, also if balancing is off at present.
    pub(crate) fn has_together_mark(&self, table: TableId) -> bool {
        self.table(table).is_some_and(|record| self.together.has(&record.table.name))
    }

    #[must_use]
    pub fn placements(&self) -> &Placements {
        &self.placements
    }

    /// The fewest backups with which a write is acknowledged.
    #[must_use]
    pub fn min_replicas(&self) -> u8 {
        self.degraded.min_replicas(self.replicas())
    }

    /// The heads from a master's floor on that had fewer than k backups.
    pub(crate) fn short_heads(&self, master: ServerId) -> impl Iterator<Item = ShortHead> {
        self.degraded.short_heads(master)
    }

    /// The backups that a write needs, if only the live servers that `counts` selects are there. While
    /// no master is up, masters wait for k.
    pub(crate) fn required_backups(&self, counts: impl Fn(ServerId) -> bool) -> u8 {
        if !self.servers.iter().any(|(_, server)| server.is_ready_master()) {
            return self.replicas();
        }
        let backups = || {
            let all = self.servers.iter().filter(|(id, _)| !self.probation().contains(id));
            all.filter(|(id, server)| server.roles.backup && !server.is_crashed() && counts(*id))
        };
        // A master cannot be its own backup.
        let own = usize::from(backups().any(|(_, server)| server.roles.master));
        let others = backups().skip(own).take(self.replicas().into()).count();
        self.min_replicas().max(others as u8)
    }

    /// The masters that may get tablets: the ready ones that do not drain, or else all ready ones.
    #[must_use]
    pub fn eligible_masters(&self) -> Vec<ServerId> {
        let ready = self.servers.iter().filter(|(_, server)| server.is_ready_master());
        let ready = ready.map(|(id, _)| id);
        let (draining, others): (Vec<_>, Vec<_>) =
            ready.partition(|id| self.moves.draining().contains(id));
        if others.is_empty() { draining } else { others }
    }

    /// The whole server list, without failure domains and drains.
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

    /// Checks the tablet map. It visits every tablet, so only tests and the simulator call it.
    ///
    /// # Panics
    /// When an invariant is broken.
    pub fn check_invariants(&self) {
        self.tables.check_invariants(&self.servers);
        self.recoveries.check_invariants(&self.tables);
        self.moves.check_invariants(&self.tables);
        for (table, _) in self.placements.iter() {
            let is_served = self.table(table).is_some_and(|record| record.dropping.is_none());
            assert!(is_served, "the dropped {table:?} has a placement");
        }
    }
}

/// Which version a feature's change must raise, so that servers or clients hear of it.
#[derive(Clone, Copy, PartialEq, Eq)]
#[must_use]
enum Changed {
    Nothing,
    /// The server list, or the rules and settings that masters get with it.
    List,
    /// The tablet map.
    Map,
}

impl Changed {
    fn only_if(self, has_changed: bool) -> Self {
        if has_changed { self } else { Self::Nothing }
    }
}

fn invalid(why: impl Into<String>) -> Refused {
    Refused::Invalid(why.into())
}
