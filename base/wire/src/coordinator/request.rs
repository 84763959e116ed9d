//! Requests to the coordinator, and the roles that may send each.

use serde::{Deserialize, Serialize};

use super::{AcceptedLoss, Enlist, Heartbeat, Replacement};
use crate::access::{AccessChange, Holder};
use crate::eviction::EvictionPolicy;
use crate::ids::{
    ListVersion, MapVersion, PeerId, ReplicationEpoch, Role, SegmentId, ServerId, TableId,
};
use crate::indexes::SortedBy;
use crate::lease::ClientLease;
use crate::memory::MemoryAccount;
use crate::mirror::DecisionId;
use crate::order::TabletGrant;
use crate::standby::Readiness;
use crate::version::ProtocolVersion;

/// The maximum number of tables that one request renames or replaces.
pub const MAX_RENAMED: usize = 512;

/// The token that makes a request run exactly once. The result is saved with the client's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Once {
    pub lease: ClientLease,
    /// The number of this request.
    pub sequence: u64,
    /// The client has the results of all requests below this number.
    pub acked: u64,
}

/// Why one server suspects another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Symptom {
    /// The server did not answer a probe in time.
    Silent,
    /// A connection to the server closed.
    Closed,
    /// No process of this identity is at its addresses.
    Refused,
}

/// A request to the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Join the cluster.
    Enlist(Enlist),
    /// A server's regular report, which shows that it is alive.
    Heartbeat(Heartbeat),
    /// Record a head's new set of backups before anything is acknowledged on it.
    RecordEpoch {
        /// The master of the head.
        master: ServerId,
        segment: SegmentId,
        /// Higher than any tried before for this segment.
        epoch: ReplicationEpoch,
        /// The backups from now on.
        backups: Vec<ServerId>,
    },
    /// A server seems to be dead. The leader verifies that itself.
    Suspect {
        /// The suspected server.
        server: ServerId,
        /// The reporting server.
        by: ServerId,
        symptom: Symptom,
    },
    /// Take a client lease. A retry with the same nonce gets the same.
    OpenClientLease {
        /// Fresh random bytes.
        nonce: [u8; 16],
    },
    RenewClientLease {
        lease: ClientLease,
    },
    /// Make a table, or find the one of that name.
    CreateTable {
        name: String,
        /// Makes retries safe.
        once: Option<Once>,
    },
    /// Remove a table and all that is in it. Answered when every owner has confirmed. While a tablet
    /// is down, it gets [`Refused::NoMaster`](super::Refused), as `ReplaceTables` does.
    DropTable {
        name: String,
        /// Makes retries safe.
        once: Option<Once>,
    },
    /// The next page of changes to the tablet map, unless the requester has them all.
    Map {
        /// The requester's version.
        known: MapVersion,
    },
    /// The server list, unless the requester has it already.
    Servers {
        /// The requester's version.
        known: ListVersion,
    },
    Status,
    /// Close a client lease, and drop the results that are saved with it.
    CloseClientLease {
        lease: ClientLease,
    },
    /// Replace a lost coordinator with one that has asked to join.
    ReplaceCoordinator {
        /// The lost coordinator.
        lost: PeerId,
        /// Its replacement.
        by: PeerId,
    },
    /// This coordinator's counters. Followers answer too.
    Counters,
    /// Give up the missing parts of a crashed master's log, so that the rest is served. Refused
    /// unless it names exactly the missing parts.
    AcceptLoss(AcceptedLoss),
    /// Grant or revoke rights. Answered when every server enforces the change.
    ChangeAccess {
        /// The grant or revocation.
        change: AccessChange,
        /// Makes retries safe.
        once: Option<Once>,
    },
    /// Block or unblock all certificates with one name. Answered when every server enforces the
    /// change.
    Block {
        who: Holder,
        /// Whether they are blocked from now on.
        blocked: bool,
    },
    /// Set the quota of a table. Answered when every server enforces the change.
    SetQuota {
        table: TableId,
        /// The bytes of keys and values that the table may hold; `None` removes the quota.
        bytes: Option<u64>,
    },
    /// Raise the cluster version. Refused unless every coordinator and live server speaks it.
    RaiseVersion(ProtocolVersion),
    /// The cluster is about to stop: for [`CRASH_HOLD`](super::CRASH_HOLD), this leader declares no
    /// silent server crashed. So no recovery and no healing begins.
    HoldCrashes,
    /// The logs that have lost their latest writes to a power failure, and nothing else.
    PowerLosses,
    /// Give tables other names, all at once or not at all. One may take the name that another gives
    /// up. Ids, objects, rights and quotas stay. At most [`MAX_RENAMED`]. With none, it checks that
    /// the sender may take and restore snapshots.
    RenameTables(Vec<(TableId, String)>),
    /// A server names its failure domain. Until then that is its machine.
    SetDomain {
        server: ServerId,
        /// The domain's name.
        name: String,
    },
    /// The failure domains of the servers.
    Domains,
    /// Begins to move ranges that one master owns to another.
    BeginMove {
        /// At most [`MAX_MOVED_RANGES`](crate::moves::MAX_MOVED_RANGES).
        ranges: Vec<TabletGrant>,
        /// Their owner.
        from: ServerId,
        /// The target.
        to: ServerId,
    },
    /// Start or cancel the drain of a server's tablets and replicas.
    SetDraining {
        server: ServerId,
        /// Whether it drains from now on.
        drains: bool,
    },
    /// Turn automatic balancing on or off.
    SetBalancing(bool),
    /// The status of moves, drains and balancing.
    Moves,
    /// Balance the masters once, unless automatic balancing is on.
    BalanceOnce,
    /// Make an index, or drop one. Answered when every server knows of it.
    SetIndex {
        table: TableId,
        /// The index's name.
        name: String,
        /// The index's definition; `None` drops the index.
        by: Option<SortedBy>,
        /// Makes retries safe.
        once: Option<Once>,
    },
    Indexes,
    /// Give tables these names, and drop the tables that have them, all at once or not at all. The
    /// names pass on when every owner of the old tables has confirmed the drop, and then the request
    /// is answered. At most [`MAX_RENAMED`].
    ReplaceTables(Vec<(TableId, String)>),
    /// The replica counts of the masters.
    Copies,
    /// A server names the peers that do not answer its probes. It repeats this while there are any.
    SilentPeers {
        /// The reporting server.
        by: ServerId,
        /// At most [`MAX_PROBED`](super::MAX_PROBED). They replace those of its last report.
        peers: Vec<ServerId>,
        /// One of them, if keys of the reporting server stay locked until that peer votes.
        needed: Option<ServerId>,
    },
    /// The links and servers that fail.
    Failures,
    /// A server names the masters that it can take over from. While there are any, it sends this
    /// before each heartbeat.
    Standbys {
        /// The reporting server.
        by: ServerId,
        /// They replace those of its last report.
        masters: Vec<(ServerId, Readiness)>,
    },
    /// A server has stopped serving permanently, and may be declared crashed at once.
    Leaving {
        server: ServerId,
    },
    SetEviction {
        table: TableId,
        policy: EvictionPolicy,
    },
    /// How many backups writes reach.
    Redundancy,
    /// Set the fewest backups with which a write is acknowledged.
    SetMinReplicas(u8),
    /// Keep the table of this name on one master with the other such tables, or let it spread.
    SetTogether {
        /// The table's name. The table need not exist yet.
        name: String,
        /// Whether it lies together with the others.
        is_together: bool,
    },
    /// The tables that are kept together (co-located) on one master.
    Together,
    /// `Enlist` of a server whose directory has a mirror. It gets [`Answer::Diverged`](super::Answer)
    /// if a rescue has lost the decision.
    EnlistAfter {
        request: Enlist,
        /// The last decision on which an owner of the directory may have acted.
        published: DecisionId,
    },
    /// What the leader's checkups have found.
    Checkups,
    /// Make every server and coordinator show anew that its disk and its links work. It is answered at
    /// once, and `Checkups` has the result.
    Recheck,
    /// Which tables lie on one master, and why others do not.
    Placements,
    /// [`Request::Heartbeat`] of a master, with the account of its memory.
    HeartbeatWithAccount(Heartbeat, Box<MemoryAccount>),
    /// The table that has taken the place of this one, through one `ReplaceTables` or several.
    Successor(TableId),
    /// How much more data the cluster takes.
    Headroom,
    /// Drop a table without settling its transactions, which may tear them. It works while tablets are down, and
    /// ends a drop that waits.
    ForceDrop(TableId),
    /// [`Request::ReplaceTables`] with the options of a restore.
    Replace(Replacement),
    /// The tables and the kind of each accepted loss that `Status` lists.
    LossRecords,
    /// A server names its data directory, so that an operator can find the directory after a crash.
    SetDirectory {
        server: ServerId,
        /// At most [`MAX_DIRECTORY_PATH`](crate::limits::MAX_DIRECTORY_PATH) bytes.
        path: String,
    },
    /// The directories of crashed backups that no live server has brought back.
    Directories,
    /// [`Request::HeartbeatWithAccount`] of a master with a [planned log](crate::ram::planned_data), and its bytes.
    HeartbeatWithPlan(Heartbeat, Box<MemoryAccount>, u64),
}

impl Request {
    /// The report in any kind of heartbeat.
    #[must_use]
    pub fn heartbeat(&self) -> Option<&Heartbeat> {
        match self {
            Self::Heartbeat(report)
            | Self::HeartbeatWithAccount(report, _)
            | Self::HeartbeatWithPlan(report, ..) => Some(report),
            _ => None,
        }
    }

    /// The lowest version that this build speaks, and that has this request.
    #[must_use]
    pub fn since(&self) -> ProtocolVersion {
        match self {
            Self::ForceDrop(_)
            | Self::Replace(_)
            | Self::LossRecords
            | Self::SetDirectory { .. }
            | Self::Directories
            | Self::HeartbeatWithPlan(..) => ProtocolVersion::V20,
            _ => ProtocolVersion::OLDEST,
        }
    }

    /// Whether a peer of this role may send the request. `Unknown` is a trusted peer without an id,
    /// and may send any.
    #[must_use]
    pub fn may_come_from(&self, role: Role) -> bool {
        use Role::{Client, Coordinator, Operator, Server, Unknown};
        let senders: &[Role] = match self {
            Self::Enlist(_)
            | Self::EnlistAfter { .. }
            | Self::Heartbeat(_)
            | Self::HeartbeatWithAccount(..)
            | Self::HeartbeatWithPlan(..)
            | Self::RecordEpoch { .. }
            | Self::SetDomain { .. }
            | Self::SetDirectory { .. }
            | Self::SilentPeers { .. }
            | Self::Standbys { .. }
            | Self::Leaving { .. }
            | Self::Suspect { .. } => &[Unknown, Server],
            Self::OpenClientLease { .. }
            | Self::RenewClientLease { .. }
            | Self::CloseClientLease { .. }
            | Self::CreateTable { .. }
            | Self::DropTable { .. }
            | Self::SetIndex { .. }
            | Self::SetTogether { .. }
            | Self::ChangeAccess { .. } => &[Unknown, Client, Operator],
            Self::ReplaceCoordinator { .. } => &[Unknown, Coordinator, Operator],
            Self::AcceptLoss(_)
            | Self::Block { .. }
            | Self::SetQuota { .. }
            | Self::SetEviction { .. }
            | Self::RenameTables(_)
            | Self::ReplaceTables(_)
            | Self::ForceDrop(_)
            | Self::Replace(_)
            | Self::BeginMove { .. }
            | Self::SetDraining { .. }
            | Self::SetBalancing(_)
            | Self::BalanceOnce
            | Self::SetMinReplicas(_)
            | Self::RaiseVersion(_) => &[Unknown, Operator],
            Self::HoldCrashes => &[Unknown, Server, Operator],
            Self::Map { .. }
            | Self::Servers { .. }
            | Self::Status
            | Self::Domains
            | Self::Moves
            | Self::PowerLosses
            | Self::LossRecords
            | Self::Directories
            | Self::Indexes
            | Self::Copies
            | Self::Failures
            | Self::Redundancy
            | Self::Placements
            | Self::Successor(_)
            | Self::Headroom
            | Self::Together
            | Self::Checkups
            | Self::Recheck
            | Self::Counters => return true,
        };
        senders.contains(&role)
    }
}
