//! Checkups: how the leader learns of links, disks and clocks that fail while heartbeats still arrive
//! (`docs/design/failure-detection.md`).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::disk::DiskState;
use crate::ids::{Ballot, BootId, ListVersion, PeerId, ServerId};
use crate::time::Micros;

/// A wall clock is wrong if it differs from the cluster's time by more than this.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);
/// A disk that has had nothing to sync for this long gets a sync, so that its failure shows.
pub const IDLE_SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between the checkups of a server.
pub const CHECKUP_INTERVAL: Duration = Duration::from_secs(1);
/// With default settings, the leader takes out a sick server within this time.
pub const TAKE_OUT_TIME: Duration = Duration::from_secs(5);
/// The same if old connections carry small messages, so that only a path test shows the fault.
pub const BAD_PATH_TIME: Duration = Duration::from_secs(10);
/// The most failing paths that a server explains, and the most bytes of each reason. Its report must fit
/// one small packet.
pub const MAX_PATH_FAULTS: usize = 3;
pub const MAX_PATH_REASON: usize = 320;
/// The maximum number of entries in each list of a [`CheckupReport`].
pub const MAX_REPORTED: usize = 64;

/// The leader's order to send [`Vitals`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkup {
    /// The leader's monotonic clock. It needs the round trip to compare wall clocks.
    pub sent: Micros,
    /// Whether the server must show anew that its disk syncs, and that its peers answer.
    pub is_thorough: bool,
    /// The server's new [`ClockReading::origin_us`], if the leader knows the cluster's time.
    pub origin_us: Option<i64>,
}

/// A server's answer to a [`Checkup`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vitals {
    /// The version of its server list.
    pub list: ListVersion,
    /// The servers of that list that it probes, and that have not answered since the last thorough checkup.
    pub unanswered: Vec<ServerId>,
    /// The coordinators' addresses to which it has not connected lately, or since that checkup.
    pub unreached_coordinators: Vec<String>,
    /// The disk under its frames.
    pub disk: DiskVitals,
    pub clock: ClockReading,
}

/// The condition of a server's disk. The default stands for a server without one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskVitals {
    /// How well it keeps up.
    pub state: DiskState,
    /// For how long the oldest write or check has waited for its sync. `None` if all is synced.
    pub lag_us: Option<u64>,
    /// Whether acknowledgements wait for syncs, so that a slow disk stops writes.
    pub holds_acks: bool,
}

/// A server's clocks at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReading {
    /// Its monotonic clock.
    pub now: Micros,
    /// Its wall clock, in microseconds since 1970.
    pub wall_us: u64,
    /// What it adds to its monotonic clock to get the cluster's time.
    pub origin_us: i64,
}

/// What the leader's checkups have found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckupReport {
    /// The live servers whose disks are slow or have failed.
    pub disks: Vec<(ServerId, DiskVitals)>,
    /// The live servers whose wall clocks are wrong, each with the microseconds that it is ahead.
    pub clocks: Vec<(ServerId, i64)>,
    /// The coordinators that answer but store no decisions, each with the microseconds that this has lasted.
    pub journals: Vec<(PeerId, u64)>,
    /// The servers that cannot connect to a follower, though the leader hears both.
    pub unreached_followers: Vec<(ServerId, PeerId)>,
    /// The servers that this leader has taken out or keeps on probation, each with the reason.
    pub excluded: Vec<(ServerId, String)>,
    /// The server that has crashed last, of those that have neither returned nor been replaced by a new one.
    pub absent: Option<ServerId>,
    /// Every disk and every link has worked within this many microseconds.
    pub rechecked_within_us: Option<u64>,
    /// A process for which [`Request::Recheck`](crate::coordinator::Request::Recheck) waits.
    pub unproven: Option<String>,
    /// These travel only in [`Answer::DetailedCheckups`](crate::coordinator::Answer).
    #[serde(skip)]
    pub details: CheckupDetails,
    /// The other servers like `absent`. They travel only in
    /// [`Answer::CheckupsWithAbsent`](crate::coordinator::Answer).
    #[serde(skip)]
    pub also_absent: Vec<ServerId>,
}

/// What checkups find of paths and machines.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckupDetails {
    /// The servers that get no real work through to a peer, with that peer and the reason.
    pub server_paths: Vec<(ServerId, ServerId, String)>,
    /// The same among the coordinators.
    pub member_paths: Vec<(PeerId, PeerId, String)>,
    /// The coordinators whose disks have no room for their journals to grow.
    pub full_journals: Vec<PeerId>,
    pub crowded: Option<CrowdedMachine>,
}

/// A machine without which the coordinators have no majority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrowdedMachine {
    pub coordinators: Vec<PeerId>,
    /// Whether the cluster has the three machines that a better placement needs.
    pub is_avoidable: bool,
}

/// The leader's request for [`MemberVitals`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberCheckup {
    pub ballot: Ballot,
    /// Grows whenever the follower must test all its paths anew.
    pub retests: u64,
}

/// A follower's answer to a [`MemberCheckup`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberVitals {
    pub checkup: MemberCheckup,
    /// The members to which no test has passed since the retest, or whose test is late.
    pub unproven: Vec<PeerId>,
    /// Those whose tests keep failing, each with the reason.
    pub faults: Vec<(PeerId, String)>,
    pub machine: MemberMachine,
}

/// The machine of a coordinator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberMachine {
    pub boot: Option<BootId>,
    /// Whether its disk has no room for the journal to grow.
    pub lacks_space: bool,
}
