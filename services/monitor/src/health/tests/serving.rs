//! Clusters that lack servers: what they serve, and what the operator is told to do.

use ramkeep_wire::checkup::DiskVitals;
use ramkeep_wire::coordinator::{Headroom, HeadroomLimit, MappedTable, Tablet};
use ramkeep_wire::disk::DiskState;
use ramkeep_wire::report::{MAX_REPORTED_TABLES, ProcessReport, TrafficReport};
use ramkeep_wire::{KeyHash, LogPosition, TableId};
use serde_json::json;

use super::*;
use crate::availability::UnservedCause::{NoAnswer, NoBackup, SilentBackup};
use crate::availability::{Availability, MasterService};
use crate::table_sizes::TableSizes;
use crate::{dashboard, headroom};

const READ_ONLY: MasterService = MasterService::ReadOnly { working: 1, required: 2 };

/// A cluster on one machine, whose only tablet is on server 1. Each letter is a server: `a` has both
/// roles, `m` only a master, `b` only a backup, and `x` has crashed and is recovered.
pub(super) fn cluster(servers: &str, min_replicas: u8) -> ClusterView {
    let mut status = whole();
    let model = status.servers[0].clone();
    let server = |(letter, id): (char, u64)| {
        let mut server = model.clone();
        server.entry.server = ServerId(id);
        server.entry.addresses = vec![format!("s{id}")];
        server.entry.roles = Roles { master: letter != 'b', backup: letter != 'm' };
        if letter == 'x' {
            server.entry.state = ServerState::Crashed;
            server.entry.recovered = true;
            server.heartbeat = None;
        }
        server
    };
    status.servers = servers.chars().zip(1..).map(server).collect();
    let up = crate::figures::up_servers(&status);
    let each = Vec::from_iter(up.map(|it| (it.entry.server, Domain::Named("here".to_owned()))));
    let domains = Domains::of(&status, &each, &[], &[]);
    let absent = servers.find('x').map(|at| ServerId(at as u64 + 1));
    let checkups = CheckupReport { absent, ..CheckupReport::default() };
    let mut view = ClusterView { domains, checkups, ..view_of(status) };
    let others = servers[1..].matches(['a', 'b']).count() as u8;
    view.redundancy.min_replicas = min_replicas;
    view.redundancy.of_new_writes = others.clamp(min_replicas, 2);
    view
}

fn silent(id: u64) -> [Process; 1] {
    let address = String::new();
    [Process { role: "server", id, address, version: None, report: None, refuses: false }]
}

fn service(view: &ClusterView, processes: &[Process]) -> MasterService {
    Availability::of_view(view, processes).of_master(ServerId(1)).unwrap()
}

/// The findings of one check, as the doctor prints them.
fn told(view: &ClusterView, check: HealthCheck) -> String {
    let findings = evaluate(&Evidence::of_view(view, &[])).findings;
    let own = findings.iter().filter(|finding| finding.concern.check() == check);
    Vec::from_iter(own.map(Finding::to_string)).join("\n")
}

#[test]
fn reads_need_one_backup_and_writes_the_minimum() {
    for (servers, min_replicas, wanted) in [
        ("aaa", 2, MasterService::Full),
        ("aax", 1, MasterService::Full),
        ("mbx", 1, MasterService::Full),
        ("aax", 2, READ_ONLY),
        ("axx", 1, MasterService::Unserved(NoBackup)),
        ("amm", 1, MasterService::Unserved(NoBackup)),
    ] {
        assert_eq!(service(&cluster(servers, min_replicas), &[]), wanted, "{servers}");
    }
    let mut alone = cluster("a", 0);
    alone.status.settings.replicas = 0;
    assert_eq!(service(&alone, &[]), MasterService::Full);
}

#[test]
fn a_silent_backup_ends_the_lease_unless_another_can_replace_it() {
    let waits = MasterService::Unserved(SilentBackup(ServerId(2)));
    assert_eq!(service(&cluster("aaa", 1), &silent(1)), MasterService::Unserved(NoAnswer));
    for (servers, wanted) in [("aaa", waits), ("aaaa", MasterService::Full)] {
        let mut view = cluster(servers, 1);
        assert_eq!(service(&view, &silent(2)), wanted);
        let link = FailingLink { from: Some(ServerId(1)), to: ServerId(2), for_us: 1 };
        view.failures.links.push(link);
        assert_eq!(service(&view, &[]), wanted);
    }
}

#[test]
fn a_backup_on_probation_or_that_needs_its_failed_disk_grants_no_lease() {
    let mut view = cluster("aax", 1);
    view.failures.probation.push(ServerId(2));
    assert_eq!(service(&view, &[]), MasterService::Unserved(NoBackup));
    for (servers, wanted) in [("aax", MasterService::Unserved(NoBackup)), ("aaa", READ_ONLY)] {
        let mut view = cluster(servers, 1);
        let failed = DiskVitals { state: DiskState::Failed, ..DiskVitals::default() };
        view.checkups.disks.push((ServerId(2), failed));
        assert_eq!(service(&view, &[]), MasterService::Full, "it acknowledges from its memory");
        view.checkups.disks[0].1.holds_acks = true;
        assert_eq!(service(&view, &[]), wanted);
        assert!(!told(&view, HealthCheck::Copies).contains("min-replicas"));
    }
}

#[test]
fn every_output_says_that_a_last_server_serves_nothing() {
    let view = cluster("axx", 1);
    let copies = told(&view, HealthCheck::Copies);
    assert!(copies.contains("server 1 serves no reads and no writes"), "{copies}");
    assert!(!copies.contains("writes get"), "{copies}");
    assert_eq!(told(&view, HealthCheck::Domains), "", "one server cannot be spread");
    assert_eq!(verdict(&view, &[]).level, Level::Down);
    let metrics = crate::prometheus::status(&view, &[], &[]).unwrap();
    assert!(metrics.contains("ramkeep_tablets{state=\"down\"} 1"), "{metrics}");
    assert!(metrics.contains("ramkeep_tablets{state=\"normal\"} 0"), "{metrics}");
}

#[test]
fn a_master_that_only_reads_names_the_minimum_that_would_let_it_write() {
    let view = cluster("aax", 2);
    assert!(told(&view, HealthCheck::Copies).contains("`ramkeep min-replicas 1`"));
    assert_eq!(verdict(&view, &[]).level, Level::Down);
}

#[test]
fn a_dead_server_is_named_and_a_drain_is_advised_only_if_that_makes_the_cluster_whole() {
    let degraded = told(&cluster("aax", 1), HealthCheck::Processes);
    assert_eq!(
        degraded,
        "server 3 (s3) is down: start it, or another server in its place; if it still runs, repair its network"
    );

    let mut view = cluster("aaax", 2);
    let missing = |view: &ClusterView| evaluate(&Evidence::of_view(view, &[])).missing();
    assert_eq!(missing(&view), None);
    view.status.shortages.push(Shortage { kind: ShortageKind::Backups, ..shortage(false) });
    assert!(missing(&view).unwrap().starts_with("without server 4"));
    assert!(told(&view, HealthCheck::Processes).contains("`ramkeep drain 4`"));
    view.checkups.absent = None;
    assert_eq!(missing(&view), None);
}

#[test]
fn the_doctor_gives_a_remedy_only_for_the_dead_server() {
    let brief = |view: &ClusterView| {
        let health = evaluate(&Evidence::of_view(view, &[]));
        [HealthCheck::Processes, HealthCheck::Copies, HealthCheck::Room].map(|it| health.brief(it))
    };
    let mut view = cluster("aax", 1);
    view.status.tablets.clear();
    view.status.shortages.push(Shortage { kind: ShortageKind::Backups, ..shortage(false) });
    (0..2).for_each(|at| heartbeat(&mut view.status, at).master = lacking(1));
    let [processes, copies, room] = brief(&view);
    assert_eq!(
        processes,
        [
            "server 3 (s3) is down: start it, or another server in its place; if it still runs, repair its network"
        ]
    );
    let degraded = "effect: writes get at most 2 copies instead of 3";
    assert_eq!(copies[..2], [degraded, "effect: 2 segments lack a copy"]);
    assert_eq!(room[0], "effect: the cluster cannot lose another server");
    assert!(!room.concat().contains("few frames"), "{room:?}");

    view.checkups.absent = None;
    let [_, copies, room] = brief(&view);
    assert!(copies[0].ends_with("or add a server"), "without a cause, remedies stay: {copies:?}");
    assert_eq!(room[0], "few frames");
}

#[test]
fn a_headroom_that_is_zero_or_unknown_has_a_reason() {
    let mut view = cluster("aaa", 1);
    view.status.recoveries.push(recovery(false));
    assert_eq!(headroom::text(&view), "unknown during a recovery");
    let limit = HeadroomLimit::Memory;
    view.headroom =
        Some(Headroom { bytes: 0, objects: Some(0), memory: 0, limit, bytes_until_full: 1 });
    assert_eq!(
        headroom::text(&view),
        "none, because the cluster has no spare memory to ride out a loss; writes go on until it is full"
    );
    let note = |view: &ClusterView| headroom::dashboard_json(view)["note"].to_string();
    assert!(note(&view).contains("No crash can be ridden out, because the cluster has no spare"));
    view.headroom.as_mut().unwrap().bytes = 1;
    assert!(note(&view).contains("Beyond that"));
    view.status.shortages.push(Shortage { kind: ShortageKind::Backups, ..shortage(false) });
    assert!(note(&view).contains("No crash can be ridden out, because the cluster has too few"));
    let degraded = headroom::text(&view);
    assert!(degraded.contains("writes go on") && degraded.ends_with("more servers"), "{degraded}");
}

#[test]
fn backups_alone_are_no_whole_cluster() {
    let view = cluster("bbb", 1);
    let missing = evaluate(&Evidence::of_view(&view, &[])).missing();
    assert_eq!(missing.unwrap(), "no master is up: start a server without --no-master");
    assert_eq!(told(&view, HealthCheck::Domains), "");
}

#[test]
fn the_dashboard_first_advises_to_start_the_servers_whose_data_is_missing() {
    let mut view = cluster("axxx", 1);
    for master in [ServerId(3), ServerId(4)] {
        view.status.recoveries.push(RecoveryReport { master, ..recovery(true) });
    }
    view.directories.push((ServerId(4), "/srv/four".to_owned()));
    let advice = &dashboard::json(&view, &[], &[])["advice"];
    let remedy = advice[0]["remedy"].as_str().unwrap();
    assert!(remedy.starts_with("for each of them: start it with its directory"), "{remedy}");
    let findings = ["server 3 (s3) is down", "server 4 (s4, directory /srv/four) is down"];
    assert_eq!(advice[0]["findings"], json!(findings));
    assert_eq!([&advice[0]["is_effect"], &advice[1]["is_effect"]], [false, true]);
    let degraded = &dashboard::json(&cluster("aax", 1), &[], &[])["advice"];
    assert_eq!(degraded[0]["findings"], json!(["server 3 (s3) is down"]));
}

#[test]
fn a_table_that_is_not_served_keeps_its_size_and_comes_first() {
    let table = |id: u32, owner: u32| {
        let table = TableId(id);
        let tablet = Tablet {
            table,
            first: KeyHash(0),
            last: KeyHash(u64::MAX),
            owner: ServerId(owner.into()),
            takeover: LogPosition::ZERO,
            state: TabletState::Normal,
        };
        MappedTable { table, name: format!("t{id}"), tablets: vec![tablet] }
    };
    let reporting = |id: u32, bytes| {
        let tables = vec![(TableId(id), bytes)];
        let traffic = Some(TrafficReport { tables, ..TrafficReport::default() });
        let report = Some(ProcessReport { traffic, ..ProcessReport::default() });
        let [process] = silent(id.into());
        Process { version: Some(ProtocolVersion::OLDEST), report, ..process }
    };
    let view = cluster("aaaa", 1);
    let tables = Vec::from_iter((1..=12).map(|id| table(id, id.min(3))));
    let list = |sizes: &mut TableSizes, processes: &[Process]| {
        sizes.update(&view, processes, &tables);
        sizes.json(10)
    };
    let mut sizes = TableSizes::default();
    let calm = list(&mut sizes, &[reporting(1, 900), reporting(2, 70)]);
    assert_eq!(calm["listed"][2], json!({ "name": "t3", "bytes": 0, "tablets": 1, "unserved": 0 }));

    let [dead] = silent(2);
    let processes = [reporting(1, 900), dead];
    let outage = list(&mut sizes, &processes);
    assert_eq!((&outage["count"], &outage["unserved"]), (&json!(12), &json!(1)));
    let first = json!({ "name": "t2", "bytes": 70, "tablets": 1, "unserved": 1 });
    assert_eq!(outage["listed"][0], first);
    let unknown = list(&mut TableSizes::default(), &processes);
    assert_eq!(unknown["listed"][0]["bytes"], json!(null));

    let mut crowded = reporting(3, 5);
    let report = crowded.report.as_mut().unwrap().traffic.as_mut().unwrap();
    report.tables.resize(MAX_REPORTED_TABLES, (TableId(99), 1));
    let left_out = &list(&mut sizes, &[crowded])["listed"][3];
    assert_eq!((&left_out["name"], &left_out["bytes"]), (&json!("t4"), &json!(null)));
}
