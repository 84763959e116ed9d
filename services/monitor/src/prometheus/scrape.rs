//! The metrics that one process serves at `/metrics`.
//!
//! # Invariants
//! 1. One process exports each figure: a server its own, and the leader those of the cluster. So sums
//!    over all targets are right.

use std::collections::BTreeMap;
use std::fmt;

use ramkeep_wire::coordinator::ClusterStatus;
use ramkeep_wire::moves::{Balancing, MovesReport};
use ramkeep_wire::order::ServerStatus;
use ramkeep_wire::report::{GroupReport, Latencies, StallCause, TrafficReport, WorkerReport};
use ramkeep_wire::{ServerId, TableId};

use super::registry::{Labels, Metrics, label};
use crate::health::{is_nearly_full, is_silent};
use crate::traffic::{operation_name, status_name};
use crate::{ClusterView, FrontReport, Process};

/// The HTTP content type of the metrics.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The metrics of a server. It has no `status` until it has joined. `names` are those of its tables.
/// Without the leader's `cluster`, it says nothing of its standby.
pub fn server(
    process: &Process,
    status: Option<&ServerStatus>,
    workers: &WorkerReport,
    names: &BTreeMap<TableId, String>,
    cluster: Option<&ClusterView>,
) -> Result<String, fmt::Error> {
    let mut metrics = Metrics::of_process();
    metrics.own(process);
    if let Some(status) = status {
        let id = status.server;
        metrics.masters(status.master.map(|stats| (id, stats)).as_slice());
        metrics.backups(status.backup.map(|stats| (id, stats)).as_slice());
        metrics.disks(std::slice::from_ref(process));
        metrics.workers(id, workers);
        metrics.adopted(std::slice::from_ref(process));
        if let Some(view) = cluster {
            metrics.failovers(view, std::slice::from_ref(process));
        }
        if let Some(stats) = status.master {
            let is_set = is_nearly_full(id, stats, std::slice::from_ref(process));
            let help = "1 if the master has little room left";
            metrics.count("memory_nearly_full", help).set([(label("server", &id), is_set.into())]);
        }
        if let Some(traffic) = process.traffic() {
            metrics.traffic(id, traffic);
            metrics.tables(id, traffic, names);
        }
    }
    metrics.text()
}

/// The metrics of a coordinator. Only the leader has a `cluster`.
pub fn coordinator(
    process: &Process,
    group: &GroupReport,
    cluster: Option<&ClusterView>,
) -> Result<String, fmt::Error> {
    let mut metrics = Metrics::of_process();
    metrics.own(process);
    metrics.paxos(process.id, group);
    if let Some(view) = cluster {
        metrics.cluster(view, &[]);
        metrics.coordinators_down(&view.status);
        metrics.failures(view);
        metrics.single("client_leases", "Client leases that are open", group.client_leases);
        metrics.moves(&view.moves);
    }
    metrics.text()
}

/// The metrics of a front for Redis clients.
pub fn front(
    process: &Process,
    report: &FrontReport,
    is_ready: bool,
) -> Result<String, fmt::Error> {
    let mut metrics = Metrics::of_process();
    metrics.own(process);
    let commands = BTreeMap::from_iter(&report.commands).into_iter();
    metrics
        .counter("resp_commands", "Commands by their names")
        .set(commands.map(|(name, command)| (label("command", name), command.calls)));
    metrics
        .counter("resp_errors", "Errors by their first words")
        .set(report.errors.iter().map(|(code, count)| (label("code", code), *count)));
    let buckets = report.durations.into();
    let sum_us = report.duration_us;
    let all = vec![(label("role", &process.role), Latencies { buckets, sum_us })];
    metrics.histograms("resp_command_duration", "From a command's turn to its reply", all);
    metrics.single("resp_ready", "1 if the front answers /readyz with 200", is_ready.into());
    metrics.single("resp_connections", "Open connections of Redis clients", report.connections);
    for (name, help, count) in [
        (
            "resp_connections_opened",
            "Connections that Redis clients have opened",
            report.connections_opened,
        ),
        ("resp_refused", "Connections and logins that were refused", report.refused),
        (
            "resp_collections_freed",
            "Large collections whose parts this front has removed",
            report.collected,
        ),
    ] {
        metrics.counter(name, help).set([(label("role", &process.role), count)]);
    }
    metrics.text()
}

impl Metrics {
    fn own(&mut self, process: &Process) {
        self.processes(std::slice::from_ref(process));
        let certificates = process.report.iter().flat_map(|report| &report.certificates);
        let mut certificates = Vec::from_iter(certificates.map(|(holder, at)| (&holder[..], *at)));
        certificates.sort_by_key(|(_, at)| *at);
        self.certificates(&certificates);
    }

    fn traffic(&mut self, id: ServerId, traffic: &TrafficReport) {
        let with =
            |name, value: &str| -> Labels { [label("server", &id), label(name, &value)].concat() };
        let operations = traffic.operations.iter().map(|&(op, status, count)| {
            let kind = with("kind", operation_name(op));
            ([kind, label("result", &status_name(status))].concat(), count)
        });
        self.counter("operations", "Operations by their kind and result").set(operations);
        let both = |name, each: [(&str, &_); 2]| {
            each.map(|(value, latencies)| (with(name, value), Clone::clone(latencies))).to_vec()
        };
        let kinds = both("kind", [("read", &traffic.reads), ("write", &traffic.writes)]);
        self.histograms("operation_duration", "From an operation's arrival to its reply", kinds);
        let stages =
            both("stage", [("execute", &traffic.executing), ("replicate", &traffic.replicating)]);
        self.histograms(
            "write_stage_duration",
            "The stages of writes that wait for backups",
            stages,
        );
        let own = |value| [(label("server", &id), value)];
        self.count("client_connections", "Open connections of clients")
            .set(own(traffic.connections));
        self.counter("client_connections_opened", "Connections that clients have opened")
            .set(own(traffic.connections_opened));
        self.counter("lease_waits", "Times that replies waited for the master lease")
            .set(own(traffic.lease_waits));
        let indexes = &traffic.indexes;
        self.bytes("sorted_index", "Memory of sorted indexes").set(own(indexes.bytes));
        self.count("sorted_indexes_waiting", "Sorted indexes that lack memory")
            .set(own(indexes.waiting.len() as u64));
    }

    fn workers(&mut self, id: ServerId, workers: &WorkerReport) {
        let causes = StallCause::ALL.map(|(cause, name)| {
            let labels = [label("server", &id), label("cause", &name)].concat();
            (labels, workers.held_up_us[cause as usize])
        });
        self.seconds("worker_held_up", "Time of bulk work and of long turns").set(causes);
        let own = |value| (label("server", &id), value);
        self.seconds("worker_cpu_wait", "Time that workers waited for a core")
            .set(workers.cpu_wait_us.map(own));
        self.counter("worker_page_faults", "Page faults of workers")
            .set(workers.page_faults.map(own));
    }

    fn tables(&mut self, id: ServerId, traffic: &TrafficReport, names: &BTreeMap<TableId, String>) {
        let named = traffic.tables.iter().filter_map(|(table, bytes)| {
            let name = label("table", names.get(table)?);
            Some(([label("server", &id), name].concat(), *bytes))
        });
        self.bytes("table", "Keys and values of the largest tables on this server").set(named);
    }

    fn failures(&mut self, view: &ClusterView) {
        let failures = &view.failures;
        let each = failures.links.iter().map(|link| {
            let from = link.from.map_or("leader".to_owned(), |server| server.to_string());
            ([label("from", &from), label("to", &link.to)].concat(), link.for_us)
        });
        self.seconds("link_failing", "Time for which a link has failed").set(each);
        let help = "Failing links that the leader names";
        self.single("links_failing", help, failures.links.len() as u64);
        let help = "Servers that get no data until they are fit";
        self.single("servers_on_probation", help, failures.probation.len() as u64);
        let help = "Servers that balancing avoids, because they keep failing";
        self.single("servers_backed_off", help, failures.backed_off.len() as u64);
    }

    fn coordinators_down(&mut self, status: &ClusterStatus) {
        let members = status.coordinators.iter().filter(|report| report.member);
        let each = members.map(|member| {
            (label("coordinator", &member.peer.0), u64::from(is_silent(status, member)))
        });
        self.count("coordinator_down", "1 for a member of the group that is silent").set(each);
    }

    fn paxos(&mut self, id: u64, group: &GroupReport) {
        let own = |value| [(label("coordinator", &id), value)];
        let counters = &group.counters;
        self.count("paxos_leads", "1 while this coordinator leads").set(own(group.leads.into()));
        self.count("paxos_applied_slot", "Last slot that it has applied").set(own(group.applied));
        for (name, help, value) in [
            ("paxos_commands", "Commands of its own that were decided", counters.commands),
            ("paxos_elections", "Times that it asked to lead", counters.elections),
            ("paxos_accepts_resent", "Accept messages that it sent again", counters.accepts_resent),
            ("paxos_journal_syncs", "Syncs of its journal", counters.syncs),
        ] {
            self.counter(name, help).set(own(value));
        }
    }

    fn moves(&mut self, report: &MovesReport) {
        let open = report.moves.iter().filter(|entry| !entry.is_closed);
        for (name, help, value) in [
            ("moves", "Moves of tablets under way", open.count() as u64),
            (
                "moves_held_up",
                "1 if a move is due and cannot begin",
                report.obstacle.is_some().into(),
            ),
            (
                "balancing",
                "1 while the leader balances",
                (report.balancing != Balancing::Off).into(),
            ),
            ("masters_even", "1 if all masters have their share", report.is_even.into()),
            (
                "servers_draining",
                "Servers that drain, or are drained",
                report.draining.len() as u64,
            ),
        ] {
            self.single(name, help, value);
        }
    }
}
