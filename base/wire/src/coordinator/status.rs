//! The cluster's status, as its leader reports it.

use serde::{Deserialize, Serialize};

use super::{AcceptedLoss, DamagedReplica, Heartbeat, Loss, ServerEntry, Settings, TabletState};
use crate::ids::{ClusterId, PeerId, ServerId};

/// A server as `status` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerReport {
    /// As in the server list.
    pub entry: ServerEntry,
    /// Its last report, if it is up.
    pub heartbeat: Option<Heartbeat>,
    /// How often this leader suspected the server, if it is alive.
    pub suspected: SuspicionCounts,
}

/// A leader's counters of suspicions against a server.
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
    /// The sum of both.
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
    /// Its id.
    pub peer: PeerId,
    /// Its address.
    pub address: String,
    /// Whether it is a member of the group, rather than a learner.
    pub member: bool,
    /// Its last decided slot, if the leader knows it.
    pub decided: Option<u64>,
    /// The microseconds since its last message; `None` if it has sent none.
    pub silent_us: Option<u64>,
}

/// The time of each step of a recovery, in microseconds since this leader began it. Unless leaders
/// changed, that is when the crash was decided. A repeated step has its latest time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryMoments {
    /// Every live backup has fenced the master and listed its replicas.
    pub fenced_us: Option<u64>,
    /// The end of the log is known, and all segments of its digest are available.
    pub end_us: Option<u64>,
    /// The end and the partitions are decided.
    pub planned_us: Option<u64>,
    /// The last partition is replayed and durable.
    pub replayed_us: Option<u64>,
    /// The last partition's new owner is decided.
    pub committed_us: Option<u64>,
}

/// The status of a recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryReport {
    /// The crashed master.
    pub master: ServerId,
    /// A description of the current step (`server 3 replays: 12 of 40 segments`), or of why the
    /// recovery is stuck (`segment 5 is missing ...`).
    pub phase: String,
    /// Whether the recovery cannot go on.
    pub stuck: bool,
    /// Tablets still to be recovered.
    pub tablets: u32,
    /// Microseconds since this leader began the recovery.
    pub since_us: u64,
    /// The missing parts that block the recovery.
    pub missing: Option<Loss>,
    /// The times of its steps.
    pub moments: RecoveryMoments,
}

/// A coordinator's counters since it started.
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
    /// Elections that it started.
    pub elections: u64,
}

/// The cluster's status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// Which cluster.
    pub cluster: ClusterId,
    /// Its constants.
    pub settings: Settings,
    /// The leader.
    pub leader: PeerId,
    /// The last slot that the coordinators decided.
    pub decided: u64,
    /// The coordinators: members first, by id.
    pub coordinators: Vec<CoordinatorReport>,
    /// The servers.
    pub servers: Vec<ServerReport>,
    /// The number of tables. The tablet map has their names and tablets.
    pub tables: usize,
    /// The number of tablets, by owner and state.
    pub tablets: Vec<TabletCount>,
    /// Recoveries under way.
    pub recoveries: Vec<RecoveryReport>,
    /// The losses that operators have accepted, the oldest first.
    pub losses: Vec<AcceptedLoss>,
    /// The latest recoveries that this leader finished, the newest last.
    pub recovered: Vec<RecoveryReport>,
    /// The damaged replicas that this leader knows of, in the order in which they were found.
    pub damaged: Vec<DamagedReplica>,
    /// Resources that are short now, or would be if a server died.
    pub shortages: Vec<Shortage>,
}

impl ClusterStatus {
    /// The number of tablets in the states that `wanted` selects.
    pub fn count_tablets(&self, wanted: impl Fn(TabletState) -> bool) -> usize {
        let selected = self.tablets.iter().filter(|some| wanted(some.state));
        selected.map(|some| some.count).sum()
    }
}

/// How many tablets of one owner are in one state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TabletCount {
    /// The owner.
    pub owner: ServerId,
    /// The state.
    pub state: TabletState,
    /// At least 1.
    pub count: usize,
}

/// The resource that is short.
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
    /// The resource.
    pub kind: ShortageKind,
    /// The server whose log waits for the resource, or whose death would cause the shortage.
    pub server: ServerId,
    /// Whether the shortage exists already.
    pub is_now: bool,
    /// A message that gives the amount needed, the amount available, and the remedy.
    pub text: String,
}
