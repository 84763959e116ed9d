//! Commands: the inputs of the replicated state machine.
//!
//! # Invariants
//! 1. A command carries everything that its outcome depends on beside the state: random bytes are
//!    drawn by the proposer, time never appears.
//! 2. Applying a command twice has the same effect as applying it once. Nonces identify enlistments
//!    and client leases, replication epochs and floors only rise, and the results of client
//!    requests ([`Once`]) are kept with the client's lease.
//! 3. A command on behalf of a server declared crashed is refused (rule `refuse-crashed-servers`).
//! 4. A recovery command names its attempt. Commands for an abandoned attempt are refused.
//! 5. A command, its limits and its effect never change, for every release replays old journals.
//!    Variants are appended, and proposed only once the cluster version allows them (rule `decide-by-cluster-version`).

use ramkeep_wire::access::{AccessChange, Holder};
use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::coordinator::{AcceptedLoss, Enlist, Once, Refused, Replacement, Settings};
use ramkeep_wire::eviction::EvictionPolicy;
use ramkeep_wire::indexes::SortedBy;
use ramkeep_wire::moves::{Balancing, Move};
use ramkeep_wire::order::{Estimate, LogEnd, RecoveredTablet, TabletGrant};
use ramkeep_wire::placement::Placement;
use ramkeep_wire::{
    Ballot, ClientId, ClusterId, ListVersion, LogPosition, MapVersion, MoveId, ProtocolVersion,
    ReplicationEpoch, Secrets, SegmentId, ServerId, TableId, Version,
};
use serde::{Deserialize, Serialize};

/// The client that requests a command, for checking its rights.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Principal {
    /// The name in the client's certificate. `None`: the client has all rights.
    pub user: Option<String>,
    /// Identifies the request, so that a retry does not run it again.
    pub once: Option<Once>,
}

/// An input of the state machine. In the commands of a recovery, `master` is the crashed master, and
/// `by` is the server that takes its tablets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Only in old journals: [`Command::BootstrapAt`] without a version.
    Bootstrap { cluster: ClusterId, secrets: Secrets, settings: Settings },
    /// A coordinator leads under this ballot; orders carry it.
    Lead {
        /// The ballot, which must exceed every earlier one.
        ballot: Ballot,
    },
    /// Only in old journals: [`Command::EnlistAt`] without a version.
    Enlist { request: Enlist, key: CertificateKey },
    /// Declares a server crashed.
    DeclareCrashed { server: ServerId },
    /// A crashed server can neither read nor write any more.
    Fenced { server: ServerId },
    /// A server's first head is open on its backups (rule `head-before-tablets`), or it is a backup only.
    ServerReady { server: ServerId },
    /// Creates a table, and assigns its tablets to the ready masters.
    CreateTable { name: String, by: Principal },
    /// An owner serves tablets that it was given.
    TabletsTaken {
        owner: ServerId,
        /// The tablets, with its log position when it took each.
        taken: Vec<(TabletGrant, LogPosition)>,
    },
    /// Begins to drop a table. From cluster version 20 on, the table is closed first.
    DropTable { name: String, by: Principal },
    /// An owner has stopped serving a dropped table. Only old journals have this command; new ones
    /// have [`Command::TablesDropped`].
    TableDropped { table: TableId, owner: ServerId },
    /// Records a head's new replication epoch and backups.
    RecordEpoch {
        master: ServerId,
        segment: SegmentId,
        /// The new epoch, which must exceed the recorded one.
        epoch: ReplicationEpoch,
        backups: Vec<ServerId>,
    },
    /// Raises a log's floor. Recovery ignores open replicas below it (rule `ignore-heads-below-floor`).
    RaiseFloor { master: ServerId, segment: SegmentId, epoch: ReplicationEpoch },
    /// Opens a client lease. Renewals are not commands: the leader tracks them in memory, and a new
    /// leader restarts all timers.
    OpenClientLease {
        /// Recognises a retry.
        nonce: [u8; 16],
        /// The name in the client's certificate, if the limit of leases per user applies.
        user: Option<String>,
    },
    /// Expires a client lease.
    ExpireClientLease { client: ClientId },
    /// Decides the end of a crashed master's log and its partitions. A master with very many
    /// tablets needs several commands, all with the same end.
    PlanRecovery {
        master: ServerId,
        end: LogEnd,
        /// The partitions with their recovery masters. Their ranges tile whole tablets that are
        /// down.
        parts: Vec<(Vec<TabletGrant>, ServerId)>,
    },
    /// Reassigns a partition to another recovery master, or retries it on the same one.
    AssignRecovery {
        master: ServerId,
        attempt: u32,
        /// The next recovery master.
        by: ServerId,
    },
    /// A partition is replayed, and durable: its recovery master owns it.
    PartitionRecovered {
        master: ServerId,
        attempt: u32,
        /// Its recovery master.
        by: ServerId,
        /// The tablets, each with the recovery master's log position at the start of the replay.
        taken: Vec<(TabletGrant, LogPosition)>,
    },
    /// Accepts the loss of the missing parts of a crashed master's log.
    AcceptLoss(AcceptedLoss),
    /// Abandons a plan, because no backup holds its log end any more and another end is verified.
    GiveUpPlan { master: ServerId, end: LogEnd },
    /// Returns a partition that does not fit its recovery master. Its tablets are planned again.
    GiveBackPartition { master: ServerId, attempt: u32 },
    /// An owner has stopped serving these dropped tables.
    TablesDropped {
        owner: ServerId,
        /// The tables, at most as many as one order drops.
        tables: Vec<TableId>,
    },
    /// Grants or revokes rights of clients.
    ChangeAccess { change: AccessChange, by: Principal },
    /// Blocks or unblocks certificates.
    Block {
        who: Holder,
        /// Whether they are blocked from now on.
        blocked: bool,
    },
    /// Sets the quota of a table.
    SetQuota {
        table: TableId,
        /// The bytes of keys and values that the table may hold; `None` removes the quota.
        bytes: Option<u64>,
    },
    /// Creates the cluster. Until then only [`Command::Lead`] has an effect.
    BootstrapAt {
        version: ProtocolVersion,
        cluster: ClusterId,
        secrets: Secrets,
        settings: Settings,
    },
    /// A server joins; the one it replaces is declared crashed.
    EnlistAt {
        /// The cluster version that the server was checked against. Refused if it has risen.
        version: ProtocolVersion,
        request: Enlist,
        /// The server's random certificate key. It is ignored if the nonce is already known.
        key: CertificateKey,
    },
    /// Raises the cluster version.
    RaiseVersion {
        version: ProtocolVersion,
        /// The server list whose servers all speak it. Refused if the list has changed.
        list: ListVersion,
    },
    /// Renames tables atomically.
    RenameTables(Vec<(TableId, String)>),
    /// Names a server's failure domain.
    SetDomain { server: ServerId, name: String },
    /// Begins a move. An equal move that is copying is not begun again.
    BeginMove { ranges: Vec<TabletGrant>, from: ServerId, to: ServerId },
    /// Commits or aborts a move that is copying.
    EndMove {
        id: MoveId,
        /// The target's takeover and the bytes that it has received, or the reason for an abort.
        outcome: Result<(LogPosition, u64), String>,
    },
    /// The live masters of a move have confirmed its end.
    CloseMove(MoveId),
    /// Starts or stops draining a server.
    SetDraining { server: ServerId, drains: bool },
    /// Sets the balancing mode for an operator. `Once` does not replace `On`.
    SetBalancing(Balancing),
    /// Turns balancing on if it was never set. The leader proposes this itself.
    BalanceByDefault,
    /// Changes `Once` to `Off`. The leader proposes this when the masters are even.
    Balanced,
    /// An owner has merged neighbours. A tablet is skipped unless it is made of whole ones that the
    /// owner has served since before `at`.
    MergeTablets {
        owner: ServerId,
        /// The merged tablets, each with the lowest takeover of its parts.
        tablets: Vec<RecoveredTablet>,
        /// The owner's log position at the merge.
        at: LogPosition,
    },
    /// Creates or drops an index.
    SetIndex {
        table: TableId,
        name: String,
        /// The index's definition; `None` drops the index.
        sorted_by: Option<SortedBy>,
        by: Principal,
    },
    /// Drops the tables that have these names, and promises the names to other tables.
    ReplaceTables(Vec<(TableId, String)>),
    /// As [`Command::PartitionRecovered`], but the new owner's log needs segments of the crashed
    /// master. They stay until [`Command::AdoptionEnded`], or until that owner is recovered.
    PartitionAdopted {
        master: ServerId,
        attempt: u32,
        /// The standby that has adopted the segments.
        by: ServerId,
        /// The tablets, each with the standby's log position at the start of the replay.
        taken: Vec<(TabletGrant, LogPosition)>,
    },
    /// A master's log no longer needs the segments that it has adopted.
    AdoptionEnded {
        /// The crashed master that wrote them.
        master: ServerId,
        /// The master that has adopted them.
        by: ServerId,
    },
    /// Only in old journals: a crashed standby had taken over by a decision that a rescue has lost. All tablets of its
    /// master wait for the standby's log instead.
    AdoptionFound {
        /// The master that crashed first.
        master: ServerId,
        by: ServerId,
        /// The takeover of the tablets in the standby's log.
        takeover: LogPosition,
    },
    /// Sets a table's eviction policy.
    SetEviction { table: TableId, policy: EvictionPolicy },
    /// [`Command::BootstrapAt`] and [`Command::SetMinReplicas`] in one step.
    BootstrapWithMinimum {
        version: ProtocolVersion,
        cluster: ClusterId,
        secrets: Secrets,
        settings: Settings,
        /// The fewest backups with which a write is acknowledged.
        min_replicas: u8,
    },
    /// Sets the fewest backups with which a write is acknowledged.
    SetMinReplicas(u8),
    /// Only in old journals: continues the search for moves that a rescue has lost.
    MoveFound {
        /// The last move that was known.
        after: MoveId,
        /// The next one that a master knows. It is in doubt. `None` ends the search.
        found: Option<Move>,
    },
    /// Keeps the table of this name on one master with the other such tables, or lets it spread.
    SetTogether {
        /// The table's name. The table need not exist yet.
        name: String,
        /// Whether it lies together with the others.
        is_together: bool,
        by: Principal,
    },
    /// A server knows a decision that a rescue has lost. The next enlistment at its address undoes this.
    ServerDiverged {
        /// Its first address.
        address: String,
        /// Its last id.
        server: ServerId,
    },
    /// A server has passed its probation, so masters use it as a backup.
    EndProbation(ServerId),
    /// Changes nothing. The votes for it show that the coordinators' journals work.
    CheckJournals,
    /// Removes a server that was drained and stopped from the server list.
    ForgetServer(ServerId),
    /// Creates a table on the master with the fewest tablets. It is like [`Command::CreateTable`] while
    /// balancing is off, and after [`Command::SpreadTable`] of its name.
    CreateOnOneMaster { name: String, by: Principal },
    /// Spreads the table of this name on request. The table need not exist yet.
    SpreadTable { name: String, by: Principal },
    /// Changes the placement of tables. One that begins to spread no longer lies together with others.
    SetPlacement { tables: Vec<TableId>, placement: Placement },
    /// Records about how much memory the data of these masters takes.
    RecordSizes(Vec<(ServerId, Estimate)>),
    /// An owner has closed tablets that are to be dropped, or has reserved the spare versions of restored ones.
    TabletsPrepared {
        owner: ServerId,
        tablets: Vec<TabletGrant>,
        /// The version of the tablet map in the order. Tables that have changed since are skipped.
        map: MapVersion,
    },
    /// Drops a table without settling its transactions.
    ForceDrop(TableId),
    /// [`Command::ReplaceTables`] with the options of a restore.
    Replace(Replacement),
    /// [`Command::AcceptLoss`] of what a power failure cut off, if that tears no transaction.
    AcceptPowerLoss(AcceptedLoss),
    /// Records the data directory of a server.
    SetDirectory { server: ServerId, path: String },
    /// [`Command::TablesDropped`], with the owner's safe version at that time.
    TablesDroppedAt { owner: ServerId, tables: Vec<TableId>, safe: Version },
}

impl Command {
    /// Whether a rescue must not lose this command once servers have heard of the state after it.
    /// A lost lease counts as ended, and a master reports its floor again.
    #[must_use]
    pub fn is_binding(&self) -> bool {
        !matches!(
            self,
            Self::Lead { .. }
                | Self::OpenClientLease { .. }
                | Self::ExpireClientLease { .. }
                | Self::RaiseFloor { .. }
                | Self::CheckJournals
                | Self::RecordSizes(_)
        )
    }

    /// The version that a coordinator must speak to apply this command.
    #[must_use]
    pub fn since(&self) -> ProtocolVersion {
        match self {
            Self::BootstrapAt { version, .. }
            | Self::BootstrapWithMinimum { version, .. }
            | Self::EnlistAt { version, .. }
            | Self::RaiseVersion { version, .. } => *version,
            Self::TabletsPrepared { .. }
            | Self::ForceDrop(_)
            | Self::Replace(_)
            | Self::AcceptPowerLoss(_)
            | Self::SetDirectory { .. }
            | Self::TablesDroppedAt { .. } => ProtocolVersion::V20,
            _ => ProtocolVersion::OLDEST,
        }
    }
}

/// The result of a successful command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// The command succeeded and has no value to return.
    Done,
    /// The server's id, which an earlier attempt may have assigned.
    Server(ServerId),
    /// The table has this id.
    Table(TableId),
    /// The client has this id.
    Client(ClientId),
    /// The move has this id.
    Move(MoveId),
}

pub type CommandOutcome = Result<Applied, Refused>;
