//! The dashboard's data, as `services/web/dashboard/types.d.ts` describes it. It contains no keys
//! and no values.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ramkeep_wire::coordinator::{CoordinatorReport, ServerReport};
use ramkeep_wire::moves::MoveReport;
use ramkeep_wire::report::{LATENCY_BOUNDS_US, TrafficReport};
use ramkeep_wire::{ServerId, TableId};
use serde_json::{Value, json};

use crate::adoptions::Adoption;
use crate::failures::without_successor;
use crate::health::{Health, follows};
use crate::standbys::Failover;
use crate::traffic::OperationCounts;
use crate::verdict::{server_state, verdict};
use crate::work_left::WorkLeft;
use crate::{ClusterView, Process};

/// Maximum number of tables that the page lists.
const TABLES_SHOWN: usize = 10;
/// Maximum number of dead servers without a successor that the page lists.
const DEAD_SHOWN: usize = 16;

/// The largest tables, with the bytes that `processes` have reported of them.
pub fn largest_tables(processes: &[Process]) -> Vec<(TableId, u64)> {
    let mut sums = BTreeMap::<_, u64>::new();
    for (table, bytes) in
        processes.iter().filter_map(Process::traffic).flat_map(|report| &report.tables)
    {
        *sums.entry(*table).or_default() += bytes;
    }
    let mut largest = Vec::from_iter(sums);
    largest.sort_by_key(|(_, bytes)| Reverse(*bytes));
    largest.truncate(TABLES_SHOWN);
    largest
}

/// The page's figures. `processes` are the live servers, by id.
pub fn json(view: &ClusterView, processes: &[Process], names: &BTreeMap<TableId, String>) -> Value {
    let status = &view.status;
    let verdict = verdict(view, processes);
    let failovers = Failover::of_view(view, processes);
    let servers = listed_servers(view).into_values().map(|report| {
        let at = processes.binary_search_by_key(&report.entry.server.0, |process| process.id);
        let mut json = server(view, &verdict.health, report, at.ok().map(|at| &processes[at]));
        let own = failovers.iter().find(|failover| failover.master == report.entry.server);
        json["failover"] = own.map(failover).into();
        json
    });
    let tables = largest_tables(processes).into_iter();
    let tables =
        tables.filter_map(|(id, bytes)| Some(json!({ "name": names.get(&id)?, "bytes": bytes })));
    let recoveries = status.recoveries.iter().map(
        |report| json!({ "master": report.master.0, "phase": report.phase, "stuck": report.stuck }),
    );
    let recovered = status
        .recovered
        .iter()
        .map(|report| json!({ "master": report.master.0, "took_us": report.moments.committed_us }));
    json!({
        "cluster": status.cluster.to_string(),
        "leader": status.leader.0,
        "level": verdict.level.name(),
        "verdict": verdict.title,
        "reasons": verdict.reasons,
        "coordinators": Vec::from_iter(status.coordinators.iter().map(|report| coordinator(view, report))),
        "servers": Vec::from_iter(servers),
        "bounds_us": LATENCY_BOUNDS_US,
        "table_count": status.tables,
        "tables": Vec::from_iter(tables),
        "recoveries": Vec::from_iter(recoveries),
        "recovered": Vec::from_iter(recovered),
        "adoptions": Vec::from_iter(Adoption::of_view(view, processes).iter().map(adoption)),
        "moves": Vec::from_iter(view.moves.moves.iter().map(move_json)),
        "work_left": work_left(view, processes),
        "obstacle": view.moves.obstacle,
    })
}

/// A line for the repair, and one for each drain.
fn work_left(view: &ClusterView, processes: &[Process]) -> Vec<Value> {
    let repair = WorkLeft::of_repair(view, processes);
    let repair = repair.map(|left| json!({ "what": "repairing", "text": left.to_string() }));
    let drains = view.moves.draining.iter().filter_map(|server| {
        let left = WorkLeft::of_drain(*server, &view.status, &view.moves)?;
        Some(json!({ "what": "draining", "text": format!("Server {server}: {left}") }))
    });
    repair.into_iter().chain(drains).collect()
}

/// The servers on the page. A dead one stays until another takes its address or its directory.
fn listed_servers(view: &ClusterView) -> BTreeMap<ServerId, &ServerReport> {
    let dead = without_successor(&view.status).take(DEAD_SHOWN);
    view.shown_servers().chain(dead).map(|server| (server.entry.server, server)).collect()
}

fn domain(view: &ClusterView, id: ServerId) -> Option<String> {
    let mut domains = view.domains.servers.iter();
    let current = domains.find(|(_, all)| all.contains(&id)).map(|(name, _)| name.to_string());
    let crashed = view.failures.crashed.iter().find(|(server, _)| *server == id);
    current.or_else(|| crashed.map(|(_, name)| name.to_string()))
}

fn coordinator(view: &ClusterView, report: &CoordinatorReport) -> Value {
    let state = match follows(&view.status, report) {
        _ if view.has_hung_journal(report.peer) => "journal hangs",
        _ if report.peer == view.status.leader => "leads",
        _ if !report.member => "asks to join",
        true => "follows",
        false => "does not follow",
    };
    json!({ "id": report.peer.0, "state": state })
}

fn failover(master: &Failover) -> Value {
    let standby = master.standby.appointed().filter(|_| master.is_ready());
    json!({
        "standby": standby.map(|(server, _)| server.0),
        "text": master.standby.text(),
        "outage_us": master.outage.map(|outage| outage.as_micros() as u64),
    })
}

fn adoption(entry: &Adoption) -> Value {
    json!({ "master": entry.master.0, "text": entry.text(), "waits": entry.wait() })
}

fn move_json(report: &MoveReport) -> Value {
    let id = report.what.id.0;
    let from = report.what.from.0;
    let to = report.what.to.0;
    json!({ "id": id, "from": from, "to": to, "bytes": report.bytes, "closed": report.is_closed, "why": report.why })
}

fn server(
    view: &ClusterView,
    health: &Health,
    report: &ServerReport,
    process: Option<&Process>,
) -> Value {
    let id = report.entry.server;
    let heartbeat = report.heartbeat.as_ref();
    let replicas = heartbeat.and_then(|heartbeat| heartbeat.backup).map(|backup| backup.used);
    let (state, level) = server_state(view, health, report, process);
    let memory = heartbeat.and_then(|heartbeat| heartbeat.master).map(|stats| {
        // `room` counts the memory of sorted indexes as free, but clients cannot use that.
        let sorted = process.and_then(Process::traffic).map_or(0, |traffic| traffic.indexes.bytes);
        let capacity = stats.live + stats.room.saturating_sub(sorted);
        json!({ "live": stats.live, "capacity": capacity, "objects": stats.objects })
    });
    json!({
        "id": id.0,
        "address": report.entry.addresses.first(),
        "domain": domain(view, id),
        "state": state,
        "level": level.name(),
        "memory": memory,
        "replicas": replicas,
        "traffic": process.and_then(Process::traffic).map(traffic),
    })
}

fn traffic(report: &TrafficReport) -> Value {
    let OperationCounts { reads, writes, refused } = OperationCounts::of(report);
    json!({
        "reads": reads,
        "writes": writes,
        "refused": refused,
        "read_latency": report.reads.buckets,
        "write_latency": report.writes.buckets,
    })
}
