//! Checks the disks of the backups.

use std::time::Duration;

use ramkeep_time_text::format_duration;
use ramkeep_wire::ServerId;
use ramkeep_wire::disk::{DiskLimit, DiskReport, DiskState};

use super::evidence::Evidence;
use super::finding::Severity::{Problem, Warning};
use super::finding::{Concern, Finding};
use crate::disks::limit_flag;
use crate::figures::size_text;

/// Maximum number of servers that the finding on tmpfs names.
const MAX_NAMED: usize = 16;

pub(super) fn check(evidence: &Evidence<'_>, found: &mut Vec<Finding>) {
    let all = evidence.processes.iter().filter_map(|process| Some((process.id, process.disk()?)));
    let (in_tmpfs, on_disk): (Vec<_>, Vec<_>) = all.partition(|(_, disk)| disk.is_in_memory);
    found.extend(in_memory(&in_tmpfs));
    for &(id, disk) in &on_disk {
        found.extend(bad(id, disk).or_else(|| limiting(id, disk)));
    }
    // A server's own answer is newer than the leader's checkup, and names the error.
    let checked = evidence.checkups.iter().flat_map(|report| &report.disks);
    for (id, vitals) in checked.filter(|(id, _)| on_disk.iter().all(|(own, _)| *own != id.0)) {
        let lag_us = vitals.lag_us.unwrap_or_default();
        found.extend(bad(
            id.0,
            &DiskReport { state: vitals.state, lag_us, ..DiskReport::default() },
        ));
    }
    let backups = match evidence.status {
        Some(status) => {
            let reports = status.servers.iter().filter_map(|server| server.heartbeat.as_ref());
            Vec::from_iter(reports.map(|report| (report.server, report.backup)))
        }
        None => evidence
            .answers
            .into_iter()
            .flatten()
            .map(|answer| (answer.server, answer.backup))
            .collect(),
    };
    for (id, backup) in backups {
        if let Some(stats) = backup.filter(|stats| stats.lacks_room) {
            let text = format!(
                "the file system under the --data of server {id} is full or too small, so it takes \
                 fewer replicas"
            );
            let concern = if stats.is_disk_full() { Concern::FullDisk } else { Concern::SmallDisk };
            found
                .push(Finding::new(concern, Problem, text).remedy("make room there").of_server(id));
        }
    }
}

fn in_memory(servers: &[(u64, &DiskReport)]) -> Option<Finding> {
    let ids = servers.iter().map(|(id, _)| id.to_string());
    let who = match servers.len() {
        0 => return None,
        1 => format!("server {}", servers[0].0),
        2..=MAX_NAMED => format!("servers {}", Vec::from_iter(ids).join(", ")),
        count => format!("{count} servers"),
    };
    let text = format!("the replicas on {who} are in memory (tmpfs), and do not outlive a reboot");
    let remedy = "put --data on a disk, unless you can load the data again";
    Some(Finding::new(Concern::ReplicasInMemory, Warning, text).remedy(remedy))
}

fn bad(id: u64, disk: &DiskReport) -> Option<Finding> {
    let finding = match disk.state {
        DiskState::Failed => {
            let text = format!(
                "the disk of server {id} has FAILED ({}), and masters move their replicas away",
                disk.error.as_deref().unwrap_or("a sync failed")
            );
            Finding::new(Concern::BadDisk, Problem, text)
                .remedy("while all other servers are up, stop this server, and start it with an empty directory on \
                     a good disk")
                .risk(format!("Server {id} has a failed disk.")).giving_up_directory_of(Some(ServerId(id)))
        }
        DiskState::Slow => {
            let text = format!(
                "the disk of server {id} is slow: a write has waited {} ms for its sync, and \
                 masters avoid it",
                disk.lag_us / 1_000
            );
            Finding::new(Concern::BadDisk, Warning, text)
                .remedy("see what else uses that disk, or stop the server and move its directory to a faster one")
                .risk(format!("Server {id} has a slow disk."))
        }
        DiskState::Good | DiskState::Late | DiskState::AtBudget => return None,
    };
    Some(finding.of_server(ServerId(id)))
}

fn limiting(id: u64, disk: &DiskReport) -> Option<Finding> {
    let time = |us| format_duration(Duration::from_micros(us));
    let limit = disk.limited_by?;
    let flag = match (limit, disk.replica_memory) {
        (DiskLimit::ReplicaMemory, None) => "ram",
        _ => limit_flag(limit),
    };
    let aim = match (limit, disk.replica_memory) {
        (DiskLimit::SyncEvery, _) => {
            format!("each write is synced within --{flag} {}", time(disk.sync_every_us))
        }
        (DiskLimit::Battery, _) => {
            format!("it can write the rest within --{flag} {}", time(disk.battery_us))
        }
        (DiskLimit::ReplicaMemory, Some(most)) => {
            format!("what is unwritten fits into --{flag} {}", size_text(most))
        }
        (DiskLimit::ReplicaMemory, None) => {
            format!("what is unwritten takes little of its --{flag}")
        }
    };
    let rate = size_text(disk.rate);
    let text = format!(
        "slowed: masters wait for the disk of server {id}, which writes {rate}/s, so that {aim}"
    );
    let remedy = format!("use a faster disk, add servers, or raise --{flag}");
    Some(Finding::new(Concern::LimitingDisk, Warning, text).remedy(&remedy))
}
