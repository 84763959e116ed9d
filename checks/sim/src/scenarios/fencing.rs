//! Rules `refuse-crashed-servers` and `new-process-new-id`: crashed masters and restarted backups.

use std::time::Duration;

use super::Played;
use super::stage::{ScenarioStage, ensure};
use crate::trace::Lines;

/// *crash(M) in slot 10, M's epoch change in slot 11; M acknowledges on a set that recovery doesn't
/// know.*
pub(super) fn safety_nothing_is_taken_from_the_dead(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(4, lines)?;
    stage.write("k", "v")?;
    let master = stage.master;
    let id = stage.master_id();
    let head = stage.head();
    // The master asks to record a change of its head's backups, then pauses. The request arrives
    // after the master is declared crashed.
    let lost = stage.backups_of(head)[0];
    stage.kill(lost);
    stage.until_change_is_requested()?;
    stage.sever_late(master, stage.coordinator, 5_000);
    stage.pause(master, Duration::from_secs(6));
    stage.until("the master is declared crashed", |stage| {
        let node = stage.world.coordinator(stage.coordinator);
        let found = node.and_then(|n| n.core().state().servers().by_id(id));
        found.is_some_and(ramkeep_coordinator::state::Server::is_crashed)
    })?;
    let before = stage.record()?;
    stage.pass(8_000);
    let coordinator = stage.state()?;
    let after = crate::inspect::master_record(&coordinator, id).ok_or("the master is forgotten")?;
    ensure(
        before.epochs == after.epochs && before.floor == after.floor,
        "the record of a dead master changed",
    )?;
    ensure(
        stage.world.server(master).is_none_or(|node| node.stopped()),
        "the zombie wakes up, learns that it is dead and stops",
    )?;
    stage.is_replayed_by(&before, &[], 0)
}

/// A master can't go on with a backup that forgot what it had promised.
pub(super) fn safety_a_restarted_backup_is_not_the_one_before(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(2, lines)?;
    stage.write("k", "v")?;
    // Nobody can tell the master that there is a new server at the old address.
    stage.kill(stage.coordinator);
    let restarted = stage.backups[0];
    stage.kill(restarted);
    stage.world.start(restarted);
    stage.pass(200);
    stage.begin_write(0, "k", "for the old one");
    stage.pass(200);
    ensure(
        !stage.answered("k"),
        "a write was acknowledged with a backup that is not the one it was meant for",
    )?;
    let held = stage.held();
    let taken = held
        .iter()
        .filter(|held| held.machine == restarted)
        .any(|held| held.replicas.iter().any(|(info, _)| !info.inherited));
    ensure(!taken, "the restarted backup took bytes that were meant for the one before")?;
    stage.world.start(stage.coordinator);
    stage.until("the write is answered", ScenarioStage::idle)?;
    stage.pass(1_000);
    stage.write("k", "for the new one")?;
    stage.survives_and(&[], 1)?;
    stage.close()
}
