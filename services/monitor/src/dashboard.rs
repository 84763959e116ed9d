//! The dashboard's data, as `services/web/dashboard/types.d.ts` describes it. It contains no keys
//! and no values.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{CoordinatorReport, LossRecord, MappedTable, ServerReport};
use ramkeep_wire::moves::MoveReport;
use ramkeep_wire::report::{LATENCY_BOUNDS_US, TrafficReport};
use serde_json::{Value, json};

use crate::adoptions::Adoption;
use crate::availability::MasterService;
use crate::failures::without_successor;
use crate::health::{Concern, Health, follows, is_nearly_full};
use crate::standbys::Failover;
use crate::traffic::OperationCounts;
use crate::verdict::{risk, server_state, verdict};
use crate::ways_out::{WayOut, bring_back, give_up, make_room, waits_for_memory};
use crate::work_left::WorkLeft;
use crate::{ClusterView, Process, headroom, losses};

/// Maximum number of dead servers without a successor that the page lists.
const DEAD_SHOWN: usize = 16;

/// The page's figures, except for the [list of tables](crate::table_sizes). `processes` are the live
/// servers, by id.
pub fn json(view: &ClusterView, processes: &[Process], tables: &[MappedTable]) -> Value {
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
    let (steps, last_resort) = ways_out(view, processes, tables);
    json!({
        "cluster": status.cluster.to_string(),
        "leader": status.leader.0,
        "level": verdict.level.name(),
        "verdict": verdict.title,
        "reasons": reasons,
        "advice": advice(view, &verdict.health, &steps),
        "last_resort": Vec::from_iter(last_resort.iter().map(WayOut::json)),
        "losses": Vec::from_iter(view.losses.iter().rev().map(|record| loss(view, record))),
        "coordinators": Vec::from_iter(status.coordinators.iter().map(|report| coordinator(view, report))),
        "servers": Vec::from_iter(servers),
        "headroom": headroom::dashboard_json(view),
        "bounds_us": LATENCY_BOUNDS_US,
        "recoveries": Vec::from_iter(recoveries),
        "recovered": Vec::from_iter(recovered),
        "adoptions": Vec::from_iter(Adoption::of_view(view, processes).iter().map(adoption)),
        "moves": Vec::from_iter(view.moves.moves.iter().map(move_json)),
        "work_left": work_left(view, processes),
        "obstacle": view.moves.obstacle,
    })
}

/// The steps for the stuck recoveries, and those that the page holds back as a last resort. To give up data
/// is an ordinary step only if no directory is absent.
fn ways_out(
    view: &ClusterView,
    processes: &[Process],
    tables: &[MappedTable],
) -> (Vec<WayOut>, Vec<WayOut>) {
    let mut steps = make_room(&view.status, processes, tables);
    let mut last_resort = give_up(&view.status, &view.power_losses);
    match bring_back(&view.status, &view.directories) {
        Some(step) => steps.push(step),
        None => steps.append(&mut last_resort),
    }
    (steps, last_resort)
}

fn advice(view: &ClusterView, health: &Health, recovery_steps: &[WayOut]) -> Vec<Value> {
    // For a recovery that lacks data, the steps say more than the phase.
    let stuck = view.status.recoveries.iter().filter(|it| it.stuck && it.missing.is_none());
    let phases = BTreeSet::from_iter(stuck.map(|recovery| recovery.phase.as_str()));
    let phases = (!phases.is_empty()).then(|| Vec::from_iter(phases).join("\n"));
    let all = health.advice(&view.status).into_iter().map(|advice| {
        let is_recovery = advice.concern == Concern::StuckRecovery;
        let remedy = match advice.concern {
            // This finding's own remedy is to read the phases and the steps in `status`.
            Concern::StuckRecovery => phases.clone(),
            Concern::DeadServer if advice.texts.len() > 1 => {
                advice.remedy.map(|remedy| format!("for each of them: {remedy}"))
            }
            _ => advice.remedy.map(str::to_owned),
        };
        let steps = if is_recovery { recovery_steps } else { &[] };
        // An operator who has no server to start must see the other ways to make room.
        let is_prominent = is_recovery && waits_for_memory(&view.status);
        json!({
            "findings": advice.texts,
            "remedy": remedy,
            "steps": Vec::from_iter(steps.iter().map(WayOut::json)),
            "is_effect": advice.is_effect && !is_prominent,
        })
    });
    all.collect()
}

fn loss(view: &ClusterView, record: &LossRecord) -> Value {
    json!({ "master": record.master.0, "text": losses::sentences(view, record) })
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
