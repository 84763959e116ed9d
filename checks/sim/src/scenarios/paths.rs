//! Scenarios of faults that empty probes on old connections do not show.

use std::time::Duration;

use ramkeep_wire::checkup::BAD_PATH_TIME;
use ramkeep_wire::coordinator::Request;

use super::sickness::{checkups, on_hosts, play_plan, play_trial, three_hosts};
use super::stage::ensure;
use super::{Played, ScenarioStage};
use crate::faults::{SickMachine, SickPlan, Sickness};
use crate::network::{Direction, PartialCut};
use crate::trace::Lines;

/// The leader's host, and then the followers'.
fn hosts(stage: &ScenarioStage) -> Result<Vec<usize>, String> {
    let leader = stage.world.leaders_host().ok_or("nobody leads")?;
    let mut hosts = stage.backups.clone();
    hosts.sort_by_key(|host| *host != leader);
    Ok(hosts)
}

/// Plays a sickness on the leader's host and on a follower's. No operator asks until it must be over.
fn play_on_each(sickness: Sickness, told: &str, lines: Lines) -> Played {
    (0..2).try_for_each(|at| {
        let stage = three_hosts(lines)?;
        let hosts = hosts(&stage)?;
        let plan = SickPlan {
            machine: SickMachine {
                sickness,
                victim: hosts[at],
                other: hosts[2],
                returns_after: None,
            },
            calm: Duration::ZERO,
            lasts: 2 * BAD_PATH_TIME,
            operator_after: BAD_PATH_TIME,
            lost: hosts[2],
            restart_after: Duration::from_millis(200),
        };
        play_plan(stage, plan, told).map_err(|why| format!("on host {at}: {why}"))
    })
}

pub(super) fn safety_a_machine_that_loses_large_messages_is_taken_out(lines: Lines) -> Played {
    play_on_each(Sickness::LargeInbound, "wrong MTU", lines)?;
    play_on_each(Sickness::LargeBothWays, "wrong MTU", lines)
}

/// The server beside the leader ends too, so the leader reads a large head from a healthy backup. That stalls
/// their connection. The fault begins at each second between two regular tests of the leader.
pub(super) fn safety_a_leader_that_loses_large_messages_takes_out_no_other_server(
    lines: Lines,
) -> Played {
    (0..5).try_for_each(|calm| {
        let mut stage = on_hosts(4, lines)?;
        let hosts = hosts(&stage)?;
        let plan = SickPlan {
            machine: SickMachine {
                sickness: Sickness::LargeBothWays,
                victim: hosts[0],
                other: hosts[1],
                returns_after: Some(Duration::from_millis(2_400)),
            },
            calm: Duration::from_secs(calm),
            lasts: BAD_PATH_TIME,
            operator_after: 2 * BAD_PATH_TIME,
            lost: hosts[1],
            restart_after: Duration::from_millis(200),
        };
        play_trial(&mut stage, plan).map_err(|why| format!("after {calm} s: {why}"))?;
        stage.close()
    })
}

pub(super) fn safety_a_machine_without_new_connections_is_taken_out(lines: Lines) -> Played {
    play_on_each(Sickness::NoNewConnections, "a new connection", lines)
}

pub(super) fn sick_two_go_on_beside_a_machine_that_reaches_no_server(lines: Lines) -> Played {
    play_on_each(Sickness::NoWayToServers, "reach", lines)
}

/// Pauses one leader after another, until this host has the lead.
fn elect(stage: &mut ScenarioStage, host: usize) -> Played {
    for _ in 0..20 {
        if hosts(stage)?[0] == host {
            return Ok(());
        }
        stage.pause(stage.leader()?, Duration::from_secs(1));
        stage.pass(2_000);
    }
    Err("it is never elected".to_owned())
}

pub(super) fn safety_a_leader_without_new_connections_steps_down(lines: Lines) -> Played {
    let mut stage = three_hosts(lines)?;
    let sick = hosts(&stage)?[0];
    // The second time, it has won an election soon after it has stepped down.
    for _ in 0..2 {
        elect(&mut stage, sick)?;
        let now = stage.now();
        stage.world.links().cut(now, PartialCut::NewConnections(sick));
        stage.pass(BAD_PATH_TIME.as_millis() as u64);
        ensure(hosts(&stage)?[0] != sick, "no new client reaches the leader")?;
        stage.world.links().heal_cut();
    }
    stage.close()
}

pub(super) fn safety_a_cut_between_the_followers_is_named(lines: Lines) -> Played {
    let mut stage = three_hosts(lines)?;
    let leader = stage.leader()?;
    let followers = Vec::from_iter(stage.world.coordinator_machines().filter(|at| *at != leader));
    stage.cut(followers[0], followers[1], Direction::Both, 6_000);
    stage.ask(Request::Recheck)?;
    stage.pass(5_000);
    let report = checkups(&stage)?;
    let is_named = report.details.member_paths.len() == 2 && report.rechecked_within_us.is_none();
    ensure(is_named, &format!("the link is not named: {report:?}"))?;
    stage.until("the recheck ends", |stage| {
        checkups(stage)
            .is_ok_and(|it| it.rechecked_within_us.is_some() && it.details.member_paths.is_empty())
    })?;
    stage.close()
}
