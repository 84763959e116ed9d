//! The types at the core's boundary: configuration, outputs, and reasons to end.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_backup::{Backup, FramesError};
use ramkeep_coordinator_client::CoordinatorClient;
use ramkeep_master::recovery::{RecoveryId, Replayer};
use ramkeep_master::store::StoreError;
use ramkeep_rpc::outbound::{OutboundAction, OutboundId};
use ramkeep_wire::coordinator::{Refused, Roles, Settings};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::{BootId, ClusterId, ServerId};

/// The default pause between two attempts to connect to a backup.
pub const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// The default time of one pass of scrubbing over all replicas.
pub const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 3_600);

/// The default size of live data from which a master has a standby. A smaller log is replayed about
/// as fast as a standby takes over.
pub const STANDBY_FROM: u64 = 16 << 20;

/// Kinds of envelopes for [`DataConnection::handle`](super::DataConnection::handle).
pub const DATA_KINDS: &[Kind] = &[Kind::DataRequest];
/// Kinds of envelopes for [`ServerCore::handle_requests`](super::ServerCore::handle_requests).
pub const CONTROL_KINDS: &[Kind] = &[
    Kind::Order,
    Kind::StatusRequest,
    Kind::Probe,
    Kind::SnapshotRequest,
    Kind::Pull,
    Kind::InspectRequest,
    Kind::VoteRequest,
    Kind::Follow,
    Kind::QuotaSurvey,
    Kind::MirrorRequest,
    Kind::StopForecastRequest,
];

/// The purpose of a connection. Its number is the `space` of the connection's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum OutboundPurpose {
    /// Requests to the coordinators.
    Control,
    /// Replication. Received envelopes go to [`DataPlane`](super::DataPlane).
    Links,
    /// Probes of other servers.
    Probes,
    /// Reads of replicas from backups.
    Fetches,
    /// Pulls from the source of a move.
    Pulls,
    /// Vote requests to other masters.
    Votes,
    /// Listings for the master's standby, and fetches that repair an adopted segment.
    Standby,
    /// Quota surveys of other masters.
    Surveys,
    /// Handshakes with all coordinators.
    CoordinatorChecks,
    /// Path tests of other servers.
    PathTests,
}

impl OutboundPurpose {
    const ALL: [Self; 10] = [
        Self::Control,
        Self::Links,
        Self::Probes,
        Self::Fetches,
        Self::Pulls,
        Self::Votes,
        Self::Standby,
        Self::Surveys,
        Self::CoordinatorChecks,
        Self::PathTests,
    ];

    /// The purpose of one of this core's connections.
    #[must_use]
    pub fn of(connection: OutboundId) -> Option<Self> {
        Self::ALL.into_iter().find(|purpose| *purpose as u8 == connection.space)
    }
}

#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// Master, backup, or both.
    pub roles: Roles,
    /// Where the coordinators listen.
    pub coordinators: Vec<String>,
    /// Bytes for log and index.
    pub memory: u64,
    /// The boot id of the server's machine.
    pub boot: BootId,
    /// The failure domain. With `None`, the machine is the domain.
    pub domain: Option<String>,
    /// Identifies this process if its enlistment is repeated.
    pub nonce: [u8; 16],
    /// Seeds the choice of backups, and the timing of probes.
    pub seed: u64,
    /// The delay between two attempts to connect to a backup.
    pub reconnect: Duration,
    /// The time of one pass of scrubbing over all replicas. Zero turns it off.
    pub scrub_every: Duration,
    /// Bytes of live data from which the master has a standby. With `None` it has none, and the
    /// server stands by for no other.
    pub standby_from: Option<u64>,
    /// The [planned log](ramkeep_wire::ram::planned_data), if the server has a limit of RAM.
    pub planned_log: Option<u64>,
    /// How long work that the restart of a crashed server would save waits for it.
    pub restart_grace: Duration,
}

/// An action that the caller must perform.
#[derive(Debug)]
pub enum ServerOutput {
    /// Act on a connection. Sends on [`OutboundPurpose::Links`] bypass this and use the carrier.
    Outbound(OutboundAction),
    /// Tell the operator that another cluster's coordinators answer at the configured addresses.
    /// The server waits for its own.
    Foreign {
        /// The cluster of this server.
        ours: ClusterId,
        /// The cluster of those coordinators.
        theirs: ClusterId,
    },
    /// The process is enlisted. New connections carry this id.
    Enlisted { server: ServerId },
    /// Drive this replayer.
    StartReplay(RecoveryId, Box<Replayer>),
    /// Call [`DataPlane::drive_replication`](super::DataPlane::drive_replication).
    DriveReplication,
    /// Call [`ServerCore::take_mirror_write`](super::ServerCore::take_mirror_write).
    SaveMirror,
    /// The leader has received the notice that the server leaves, or no coordinator answers.
    Left,
    /// The server has ended. This is the last output.
    End(ServerEnd),
}

/// The settings of its cluster for which a server has sized its frames and its memory. `None` fits any cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AssumedSettings {
    pub segment_size: Option<u32>,
    pub replicas: Option<u8>,
}

impl AssumedSettings {
    pub(super) fn fit(self, settings: &Settings) -> bool {
        self.segment_size.is_none_or(|size| size == settings.segment_size)
            && self.replicas.is_none_or(|replicas| replicas == settings.replicas)
    }
}

/// Why a server ends.
#[derive(Debug, thiserror::Error)]
pub enum ServerEnd {
    /// The server was declared crashed, and must not continue under this id.
    #[error("this server was declared crashed")]
    Crashed,
    /// The coordinator refused the enlistment.
    #[error("the coordinator refuses this server: {0}")]
    Refused(Refused),
    /// A rescue has lost a decision on which this server has acted.
    #[error(
        "the coordinators were rescued without this server, which has followed decisions that they \
         lack. It may hold newer data than the cluster, so it stays out, and its directory is unchanged. \
         To save that data, stop the coordinators, start all servers, and run `ramkeep coordinator \
         rescue` again, with --ask if their addresses have changed. To give it up, or if a rescue has \
         discarded this server's group, start this server at the same address with an empty directory"
    )]
    Diverged,
    /// The coordinator's answer does not match the request.
    #[error("the coordinator neither accepted nor refused the enlistment: check its version")]
    UnexpectedAnswer,
    /// The cluster's settings are not the [`AssumedSettings`]. The server has not enlisted.
    #[error("the cluster has --segment-size {} and --replicas {}", .0.segment_size, .0.replicas)]
    OtherSettings(Settings),
    /// The frames cannot be assigned to this server.
    #[error("cannot use the frames: {0}")]
    Frames(FramesError),
    /// A master does not fit the memory.
    #[error("{0}")]
    Memory(StoreError),
}

/// The purpose of a request to the coordinators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestPurpose {
    Enlistment,
    Report,
    Master,
    Suspicion,
    Domain,
    Directory,
    Map,
    Standbys,
    Leaving,
}

/// The backup, shared with the workers that answer replication.
pub(super) type SharedBackup<S> = Arc<Mutex<Backup<S>>>;

/// The core's requests to the coordinators, and its queued outputs.
#[derive(Debug)]
pub(super) struct Outbox {
    pub(super) leader: CoordinatorClient<RequestPurpose>,
    pub(super) outputs: VecDeque<ServerOutput>,
}

impl Outbox {
    pub(super) fn request_replication(&mut self) {
        let last = self.outputs.back();
        if !matches!(last, Some(ServerOutput::DriveReplication)) {
            self.outputs.push_back(ServerOutput::DriveReplication);
        }
    }
}
