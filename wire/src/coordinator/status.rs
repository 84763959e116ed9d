//! How the cluster is, as its leader tells.

use serde::{Deserialize, Serialize};

use super::{AcceptedLoss, DamagedReplica, Heartbeat, Loss, MappedTable, ServerEntry, Settings};
use crate::ids::{ClusterId, PeerId, ServerId};

/// A server as `status` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerReport {
    /// As in the server list.
    pub entry: ServerEntry,
    /// Its last report, if it is up.
    pub heartbeat: Option<Heartbeat>,
    /// How often this leader took it for dead, while it lives.
    pub suspected: SuspicionCounts,
}

/// How often a leader had to do with the suspicion that a server is dead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuspicionCounts {
    /// Reports by other servers.
    pub reports: u64,
    /// Suspicions, each verified until it was cleared.
    pub suspicions: u64,
    /// Probes that verified them.
    pub probes: u64,
}

impl SuspicionCounts {
    /// Both together.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            reports: self.reports + other.reports,
            suspicions: self.suspicions + other.suspicions,
            probes: self.probes + other.probes,
        }
    }
}

/// A coordinator as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorReport {
    /// Who.
    pub peer: PeerId,
    /// Where.
    pub address: String,
    /// Whether it is a member of the group; else it only learns.
    pub member: bool,
    /// Its last decided slot, if it was heard of.
    pub decided: Option<u64>,
    /// For how long nothing was heard of it; `None` if nothing ever was.
    pub silent_us: Option<u64>,
}

/// When a recovery got how far: microseconds from when the leader began to see to it, which is when
/// the crash was decided unless leaders changed. A step that was taken again counts the last time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryMoments {
    /// Every living backup refuses the master and has shown what it holds.
    pub fenced_us: Option<u64>,
    /// The end of the log is known, and all that its digest names is there.
    pub end_us: Option<u64>,
    /// The end and the partitions are decided.
    pub planned_us: Option<u64>,
    /// The last partition is replayed and durable.
    pub replayed_us: Option<u64>,
    /// The last partition's new owner is decided.
    pub committed_us: Option<u64>,
}

/// How a recovery is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryReport {
    /// Whose.
    pub master: ServerId,
    /// What it waits for or does, for people: `backups answer`, `server-3 replays: 12 of 40
    /// segments`, or why it can't go on: `segment-5 is missing ...`.
    pub phase: String,
    /// Why the tablets stay down, if they do.
    pub stuck: bool,
    /// Tablets still to be recovered.
    pub tablets: u32,
    /// Since the leader began to see to it, microseconds.
    pub since_us: u64,
    /// What it can't go on without.
    pub missing: Option<Loss>,
    /// What came when.
    pub moments: RecoveryMoments,
}

/// What a coordinator has counted since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupCounters {
    /// Slots, each a batch of commands, that it proposed.
    pub slots: u64,
    /// Commands of its own that were decided.
    pub commands: u64,
    /// Accept messages sent, one to each other member for a batch.
    pub accepts_sent: u64,
    /// Accept messages sent again.
    pub accepts_resent: u64,
    /// Accept messages taken from a leader.
    pub accepts_taken: u64,
    /// Writes given to its journal.
    pub writes: u64,
    /// Syncs of its journal: writes that wait together share one.
    pub syncs: u64,
    /// Heartbeats sent.
    pub heartbeats: u64,
    /// How often it asked to lead.
    pub elections: u64,
}

/// How the cluster is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// Which cluster.
    pub cluster: ClusterId,
    /// Its constants.
    pub settings: Settings,
    /// Who leads.
    pub leader: PeerId,
    /// The last slot that the coordinators decided.
    pub decided: u64,
    /// The coordinators: members first, by id.
    pub coordinators: Vec<CoordinatorReport>,
    /// The servers.
    pub servers: Vec<ServerReport>,
    /// The tables with their tablets.
    pub tables: Vec<MappedTable>,
    /// Recoveries under way.
    pub recoveries: Vec<RecoveryReport>,
    /// The losses that operators have accepted, the oldest first.
    pub losses: Vec<AcceptedLoss>,
    /// The last ones that this leader saw to the end, the newest last.
    pub recovered: Vec<RecoveryReport>,
    /// Replicas that were found damaged, as far as this leader knows, the last found last.
    pub damaged: Vec<DamagedReplica>,
    /// What is lacking, or would be should a server die.
    pub shortages: Vec<Shortage>,
}

/// What is short.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShortageKind {
    /// Memory of masters.
    Memory,
    /// Frames of backups.
    Frames,
    /// Servers with backups.
    Backups,
}

/// Something that the cluster lacks, or would lack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    /// What of.
    pub kind: ShortageKind,
    /// Whose log waits for it, or who would have to die for it to be lacking.
    pub server: ServerId,
    /// It is lacking already.
    pub is_now: bool,
    /// For people: how much is needed, how much there is, and what would end it.
    pub text: String,
}
