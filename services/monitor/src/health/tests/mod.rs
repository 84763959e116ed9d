//! Each test changes one thing in a whole cluster, and checks the findings.

use std::time::Duration;

use ramkeep_wire::checkup::CheckupReport;
use ramkeep_wire::coordinator::{
    BackedOffServer, ClusterStatus, CoordinatorReport, Domain, FailingLink, FailureReport,
    Heartbeat, MasterStats, RecoveryReport, Roles, ServerEntry, ServerReport, ServerState,
    Settings, Shortage, ShortageKind, TabletCount, TabletState,
};
use ramkeep_wire::copies::Redundancy;
use ramkeep_wire::moves::{Balancing, MovesReport};
use ramkeep_wire::order::ServerStatus;
use ramkeep_wire::{Ballot, ClusterId, ListVersion, PeerId, ProtocolVersion, ServerId};

use super::*;
use crate::domains::Domains;
use crate::verdict::{Level, verdict};
use crate::{ClusterView, Process};

mod checkups;
mod losses;
mod serving;
mod standbys;

const LIST: ListVersion = ListVersion(7);
const SLOT: u64 = 100;

/// Three coordinators and three servers.
fn whole() -> ClusterStatus {
    let coordinator = |id| CoordinatorReport {
        peer: PeerId(id),
        address: format!("c{id}"),
        member: true,
        decided: Some(SLOT),
        silent_us: Some(30_000),
    };
    let server = |server: ServerId| ServerReport {
        entry: ServerEntry {
            server,
            roles: Roles::BOTH,
            addresses: vec![format!("s{server}")],
            state: ServerState::Up,
            replaces: None,
            recovered: false,
            name: None,
        },
        heartbeat: Some(Heartbeat { list: LIST, ..Heartbeat::of(server) }),
        suspected: Default::default(),
    };
    ClusterStatus {
        cluster: ClusterId([1; 16]),
        settings: Settings {
            replicas: 2,
            lease_us: 1,
            backup_wait_us: 1,
            heartbeat_us: 1,
            suspect_us: 1,
            segment_size: 2 << 20,
        },
        leader: PeerId(1),
        decided: SLOT,
        coordinators: (1..=3).map(coordinator).collect(),
        servers: (1..=3).map(ServerId).map(server).collect(),
        tables: 1,
        tablets: vec![TabletCount { owner: ServerId(1), state: TabletState::Normal, count: 1 }],
        recoveries: Vec::new(),
        losses: Vec::new(),
        recovered: Vec::new(),
        damaged: Vec::new(),
        shortages: Vec::new(),
    }
}

fn view_of(status: ClusterStatus) -> ClusterView {
    let replicas = status.settings.replicas;
    let up = crate::figures::up_servers(&status).map(|server| server.entry.server);
    let each = Vec::from_iter(up.map(|id| (id, Domain::Named(id.to_string()))));
    let domains = Domains::of(&status, &each, &[], &[]);
    let moves = MovesReport {
        moves: Vec::new(),
        draining: Vec::new(),
        balancing: Balancing::Off,
        is_even: true,
        rates: Vec::new(),
        obstacle: None,
    };
    ClusterView {
        checkups: CheckupReport::default(),
        headroom: None,
        redundancy: Redundancy {
            min_replicas: replicas,
            of_new_writes: replicas,
            of_recent_writes: replicas,
            is_healed: true,
        },
        status: Box::new(status),
        ballot: Ballot { round: 1, peer: PeerId(1) },
        version: ProtocolVersion::OLDEST,
        power_losses: Vec::new(),
        losses: Vec::new(),
        directories: Vec::new(),
        domains,
        moves,
        failures: FailureReport::default(),
    }
}

fn after(change: impl FnOnce(&mut ClusterStatus)) -> Health {
    let mut status = whole();
    change(&mut status);
    evaluate(&Evidence::of_status(&status, Expectations::default()))
}

fn heartbeat(status: &mut ClusterStatus, at: usize) -> &mut Heartbeat {
    status.servers[at].heartbeat.as_mut().unwrap()
}

fn lacking(under_replicated: u32) -> Option<MasterStats> {
    Some(MasterStats { under_replicated, ..MasterStats::default() })
}

#[test]
fn only_an_empty_cluster_that_would_gain_a_twentieth_is_told_another_segment_size() {
    let advice = |memory, segment_size, objects| {
        let health = after(|status| {
            status.settings.segment_size = segment_size;
            heartbeat(status, 0).master = Some(MasterStats { memory, objects, ..<_>::default() });
        });
        assert_eq!(health.missing(), None);
        health.about(Concern::SegmentSize).map(Finding::to_string).collect::<String>()
    };
    assert!(advice(16 << 30, 2 << 20, 0).ends_with("`--segment-size 8MiB`"));
    assert!(advice(256 << 20, 8 << 20, 0).ends_with("`--segment-size 2MiB`"));
    assert_eq!(advice(16 << 30, 2 << 20, 1), "");
    assert_eq!(advice(2 << 30, 2 << 20, 0), "", "the gain is too small");
}

fn recovery(stuck: bool) -> RecoveryReport {
    RecoveryReport {
        master: ServerId(9),
        phase: String::new(),
        stuck,
        tablets: 1,
        since_us: 0,
        missing: None,
        moments: Default::default(),
    }
}

fn shortage(is_now: bool) -> Shortage {
    Shortage { kind: ShortageKind::Frames, server: ServerId(1), is_now, text: "few frames".into() }
}

#[test]
fn a_whole_cluster_has_no_finding() {
    assert_eq!(after(|_| {}).findings, []);
}

#[test]
fn a_failure_leaves_a_cluster_neither_whole_nor_ready() {
    for (health, fragment) in [
        (after(|it| it.coordinators[1].silent_us = None), "2 does not follow"),
        (after(|it| it.coordinators[1].decided = Some(SLOT - 65)), "2 does not follow"),
        (after(|it| it.recoveries.push(recovery(false))), "9 is under way"),
        (after(|it| it.recoveries.push(recovery(true))), "9 is stuck"),
        (after(|it| it.tablets[0].state = TabletState::Down), "tablets are down"),
        (after(|it| it.servers[0].entry.state = ServerState::Joining), "1 is joining"),
        (after(|it| it.servers[0].heartbeat = None), "1 has not reported"),
        (after(|it| heartbeat(it, 0).master = lacking(2)), "2 segments of server 1 lack"),
        (after(|it| it.shortages.push(shortage(true))), "few frames"),
    ] {
        assert!(health.missing().unwrap().contains(fragment), "{health:?}");
        assert!(health.readiness().unwrap_err().contains(fragment), "{health:?}");
    }
}

#[test]
fn a_change_under_way_delays_the_next_stop_but_fails_no_probe() {
    for (health, fragment) in [
        (after(|it| it.coordinators[1].decided = Some(SLOT - 1)), "2 has not caught up"),
        (after(|it| it.tablets[0].state = TabletState::Assigning), "being assigned"),
        (after(|it| heartbeat(it, 0).list.0 -= 1), "1 has an old server list"),
        (after(|it| it.servers[0].entry.state = ServerState::Crashed), "1 is not recovered"),
        (after(|it| it.servers.clear()), "no server is up: start the servers"),
    ] {
        assert!(health.missing().unwrap().contains(fragment), "{health:?}");
        assert_eq!(health.readiness(), Ok(()));
    }
}

#[test]
fn a_cluster_that_is_small_by_choice_can_be_whole() {
    let health = after(|it| {
        it.coordinators.truncate(1);
        it.settings.replicas = 0;
        it.shortages.push(Shortage { kind: ShortageKind::Backups, ..shortage(false) });
        it.servers[2].entry.state = ServerState::Crashed;
        it.servers[2].entry.recovered = true;
    });
    assert_eq!(health.findings.len(), 3);
    assert_eq!(health.missing(), None);
}

#[test]
fn a_stopped_coordinator_that_is_no_member_leaves_the_cluster_whole() {
    let mut status = whole();
    status.coordinators.push(CoordinatorReport {
        peer: PeerId(4),
        address: String::new(),
        member: false,
        decided: None,
        silent_us: None,
    });
    let processes = &[Process {
        refuses: false,
        role: "coordinator",
        id: 4,
        address: String::new(),
        version: None,
        report: None,
    }];
    let health =
        evaluate(&Evidence { processes, ..Evidence::of_status(&status, Expectations::default()) });
    assert!(health.has(Concern::AbsentLearner));
    assert_eq!(health.missing(), None);
}

#[test]
fn the_silence_of_a_coordinator_has_three_stages() {
    use Concern::{CatchingUp, LaggingCoordinator, SilentCoordinator};
    let found = |ms: u64| {
        let health = after(|it| it.coordinators[2].silent_us = Some(ms * 1_000));
        Vec::from_iter(health.findings.iter().map(|finding| finding.concern))
    };
    assert_eq!(found(499), []);
    assert_eq!(found(500), [CatchingUp]);
    assert_eq!(found(1_000), [LaggingCoordinator]);
    assert_eq!(found(2_001), [LaggingCoordinator, SilentCoordinator]);
}

#[test]
fn the_problem_of_a_silent_coordinator_says_to_start_it_or_to_check_its_disk() {
    let health = after(|it| it.coordinators[2].silent_us = Some(3_000_000));
    let problem = health.findings.iter().find(|it| it.severity == Severity::Problem).unwrap();
    assert!(problem.to_string().contains("is silent"), "{problem}");
    assert!(problem.to_string().contains("start it, check its disk"), "{problem}");
}

#[test]
fn good_heartbeats_do_not_outweigh_what_the_caller_knows() {
    let status = whole();
    let usual = Expectations { servers: Some(3), list: LIST, ..Expectations::default() };
    assert_eq!(evaluate(&Evidence::of_status(&status, usual)).missing(), None);
    for (expected, fragment) in [
        (Expectations { servers: Some(4), ..usual }, "3 of 4 servers are up"),
        (Expectations { servers: Some(2), ..usual }, "3 servers are up, not 2"),
        (Expectations { stopped: &[ServerId(2)], ..usual }, "2 is not declared crashed"),
        (Expectations { list: ListVersion(8), ..usual }, "1 has not reported"),
        (Expectations { waited: Some(Duration::from_millis(20)), ..usual }, "2 has not caught up"),
    ] {
        let missing = evaluate(&Evidence::of_status(&status, expected)).missing().unwrap();
        assert!(missing.contains(fragment), "{missing}");
    }
}

#[test]
fn the_followers_of_a_busy_leader_need_only_an_earlier_slot() {
    let status = ClusterStatus { decided: SLOT + 3, ..whole() };
    let expected = Expectations { slot: Some(SLOT), ..Expectations::default() };
    assert_eq!(evaluate(&Evidence::of_status(&status, expected)).missing(), None);
}

#[test]
fn each_process_that_is_asked_must_answer_but_needs_no_report() {
    let status = whole();
    let missing = |version, ids: [u64; 3]| {
        let processes = &[Process {
            refuses: false,
            role: "coordinator",
            id: 2,
            address: String::new(),
            version,
            report: None,
        }];
        let answers = ids.map(|id| ServerStatus {
            server: ServerId(id),
            list: LIST,
            master: None,
            backup: None,
            tablets: 0,
            table_bytes: None,
        });
        let leader = Evidence::of_status(&status, Expectations::default());
        evaluate(&Evidence { processes, answers: Some(&answers), ..leader }).missing()
    };
    let oldest = Some(ProtocolVersion::OLDEST);
    assert_eq!(missing(oldest, [1, 2, 3]), None);
    assert!(missing(None, [1, 2, 3]).unwrap().starts_with("coordinator 2 does not answer"));
    assert_eq!(missing(oldest, [1, 2, 4]).unwrap(), "server 3 has not reported yet");
}

#[test]
fn the_verdict_gives_each_risk_once_and_the_most_urgent_first() {
    let mut status = whole();
    status.coordinators[1].silent_us = None;
    heartbeat(&mut status, 0).master = lacking(2);
    heartbeat(&mut status, 1).master = lacking(3);
    assert_eq!(lacking_segments(&status, LIST), Some(5));
    assert_eq!(lacking_segments(&status, ListVersion(8)), None);
    let view = view_of(status);
    let verdict = verdict(&view, &[]);
    assert_eq!(verdict.level, Level::Risk);
    let promise = "Data may not survive the loss of one more server, because segments of server 1 \
                   lack a copy: if that lasts, add a server.";
    assert_eq!(
        verdict.reasons,
        ["Segments that lack a copy: 5.", promise, "Coordinator 2 does not follow."]
    );
}

#[test]
fn a_failing_link_is_named_before_its_effects_and_a_back_off_only_warns() {
    let mut view = view_of(whole());
    view.failures.backed_off.push(BackedOffServer { server: ServerId(3), failures: 2, left_us: 1 });
    let health = evaluate(&Evidence::of_view(&view, &[]));
    assert!(health.has(Concern::FlappingServer));
    assert_eq!(health.missing(), None);

    heartbeat(&mut view.status, 0).master = lacking(2);
    view.failures.links.push(FailingLink { from: Some(ServerId(1)), to: ServerId(2), for_us: 1 });
    let health = evaluate(&Evidence::of_view(&view, &[]));
    assert_eq!(health.readiness().unwrap_err(), "server 1 (s1) cannot reach server 2 (s2)");
    assert_eq!(health.findings[0].severity, Severity::Problem);
}

#[test]
fn the_dashboard_lists_a_dead_server_until_it_has_a_successor() {
    let mut status = whole();
    status.servers[1].entry.state = ServerState::Crashed;
    status.servers[1].entry.recovered = true;
    let mut view = view_of(status);
    view.failures.crashed.push((ServerId(2), Domain::Named("west".to_owned())));
    let second = |view: &ClusterView| crate::dashboard::json(view, &[], &[])["servers"][1].clone();
    let dead = second(&view);
    assert_eq!(dead["state"], "crashed");
    assert_eq!(dead["address"], "s2");
    assert_eq!(dead["domain"], "west");
    view.status.servers[2].entry.replaces = Some(ServerId(2));
    assert_eq!(second(&view)["id"], 3);
}
