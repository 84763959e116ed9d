//! The inputs of a health evaluation.

use std::time::Duration;

use ramkeep_wire::checkup::CheckupReport;
use ramkeep_wire::coordinator::{ClusterStatus, FailureReport, MappedTable};
use ramkeep_wire::copies::Redundancy;
use ramkeep_wire::moves::MovesReport;
use ramkeep_wire::order::ServerStatus;
use ramkeep_wire::{ListVersion, ProtocolVersion, ServerId};

use super::machines::Machine;
use crate::domains::Domains;
use crate::{ClusterView, Process};

/// The data that a caller has gathered about a cluster. Parts that it has not queried stay empty.
#[derive(Clone, Copy, Default)]
pub struct Evidence<'a> {
    /// The leader's status.
    pub status: Option<&'a ClusterStatus>,
    pub version: Option<ProtocolVersion>,
    /// How many backups the writes reach.
    pub redundancy: Option<Redundancy>,
    pub domains: Option<&'a Domains>,
    /// The moves and drains.
    pub moves: Option<&'a MovesReport>,
    /// The links and servers that fail.
    pub failures: Option<&'a FailureReport>,
    /// The disks, journals and clocks that fail.
    pub checkups: Option<&'a CheckupReport>,
    /// As in [`ClusterView::directories`].
    pub directories: &'a [(ServerId, String)],
    /// The processes that were asked for their reports, also those that did not answer.
    pub processes: &'a [Process],
    /// The servers' own statistics, if they were queried. Heartbeats alone are then not enough.
    pub answers: Option<&'a [ServerStatus]>,
    /// The resource limits and clocks that the processes report.
    pub machines: &'a [Machine],
    /// The tables whose names are known. Any other table is named by its id.
    pub tables: &'a [MappedTable],
    /// The tables that restores have left.
    pub leftovers: &'a [RestoreLeftover],
    /// The warning of each certificate that expires soon or has expired.
    pub expiring: &'a [String],
    /// Whether the cluster runs with `--insecure`.
    pub is_insecure: bool,
    /// The caller's own expectations.
    pub expected: Expectations<'a>,
}

impl<'a> Evidence<'a> {
    /// All answers of the leader, and the reports of these processes.
    pub fn of_view(view: &'a ClusterView, processes: &'a [Process]) -> Self {
        Self {
            status: Some(&view.status),
            version: Some(view.version),
            redundancy: Some(view.redundancy),
            domains: Some(&view.domains),
            moves: Some(&view.moves),
            failures: Some(&view.failures),
            checkups: Some(&view.checkups),
            directories: &view.directories,
            processes,
            ..Self::default()
        }
    }

    /// Uses only the leader's status, in which a stopped process briefly still appears healthy.
    pub fn of_status(status: &'a ClusterStatus, expected: Expectations<'a>) -> Self {
        Self { status: Some(status), expected, ..Self::default() }
    }
}

/// The conditions that a caller sets for a whole cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct Expectations<'a> {
    /// The exact number of servers that must be up, including those with only a backup.
    pub servers: Option<usize>,
    /// The caller has stopped these servers, so the leader must declare them crashed.
    pub stopped: &'a [ServerId],
    /// The minimum version of each server's server list.
    pub list: ListVersion,
    /// Each coordinator has learned this slot, by default the leader's last. The followers of a busy
    /// leader are always a little behind, so a caller that waits names the slot of an earlier status.
    pub slot: Option<u64>,
    /// The time that the caller has waited. The leader must have heard from each coordinator within
    /// it, and each disk and link must have worked.
    pub waited: Option<Duration>,
}

/// A table with one of the temporary names that a restore gives.
#[derive(Clone, Debug)]
pub struct RestoreLeftover {
    /// The temporary name.
    pub name: String,
    /// The name of the table that was to be restored.
    pub target: String,
    /// Whether this is the old table, which the restore has replaced.
    pub is_replaced: bool,
}
