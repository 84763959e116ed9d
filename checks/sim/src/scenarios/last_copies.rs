//! Scenarios in which one server has the last copy of a log.

use std::time::Duration;

use super::Played;
use super::sickness::{has_all_keys, three_hosts};
use super::stage::ensure;
use crate::faults::{ChainTrial, CutTrial, SickMachine, Sickness, Strike};
use crate::network::LinkShape;
use crate::trace::Lines;

const NARROW: LinkShape =
    LinkShape { megabits: 4, round_trip: Duration::from_millis(20), burst: 1_500 };

/// The two other servers are lost with their disks. The third stalls, stops in order, and its machine goes off.
pub(super) fn safety_136_a_server_without_backups_saves_its_log(lines: Lines) -> Played {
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

/// Server 3 is down, so server 2 is the only backup of server 1. The disk of server 2 fails, server 1
/// dies, and 1 and 3 return. The leader races the recovery, which the narrow links make slow.
pub(super) fn safety_136_a_failed_disk_with_a_last_copy_is_not_taken_out(lines: Lines) -> Played {
    for away in [500, 5_000] {
        let mut stage = three_hosts(lines)?;
        stage.overwrite(120, 120)?;
        stage.world.links().shape = NARROW;
        let hosts = stage.backups.clone();
        let sickness = Sickness::FailedDisk;
        let sick = SickMachine { sickness, victim: hosts[1], other: hosts[0], returns_after: None };
        let strikes = vec![
            (Strike::KillServer(hosts[2]), Duration::from_secs(5)),
            (Strike::Sick(sick), Duration::from_secs(1)),
            (Strike::KillServer(hosts[0]), Duration::from_millis(away)),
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
