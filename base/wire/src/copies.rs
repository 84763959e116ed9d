//! The replica counts of a master's log.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{ListVersion, ServerId};

/// The replication of the least replicated segments of a log. Only complete replicas count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyCount {
    /// The version of the master's server list.
    pub list: ListVersion,
    /// The fewest backups that hold a segment.
    pub backups: u8,
    /// The fewest failure domains that hold a segment, besides that of the master.
    pub domains: u8,
    /// A draining backup that the log cannot leave, and why.
    pub drain: Option<(ServerId, DrainObstacle)>,
}

/// Why a master cannot take its replicas off a draining backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrainObstacle {
    /// Fewer than k other backups stay.
    TooFewBackups,
    /// No backup can take a replica. This one has few free frames.
    Frames(ServerId),
    /// No backup can take a replica. This one has a slow or failed disk.
    Disk(ServerId),
    /// No backup can take a replica. This one does not answer the master.
    Silent(ServerId),
}

/// A master waits this long between learning of a crash and writing with fewer backups. So a
/// [`Redundancy`] stays true for [`REDUNDANCY_LEASE`] after it was requested (rule `degrade-after-counts-expire`).
pub const DEGRADE_DELAY: Duration = Duration::from_millis(50);
/// See [`DEGRADE_DELAY`].
pub const REDUNDANCY_LEASE: Duration = Duration::from_millis(45);
/// While no master is up, a new one waits this long for late servers before it uses fewer backups.
pub const COLD_START_WAIT: Duration = Duration::from_secs(30);

/// How many backups the writes of a cluster reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redundancy {
    /// The fewest backups with which a write is acknowledged.
    pub min_replicas: u8,
    /// The backups that a new write reaches. It is below k while the cluster is *degraded*.
    pub of_new_writes: u8,
    /// The fewest backups that a recent write may have reached.
    pub of_recent_writes: u8,
    /// Whether all data has k backups.
    pub is_healed: bool,
}

/// Refuses a minimum that does not fit `replicas`. Without a backup, nothing could fence a master.
pub fn check_min_replicas(min_replicas: u8, replicas: u8) -> Result<(), String> {
    let least = replicas.min(1);
    match (least..=replicas).contains(&min_replicas) {
        true => Ok(()),
        false => Err(format!(
            "with --replicas {replicas}, the minimum must be from {least} to {replicas}, not {min_replicas}"
        )),
    }
}
