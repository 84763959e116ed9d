//! The group of coordinators: leaders that die, sleep and come back, disks that are lost, outages
//! of the whole group, requests and orders that come late.

use std::time::Duration;

use ramkeep_coordinator::state::Server;
use ramkeep_wire::ServerId;

use super::Played;
use super::stage::{ScenarioStage, ensure};
use crate::history::{Invocation, Observed};
use crate::network::Direction;
use crate::node::SimNode;
use crate::trace::Lines;

/// Servers that were declared crashed.
pub(super) fn dead(stage: &ScenarioStage) -> Result<Vec<ServerId>, String> {
    let state = stage.state()?;
    let servers = state.servers().iter();
    let dead = servers.filter(|(_, server)| Server::is_crashed(server));
    Ok(dead.map(|(id, _)| id).collect())
}

/// Checks that no server was declared crashed.
pub(super) fn none_is_dead(stage: &ScenarioStage) -> Played {
    let dead = dead(stage)?;
    ensure(dead.is_empty(), &format!("{dead:?} were declared crashed"))
}

/// Writes and reads for the given time, a pair every 50 ms, of which none may fail.
pub(super) fn works_for(stage: &mut ScenarioStage, milliseconds: u64) -> Played {
    for round in 0..milliseconds / 50 {
        let key = format!("k{}", round % 7);
        let value = format!("{round}");
        stage.begin_write(0, &key, &value);
        stage.begin(1, "k0", Invocation::Read);
        stage.pass(50);
    }
    stage.until("all operations have ended", ScenarioStage::idle)?;
    let failed = stage.failed();
    ensure(failed == 0, &format!("{failed} operations failed"))
}

/// A table can be made and dropped, within 2 seconds.
fn tables_can_be_made(stage: &mut ScenarioStage) -> Played {
    let admin = stage.add_admin(1, 0);
    let done = |stage: &ScenarioStage| stage.world.admin(admin).is_some_and(|a| a.is_idle());
    stage.pass(2_000);
    ensure(done(stage), "a table can't be made and dropped within 2 s")?;
    stage.group_is_sound()
}

/// The whole group is down for half a minute. Reads and writes go on, and afterwards no server is
/// declared crashed.
pub(super) fn safety_nobody_is_dead_for_silence_while_there_was_no_leader(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_group(3, 4, lines)?;
    stage.write("k0", "before")?;
    // The second client fetches the map too.
    stage.begin(1, "k0", Invocation::Read);
    stage.until("the read is answered", ScenarioStage::idle)?;
    for machine in stage.coordinators.clone() {
        stage.kill(machine);
    }
    works_for(&mut stage, 30_000)?;
    // One server can't be reached when they come back: its silence before does not count.
    for machine in stage.coordinators.clone() {
        stage.world.start(machine);
        let server = stage.backups[0];
        let coordinator = machine;
        stage.cut(server, coordinator, Direction::Both, 1_500);
    }
    stage.until("somebody leads", |stage| stage.world.leader().is_some())?;
    stage.pass(3_000);
    none_is_dead(&stage)?;
    works_for(&mut stage, 2_000)?;
    tables_can_be_made(&mut stage)?;
    stage.survives_and(&[], 1)?;
    stage.close()
}

/// The coordinators are cut off from each other and from all servers. The leader must not count
/// that time as silence of the servers.
pub(super) fn safety_a_group_that_was_cut_off_declares_nobody_dead(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_group(3, 4, lines)?;
    stage.write("k0", "before")?;
    // The second client fetches the map too.
    stage.begin(1, "k0", Invocation::Read);
    stage.until("the read is answered", ScenarioStage::idle)?;
    let others = stage.backups.iter().copied().chain([stage.master]);
    let others: Vec<usize> = others.chain(stage.coordinators.clone()).collect();
    for machine in stage.coordinators.clone() {
        for other in &others {
            if machine != *other {
                stage.cut(machine, *other, Direction::Both, 10_000);
            }
        }
    }
    works_for(&mut stage, 11_000)?;
    stage.until("somebody leads", |stage| stage.world.leader().is_some())?;
    stage.pass(3_000);
    none_is_dead(&stage)?;
    works_for(&mut stage, 2_000)?;
    tables_can_be_made(&mut stage)?;
    stage.close()
}

/// The leader is killed when a master has asked it to record a change of its head's backups.
pub(super) fn group_another_leader_goes_on_with_an_epoch_change(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_group(3, 4, lines)?;
    stage.write("k", "before")?;
    let head = stage.head();
    let lost = stage.backups_of(head)[0];
    stage.kill(lost);
    stage.until_change_is_requested()?;
    let leader = stage.leader()?;
    stage.kill(leader);
    stage.begin_write(0, "k", "after");
    stage.pass(2_000);
    ensure(
        matches!(stage.last("k").outcome, Observed::Written { .. }),
        "within 2 s another leader has recorded the change, and the write is answered",
    )?;
    let epoch = stage.record()?.epochs.get(&head).copied();
    ensure(epoch.is_some_and(|epoch| epoch.0 > 1), "the change of the head's backups is recorded")?;
    stage.survives_and(&[lost], 0)?;
    stage.close()
}

/// The leader stands still for longer than its lease; another leads and decides; then it wakes up
/// and finds requests that came meanwhile.
pub(super) fn group_a_leader_that_wakes_up_answers_nothing_stale(lines: Lines) -> Played {
    for sleep in [300, 600, 1_200, 1_800] {
        let mut stage = ScenarioStage::with_group(3, 3, lines)?;
        stage.write("k", "v")?;
        let leader = stage.leader()?;
        let ballot = stage.state()?.ballot();
        stage.pause(leader, Duration::from_millis(sleep));
        let admin = stage.add_admin(3, 0);
        stage.pass(sleep + 50);
        stage.group_is_sound()?;
        stage.until_admin_is_idle(admin, "all tables are made and dropped")?;
        ensure(sleep < 1_000 || stage.state()?.ballot() > ballot, "another has led meanwhile")?;
        stage.close()?;
    }
    Ok(())
}

/// A coordinator loses its disk and is taken in again; then its vote counts.
pub(super) fn group_a_wiped_coordinator_is_taken_in_again(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_group(3, 3, lines)?;
    stage.write("k", "v")?;
    let leader = stage.leader()?;
    let mut others = stage.coordinators.iter().copied().filter(|m| *m != leader);
    let wiped = others.next_back().ok_or("the group has no follower")?;
    stage.kill(wiped);
    stage.world.wipe(wiped);
    tables_can_be_made(&mut stage)?;
    stage.world.start(wiped);
    stage.until("it is a member and has everything", |stage| {
        stage.world.coordinator(wiped).is_some_and(|node| {
            let peer = node.core().node();
            peer.is_member() && peer.decided().0 >= stage.world.group.slot()
        })
    })?;
    stage.kill(leader);
    stage.until("another leads", |stage| stage.world.leader().is_some())?;
    tables_can_be_made(&mut stage)?;
    stage.world.start(leader);
    stage.pass(2_000);
    let states: Vec<_> = stage
        .coordinators
        .iter()
        .filter_map(|m| stage.world.coordinator(*m))
        .map(|node| (node.core().node().decided(), node.core().state().clone()))
        .collect();
    ensure(
        states.len() == 3 && states.windows(2).all(|pair| pair[0] == pair[1]),
        "all coordinators have the same state",
    )?;
    stage.close()
}

/// A drop is sent again when its connection breaks; the first copy arrives when the table of that
/// name has been made again.
pub(super) fn group_a_retried_drop_does_not_hit_the_table_made_since(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_group(3, 3, lines)?;
    let admin = stage.add_admin(1, 50_000);
    stage.until(
        "the table is to be dropped",
        |stage| matches!(stage.world.node(admin), Some(SimNode::Admin(node)) if node.drops()),
    )?;
    let leader = stage.leader()?;
    stage.sever_late(admin, leader, 2_000);
    let late = stage.now() + Duration::from_millis(2_000);
    stage.until_admin_is_idle(admin, "it is dropped")?;
    let process = stage.process(admin);
    stage.world.instruct_admin(admin, |driver| driver.more_rounds(1));
    stage.until("it is made again", |stage| {
        stage.world.admin(admin).is_some_and(|admin| admin.table().is_some())
    })?;
    ensure(stage.now() < late, "the first drop is still on its way")?;
    stage.world.with(process, |node, context| {
        if let SimNode::Admin(node) = node {
            node.driver.hold(context.now + Duration::from_secs(3));
        }
    });
    stage.until("the table was looked at, and dropped", |stage| {
        let admin = stage.world.admin(admin);
        admin.is_some_and(|a| a.is_idle() || !a.complaints.is_empty())
    })?;
    ensure(stage.now() > late, "the first drop has arrived meanwhile")?;
    stage.close()
}

/// An old leader's order arrives under a new leader. Master and backups refuse it.
pub(super) fn group_orders_under_a_lower_ballot_are_refused(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_group(3, 4, lines)?;
    stage.write("k", "v")?;
    let leader = stage.leader()?;
    let master = stage.master;
    let backup = stage.backups[0];
    for server in [master, backup] {
        stage.cut(leader, server, Direction::OneWay, 1_900);
    }
    // A new table and a new server list cause orders to both servers.
    let admin = stage.add_admin(1, 0);
    let restarted = stage.backups[1];
    stage.kill(restarted);
    stage.world.start(restarted);
    stage.pass(200);
    stage.pause(leader, Duration::from_secs(5));
    stage.until_admin_is_idle(admin, "another leader has made the table and dropped it")?;
    stage.pass(2_500);
    for server in [master, backup] {
        let node = stage.world.server(server).ok_or("the server does not run")?;
        ensure(
            node.watch.stale_orders() > 0,
            &format!("machine {server} has refused the late order"),
        )?;
    }
    stage.until("everybody is awake", |stage| !stage.world.is_paused(leader))?;
    stage.write("k", "after")?;
    stage.close()
}
