//! Formats the statistics and problems of the backups' disks as text.

use ramkeep_command_runtime::{Columns, Size};
use ramkeep_monitor::Process;
use ramkeep_monitor::disks::disk_state;
use ramkeep_monitor::health::Concern::{
    BadDisk, FullDisk, LimitingDisk, ReplicasInMemory, SmallDisk,
};
use ramkeep_monitor::health::Health;
use ramkeep_wire::disk::DiskReport;

use super::findings::paragraph;

/// A table of the disks, and a line for each finding. Each paragraph ends with an empty line.
pub(super) fn text(processes: &[Process], health: &Health) -> String {
    let all = processes.iter().filter_map(|process| Some((process.id, process.disk()?)));
    let disks = Vec::from_iter(all.filter(|(_, disk)| !disk.is_in_memory));
    let findings =
        paragraph(health, &[ReplicasInMemory, FullDisk, SmallDisk, BadDisk, LimitingDisk]);
    if disks.is_empty() { findings } else { format!("Disks\n{}\n{findings}", table(&disks)) }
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

#[cfg(test)]
mod tests {
    use ramkeep_monitor::health::{Evidence, evaluate};
    use ramkeep_wire::coordinator::BackupStats;
    use ramkeep_wire::disk::{DiskLimit, DiskState};
    use ramkeep_wire::order::ServerStatus;
    use ramkeep_wire::report::ProcessReport;
    use ramkeep_wire::{ListVersion, ServerId};

    use super::*;

    fn shown(disks: &[DiskReport], full: &[ServerId]) -> String {
        let server = |(id, disk): (u64, &DiskReport)| Process {
            refuses: false,
            role: "server",
            id,
            address: String::new(),
            version: None,
            report: Some(ProcessReport { disk: Some(disk.clone()), ..ProcessReport::default() }),
        };
        let answers = Vec::from_iter(full.iter().map(|&server| ServerStatus {
            server,
            list: ListVersion(0),
            master: None,
            backup: Some(BackupStats { lacks_room: true, ..BackupStats::default() }),
            tablets: 0,
            table_bytes: None,
        }));
        let processes = &Vec::from_iter((1..).zip(disks).map(server));
        let evidence = Evidence { processes, answers: Some(&answers), ..Evidence::default() };
        text(processes, &evaluate(&evidence))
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
