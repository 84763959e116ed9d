//! The effect of standbys and adoptions on the findings and the promise.

use ramkeep_wire::copies::CopyCount;
use ramkeep_wire::moves::{Move, MoveReport, MoveStage};
use ramkeep_wire::report::{ProcessReport, TrafficReport};
use ramkeep_wire::standby::{Absorbing, FailoverReport, FollowProgress, Readiness, StandbyState};
use ramkeep_wire::{MoveId, SegmentId};

use super::*;
use crate::standbys::Failover;
use crate::work_left::WorkLeft;

const GIB: u64 = 1 << 30;

fn reporting(id: u64, failover: FailoverReport) -> Process {
    let traffic = Some(TrafficReport { failover, ..TrafficReport::default() });
    let report = Some(ProcessReport { traffic, ..ProcessReport::default() });
    let version = Some(ProtocolVersion::OLDEST);
    Process { refuses: false, role: "server", id, address: String::new(), version, report }
}

/// Server 1 is large, and has appointed server 2.
pub(super) fn appointed(readiness: Option<Readiness>) -> (ClusterView, Vec<Process>) {
    let mut status = whole();
    status.settings.replicas = 1;
    for at in 0..3 {
        let live = if at == 0 { GIB } else { 0 };
        let stats = MasterStats { live, used: live, room: 2 * GIB, ..MasterStats::default() };
        heartbeat(&mut status, at).master = Some(stats);
    }
    let progress = FollowProgress { readiness, ..FollowProgress::default() };
    let standby = StandbyState::Appointed(ServerId(2), progress);
    let own = reporting(1, FailoverReport { standby, adopted: None });
    (view_of(status), vec![own, reporting(2, FailoverReport::default())])
}

fn crash(status: &mut ClusterStatus, id: u64, recovered: bool) {
    let mut server = status.servers[0].clone();
    server.entry = ServerEntry { server: ServerId(id), recovered, ..server.entry };
    server.entry.state = ServerState::Crashed;
    server.heartbeat = None;
    status.servers.push(server);
    let mut ended = RecoveryReport { master: ServerId(id), ..recovery(false) };
    ended.moments.planned_us = Some(1);
    status.recovered.push(ended);
}

#[test]
fn a_large_master_without_a_ready_standby_is_only_a_note() {
    let (view, processes) = appointed(Some(Readiness::HasRoom));
    assert_eq!(evaluate(&Evidence::of_view(&view, &processes)).findings, []);
    let takeover = Failover::of_view(&view, &processes)[0].outage.unwrap();

    let (view, processes) = appointed(None);
    let health = evaluate(&Evidence::of_view(&view, &processes));
    let found =
        Vec::from_iter(health.findings.iter().map(|finding| (finding.concern, finding.severity)));
    assert_eq!(found, [(Concern::NoStandby, Severity::Note)]);
    assert_eq!(health.missing(), None);
    assert_eq!(verdict(&view, &processes).level, Level::Good);
    assert!(Failover::of_view(&view, &processes)[0].outage.unwrap() > 4 * takeover);
}

#[test]
fn no_time_is_promised_if_too_few_servers_would_remain() {
    let needs_server = |change: fn(&mut ClusterStatus)| {
        let (mut view, processes) = appointed(Some(Readiness::HasRoom));
        change(&mut view.status);
        view.redundancy.min_replicas = view.status.settings.replicas;
        let failover = Failover::of_view(&view, &processes).remove(0);
        assert_eq!(failover.outage.is_none(), failover.needs_server);
        failover.needs_server
    };
    assert!(!needs_server(|_| {}));
    assert!(!needs_server(|it| it.servers[1].entry.roles.backup = false));
    assert!(needs_server(|it| it.settings.replicas = 2));
    assert!(needs_server(|it| heartbeat(it, 0).master.as_mut().unwrap().live = 5 * GIB));
    assert!(needs_server(|it| it.servers[2].entry.state = ServerState::Crashed));
    assert!(needs_server(|it| (1..3).for_each(|at| it.servers[at].entry.roles.master = false)));
}

#[test]
fn a_standby_that_the_leader_would_pass_over_is_not_ready() {
    let obstacle = |change: fn(&mut ClusterStatus, &mut Process)| {
        let (mut view, mut processes) = appointed(Some(Readiness::NeedsMoves));
        change(&mut view.status, &mut processes[1]);
        let failover = Failover::of_view(&view, &processes).remove(0);
        failover.standby.obstacle().unwrap_or("none").to_owned()
    };
    assert_eq!(obstacle(|_, _| {}), "none");
    for (why, fragment) in [
        (obstacle(|_, it| it.report = None), "does not answer"),
        (obstacle(|it, _| it.servers[1].entry.state = ServerState::Crashed), "has crashed"),
        (obstacle(|it, _| (1..3).for_each(|at| heartbeat(it, at).master = None)), "the other"),
    ] {
        assert!(why.contains(fragment), "{why}");
    }
}

#[test]
fn standbys_that_are_off_say_so() {
    let (view, processes) = appointed(None);
    let standby = Failover::of_view(&view, &processes).remove(1).standby;
    assert!(standby.name() == "off" && standby.text().contains("are off"), "{standby:?}");
}

#[test]
fn the_leaders_status_alone_shows_that_an_adoption_lacks_a_copy() {
    let mut status = whole();
    crash(&mut status, 4, false);
    let health = evaluate(&Evidence::of_status(&status, Expectations::default()));
    assert!(health.missing().unwrap().contains("server 4 is not copied"), "{health:?}");
    assert!(health.readiness().is_err());
    assert_eq!(verdict(&view_of(status), &[]).level, Level::Risk);
}

#[test]
fn an_empty_master_that_is_not_fenced_yet_is_no_adoption() {
    let mut status = whole();
    crash(&mut status, 4, false);
    status.recovered.clear();
    let evidence = Evidence::of_status(&status, Expectations::default());
    assert_eq!(evaluate(&evidence).missing().unwrap(), "server 4 is not recovered yet");
    assert_eq!(evaluate(&evidence).readiness(), Ok(()));

    // A new leader's status looks the same during an adoption, so the standby's report decides.
    let adopted = Some((ServerId(4), Absorbing::default()));
    let processes = &[reporting(2, FailoverReport { adopted, ..FailoverReport::default() })];
    assert!(evaluate(&Evidence { processes, ..evidence }).has(Concern::Adoption));
}

#[test]
fn an_adoption_that_cannot_go_on_has_a_remedy() {
    let stuck = |progress: Absorbing, obstacle: Option<&str>| {
        let mut view = view_of(whole());
        crash(&mut view.status, 4, false);
        view.moves.obstacle = obstacle.map(str::to_owned);
        let adopted = Some((ServerId(4), progress));
        let processes = [reporting(2, FailoverReport { adopted, ..FailoverReport::default() })];
        let health = evaluate(&Evidence::of_view(&view, &processes));
        health.about(Concern::StuckAdoption).next().map(ToString::to_string)
    };
    let copying = Absorbing { left: GIB, ..Absorbing::default() };
    let overfull = Absorbing { excess: GIB, ..copying };
    assert_eq!(stuck(copying, Some("it is copying")), None);
    assert_eq!(stuck(overfull, None), None);
    let full = stuck(overfull, Some("no room: add a server")).unwrap();
    assert!(full.contains("(no room)") && full.contains("scans and exports"), "{full}");
    assert_eq!(full.matches("add a server").count(), 1, "{full}");
    let damaged = stuck(Absorbing { damaged: Some(SegmentId(7)), ..copying }, None).unwrap();
    assert!(damaged.contains("segment 7") && damaged.contains("restart server 2"), "{damaged}");
}

#[test]
fn nothing_is_promised_during_an_adoption() {
    let survived = |crashes: &[(u64, bool)]| {
        let mut status = whole();
        crashes.iter().for_each(|(id, recovered)| crash(&mut status, *id, *recovered));
        let each = [1, 2, 3].map(|id| (ServerId(id), Domain::Named(id.to_string())));
        let count = CopyCount { list: LIST, backups: 2, domains: 2, drain: None };
        let copies = [1, 2, 3].map(|id| (ServerId(id), count));
        let losses = Domains::of(&status, &each, &[], &copies).promise.survived;
        [losses.servers, losses.domains]
    };
    assert_eq!(survived(&[(4, true)]), [2, 2]);
    assert_eq!(survived(&[(4, false)]), [0, 0]);
    assert_eq!(survived(&[(4, false), (5, true)]), [0, 0]);
}

#[test]
fn the_work_that_is_left_falls_with_a_move_and_has_no_time_while_it_is_blocked() {
    let (mut view, _) = appointed(None);
    assert_eq!(WorkLeft::of_repair(&view, &[]), None);
    crash(&mut view.status, 4, false);
    heartbeat(&mut view.status, 1).master.as_mut().unwrap().under_replicated = 512;
    let adopted = Some((ServerId(4), Absorbing { left: GIB, excess: 0, damaged: None }));
    let processes = [reporting(1, FailoverReport { adopted, ..FailoverReport::default() })];
    let first = WorkLeft::of_repair(&view, &processes).unwrap();
    assert!(first.to_string().starts_with("2GiB left to copy, about "), "{first}");

    let from = ServerId(1);
    let to = ServerId(3);
    let what = Move { id: MoveId(1), ranges: Vec::new(), from, to, stage: MoveStage::Copying };
    let mut moves = MovesReport {
        moves: vec![MoveReport { what, is_closed: false, bytes: GIB / 4, why: None }],
        draining: vec![from],
        balancing: Balancing::On,
        is_even: false,
        rates: Vec::new(),
        obstacle: None,
    };
    view.moves = moves.clone();
    let later = WorkLeft::of_repair(&view, &processes).unwrap();
    assert!(later.bytes == first.bytes - GIB / 4 && later.time < first.time, "{later}");
    let page = crate::dashboard::json(&view, &processes, &[]);
    assert_eq!(page["work_left"][0]["text"], later.to_string());
    assert_eq!(page["work_left"][1]["what"], "draining");

    view.redundancy.of_new_writes = 0;
    let degraded = WorkLeft::of_repair(&view, &processes).unwrap();
    assert_eq!((degraded.bytes, degraded.time), (later.bytes, None));
    assert!(degraded.to_string().ends_with("waiting for another server to take the copies"));
    moves.obstacle = Some("no room".to_owned());
    assert_eq!(
        WorkLeft::of_drain(from, &view.status, &moves).unwrap().to_string(),
        "768MiB left to copy"
    );
}
