//! The disks of backups, for people: their figures, and what is wrong with them.

use std::time::Duration;

use humantime::format_duration;
use ramkeep_cli_support::{Columns, Size, one_line};
use ramkeep_monitor::Process;
use ramkeep_monitor::disks::disk_state;
use ramkeep_wire::ServerId;
use ramkeep_wire::disk::{DiskLimit, DiskReport, DiskState};

/// Servers that the note on tmpfs names.
const MAX_NAMED: usize = 16;

/// A table of the disks, one note for all frames in memory, and a line for each problem. `full` are
/// the servers whose file systems have no room. Each paragraph ends with an empty line.
pub(super) fn text(processes: &[Process], full: &[ServerId]) -> String {
    let all = processes.iter().filter_map(|one| Some((one.id, one.disk()?)));
    let (in_memory, disks): (Vec<_>, Vec<_>) = all.partition(|(_, disk)| disk.is_in_memory);
    let mut lines = Vec::from_iter(in_memory_note(&in_memory));
    lines.extend(full.iter().copied().map(lacks_room));
    lines.extend(disks.iter().filter_map(|(id, disk)| problem(*id, disk)));
    let mut text = String::new();
    if !disks.is_empty() {
        text += &format!("Disks\n{}\n", table(&disks));
    }
    if !lines.is_empty() {
        text += &(lines.join("\n") + "\n\n");
    }
    text
}

pub(crate) fn lacks_room(server: ServerId) -> String {
    format!(
        "warning: the file system under the --data of server {server} is full or too small, so it \
         takes fewer replicas: make room there"
    )
}

fn table(disks: &[(u64, &DiskReport)]) -> Columns<7> {
    let mut columns = Columns::new([
        ">id",
        "state",
        ">unwritten",
        ">budget",
        ">rate",
        ">oldest unsynced",
        ">replicas in RAM",
    ]);
    for (id, disk) in disks {
        let most = disk.replica_memory.map(|most| format!(" of {}", Size(most)));
        columns.row([
            id.to_string(),
            disk_state(disk.state).replace('_', " "),
            Size(disk.unwritten).to_string(),
            Size(disk.budget).to_string(),
            format!("{}/s", Size(disk.rate)),
            format!("{} ms", disk.lag_us / 1_000),
            format!("{}{}", Size(disk.resident), most.unwrap_or_default()),
        ]);
    }
    columns
}

pub(crate) fn in_memory_note(servers: &[(u64, &DiskReport)]) -> Option<String> {
    let ids = servers.iter().map(|(id, _)| id.to_string());
    let who = match servers.len() {
        0 => return None,
        1 => format!("server {}", servers[0].0),
        2..=MAX_NAMED => format!("servers {}", Vec::from_iter(ids).join(", ")),
        count => format!("{count} servers"),
    };
    Some(format!("note: the replicas on {who} are in memory (tmpfs), and do not outlive a reboot"))
}

/// The worst problem of a disk, with what to do.
pub(crate) fn problem(id: u64, disk: &DiskReport) -> Option<String> {
    let time = |us| format_duration(Duration::from_micros(us));
    let rate = Size(disk.rate);
    let lag_ms = disk.lag_us / 1_000;
    let slowed = |why: String, flag: &str| {
        format!(
            "slowed: masters wait for the disk of server {id}, which writes {rate}/s, {why}: use a \
             faster disk, add servers, or raise {flag}"
        )
    };
    Some(match (disk.state, disk.limited_by) {
        (DiskState::Failed, _) => format!(
            "warning: the disk of server {id} has FAILED ({}), and masters move their replicas \
             away: stop that server, and start it with an empty directory on a good disk",
            one_line(disk.error.as_deref().unwrap_or("a sync failed"))
        ),
        (DiskState::Slow, _) => format!(
            "warning: the disk of server {id} is slow: a write has waited {lag_ms} ms for its sync, \
             and masters avoid it. See what else uses that disk, or replace it"
        ),
        (_, Some(DiskLimit::SyncEvery)) => {
            let every = time(disk.sync_every_us);
            let why = format!("so that each write is synced within --sync-every {every}");
            slowed(why, "--sync-every")
        }
        (_, Some(DiskLimit::Battery)) => {
            let battery = time(disk.battery_us);
            let why = format!("so that it can write the rest within --battery {battery}");
            slowed(why, "--battery")
        }
        (_, Some(DiskLimit::ReplicaMemory)) => {
            let most = Size(disk.replica_memory.unwrap_or_default());
            let why = format!("so that what is unwritten fits into --replica-memory {most}");
            slowed(why, "--replica-memory")
        }
        (_, None) => return None,
    })
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::report::ProcessReport;

    use super::*;

    fn shown(disks: &[DiskReport], full: &[ServerId]) -> String {
        let server = |(id, disk): (u64, &DiskReport)| Process {
            role: "server",
            id,
            address: String::new(),
            version: None,
            report: Some(ProcessReport { disk: Some(disk.clone()), ..ProcessReport::default() }),
        };
        text(&Vec::from_iter((1..).zip(disks).map(server)), full)
    }

    #[test]
    fn each_problem_of_a_disk_is_named_with_its_cause() {
        use DiskLimit::{Battery, ReplicaMemory, SyncEvery};
        use DiskState::{AtBudget, Failed, Good, Late, Slow};
        for (state, limited_by, words) in [
            (Late, Some(SyncEvery), "within --sync-every 1s"),
            (Good, Some(Battery), "within --battery 2m"),
            (AtBudget, Some(ReplicaMemory), "--replica-memory 32MiB"),
            (Slow, Some(Battery), "is slow: a write has waited 4000 ms"),
            (Failed, None, "server 1 has FAILED (no such device)"),
        ] {
            let disk = DiskReport {
                state,
                limited_by,
                error: Some("no such\ndevice".to_owned()),
                lag_us: 4_000_000,
                sync_every_us: 1_000_000,
                battery_us: 120_000_000,
                replica_memory: Some(32 << 20),
                ..DiskReport::default()
            };
            let text = shown(&[disk], &[]);
            assert!(text.contains(words), "{text}");
            assert_eq!(text.contains("warning"), state >= Slow, "{text}");
        }
        let good = [DiskReport::default()];
        assert!(!shown(&good, &[]).contains(':'));
        assert!(shown(&good, &[ServerId(1)]).contains("server 1 is full"));
    }

    #[test]
    fn all_frames_in_memory_share_one_note() {
        let in_memory = DiskReport { is_in_memory: true, ..DiskReport::default() };
        for (count, who) in [(1, "server 1"), (2, "servers 1, 2"), (99, "99 servers")] {
            let text = shown(&vec![in_memory.clone(); count], &[]);
            assert!(text.starts_with(&format!("note: the replicas on {who} are")));
            assert_eq!(text.trim_end().lines().count(), 1);
        }
    }
}
