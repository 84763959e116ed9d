//! What is asked of the coordinator, and its answers. Postcard; every answer carries the ballot.

use serde::{Deserialize, Serialize};

use crate::access::{Access, AccessChange, Holder, Rights};
use crate::certificate::CertificateKey;
use crate::clients::EndedClients;
use crate::hash::{HashSeed, KeyHash};
use crate::ids::{
    Ballot, BootId, ClientId, ClusterId, ListVersion, LogPosition, MapVersion, PeerId,
    ReplicationEpoch, Role, SegmentId, ServerId, TableId,
};
use crate::lease::{ClientLease, Secrets};
use crate::tries::HeldTry;

mod status;

pub use status::{
    ClusterStatus, CoordinatorReport, GroupCounters, RecoveryMoments, RecoveryReport, ServerReport,
    Shortage, ShortageKind, SuspicionCounts,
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

/// A wish to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enlist {
    /// Fresh random bytes of this process: a retry gets the same ServerId.
    pub nonce: [u8; 16],
    /// What it will do.
    pub roles: Roles,
    /// Where it listens: `host:port` or `unix:/path`. The first is for clients.
    pub addresses: Vec<String>,
    /// The ServerId that its frame directory belonged to; decided crashed by this (SAFETY 6).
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
    /// Decided dead.
    Crashed,
}

/// A server in the server list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerEntry {
    /// Who.
    pub server: ServerId,
    /// What it does.
    pub roles: Roles,
    /// Where it listens.
    pub addresses: Vec<String>,
    /// How it is.
    pub state: ServerState,
    /// Whose frames it took over by restarting with their directory.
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Who.
    pub server: ServerId,
    /// Where it listens.
    pub addresses: Vec<String>,
    /// The name in its certificate, if it has one.
    pub name: Option<String>,
}

/// What clients route by.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TabletMap {
    /// Grows with every change.
    pub version: MapVersion,
    /// The secret of the key hashes; never changes.
    pub hash_seed: HashSeed,
    /// All tables, by id.
    pub tables: Vec<MappedTable>,
    /// Their owners.
    pub owners: Vec<TabletOwner>,
}

/// What a master reports of its memory. Bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterStats {
    /// What it may use.
    pub memory: u64,
    /// Segments and index in use.
    pub used: u64,
    /// Entries that count.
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
    /// Bytes that could be replayed here: what is neither used, nor kept for tombstones, nor promised.
    pub room: u64,
    /// Bytes that may be unused at the ends of segments, where the next object does not fit.
    pub unused: u64,
    /// Tombstones that count.
    pub tombstones: u64,
    /// Results that clients may still ask for.
    pub results: u64,
    /// Segments whose memory is not what was written, until a backup has shown what that was.
    pub rotten: u32,
    /// What its cleaner has done.
    pub cleaning: CleaningStats,
}

/// What the cleaner of a master has done since that began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CleaningStats {
    /// Bytes appended to the log by clients and recoveries.
    pub written: u64,
    /// Bytes copied because they still counted.
    pub relocated: u64,
    /// Bytes of the segments that were emptied.
    pub emptied: u64,
    /// Times that a mutation was told to wait for the cleaner.
    pub waits: u64,
    /// For how long that was so, microseconds.
    pub waited_us: u64,
}

impl CleaningStats {
    /// Both together.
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
    /// Bytes in the index of a master for each object more.
    const INDEX_BYTES: u64 = 16;

    /// Memory in which nothing stands.
    #[must_use]
    pub fn free(&self) -> u64 {
        self.memory.saturating_sub(self.used)
    }

    /// Memory that cleaning could give back: in use, and nothing that counts.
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

    /// Memory that its objects take where they are replayed: their entries, the tombstones that they may need
    /// one day, and what the index grows by.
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
    /// Of the free ones those that are not given out now: they are kept for recoveries.
    pub kept: u32,
}

/// A replica that is not what it should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DamagedReplica {
    /// Who holds it.
    pub backup: ServerId,
    /// Whose segment it is.
    pub master: ServerId,
    /// Which segment.
    pub segment: SegmentId,
}

/// A server's regular report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// Who reports.
    pub server: ServerId,
    /// The server list it has.
    pub list: ListVersion,
    /// Its master has a head open on its backups (SAFETY 22), or it is a backup only.
    pub ready: bool,
    /// Below this segment and epoch no open replica of its log counts any more (SAFETY 13).
    pub floor: Option<(SegmentId, ReplicationEpoch)>,
    /// Of its master.
    pub master: Option<MasterStats>,
    /// Of its backup.
    pub backup: Option<BackupStats>,
    /// Replicas that it found damaged since it started, at most
    /// [`MAX_DAMAGED_REPORTED`](crate::limits::MAX_DAMAGED_REPORTED). Told again and again, so that a
    /// new leader knows them, too.
    pub damaged: Vec<DamagedReplica>,
    /// From which client on it wants to hear next whose leases have ended; none if it need not know.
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
    /// Of who asks.
    pub lease: ClientLease,
    /// Which of its requests.
    pub sequence: u64,
    /// It has the results of all lower ones.
    pub acked: u64,
}

/// Why one server takes another for dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Symptom {
    /// It did not answer a probe in time.
    Silent,
    /// A connection with it closed.
    Closed,
    /// No process of this identity is at its addresses.
    Refused,
}

/// What is asked of the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Join the cluster.
    Enlist(Enlist),
    /// Report and stay in the cluster.
    Heartbeat(Heartbeat),
    /// Record a head's new set of backups before anything is acknowledged on it.
    RecordEpoch {
        /// Whose head.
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
        /// Who.
        server: ServerId,
        /// Who says so.
        by: ServerId,
        /// Why.
        symptom: Symptom,
    },
    /// Take a client lease. A retry with the same nonce gets the same.
    OpenClientLease {
        /// Fresh random bytes.
        nonce: [u8; 16],
    },
    /// Keep a client lease.
    RenewClientLease {
        /// Which.
        lease: ClientLease,
    },
    /// Make a table, or find the one of that name.
    CreateTable {
        /// Its name.
        name: String,
        /// Runs once.
        once: Option<Once>,
    },
    /// Remove a table and all that is in it. Answered when every owner has confirmed.
    DropTable {
        /// Its name.
        name: String,
        /// Runs once.
        once: Option<Once>,
    },
    /// The tables and tablets, unless the asker has them already.
    Map {
        /// The version that the asker has.
        known: MapVersion,
    },
    /// The server list, unless the asker has it already.
    Servers {
        /// The version that the asker has.
        known: ListVersion,
    },
    /// How the cluster is.
    Status,
    /// Give a client lease back; the results kept with it go.
    CloseClientLease {
        /// Which.
        lease: ClientLease,
    },
    /// Put another coordinator, which has asked to join, in the place of one that is lost.
    ReplaceCoordinator {
        /// Who is lost.
        lost: PeerId,
        /// Who takes its place.
        by: PeerId,
    },
    /// What this coordinator has counted. Answered by any, whether it leads or not.
    Counters,
    /// Give up what is missing of a crashed master's log, so that the rest is served. Refused unless
    /// it is just what is missing.
    AcceptLoss(AcceptedLoss),
    /// Give clients rights, or take them. Answered when every server goes by it.
    ChangeAccess {
        /// What changes.
        change: AccessChange,
        /// Runs once.
        once: Option<Once>,
    },
    /// Block all certificates of somebody, or let them count again. Answered when every server goes by it.
    Block {
        /// Whose.
        who: Holder,
        /// Whether they are blocked from now on.
        blocked: bool,
    },
}

impl Request {
    /// Whether somebody of this role may ask that. One without an id may be anybody.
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
            Self::AcceptLoss(_) | Self::Block { .. } => &[Unknown, Operator],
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
        /// Why nobody leads, and what leads out, if this one knows that nobody can.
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
    /// This ServerId was decided crashed: the process must stop and may enlist anew.
    #[error("this server was decided crashed")]
    Crashed,
    /// No such server or client.
    #[error("not known here")]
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
        /// Who asks.
        user: String,
        /// What it wants.
        what: String,
    },
    /// Others may ask that.
    #[error("a {0} may not ask for that; it takes the certificate of another role")]
    Role(String),
    /// That server has another certificate.
    #[error(
        "{server} has a certificate with the name {name:?}: who speaks for it, or has its directory, needs one \
         with that name, too"
    )]
    Named {
        /// Which server.
        server: ServerId,
        /// The name in its certificate; empty if it has none.
        name: String,
    },
    /// The server whose directory this one has still runs: this one has a copy.
    #[error(
        "its directory is that of {server}, which runs at {address}: a copy of a directory is no server \
         of its own. Stop that one first, or start this one with an empty directory"
    )]
    Claimed {
        /// Who runs.
        server: ServerId,
        /// Where.
        address: String,
    },
}

fn because(why: Option<&str>) -> String {
    why.map(|why| format!(": {why}")).unwrap_or_default()
}

/// What is missing of a crashed master's log, and who may have it: what an operator has to name, all
/// of it and nothing else, to give it up (SAFETY 19).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// Crashed backups whose frames have not come back, in order. They may hold what is missing, and
    /// without the tail one of them may not have refused the master: who accepts asserts that they
    /// are dead.
    pub dead: Vec<ServerId>,
    /// Segments that are missing, in order.
    pub segments: Vec<SegmentId>,
    /// Where the log ended can't be proved: what was written last is lost.
    pub tail: bool,
}

/// A loss that an operator has accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedLoss {
    /// Of whose log.
    pub master: ServerId,
    /// What.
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
        /// Proves the new master's replicas; kept to itself (SAFETY 16).
        key: CertificateKey,
        /// The cluster's secrets; kept to itself, too.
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
        /// master counts it from when it sent the report, the coordinator from when it came. 0: none.
        lease_us: u32,
        /// Client leases that have ended, from where on the report asked; the first ones if there are no
        /// more.
        ended: EndedClients,
        /// Of the tries that it has, as it reported them, those that nobody will ever take over.
        over: Vec<HeldTry>,
    },
    /// To `RecordEpoch`: recorded; acknowledgements may go on.
    EpochRecorded,
    /// To `Suspect`, `RenewClientLease`, `CloseClientLease` and, once it is decided,
    /// `ReplaceCoordinator`, `AcceptLoss` and `Block`.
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
    /// To `ChangeAccess`: what those may do there now.
    Rights(Rights),
    /// No.
    Refused(Refused),
}

/// Who the coordinators are, as their leader says. It takes the place of what was known before.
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
    /// What it says.
    pub answer: Answer,
    /// From a leader: who the coordinators are, unless it has said just that on this connection.
    pub group: Option<GroupFacts>,
}

impl Response {
    /// An answer that says nothing of the group.
    #[must_use]
    pub fn new(ballot: Ballot, answer: Answer) -> Self {
        let group = None;
        Self {
            ballot,
            answer,
            group,
        }
    }

    /// An encoded answer that says nothing of the group, with what it is to say: that stands last.
    ///
    /// # Panics
    /// If it says something of the group.
    #[must_use]
    pub fn telling(encoded: &[u8], facts: &GroupFacts) -> Vec<u8> {
        let rest = encoded.strip_suffix(&crate::postcards::encode(&None::<GroupFacts>)[..]);
        let mut told = rest.expect("it says nothing of the group").to_vec();
        told.extend(crate::postcards::encode(&Some(facts)));
        told
    }
}
