//! Scenarios in which one server has the last copy of a log.

use std::time::Duration;

use super::sickness::{has_all_keys, three_hosts};
use super::stage::ensure;
use super::{Played, ScenarioStage};
use crate::faults::{
    ChainTrial, CutTrial, DirectoryFault, SickMachine, Sickness, StopManner, StopPlan, StopTrial,
    Strike,
};
use crate::network::LinkShape;
use crate::trace::Lines;

const NARROW: LinkShape =
    LinkShape { megabits: 4, round_trip: Duration::from_millis(20), burst: 1_500 };

/// The two other servers are lost with their disks. The third stalls, stops in order, and its machine goes off.
pub(super) fn safety_a_server_without_backups_saves_its_log(lines: Lines) -> Played {
    let mut stage = three_hosts(lines)?;
    let mut lost = stage.backups.clone();
    let survivor = lost.remove(0);
    for machine in lost {
        stage.kill(machine);
        stage.world.scrap(machine);
    }
    stage.pass(5_000);
    let id = stage.server_of(survivor);
    stage.pause(survivor, Duration::from_secs(5));
    stage.pass(6_000);
    ensure(
        stage.state()?.live_server(id).is_ok(),
        "the last server is declared crashed for a stall",
    )?;
    stage.world.seal(survivor);
    stage.until("it has stopped", |stage| stage.world.server(survivor).is_none())?;
    stage.world.start(survivor);
    for _ in 0..2 {
        stage.world.add_twin(survivor).ok_or("it is no server")?;
    }
    stage.pass(5_000);
    stage.until("all is served", |stage| stage.is_served_by_live_masters())?;
    ensure(stage.status()?.losses.is_empty(), "a loss is recorded")?;
    has_all_keys(&mut stage)
}

/// Server 3 is down, so server 2 is the only backup of server 1. Server 1 dies, the disk of server 2
/// fails, and 1 and 3 return. The leader races the recovery, which the narrow links make slow.
pub(super) fn safety_a_failed_disk_with_a_last_copy_is_not_taken_out(lines: Lines) -> Played {
    for away in [500, 5_000] {
        let mut stage = three_hosts(lines)?;
        stage.overwrite(120, 120)?;
        stage.world.links().shape = NARROW;
        let hosts = stage.backups.clone();
        let sickness = Sickness::FailedDisk;
        let sick = SickMachine { sickness, victim: hosts[1], other: hosts[0], returns_after: None };
        let strikes = vec![
            (Strike::KillServer(hosts[2]), Duration::from_secs(5)),
            (Strike::KillServer(hosts[0]), Duration::from_secs(1)),
            (Strike::Sick(sick), Duration::from_millis(away)),
        ];
        let mut trial = ChainTrial::new(&mut stage.world, Duration::ZERO, strikes);
        while !trial.step(&mut stage.world)? {
            stage.pass_us(CutTrial::STEP.as_micros() as u64);
        }
        has_all_keys(&mut stage)?;
        stage.close()?;
    }
    Ok(())
}

/// The same, but server 2 has lost its directory, and its port closes when the two others are back.
pub(super) fn safety_a_lost_directory_with_a_last_copy_is_not_taken_out(lines: Lines) -> Played {
    let mut stage = three_hosts(lines)?;
    let hosts = stage.backups.clone();
    stage.kill(hosts[2]);
    stage.pass(5_000);
    stage.overwrite(120, 120)?;
    stage.world.backup(hosts[1]).ok_or("it has no backup")?.store_mut().set_in_place(false);
    stage.world.links().shape = NARROW;
    stage.kill(hosts[0]);
    stage.pass(5_000);
    stage.world.start(hosts[0]);
    stage.world.start(hosts[2]);
    stage.until("all three are up", |stage| stage.world.servers_up() == 3)?;
    let id = stage.server_of(hosts[1]);
    let sickness = Sickness::ClosedPort;
    let sick = SickMachine { sickness, victim: hosts[1], other: hosts[0], returns_after: None };
    sick.begin(&mut stage.world);
    stage.pass(8_000);
    ensure(stage.state()?.live_server(id).is_ok(), "the server with the last copy is taken out")?;
    sick.repair(&mut stage.world);
    stage.until("all is served", |stage| stage.is_served_by_live_masters())?;
    has_all_keys(&mut stage)
}

/// The first of three servers keeps its directory, and the others have these `faults`. They stop in this `order`.
fn play_stop(
    faults: &[DirectoryFault],
    manner: StopManner,
    order: [usize; 3],
    gap: Duration,
    lines: Lines,
) -> Result<StopTrial, String> {
    let mut stage = three_hosts(lines)?;
    stage.pass(2_000);
    let hosts = stage.backups.clone();
    let victims = hosts.iter().rev().zip(faults);
    let plan = StopPlan {
        calm: Duration::ZERO,
        faults: victims.map(|(machine, fault)| (*machine, *fault, Duration::ZERO)).collect(),
        manner,
        order: order.map(|at| (hosts[at], gap)).to_vec(),
    };
    play_plan(stage, plan)
}

fn play_plan(mut stage: ScenarioStage, plan: StopPlan) -> Result<StopTrial, String> {
    let mut trial = StopTrial::new(&mut stage.world, plan);
    while !trial.step(&mut stage.world)? {
        stage.pass_us(CutTrial::STEP.as_micros() as u64);
    }
    has_all_keys(&mut stage)?;
    stage.close()?;
    Ok(trial)
}

/// Two servers answer every probe, but their directories are gone. `shutdown` refuses if that of the third is too.
pub(super) fn safety_a_backup_without_its_directory_does_not_count(lines: Lines) -> Played {
    use DirectoryFault::LostDirectory;
    let stop = |faults| play_stop(faults, StopManner::Shutdown, [0, 1, 2], Duration::ZERO, lines);
    ensure(
        !stop(&[LostDirectory; 2])?.is_refused,
        "shutdown refuses although the log can be saved",
    )?;
    ensure(stop(&[LostDirectory; 3])?.is_refused, "shutdown goes on without any directory")
}

/// Two disks fail at the moment of the stop, so no sync has shown that yet.
pub(super) fn safety_a_disk_counts_only_after_a_new_sync(lines: Lines) -> Played {
    let faults = [DirectoryFault::FailedDisk; 2];
    play_stop(&faults, StopManner::CoordinatorsFirst, [0, 1, 2], Duration::ZERO, lines).map(drop)
}

/// The only server with a sound directory stops first. The others would have time to take over its data.
pub(super) fn safety_nobody_takes_over_from_the_last_sound_directory(lines: Lines) -> Played {
    for fault in [DirectoryFault::LostDirectory, DirectoryFault::FailedDisk] {
        play_stop(&[fault; 2], StopManner::ServersFirst, [0, 1, 2], Duration::from_secs(9), lines)?;
    }
    Ok(())
}

/// A master is killed just before `shutdown`, and its two backups have lost their directories. A fourth
/// server has joined since it wrote its log, so the others have a place for their own logs.
pub(super) fn safety_shutdown_counts_the_log_of_a_master_that_is_silent(lines: Lines) -> Played {
    use DirectoryFault::{Killed, LostDirectory};
    let (stage, hosts) = with_a_newcomer(lines)?;
    let has_data = |at: &usize| stage.world.master(*at).is_some_and(|master| master.tablets() > 0);
    let owner = hosts.iter().copied().find(has_data).ok_or("no master has data")?;
    let fault =
        |at: &usize| (*at, if *at == owner { Killed } else { LostDirectory }, Duration::ZERO);
    let plan = StopPlan {
        calm: Duration::ZERO,
        faults: hosts[..3].iter().map(fault).collect(),
        manner: StopManner::Shutdown,
        order: hosts.iter().map(|at| (*at, Duration::ZERO)).collect(),
    };
    ensure(play_plan(stage, plan)?.is_refused, "shutdown goes on")
}

/// Only one of four servers has a sound directory, and it is a backup of all others. If it stopped first,
/// the newcomer would take its place.
pub(super) fn safety_shutdown_stops_the_sound_directories_last(lines: Lines) -> Played {
    let (stage, hosts) = with_a_newcomer(lines)?;
    let plan = StopPlan {
        calm: Duration::ZERO,
        faults: hosts[1..]
            .iter()
            .map(|at| (*at, DirectoryFault::LostDirectory, Duration::ZERO))
            .collect(),
        manner: StopManner::Shutdown,
        order: hosts.iter().map(|at| (*at, Duration::from_secs(3))).collect(),
    };
    ensure(!play_plan(stage, plan)?.is_refused, "shutdown refuses")
}

/// Two of four servers lose their directories, and at that moment the two others get SIGTERM.
pub(super) fn safety_one_of_the_last_two_sound_directories_stays_listed(lines: Lines) -> Played {
    for fault in [DirectoryFault::LostDirectory, DirectoryFault::FailedDisk] {
        let (stage, hosts) = with_a_newcomer(lines)?;
        let gaps = [0, 9, 0, 0].map(Duration::from_secs);
        let plan = StopPlan {
            calm: Duration::from_secs(2),
            faults: hosts[2..].iter().map(|at| (*at, fault, Duration::ZERO)).collect(),
            manner: StopManner::ServersFirst,
            order: hosts.into_iter().zip(gaps).collect(),
        };
        play_plan(stage, plan)?;
    }
    Ok(())
}

/// Three servers with data, and a fourth that has just joined.
fn with_a_newcomer(lines: Lines) -> Result<(ScenarioStage, Vec<usize>), String> {
    let mut stage = three_hosts(lines)?;
    let mut hosts = stage.backups.clone();
    hosts.push(stage.world.add_twin(hosts[0]).ok_or("it is no server")?);
    stage.until("it is up", |stage| stage.world.servers_up() == 4)?;
    Ok((stage, hosts))
}
