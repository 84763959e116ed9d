//! The dashboard's data, as `services/web/dashboard/types.d.ts` describes it. It contains no keys
//! and no values.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::coordinator::{CoordinatorReport, MappedTable, ServerReport, TabletState};
use ramkeep_wire::moves::MoveReport;
use ramkeep_wire::report::{LATENCY_BOUNDS_US, TrafficReport};
use ramkeep_wire::{ServerId, TableId};
use serde_json::{Value, json};

use crate::adoptions::{Adoption, possibly_adopted};
use crate::availability::{Availability, MasterService};
use crate::failures::without_successor;
use crate::health::{Concern, Health, follows, is_nearly_full};
use crate::standbys::Failover;
use crate::traffic::OperationCounts;
use crate::verdict::{risk, server_state, verdict};
use crate::work_left::WorkLeft;
use crate::{ClusterView, Process, headroom};

/// Maximum number of tables that the page lists.
const TABLES_SHOWN: usize = 10;
/// Maximum number of dead servers without a successor that the page lists.
const DEAD_SHOWN: usize = 16;

/// The bytes of each table when all its masters last reported them.
///
/// Only a running master reports its part of a table. Without these sizes, a table would seem to
/// shrink in an outage.
#[derive(Debug, Default)]
pub struct TableSizes(BTreeMap<TableId, u64>);

impl TableSizes {
    /// Takes the sizes that `processes` have reported, and lists the tables: those that are not
    /// served first, and then the largest.
    pub fn list(
        &mut self,
        view: &ClusterView,
        processes: &[Process],
        tables: &[MappedTable],
    ) -> Value {
        let mut reported = BTreeMap::<_, u64>::new();
        let reports = processes.iter().filter_map(Process::traffic);
        for (table, bytes) in reports.flat_map(|report| &report.tables) {
            *reported.entry(*table).or_default() += bytes;
        }
        let availability = Availability::of_view(view, processes);
        // A standby that has taken over counts the data only as it copies it.
        let is_copying = possibly_adopted(&view.status).next().is_some();
        let mut rows = Vec::from_iter(tables.iter().map(|table| {
            let states = table.tablets.iter().map(|tablet| availability.state(tablet));
            let unserved = states.filter(|state| is_down(*state)).count();
            let now = reported.get(&table.table).copied().unwrap_or(0);
            let known = self.0.get(&table.table).copied();
            let bytes = match (unserved, is_copying) {
                (0, false) => Some(now),
                (0, true) => known.max(Some(now)),
                _ => known,
            };
            (table, unserved, bytes)
        }));
        self.0 =
            rows.iter().filter_map(|(table, _, bytes)| Some((table.table, (*bytes)?))).collect();
        rows.sort_by_key(|(_, unserved, bytes)| (*unserved == 0, Reverse(*bytes)));
        let listed = rows.iter().take(TABLES_SHOWN).map(|(table, unserved, bytes)| {
            let tablets = table.tablets.len();
            json!({ "name": table.name, "bytes": bytes, "tablets": tablets, "unserved": unserved })
        });
        json!({
            "count": rows.len(),
            "unserved": rows.iter().filter(|(_, unserved, _)| *unserved > 0).count(),
            "listed": Vec::from_iter(listed),
        })
    }
}

fn is_down(state: TabletState) -> bool {
    matches!(state, TabletState::Down | TabletState::Recovering)
}

/// The page's figures, except for the [tables](TableSizes::list). `processes` are the live servers,
/// by id. `loss_notes` is what `status` says about the missing parts of logs.
pub fn json(view: &ClusterView, processes: &[Process], loss_notes: &str) -> Value {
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
    // The advice has the findings of which these reasons are the short form.
    let has_risk = verdict.health.findings.iter().any(|finding| risk(finding).is_some());
    let reasons = if has_risk { &[][..] } else { &verdict.reasons };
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
        "reasons": reasons,
        "advice": advice(view, &verdict.health, loss_notes),
        "coordinators": Vec::from_iter(status.coordinators.iter().map(|report| coordinator(view, report))),
        "servers": Vec::from_iter(servers),
        "headroom": headroom::json(view.headroom),
        "replicas": status.settings.replicas,
        "bounds_us": LATENCY_BOUNDS_US,
        "recoveries": Vec::from_iter(recoveries),
        "recovered": Vec::from_iter(recovered),
        "adoptions": Vec::from_iter(Adoption::of_view(view, processes).iter().map(adoption)),
        "moves": Vec::from_iter(view.moves.moves.iter().map(move_json)),
        "work_left": work_left(view, processes),
        "obstacle": view.moves.obstacle,
    })
}

fn advice(view: &ClusterView, health: &Health, loss_notes: &str) -> Vec<Value> {
    let stuck = view.status.recoveries.iter().filter(|recovery| recovery.stuck);
    let phases = BTreeSet::from_iter(stuck.map(|recovery| recovery.phase.as_str()));
    let phases = Vec::from_iter(phases).join("\n");
    let all = health.advice(&view.status).into_iter().map(|advice| {
        let remedy = match advice.concern {
            // This finding's own remedy is to read these lines in `status`.
            Concern::StuckRecovery if loss_notes.is_empty() => Some(phases.clone()),
            Concern::StuckRecovery => Some(loss_notes.trim_end().to_owned()),
            Concern::DeadServer if advice.texts.len() > 1 => {
                advice.remedy.map(|remedy| format!("for each of them: {remedy}"))
            }
            _ => advice.remedy.map(str::to_owned),
        };
        json!({ "findings": advice.texts, "remedy": remedy, "is_effect": advice.is_effect })
    });
    all.collect()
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
    json!({ "id": report.peer.0, "address": report.address, "state": state })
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
        let own = process.map_or(&[][..], std::slice::from_ref);
        json!({
            "live": stats.live,
            "limit": stats.memory,
            "is_nearly_full": is_nearly_full(id, stats, own),
            "objects": stats.objects,
        })
    });
    let serves = !matches!(health.availability.of_master(id), Some(MasterService::Unserved(_)));
    json!({
        "id": id.0,
        "address": report.entry.addresses.first(),
        "domain": domain(view, id),
        "state": state,
        "level": level.name(),
        "memory": memory,
        "replicas": replicas,
        "busy_percent": process.and_then(Process::busy_percent),
        "traffic": process.and_then(Process::traffic).map(|report| traffic(report, serves)),
    })
}

fn traffic(report: &TrafficReport, serves: bool) -> Value {
    let OperationCounts { reads, writes, refused, timed_refusals } = OperationCounts::of(report);
    json!({
        "serves": serves,
        "reads": reads,
        "writes": writes,
        "refused": refused,
        "latencies": [&report.reads.buckets, &report.writes.buckets],
        "timed_refusals": timed_refusals,
    })
}
