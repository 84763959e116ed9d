//! Requests to the coordinator and its answers, encoded with postcard. Every answer has the ballot.

use std::time::Duration;

use serde::{Deserialize, Serialize};

mod answer;
mod changes;
mod domain;
mod failures;
mod headroom;
mod heartbeat;
mod loss;
mod map;
mod replacement;
mod request;
mod servers;
mod status;

pub use answer::{Answer, GroupFacts, Refused, Response};
pub use changes::ListChanges;
pub use domain::{Domain, MAX_DOMAIN_NAME};
pub use failures::{
    BackedOffServer, FailingLink, FailureReport, MAX_NAMED_LINKS, MAX_PROBED, PEER_SILENT_AFTER,
};
pub use headroom::{ASSUMED_PAYLOAD, Headroom, HeadroomLimit};
pub use heartbeat::{BackupStats, CleaningStats, DamagedReplica, Heartbeat, MasterStats};
pub use loss::{AcceptedLoss, Loss, LossKind, LossRecord, MAX_NAMED_TABLES, PowerLoss};
pub use map::{MappedTable, Tablet, TabletMap, TabletOwner, TabletState};
pub use replacement::{Replacement, ReservedVersions};
pub use request::{MAX_RENAMED, Once, Request, Symptom};
pub use servers::{Enlist, Roles, ServerEntry, ServerList, ServerState};
pub use status::{
    ClusterStatus, CoordinatorReport, GroupCounters, RecoveryMoments, RecoveryReport, ServerReport,
    Shortage, ShortageKind, SuspicionCounts, TabletCount,
};

/// How long [`Request::HoldCrashes`] lasts. It is shorter than the deadline of clients, because a
/// single server may ask for it and then stop alone.
pub const CRASH_HOLD: Duration = Duration::from_secs(5);

/// Constants of a cluster, chosen when its first coordinator starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Backup copies of each segment.
    pub replicas: u8,
    /// Length of a master lease (rule `leases-allow-for-drift`).
    pub lease_us: u32,
    /// How long an operation waits for enough backups before it is refused.
    pub backup_wait_us: u32,
    /// The interval between a server's heartbeats.
    pub heartbeat_us: u32,
    /// The time without a heartbeat after which a server is probed.
    pub suspect_us: u32,
    /// Bytes of a segment.
    pub segment_size: u32,
}
