//! Scenarios of sick machines, on three hosts with a coordinator and a server each.

use std::time::Duration;

use ramkeep_coordinator::state::Server;
use ramkeep_wire::checkup::CheckupReport;
use ramkeep_wire::coordinator::{Request, Roles, ServerState};

use super::promises::{Objects, servers_in};
use super::stage::{disk, ensure};
use super::{Played, ScenarioStage};
use crate::faults::{
    CutTrial, SickMachine, SickOutcome, SickPlan, SickTrial, Sickness, set_free_frames,
};
use crate::network::LinkShape;
use crate::node::DiskTrouble;
use crate::trace::Lines;
use crate::world::World;

/// The objects that are written before the fault.
const KEYS: usize = 40;
const SECOND: Duration = Duration::from_secs(1);
const HOUR_US: i64 = 3_600_000_000;
const OBJECTS: Objects = Objects { count: KEYS, bytes: 800 };

pub(super) fn three_hosts(lines: Lines) -> Result<ScenarioStage, String> {
    on_hosts(3, lines)
}

/// A server on each of `count` hosts, of which three also have a coordinator.
pub(super) fn on_hosts(count: usize, lines: Lines) -> Result<ScenarioStage, String> {
    let mut world = World::on_links(1, LinkShape::FAST, 8 << 10, lines);
    world.use_disks_and_degrade(SECOND);
    let mut stage = ScenarioStage::on_links(world, &vec![Roles::BOTH; count], 60, 1)?;
    stage.overwrite(KEYS, KEYS)?;
    Ok(stage)
}

/// Plays a sickness with all checks of [`SickTrial`]. The operator must be `told` its cause.
fn play(sickness: Sickness, returns_after: Option<Duration>, told: &str, lines: Lines) -> Played {
    let stage = three_hosts(lines)?;
    let leader = stage.world.leaders_host().ok_or("nobody leads")?;
    let followers = Vec::from_iter(stage.backups.iter().copied().filter(|at| *at != leader));
    let plan = SickPlan {
        machine: SickMachine { sickness, victim: followers[0], other: followers[1], returns_after },
        calm: Duration::ZERO,
        lasts: 8 * SECOND,
        operator_after: Duration::ZERO,
        lost: followers[1],
        restart_after: SECOND / 5,
    };
    play_plan(stage, plan, told)
}

/// Plays a [`SickTrial`] to its end, and checks that no key is lost.
pub(super) fn play_trial(stage: &mut ScenarioStage, plan: SickPlan) -> Result<SickOutcome, String> {
    let mut trial = SickTrial::new(&mut stage.world, plan);
    let outcome = loop {
        match trial.step(&mut stage.world)? {
            Some(outcome) => break outcome,
            None => stage.pass_us(CutTrial::STEP.as_micros() as u64),
        }
    };
    has_all_keys(stage)?;
    Ok(outcome)
}

pub(super) fn play_plan(mut stage: ScenarioStage, plan: SickPlan, told: &str) -> Played {
    let outcome = play_trial(&mut stage, plan)?;
    let is_told = outcome.told.as_ref().is_some_and(|text| text.contains(told));
    ensure(is_told, &format!("the operator is not told \"{told}\": {outcome:?}"))?;
    let is_unfelt = plan.machine.returns_after.is_none() || outcome.stall < SECOND;
    ensure(is_unfelt, &format!("the return has stopped writes: {outcome:?}"))?;
    stage.close()
}

/// Reads what [`three_hosts`] has written.
pub(super) fn has_all_keys(stage: &mut ScenarioStage) -> Played {
    let value = "x".repeat(800);
    (0..KEYS).try_for_each(|key| stage.reads(&format!("k{key}"), &value))
}

pub(super) fn safety_a_server_that_returns_behind_a_closed_port_stops_no_write(
    lines: Lines,
) -> Played {
    play(Sickness::ClosedPort, Some(2 * SECOND), "gets no data, because the leader cannot", lines)
}

pub(super) fn sick_two_of_three_go_on_without_a_link(lines: Lines) -> Played {
    play(Sickness::BothWays, None, "gets no data, because it reaches too few backups", lines)
}

pub(super) fn sick_two_of_three_go_on_without_a_disk(lines: Lines) -> Played {
    play(Sickness::FailedDisk, None, "gets no data, because its disk has failed", lines)?;
    play(Sickness::FullDisk, None, "gets no data, because its disk is full", lines)
}

pub(super) fn safety_a_cluster_with_a_hung_disk_is_not_whole(lines: Lines) -> Played {
    play(Sickness::HungJournal, None, "has stored nothing", lines)?;
    play(Sickness::HungDisk, None, "is slow", lines)
}

/// The server beside the follower is down, so no link between servers shows the cut.
pub(super) fn safety_a_follower_that_a_server_cannot_reach_is_named(lines: Lines) -> Played {
    let mut stage = three_hosts(lines)?;
    let leader = stage.world.leaders_host().ok_or("nobody leads")?;
    let hosts = Vec::from_iter(stage.backups.iter().copied().filter(|at| *at != leader));
    let sick = SickMachine {
        sickness: Sickness::OneWay,
        victim: hosts[0],
        other: hosts[1],
        returns_after: Some(7 * SECOND),
    };
    sick.begin(&mut stage.world);
    stage.ask(Request::Recheck)?;
    stage.pass(6_000);
    let report = checkups(&stage)?;
    let is_named = report.unreached_followers.len() == 1 && report.rechecked_within_us.is_none();
    ensure(is_named, &format!("the link is not named: {report:?}"))?;
    sick.repair(&mut stage.world);
    stage.until("the recheck ends", |stage| {
        checkups(stage).is_ok_and(|report| report.rechecked_within_us.is_some())
    })?;
    stage.close()
}

pub(super) fn checkups(stage: &ScenarioStage) -> Result<CheckupReport, String> {
    Ok(stage.world.coordinator(stage.leader()?).ok_or("the leader is down")?.core().checkups())
}

/// The operator's first recheck ends while the server is away.
pub(super) fn safety_a_server_that_returns_with_a_hung_disk_is_rechecked(lines: Lines) -> Played {
    play(Sickness::HungDisk, Some(2 * SECOND), "disk", lines)
}

pub(super) fn safety_a_wrong_clock_does_not_change_a_masters_time(lines: Lines) -> Played {
    let mut stage = three_hosts(lines)?;
    let hosts = stage.backups.clone();
    let time_of = |stage: &mut ScenarioStage, machine| {
        let time = stage.world.with_server(machine, |node, context| {
            Some(node.core.plane()?.time().correct(context.now, context.wall()).0.cast_signed())
        });
        time.flatten().unwrap_or_default()
    };
    let start = time_of(&mut stage, hosts[0]);
    let is_ahead = |stage: &mut ScenarioStage, machine: usize, wanted: i64| {
        let hours = (time_of(stage, machine) - start + HOUR_US / 2) / HOUR_US;
        ensure(hours == wanted, &format!("machine {machine} is {hours} h ahead, not {wanted}"))
    };
    stage.world.set_clock_error(hosts[0], 2 * HOUR_US);
    is_ahead(&mut stage, hosts[0], 0)?;
    // It restarts, and then has only one peer, under a new leader if that was on the lost host.
    let returns_after = Some(SECOND);
    SickMachine { sickness: Sickness::Busy, victim: hosts[0], other: hosts[1], returns_after }
        .begin(&mut stage.world);
    stage.pass_us(4_000_000);
    is_ahead(&mut stage, hosts[0], 0)?;
    let lost = stage.world.leaders_host().filter(|at| *at != hosts[0]).unwrap_or(hosts[1]);
    stage.world.destroy_host(lost, crate::world::Death::Kill);
    stage.pass_us(4_000_000);
    let left = Vec::from_iter(hosts.iter().copied().filter(|at| *at != lost));
    left.iter().try_for_each(|at| is_ahead(&mut stage, *at, 0))?;
    // A time that the majority shows is the cluster's.
    stage.world.set_clock_error(left[1], 2 * HOUR_US);
    stage.pass_us(3_000_000);
    left.iter().try_for_each(|at| is_ahead(&mut stage, *at, 2))?;
    stage.close()
}

/// One disk is always the first to be full.
pub(super) fn safety_disks_that_fill_together_cost_no_copy(lines: Lines) -> Played {
    let mut stage = three_hosts(lines)?;
    for (machine, room) in stage.backups.clone().into_iter().zip([28, 36, 36]) {
        set_free_frames(&mut stage.world, machine, room);
    }
    let filled = stage.overwrite(2_000, 2_000);
    let is_refused = filled.as_ref().is_err_and(|why| why.contains("was answered"));
    ensure(is_refused, &format!("no write is refused: {filled:?}"))?;
    stage.pass_us(6_000_000);
    let status = stage.status()?;
    let mut backups = status.servers.iter().filter_map(|server| server.heartbeat.as_ref()?.backup);
    ensure(backups.any(|stats| stats.is_disk_full()), "no disk is full")?;
    let is_taken_out = stage.state()?.servers().iter().any(|(_, server)| server.is_crashed());
    ensure(!is_taken_out, "a server is taken out")?;
    stage.close()
}

/// Servers in these domains, whose power has failed after all was synced.
fn after_blackout(domains: &str, lines: Lines) -> Result<ScenarioStage, String> {
    let mut stage = ScenarioStage::of_machines(&servers_in(domains), Some(disk(100)), lines)?;
    stage.takes(OBJECTS)?;
    stage.until_synced()?;
    stage.blackout(100);
    Ok(stage)
}

fn count_servers(stage: &ScenarioStage, wanted: ServerState) -> usize {
    let has_it = |(_, server): &(_, &Server)| server.state == wanted;
    stage.state().map_or(0, |state| state.servers().iter().filter(has_it).count())
}

/// Checks that exactly `count` servers are kept out, each for this reason.
fn are_excluded(stage: &ScenarioStage, count: usize, reason: &str) -> Played {
    let excluded = checkups(stage)?.excluded;
    let is_told = excluded.len() == count && excluded.iter().all(|(_, why)| why.contains(reason));
    ensure(is_told, &format!("not {count} wait for \"{reason}\": {excluded:?}"))
}

/// Two servers start first: on two machines of which one is behind, or on one that is ahead.
pub(super) fn safety_a_cold_start_waits_until_the_time_is_known(lines: Lines) -> Played {
    for (domains, seconds, reason) in [
        ("abc", [-7_200, 0], "no majority says"),
        ("abc", [-3, 0], "no majority says"),
        ("aabc", [7_200, 7_200], "no other machine"),
    ] {
        let mut stage = after_blackout(domains, lines)?;
        let mut first = stage.backups.clone();
        let later = first.split_off(2);
        for (machine, seconds) in first.iter().zip(seconds) {
            stage.world.set_clock_error(*machine, seconds * 1_000_000);
        }
        if domains.starts_with("aa") {
            stage.world.machines[first[1]].boot = stage.world.boot(first[0]);
        }
        stage.power_on_without(&later);
        stage.pass(15_000);
        are_excluded(&stage, 2, reason)?;
        stage.comes_back()?;
        stage.serves_again(OBJECTS)?;
        stage.close()?;
    }
    // Three clocks that have all drifted have no majority to wait for.
    let mut stage = after_blackout("abc", lines)?;
    for (machine, seconds) in stage.backups.clone().into_iter().zip([0, 4, 8]) {
        stage.world.set_clock_error(machine, seconds * 1_000_000);
    }
    stage.comes_back()?;
    stage.serves_again(OBJECTS)?;
    stage.close()
}

/// One disk has not survived the power failure.
pub(super) fn sick_two_of_three_come_back_after_a_power_failure(lines: Lines) -> Played {
    let mut stage = after_blackout("abc", lines)?;
    let sick = stage.backups[0];
    stage.world.change_disk(sick, |disk| disk.trouble = Some(DiskTrouble::Fails));
    stage.comes_back()?;
    stage.serves_again(OBJECTS)?;
    stage.takes(OBJECTS)?;
    stage.pass(3_000);
    are_excluded(&stage, 1, "its disk has failed")?;
    stage.stall_only(&[]);
    stage.world.destroy_host(sick, crate::world::Death::Kill);
    stage.world.start(sick);
    stage.close()
}

/// The disk gains one frame after another. Its server returns long before it has them all, and stays.
pub(super) fn sick_a_partly_freed_disk_does_not_flap(lines: Lines) -> Played {
    let mut stage = three_hosts(lines)?;
    let sick = stage.backups[0];
    set_free_frames(&mut stage.world, sick, 0);
    stage.overwrite(4 * KEYS, 4 * KEYS)?;
    stage.pass(5_000);
    stage.kill(sick);
    stage.world.start(sick);
    stage.pass(5_000);
    are_excluded(&stage, 1, "its disk is full")?;
    let has_returned = (1..40).any(|frames| {
        set_free_frames(&mut stage.world, sick, frames);
        stage.pass(6_000);
        count_servers(&stage, ServerState::Up) == 3
    });
    ensure(has_returned, "the server stays out")?;
    stage.overwrite(KEYS, KEYS)?;
    stage.pass(10_000);
    ensure(count_servers(&stage, ServerState::Crashed) == 1, "the server is taken out again")?;
    stage.close()
}
