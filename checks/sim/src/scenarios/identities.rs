//! Scenarios with copied directories, and with moved or replaced coordinators.

use ramkeep_wire::PeerId;
use ramkeep_wire::coordinator::Request;

use super::Played;
use super::group::{none_is_dead, works_for};
use super::stage::{ScenarioStage, ensure};
use crate::trace::Lines;

/// A coordinator is lost, and one at another address takes its place.
fn replace(stage: &mut ScenarioStage, lost: usize, by: u32) -> Played {
    let peer = |stage: &ScenarioStage, machine| {
        let node = stage.world.coordinator(machine);
        node.map(|node| node.core().peer_id())
    };
    let gone = peer(stage, lost).ok_or("it does not run")?;
    stage.kill(lost);
    let newcomer = stage.world.add_newcomer(lost, PeerId(by));
    let newcomer = newcomer.ok_or("it is no coordinator")?;
    let request = Request::ReplaceCoordinator { lost: gone, by: PeerId(by) };
    for _ in 0..200 {
        stage.pass(50);
        let node = stage.world.coordinator(newcomer);
        if node.is_some_and(|node| node.core().node().is_member()) {
            return Ok(());
        }
        let leader = stage.leader()?;
        stage.world.with_coordinator(leader, |node, context| node.ask(context, &request));
    }
    Err("the replacement never became a member".into())
}

/// Servers and clients have only ever talked to the leader. The other two are replaced at new
/// addresses, then it dies: everybody finds those that are left.
pub(super) fn safety_coordinators_that_took_the_places_of_others_are_found(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_group(3, 4, lines)?;
    stage.write("k0", "before")?;
    let leader = stage.leader()?;
    let others: Vec<usize> = stage.coordinators.clone();
    let others = others.into_iter().filter(|machine| *machine != leader);
    for (by, lost) in (4..).zip(others.collect::<Vec<_>>()) {
        replace(&mut stage, lost, by)?;
        stage.pass(500);
    }
    stage.kill(leader);
    stage.pass(3_000);
    stage.until("another leads", |stage| stage.world.leader().is_some())?;
    changes_backups(stage)
}

/// Kills a backup. Writes continue only if the master reaches the coordinators to record the
/// change.
fn changes_backups(mut stage: ScenarioStage) -> Played {
    let lost = stage.backups_of(stage.head())[0];
    stage.kill(lost);
    stage.pass(3_000);
    works_for(&mut stage, 1_000)?;
    stage.close()
}

/// Two of three coordinators stop, and one of them restarts at a new address. It is found only when
/// the third is given that address. The group records the address, so the other stopped coordinator
/// learns it too.
pub(super) fn safety_a_moved_coordinator_is_found_once_one_other_was_told(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_group(3, 4, lines)?;
    stage.write("k0", "before")?;
    let told = stage.leader()?;
    let others = stage.coordinators.iter().copied();
    let others: Vec<usize> = others.filter(|machine| *machine != told).collect();
    let peer = stage.world.coordinator(others[0]).ok_or("it does not run")?;
    let peer = peer.core().peer_id();
    for machine in &others {
        stage.kill(*machine);
    }
    let moved = stage.world.move_journal(others[0]);
    let moved = moved.ok_or("it is no coordinator")?;
    stage.pass(5_000);
    ensure(stage.world.leader().is_none(), "unexpected leader")?;
    let address = stage.world.machines[moved].address.clone();
    stage.kill(told);
    stage.world.tell_coordinator(told, peer, &address);
    stage.world.start(told);
    let recorded = |stage: &ScenarioStage, by: usize| {
        let node = stage.world.coordinator(by)?.core().node();
        let member = node.group()?.member(paxos::PeerId(peer.0))?;
        Some(member.address == address)
    };
    stage.until("the group has its address", |stage| recorded(stage, told) == Some(true))?;
    stage.world.start(others[1]);
    stage.until("the last coordinator learns the address", |stage| {
        recorded(stage, others[1]) == Some(true)
    })?;
    stage.pass(1_000);
    stage.kill(told);
    stage.pass(3_000);
    stage.until("the two others go on", |stage| stage.world.leader().is_some())?;
    changes_backups(stage)
}

/// A coordinator's directory is copied, and the copy started elsewhere: it takes part in nothing.
pub(super) fn safety_a_copy_of_a_coordinators_directory_takes_part_in_nothing(
    lines: Lines,
) -> Played {
    let mut stage = ScenarioStage::with_group(3, 4, lines)?;
    stage.write("k0", "before")?;
    let original = stage.leader()?;
    let disk = stage.world.copy_journal(original).ok_or("it has no journal")?;
    let copy = stage.world.start_journal(original, disk);
    let copy = copy.ok_or("it is no coordinator")?;
    stage.pass(2_500);
    ensure(stage.world.coordinator(copy).is_none(), "the copy has ended")?;
    ensure(stage.leader()? == original, "the original leads on")?;
    works_for(&mut stage, 1_000)?;
    stage.close()
}

/// A server's directory is copied, and copies started elsewhere: the original lives on.
pub(super) fn safety_copies_of_a_servers_directory_kill_nobody(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_group(3, 4, lines)?;
    stage.write("k0", "before")?;
    let original = stage.backups[0];
    for _ in 0..2 {
        let frames = stage.world.copy_frames(original).ok_or("it has no frames")?;
        stage.world.start_frames(original, frames);
    }
    stage.pass(3_000);
    none_is_dead(&stage)?;
    works_for(&mut stage, 1_000)?;
    stage.close()
}
