//! A server's or coordinator's report on its own process (`Kind::ReportResponse`), in postcard.

use serde::{Deserialize, Serialize};

use crate::coordinator::GroupCounters;
use crate::disk::DiskReport;
use crate::ids::{BootId, TableId};
use crate::postcards::{self, Malformed};
use crate::standby::FailoverReport;

/// The upper bounds of the buckets of [`Latencies`], in microseconds. One more bucket takes the rest.
pub const LATENCY_BOUNDS_US: [u64; 20] = [
    2, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000,
    500_000, 1_000_000, 2_500_000, 10_000_000,
];
/// The maximum number of tables that a master reports.
pub const MAX_REPORTED_TABLES: usize = 100;

/// A histogram of latencies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latencies {
    /// The operations in each bucket; not cumulative.
    pub buckets: Vec<u64>,
    /// The sum of their times.
    pub sum_us: u64,
}

/// A master's traffic since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficReport {
    /// The count for each pair of operation code and status code.
    pub operations: Vec<(u8, u8, u64)>,
    /// From the arrival of a read until its reply is ready.
    pub reads: Latencies,
    /// The same for mutations.
    pub writes: Latencies,
    /// The time from a mutation's arrival until it is in the log, if it waits for backups.
    pub executing: Latencies,
    /// From then until the backups have them.
    pub replicating: Latencies,
    /// The connections of clients that are open.
    pub connections: u64,
    /// The total number of connections that were opened.
    pub connections_opened: u64,
    /// Times that replies have waited for the master lease.
    pub lease_waits: u64,
    /// The largest tables here with their bytes of keys and values: at most [`MAX_REPORTED_TABLES`].
    pub tables: Vec<(TableId, u64)>,
    /// Its sorted indexes. They follow the rest of the report: see [`ProcessReport::to_bytes`].
    #[serde(skip)]
    pub indexes: IndexReport,
    /// Its standby, and what it has adopted. This follows the indexes.
    #[serde(skip)]
    pub failover: FailoverReport,
}

/// The sorted indexes of a master.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexReport {
    /// Their memory, which they give up for a recovery, a move or a restore.
    pub bytes: u64,
    /// The tables and names of those that wait for memory.
    pub waiting: Vec<(TableId, String)>,
}

/// The resources that a process needs, and those that its machine provides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineReport {
    /// The boot id, which is the same for all processes under one kernel.
    pub boot: BootId,
    /// The machine's wall clock, in microseconds since 1970.
    pub now_us: u64,
    /// The files that the process may open.
    pub files_allowed: u64,
    /// The files that the maximum number of connections would need.
    pub files_needed: u64,
    /// The bytes that it takes when it is full.
    pub memory_needed: u64,
    /// The bytes that the machine has.
    pub memory_installed: Option<u64>,
    /// Its cgroup and those above it that limit memory: the inode of each, and its limit in bytes.
    pub cgroups: Vec<(u64, u64)>,
    /// The cores that a master may use, or 0. They follow the rest of the report.
    #[serde(skip)]
    pub cores: u32,
}

/// How hard a process works.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessLoad {
    /// The CPU time of all its threads since the start, in microseconds.
    pub cpu_us: u64,
    /// The part of the last second that a server's busiest worker has spent on requests.
    pub busy_percent: u8,
}

/// The faults of a process that do not keep it from serving.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessReport {
    /// Lines that standard error and standard output did not take, since the start.
    pub dropped_lines: u64,
    /// The dropped lines that belong to the audit log.
    pub dropped_audit_lines: u64,
    /// The data directory no longer holds the files that the process uses.
    pub has_lost_files: bool,
    /// Its certificate and its authorities: each holder, with the end in seconds since 1970.
    pub certificates: Vec<(String, u64)>,
    /// The disk under its frames, if it has a backup.
    pub disk: Option<DiskReport>,
    /// The traffic of its master, if it has one.
    pub traffic: Option<TrafficReport>,
    /// Its machine, if the request asked for it.
    pub machine: Option<MachineReport>,
    /// Its load. This follows the rest of the report.
    #[serde(skip)]
    pub load: Option<ProcessLoad>,
}

impl ProcessReport {
    /// The payload. Three parts can follow the report: an [`IndexReport`] with a [`FailoverReport`], a master's
    /// cores, and the load. Empty parts at the end are left out.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = postcards::encode(self);
        let no_traffic = TrafficReport::default();
        let TrafficReport { indexes, failover, .. } = self.traffic.as_ref().unwrap_or(&no_traffic);
        let cores = self.traffic.as_ref().and(self.machine.as_ref()).map_or(0, |it| it.cores);
        let has_cores = cores > 0 || self.load.is_some();
        if has_cores || *indexes != no_traffic.indexes || *failover != no_traffic.failover {
            bytes.extend(postcards::encode(&(indexes, failover)));
        }
        if has_cores {
            bytes.extend(postcards::encode(&cores));
        }
        bytes.extend(self.load.iter().flat_map(postcards::encode));
        bytes
    }

    /// Reads a payload.
    ///
    /// # Errors
    /// If it is malformed.
    pub fn read(bytes: &[u8]) -> Result<Self, Malformed> {
        let (mut report, mut rest) = postcards::decode_front::<Self>(bytes)?;
        if !rest.is_empty() {
            let mut no_traffic = TrafficReport::default();
            let traffic = report.traffic.as_mut().unwrap_or(&mut no_traffic);
            ((traffic.indexes, traffic.failover), rest) = postcards::decode_front(rest)?;
        }
        if !rest.is_empty() {
            let cores;
            (cores, rest) = postcards::decode_front(rest)?;
            report.machine.iter_mut().for_each(|machine| machine.cores = cores);
        }
        if !rest.is_empty() {
            report.load = Some(postcards::decode(rest)?);
        }
        Ok(report)
    }
}

/// The work that has kept a server's worker from other requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StallCause {
    /// Large or many requests of one client.
    Requests,
    /// A request that slept until another thread released a lock.
    Lock,
    /// A write that evicted keys to make room.
    Cleaning,
    /// The pages of scans.
    Scan,
    /// The parts of a move, on its source and its target.
    Move,
    /// The parts of a snapshot.
    Snapshot,
    /// Sending the log to backups.
    Replication,
    /// Storing and serving the replicas of other masters.
    Backup,
    /// Timers, orders of the leader, and queries of operators.
    Control,
}

impl StallCause {
    /// All causes, with their labels in metrics.
    pub const ALL: [(Self, &str); 9] = [
        (Self::Requests, "requests"),
        (Self::Lock, "lock"),
        (Self::Cleaning, "cleaning"),
        (Self::Scan, "scan"),
        (Self::Move, "move"),
        (Self::Snapshot, "snapshot"),
        (Self::Replication, "replication"),
        (Self::Backup, "backup"),
        (Self::Control, "control"),
    ];
}

/// The delays of all workers of a server since its start. It is never sent to another process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkerReport {
    /// The time that each [`StallCause`] has taken.
    pub held_up_us: [u64; StallCause::ALL.len()],
    /// The time that they were runnable without a core, if the kernel counts it.
    pub cpu_wait_us: Option<u64>,
    /// Their page faults, if `/proc` can be read.
    pub page_faults: Option<u64>,
}

/// A coordinator's state in its group. It is never sent to another process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupReport {
    /// Whether it answers requests.
    pub leads: bool,
    /// The last slot that it has applied.
    pub applied: u64,
    pub counters: GroupCounters,
    /// The client leases that are open.
    pub client_leases: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_indexes_follow_the_report() {
        let mut report = ProcessReport::default();
        report.traffic.get_or_insert_default();
        report.traffic.get_or_insert_default().indexes =
            IndexReport { bytes: 7, waiting: vec![(TableId(3), "by name".to_owned())] };
        assert_eq!(ProcessReport::read(&report.to_bytes()), Ok(report));
    }

    #[test]
    fn the_load_follows_the_report_with_or_without_a_master() {
        let load = Some(ProcessLoad { cpu_us: 9_000, busy_percent: 40 });
        for traffic in [None, Some(TrafficReport::default())] {
            let report = ProcessReport { traffic, load, ..ProcessReport::default() };
            assert_eq!(ProcessReport::read(&report.to_bytes()), Ok(report));
        }
    }
}
