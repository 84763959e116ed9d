//! Checkups: how the leader learns of links, disks and clocks that fail while heartbeats still arrive
//! (`docs/design/failure-detection.md`). They need cluster version 16.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::disk::DiskState;
use crate::ids::{ListVersion, PeerId, ServerId};
use crate::time::Micros;

/// A wall clock is wrong if it differs from the cluster's time by more than this.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);
/// A disk that has had nothing to sync for this long gets a sync, so that its failure shows.
pub const IDLE_SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// With default settings, the leader takes out a sick server within this time.
pub const TAKE_OUT_TIME: Duration = Duration::from_secs(5);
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
    /// A crashed server that has neither returned, nor been replaced by a new one.
    pub absent: Option<ServerId>,
    /// Every disk and every link has worked within this many microseconds.
    pub rechecked_within_us: Option<u64>,
    /// A process for which [`Request::Recheck`](crate::coordinator::Request::Recheck) waits.
    pub unproven: Option<String>,
}
