//! A cluster's or a server's status as JSON.

use ramkeep_wire::Ballot;
use ramkeep_wire::coordinator::{
    BackupStats, CleaningStats, ClusterStatus, DamagedReplica, MappedTable, MasterStats,
    RecoveryReport, Roles, ServerReport, ServerState, Settings, Shortage, ShortageKind, Tablet,
    TabletState,
};
use ramkeep_wire::order::ServerStatus;
use serde_json::{Value, json};

use crate::Process;
use crate::availability::Availability;
use crate::disks::disk;
use crate::figures::{frames_bound, masters, overhead_per_object, total, write_cost};
use crate::headroom::{busy_percent, ratio};
use crate::recoveries::{losses, recovery};

/// The status of the cluster. `ballot` holds only the round; `leader` completes the ballot.
pub fn status(
    status: &ClusterStatus,
    tables: &[MappedTable],
    ballot: Ballot,
    availability: &Availability,
    processes: &[Process],
) -> Value {
    let mut json = json!({
        "cluster": status.cluster.to_string(),
        "leader": status.leader.0,
        "ballot": ballot.round,
        "decided": status.decided,
        "replicas": status.settings.replicas,
        "settings": settings(&status.settings),
        "coordinators": status.coordinators.iter().map(|coordinator| json!({
            "id": coordinator.peer.0,
            "address": coordinator.address,
            "leader": coordinator.peer == status.leader,
            "member": coordinator.member,
            "decided": coordinator.decided,
            "silent_ms": coordinator.silent_us.map(|us| us / 1_000),
        })).collect::<Vec<_>>(),
        "servers": status.servers.iter()
            .map(|report| server(report, &status.damaged, processes)).collect::<Vec<_>>(),
        "memory": memory(&total(masters(status))),
        "frames_bound": frames_bound(status),
        "shortages": status.shortages.iter().map(shortage).collect::<Vec<_>>(),
        "recoveries": status.recoveries.iter().map(recovery).collect::<Vec<_>>(),
        "losses": losses(status),
        "damaged_replicas": status.damaged.iter().map(|replica| json!({
            "backup": replica.backup.0,
            "master": replica.master.0,
            "segment": replica.segment.0,
        })).collect::<Vec<_>>(),
    });
    // `json!` would copy these long lists.
    json["tables"] = tables.iter().map(table).collect();
    let tablets = tables.iter().flat_map(|table| {
        let own = table.tablets.iter();
        own.map(|entry| tablet(&table.name, entry, &status.recoveries, availability))
    });
    json["tablets"] = tablets.collect();
    json
}

/// The status that one server reports about itself.
pub fn server_status(status: &ServerStatus) -> Value {
    let master = status.master.map(|stats| {
        json!({
            "memory": stats.memory,
            "used": stats.used,
            "live": stats.live,
            "reserved": stats.reserved,
            "index": stats.index,
            "objects": stats.objects,
            "segments": stats.segments,
            "under_replicated": stats.under_replicated,
            "cleaning": cleaning(&stats.cleaning),
        })
    });
    let backup = status
        .backup
        .map(|stats| json!({ "frames": stats.frames, "used": stats.used, "disk_full": stats.lacks_room }));
    json!({
        "server": status.server.0,
        "tablets": status.tablets,
        "master": master,
        "backup": backup,
    })
}

/// The reports of processes. What a process has not reported is null.
pub fn processes(processes: &[Process]) -> Value {
    let object = |process: &Process| {
        let report = process.report.as_ref();
        json!({
            "role": process.role,
            "id": process.id,
            "version": process.version.map(|version| version.0),
            "dropped_lines": report.map(|report| report.dropped_lines),
            "dropped_audit_lines": report.map(|report| report.dropped_audit_lines),
            "lost_files": report.map(|report| report.has_lost_files),
            "disk": process.disk().map(disk),
        })
    };
    processes.iter().map(object).collect()
}

fn settings(settings: &Settings) -> Value {
    json!({
        "replicas": settings.replicas,
        "segment_size": settings.segment_size,
        "lease_us": settings.lease_us,
        "backup_wait_us": settings.backup_wait_us,
        "heartbeat_us": settings.heartbeat_us,
        "suspect_after_us": settings.suspect_us,
    })
}

fn table(table: &MappedTable) -> Value {
    json!({ "id": table.table.0, "name": table.name, "tablets": table.tablets.len() })
}

/// Roles by name.
pub fn roles(roles: Roles) -> Vec<&'static str> {
    [(roles.master, "master"), (roles.backup, "backup")]
        .into_iter()
        .filter_map(|(has, name)| has.then_some(name))
        .collect()
}

/// A server's state by name.
pub fn server_state(state: ServerState) -> &'static str {
    match state {
        ServerState::Joining => "joining",
        ServerState::Up => "up",
        ServerState::Crashed => "crashed",
    }
}

/// A tablet's state by name.
pub fn tablet_state(state: TabletState) -> &'static str {
    match state {
        TabletState::Assigning => "assigning",
        TabletState::Normal => "normal",
        TabletState::Down => "down",
        TabletState::Dropping => "dropping",
        TabletState::Recovering => "recovering",
    }
}

fn server(report: &ServerReport, damaged: &[DamagedReplica], processes: &[Process]) -> Value {
    let heartbeat = report.heartbeat.as_ref();
    let own = damaged.iter();
    let own = own.filter(|replica| replica.backup == report.entry.server);
    json!({
        "id": report.entry.server.0,
        "roles": roles(report.entry.roles),
        "state": server_state(report.entry.state),
        "address": report.entry.addresses.first(),
        "addresses": report.entry.addresses,
        "replaces": report.entry.replaces.map(|server| server.0),
        "recovered": report.entry.recovered,
        "busy": busy_percent(processes, report.entry.server).map(ratio),
        "resident": heartbeat.map(|heartbeat| heartbeat.resident),
        "memory": heartbeat.and_then(|heartbeat| heartbeat.master.as_ref()).map(memory),
        "frames": heartbeat.and_then(|heartbeat| heartbeat.backup.as_ref()).map(frames),
        "suspected": {
            "reports": report.suspected.reports,
            "suspicions": report.suspected.suspicions,
            "probes": report.suspected.probes,
        },
        "damaged_replicas": own.count(),
    })
}

fn memory(stats: &MasterStats) -> Value {
    json!({
        "limit": stats.memory,
        "used": stats.used,
        "live": stats.live,
        "free": stats.free(),
        "reclaimable": stats.reclaimable(),
        "tombstones": stats.tombstones,
        "results": stats.results,
        "reserved": stats.reserved,
        "unused": stats.unused,
        "room": stats.room,
        "index": stats.index,
        "objects": stats.objects,
        "payload": stats.payload,
        "overhead_per_object": overhead_per_object(stats),
        "segments": stats.segments,
        "under_replicated": stats.under_replicated,
        "rotten": stats.rotten,
        "cleaning": cleaning(&stats.cleaning),
    })
}

/// Bytes since the master began, and how often and for how long mutations waited.
fn cleaning(stats: &CleaningStats) -> Value {
    json!({
        "written": stats.written,
        "relocated": stats.relocated,
        "emptied": stats.emptied,
        "write_cost": write_cost(stats),
        "waits": stats.waits,
        "waited_ms": stats.waited_us / 1_000,
    })
}

fn frames(stats: &BackupStats) -> Value {
    json!({
        "total": stats.frames,
        "used": stats.used,
        "inherited": stats.inherited,
        "damaged": stats.damaged,
        "kept": stats.kept,
        "disk_full": stats.lacks_room,
    })
}

fn shortage(shortage: &Shortage) -> Value {
    json!({
        "kind": shortage_kind(shortage.kind),
        "server": shortage.server.0,
        "now": shortage.is_now,
        "text": shortage.text,
    })
}

pub(crate) fn shortage_kind(kind: ShortageKind) -> &'static str {
    match kind {
        ShortageKind::Memory => "memory",
        ShortageKind::Frames => "frames",
        ShortageKind::Backups => "backups",
    }
}

/// Hashes are hexadecimal text, because a JSON number cannot hold 64 bits exactly.
fn tablet(
    name: &str,
    tablet: &Tablet,
    recoveries: &[RecoveryReport],
    availability: &Availability,
) -> Value {
    json!({
        "table": tablet.table.0,
        "name": name,
        "first": format!("{:016x}", tablet.first.0),
        "last": format!("{:016x}", tablet.last.0),
        "owner": tablet.owner.0,
        "state": tablet_state(availability.state(tablet)),
        "writable": availability.is_writable(tablet),
        "reason": availability.reason(tablet, recoveries),
    })
}
