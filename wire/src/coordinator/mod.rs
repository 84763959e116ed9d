//! Requests to the coordinator and its answers, encoded with postcard. Every answer has the ballot.

use serde::{Deserialize, Serialize};

use crate::access::{Access, AccessChange, Holder, Rights};
use crate::certificate::CertificateKey;
use crate::clients::EndedClients;
use crate::hash::KeyHash;
use crate::ids::{
    Ballot, BootId, ClientId, ClusterId, ListVersion, LogPosition, MapVersion, PeerId,
    ReplicationEpoch, Role, SegmentId, ServerId, TableId,
};
use crate::lease::{ClientLease, Secrets};
use crate::tries::HeldTry;
use crate::version::ProtocolVersion;

mod map;
mod status;

pub use map::TabletMap;
pub use status::{
    ClusterStatus, CoordinatorReport, GroupCounters, RecoveryMoments, RecoveryReport, ServerReport,
    Shortage, ShortageKind, SuspicionCounts, TabletCount,
};

/// What a server does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles {
    /// Owns tablets.
    pub master: bool,
    /// Holds replicas.
    pub backup: bool,
}

impl Roles {
    /// Owns tablets and holds replicas.
    pub const BOTH: Self = Self {
        master: true,
        backup: true,
    };
}

/// A request to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enlist {
    /// Fresh random bytes of this process: a retry gets the same ServerId.
    pub nonce: [u8; 16],
    /// The server's roles.
    pub roles: Roles,
    /// Where it listens: `host:port` or `unix:/path`. The first is for clients.
    pub addresses: Vec<String>,
    /// The previous owner of its frame directory, which this request declares crashed (SAFETY 6).
    pub replaces: Option<ServerId>,
    /// The boot of its machine.
    pub boot: BootId,
    /// Frames it offers as a backup.
    pub frames: u32,
    /// Bytes it has for its log and index as a master.
    pub memory: u64,
    /// The name in its certificate, if it has one: nobody else may be this server.
    pub name: Option<String>,
}

impl Enlist {
    /// A server in both roles that begins anew and offers neither frames nor memory.
    #[must_use]
    pub fn server(nonce: [u8; 16], address: impl Into<String>) -> Self {
        Self {
            nonce,
            roles: Roles::BOTH,
            addresses: vec![address.into()],
            replaces: None,
            boot: BootId([0; 16]),
            frames: 0,
            memory: 0,
            name: None,
        }
    }
}

/// Constants of a cluster, chosen when its first coordinator starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Backup copies of each segment.
    pub replicas: u8,
    /// Length of a master lease (SAFETY 7).
    pub lease_us: u32,
    /// How long an operation waits for enough backups before it is refused.
    pub backup_wait_us: u32,
    /// How often servers report.
    pub heartbeat_us: u32,
    /// Silence after which a server is asked whether it is alive.
    pub suspect_us: u32,
    /// Bytes of a segment.
    pub segment_size: u32,
}

/// State of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerState {
    /// Enlisted, its master has no head open on its backups yet.
    Joining,
    /// In service.
    Up,
    /// Declared crashed.
    Crashed,
}

/// A server in the server list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerEntry {
    /// The server's id.
    pub server: ServerId,
    /// Its roles.
    pub roles: Roles,
    /// Where it listens.
    pub addresses: Vec<String>,
    /// Its state.
    pub state: ServerState,
    /// The server whose directory and frames it took over.
    pub replaces: Option<ServerId>,
    /// Crashed, and nothing of it is needed any more: its replicas are freed wherever they are.
    pub recovered: bool,
    /// The name in its certificate, if it has one.
    pub name: Option<String>,
}

/// The server list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerList {
    /// Grows with every change.
    pub version: ListVersion,
    /// All servers that have not been forgotten, by id.
    pub servers: Vec<ServerEntry>,
    /// What clients may do.
    pub access: Access,
}

/// State of a tablet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TabletState {
    /// Given to its owner, who has not confirmed yet.
    Assigning,
    /// Served by its owner.
    Normal,
    /// Its owner crashed; not served.
    Down,
    /// Being dropped; complete when the owner has confirmed.
    Dropping,
    /// Its owner crashed; a recovery master replays it.
    Recovering,
}

/// A contiguous range of key hashes of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tablet {
    /// The table.
    pub table: TableId,
    /// First hash.
    pub first: KeyHash,
    /// Last hash, inclusive.
    pub last: KeyHash,
    /// The master that owns it.
    pub owner: ServerId,
    /// The owner's log position when it took the tablet over; its earlier entries for the range
    /// don't count (SAFETY 20).
    pub takeover: LogPosition,
    /// How it is.
    pub state: TabletState,
}

/// A table with its tablets, in order of hashes, covering all of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MappedTable {
    /// Its id.
    pub table: TableId,
    /// Its name.
    pub name: String,
    /// Its tablets.
    pub tablets: Vec<Tablet>,
}

/// Where an owner of tablets is found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TabletOwner {
    /// The server's id.
    pub server: ServerId,
    /// Where it listens.
    pub addresses: Vec<String>,
    /// The name in its certificate, if it has one.
    pub name: Option<String>,
}

/// What a master reports of its memory. Bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterStats {
    /// The memory limit.
    pub memory: u64,
    /// Segments and index in use.
    pub used: u64,
    /// The entries of live objects.
    pub live: u64,
    /// Kept free for tombstones.
    pub reserved: u64,
    /// In the index.
    pub index: u64,
    /// Objects alive.
    pub objects: u64,
    /// Keys and values of the objects alive.
    pub payload: u64,
    /// Segments of the log.
    pub segments: u32,
    /// Segments that lack a replica.
    pub under_replicated: u32,
    /// Bytes available for a replay: not used, not kept for tombstones, and not promised.
    pub room: u64,
    /// Bytes that may be unused at the ends of segments, where the next object does not fit.
    pub unused: u64,
    /// Live tombstones.
    pub tombstones: u64,
    /// Results that clients may still ask for.
    pub results: u64,
    /// Segments that are corrupt in memory and not yet restored from a backup.
    pub rotten: u32,
    /// What its cleaner has done.
    pub cleaning: CleaningStats,
}

/// The counters of a master's cleaner since the master started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CleaningStats {
    /// Bytes appended to the log by clients and recoveries.
    pub written: u64,
    /// Live bytes that were copied.
    pub relocated: u64,
    /// Bytes of the segments that were emptied.
    pub emptied: u64,
    /// Times that a mutation was told to wait for the cleaner.
    pub waits: u64,
    /// The total time of these waits, microseconds.
    pub waited_us: u64,
}

impl CleaningStats {
    /// The sum of both.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            written: self.written + other.written,
            relocated: self.relocated + other.relocated,
            emptied: self.emptied + other.emptied,
            waits: self.waits + other.waits,
            waited_us: self.waited_us + other.waited_us,
        }
    }
}

impl MasterStats {
    /// Bytes of index for each additional object.
    const INDEX_BYTES: u64 = 16;

    /// Unused memory.
    #[must_use]
    pub fn free(&self) -> u64 {
        self.memory.saturating_sub(self.used)
    }

    /// Memory that cleaning could free: in use, but not live.
    #[must_use]
    pub fn reclaimable(&self) -> u64 {
        let counts = self.live + self.tombstones + self.results + self.index;
        self.used.saturating_sub(counts)
    }

    /// The sum of two masters' figures.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            memory: self.memory + other.memory,
            used: self.used + other.used,
            live: self.live + other.live,
            reserved: self.reserved + other.reserved,
            index: self.index + other.index,
            objects: self.objects + other.objects,
            payload: self.payload + other.payload,
            segments: self.segments + other.segments,
            under_replicated: self.under_replicated + other.under_replicated,
            room: self.room + other.room,
            unused: self.unused + other.unused,
            tombstones: self.tombstones + other.tombstones,
            results: self.results + other.results,
            rotten: self.rotten + other.rotten,
            cleaning: self.cleaning.and(other.cleaning),
        }
    }

    /// Memory needed to replay this master's objects: their entries, their future tombstones, and
    /// the growth of the index.
    #[must_use]
    pub fn takes(&self) -> u64 {
        self.live + self.reserved + self.objects * Self::INDEX_BYTES
    }
}

/// What a backup reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStats {
    /// Frames it has.
    pub frames: u32,
    /// Frames that hold a replica.
    pub used: u32,
    /// Of those, inherited from before a restart.
    pub inherited: u32,
    /// Frames that were found torn or damaged when they were opened.
    pub damaged: u32,
    /// Free frames that are reserved for recoveries.
    pub kept: u32,
    /// Too few frames are free for logs to grow.
    pub nearly_full: bool,
    /// The backup would have more frames if its file system had room.
    pub lacks_room: bool,
}

/// A replica that failed verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DamagedReplica {
    /// The backup that holds it.
    pub backup: ServerId,
    /// The master of the segment.
    pub master: ServerId,
    /// Which segment.
    pub segment: SegmentId,
}

/// A server's regular report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The sender.
    pub server: ServerId,
    /// The server list it has.
    pub list: ListVersion,
    /// Its master has a head open on its backups (SAFETY 22), or it is a backup only.
    pub ready: bool,
    /// Below this segment and epoch no open replica of its log counts any more (SAFETY 13).
    pub floor: Option<(SegmentId, ReplicationEpoch)>,
    /// Its master's figures.
    pub master: Option<MasterStats>,
    /// Its backup's figures.
    pub backup: Option<BackupStats>,
    /// Replicas that it found damaged since it started, at most
    /// [`MAX_DAMAGED_REPORTED`](crate::limits::MAX_DAMAGED_REPORTED). Told again and again, so that
    /// a new leader knows them, too.
    pub damaged: Vec<DamagedReplica>,
    /// The start of the next page of ended leases that the server wants, if it needs any.
    pub clients: Option<ClientId>,
    /// The tries at crashed masters' tablets that it has; at most
    /// [`MAX_TRIES_HELD`](crate::limits::MAX_TRIES_HELD).
    pub tries: Vec<HeldTry>,
    /// Resident memory of the process, bytes.
    pub resident: u64,
}

impl Heartbeat {
    /// The report of a server that is ready, has no server list yet and has nothing else to tell.
    #[must_use]
    pub fn of(server: ServerId) -> Self {
        Self {
            server,
            list: ListVersion(0),
            ready: true,
            floor: None,
            master: None,
            backup: None,
            damaged: Vec::new(),
            clients: None,
            tries: Vec::new(),
            resident: 0,
        }
    }
}

/// Makes a request run once however often it is sent, by the results that are kept with the
/// client's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Once {
    /// The client's lease.
    pub lease: ClientLease,
    /// The number of this request.
    pub sequence: u64,
    /// The client has the results of all requests below this number.
    pub acked: u64,
}

/// Why one server suspects another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Symptom {
    /// It did not answer a probe in time.
    Silent,
    /// A connection with it closed.
    Closed,
    /// No process of this identity is at its addresses.
    Refused,
}

/// A request to the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Join the cluster.
    Enlist(Enlist),
    /// Report and stay in the cluster.
    Heartbeat(Heartbeat),
    /// Record a head's new set of backups before anything is acknowledged on it.
    RecordEpoch {
        /// The master of the head.
        master: ServerId,
        /// Which segment.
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
        /// The reason.
        symptom: Symptom,
    },
    /// Take a client lease. A retry with the same nonce gets the same.
    OpenClientLease {
        /// Fresh random bytes.
        nonce: [u8; 16],
    },
    /// Keep a client lease.
    RenewClientLease {
        /// The lease.
        lease: ClientLease,
    },
    /// Make a table, or find the one of that name.
    CreateTable {
        /// Its name.
        name: String,
        /// Makes retries safe.
        once: Option<Once>,
    },
    /// Remove a table and all that is in it. Answered when every owner has confirmed.
    DropTable {
        /// Its name.
        name: String,
        /// Makes retries safe.
        once: Option<Once>,
    },
    /// The next page of changes to the tablet map, unless the asker has them all.
    Map {
        /// The version that the asker has.
        known: MapVersion,
    },
    /// The server list, unless the asker has it already.
    Servers {
        /// The version that the asker has.
        known: ListVersion,
    },
    /// The cluster's status.
    Status,
    /// Give a client lease back; the results kept with it go.
    CloseClientLease {
        /// The lease.
        lease: ClientLease,
    },
    /// Put another coordinator, which has asked to join, in the place of one that is lost.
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
        /// What changes.
        change: AccessChange,
        /// Makes retries safe.
        once: Option<Once>,
    },
    /// Block or unblock all certificates with one name. Answered when every server enforces the
    /// change.
    Block {
        /// The name.
        who: Holder,
        /// Whether they are blocked from now on.
        blocked: bool,
    },
    /// Set the quota of a table. Answered when every server enforces the change.
    SetQuota {
        /// The table.
        table: TableId,
        /// The bytes of keys and values that the table may hold; `None` removes the quota.
        bytes: Option<u64>,
    },
    /// Raise the cluster version. Refused unless every coordinator and living server speaks it.
    RaiseVersion(ProtocolVersion),
}

impl Request {
    /// The first version that has this request.
    #[must_use]
    pub fn since(&self) -> ProtocolVersion {
        match self {
            Self::RaiseVersion(_) => ProtocolVersion::V13,
            _ => ProtocolVersion::V12,
        }
    }

    /// Whether a peer of this role may send the request. `Unknown` is a trusted peer without an id,
    /// and may send any.
    #[must_use]
    pub fn may_come_from(&self, role: Role) -> bool {
        use Role::{Client, Coordinator, Operator, Server, Unknown};
        let senders: &[Role] = match self {
            Self::Enlist(_)
            | Self::Heartbeat(_)
            | Self::RecordEpoch { .. }
            | Self::Suspect { .. } => &[Unknown, Server],
            Self::OpenClientLease { .. }
            | Self::RenewClientLease { .. }
            | Self::CloseClientLease { .. }
            | Self::CreateTable { .. }
            | Self::DropTable { .. }
            | Self::ChangeAccess { .. } => &[Unknown, Client, Operator],
            Self::ReplaceCoordinator { .. } => &[Unknown, Coordinator, Operator],
            Self::AcceptLoss(_)
            | Self::Block { .. }
            | Self::SetQuota { .. }
            | Self::RaiseVersion(_) => &[Unknown, Operator],
            Self::Map { .. } | Self::Servers { .. } | Self::Status | Self::Counters => return true,
        };
        senders.contains(&role)
    }
}

/// Why the coordinator refuses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refused {
    /// Ask the leader.
    #[error("this coordinator does not lead{}", because(why.as_deref()))]
    NotLeader {
        /// Where the leader is, if known.
        leader: Option<String>,
        /// Where all coordinators are, as far as this one knows.
        coordinators: Vec<String>,
        /// The cause and the remedy, if this coordinator knows that no leader can be elected.
        why: Option<String>,
    },
    /// No such table.
    #[error("no table of that name")]
    NoSuchTable,
    /// Empty, over its limit, or with characters that move a cursor.
    #[error(
        "a table's name has 1 to {} bytes, and no control characters",
        crate::limits::MAX_TABLE_NAME
    )]
    TableName,
    /// A limit of the cluster is reached.
    #[error("limit reached: {0}")]
    Limit(String),
    /// No master is ready to own a tablet.
    #[error("no master is ready")]
    NoMaster,
    /// This ServerId was declared crashed: the process must stop and may enlist anew.
    #[error("this server was declared crashed")]
    Crashed,
    /// No such server, client lease or recovery.
    #[error("the coordinator knows no such server, client lease or recovery")]
    Unknown,
    /// A replication epoch that is not higher than the recorded one.
    #[error("replication epoch is not above the recorded one")]
    Epoch,
    /// The request makes no sense.
    #[error("invalid request: {0}")]
    Invalid(String),
    /// A client lacks the right.
    #[error("client {user} may not {what}")]
    Denied {
        /// The client's name.
        user: String,
        /// The denied action.
        what: String,
    },
    /// The sender's role may not make this request.
    #[error("a {0} may not ask for that; it takes the certificate of another role")]
    Role(String),
    /// That server has another certificate.
    #[error(
        "{server} has a certificate with the name {name:?}: a process that acts as this server or \
         uses its directory needs the same name"
    )]
    Named {
        /// Which server.
        server: ServerId,
        /// The name in its certificate; empty if it has none.
        name: String,
    },
    /// The sender has a copy of the directory of a server that still runs.
    #[error(
        "this server's directory is that of {server}, which runs at {address}: a copy of a directory \
         is no server of its own. Stop that one first, or start this one with an empty directory"
    )]
    Claimed {
        /// The running server.
        server: ServerId,
        /// Its address.
        address: String,
    },
    /// To `RaiseVersion`: these processes are too old, or silent.
    #[error("not every process is upgraded: {0}")]
    NotUpgraded(String),
}

fn because(why: Option<&str>) -> String {
    why.map(|why| format!(": {why}")).unwrap_or_default()
}

/// The missing parts of a crashed master's log, and the backups that may have them. To give them
/// up, an operator must name exactly these (SAFETY 19).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// Crashed backups whose frames have not come back, in order. They may hold the missing parts.
    /// If the tail is missing, one of them may not have fenced the master. The operator asserts
    /// that they are dead.
    pub dead: Vec<ServerId>,
    /// Segments that are missing, in order.
    pub segments: Vec<SegmentId>,
    /// Where the log ended can't be proved: all that was written after this position is lost.
    #[serde(serialize_with = "write_tail", deserialize_with = "read_tail")]
    pub tail: Option<LogPosition>,
}

/// 0, or the position plus 1. Older journals have a flag here, which reads as the log's start.
#[allow(clippy::ref_option, reason = "serde passes a reference")]
fn write_tail<S: serde::Serializer>(tail: &Option<LogPosition>, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(tail.map_or(0, |after| after.0.saturating_add(1)))
}

fn read_tail<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<LogPosition>, D::Error> {
    Ok(u64::deserialize(from)?.checked_sub(1).map(LogPosition))
}

/// A loss that an operator has accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedLoss {
    /// The crashed master.
    pub master: ServerId,
    /// The parts given up.
    pub loss: Loss,
}

/// The coordinator's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// To `Enlist`.
    Enlisted {
        /// The new identity.
        server: ServerId,
        /// The cluster.
        cluster: ClusterId,
        /// Proves the new master's replicas. The server keeps it secret (SAFETY 16).
        key: CertificateKey,
        /// The cluster's secrets.
        secrets: Secrets,
        /// The cluster's constants.
        settings: Settings,
        /// The server list.
        list: ServerList,
    },
    /// To `Heartbeat`.
    Heard {
        /// The server list if it is newer than the one reported.
        list: Option<ServerList>,
        /// To a master without backups (k = 0): the master lease, microseconds (SAFETY 7). The
        /// master counts it from when it sent the report, the coordinator from when it came. 0:
        /// none.
        lease_us: u32,
        /// The requested page of ended client leases, or the first page after the last.
        ended: EndedClients,
        /// The reported tries whose tablets will never be taken over.
        over: Vec<HeldTry>,
    },
    /// To `RecordEpoch`: recorded; acknowledgements may go on.
    EpochRecorded,
    /// To `Suspect`, `RenewClientLease`, `CloseClientLease` and, once it is decided,
    /// `ReplaceCoordinator`, `AcceptLoss`, `Block` and `RaiseVersion`.
    Noted,
    /// To `OpenClientLease`.
    ClientLease {
        /// The lease.
        lease: ClientLease,
        /// How long without renewal.
        lease_us: u64,
    },
    /// To `CreateTable`.
    Table(MappedTable),
    /// To `DropTable`.
    Dropped,
    /// To `Map`: `None` when the asker has the newest.
    Map(Option<TabletMap>),
    /// To `Servers`: `None` when the asker has the newest.
    Servers(Option<ServerList>),
    /// To `Status`.
    Status(Box<ClusterStatus>),
    /// To `Counters`.
    Counters(GroupCounters),
    /// To `ChangeAccess`: the effective rights of the scope now.
    Rights(Rights),
    /// The request is refused.
    Refused(Refused),
    /// Unasked, from any coordinator: the cluster version, if it is above 12. It comes before the
    /// first answer on a connection, and before any answer that is given after a raise.
    ClusterVersion(ProtocolVersion),
}

impl Answer {
    /// The first version that has this answer.
    #[must_use]
    pub fn since(&self) -> ProtocolVersion {
        match self {
            Self::ClusterVersion(_) | Self::Refused(Refused::NotUpgraded(_)) => {
                ProtocolVersion::V13
            }
            _ => ProtocolVersion::V12,
        }
    }
}

/// The coordinators, according to their leader. Replaces any earlier list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupFacts {
    /// Grows with each change of the members.
    pub generation: u32,
    /// Where the members may be reached; at most
    /// [`MAX_COORDINATORS`](crate::limits::MAX_COORDINATORS).
    pub coordinators: Vec<String>,
}

/// An answer with the ballot under which it was given.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// The answer.
    pub answer: Answer,
    /// From a leader: the coordinators, unless it has sent the same list on this connection.
    pub group: Option<GroupFacts>,
}

impl Response {
    /// A response without `group`.
    #[must_use]
    pub fn new(ballot: Ballot, answer: Answer) -> Self {
        let group = None;
        Self {
            ballot,
            answer,
            group,
        }
    }

    /// Sets `group`, the last field, in an encoded response.
    ///
    /// # Panics
    /// If the response has a `group` already.
    #[must_use]
    pub fn telling(encoded: &[u8], facts: &GroupFacts) -> Vec<u8> {
        let rest = encoded.strip_suffix(&crate::postcards::encode(&None::<GroupFacts>)[..]);
        let mut told = rest.expect("it says nothing of the group").to_vec();
        told.extend(crate::postcards::encode(&Some(facts)));
        told
    }
}
