//! Rule `end-only-own-replay`: obsolete attempts of a recovery.

use std::time::Duration;

use ramkeep_coordinator::state::Partition;
use ramkeep_master::core::Master;
use ramkeep_wire::coordinator::Roles;
use ramkeep_wire::order::{Order, OrderCommand, RecoveryOrder};
use ramkeep_wire::{ClientId, ServerId};

use super::Played;
use super::lies::lies;
use super::stage::{ScenarioStage, ensure};
use crate::node::{Lie, ServerNode};
use crate::trace::Lines;

/// Enough keys for some in every partition.
const KEYS: usize = 24;

/// *The thread of attempt 1 stalls before its first step. Attempt 2 finishes on the same master and is
/// decided. Then the thread goes on.*
pub(super) fn safety_a_stalled_try_leaves_a_decided_replay_alone(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(3, lines)?;
    let recovery_master = stage.add_master()?;
    let id = stage.server_of(recovery_master);
    write_keys(&mut stage)?;
    stall_next_replayer(&mut stage, recovery_master)?;
    let dead = stage.kill_master();
    starve_attempt_of(&mut stage, recovery_master, dead)?;
    until_attempt_fails(&mut stage, recovery_master)?;
    stage.until("the replay is decided", |stage| stage.owns(id))?;
    ensure(!stage.is_served(), "the tablets are not taken yet")?;
    resume_replayer(&mut stage, recovery_master)?;
    stage.until_served_by(recovery_master)?;
    read_keys(&mut stage)?;
    stage.close()
}

/// *An order to replay a range of M is delayed. The range goes to another master, which crashes,
/// and R replays that master's log. Then the order reaches R, while another partition of M is
/// still stuck.*
pub(super) fn safety_a_late_order_leaves_a_finished_replay_alone(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_small_partitions(3, lines)?;
    let recovery_master = stage.add_master()?;
    let stuck = stage.add_master()?;
    write_keys(&mut stage)?;
    // The leader sizes the partitions by the last heartbeat.
    stage.pass(200);
    stall_next_replayer(&mut stage, stuck)?;
    let dead = stage.kill_master();
    let part = starve_attempt_of(&mut stage, recovery_master, dead)?;
    let late = order_for(&stage, dead, &part).ok_or("the recovery is planned")?;

    // The master with the most room gets the next attempt.
    let master = true;
    let backup = false;
    let between = stage.world.add_server(Roles { master, backup }, 1, 1 << 20);
    until_attempt_fails(&mut stage, recovery_master)?;
    let id = stage.server_of(between);
    stage.until("another master serves the range", |stage| {
        let master = stage.world.master(between);
        master.is_some_and(|master| master.store().tablets().iter().next().is_some())
    })?;
    stage.pass(1_000);
    stage.kill(between);
    stage.until("the recovery master has replayed that master's log", |stage| {
        let attempts = stage.world.master(recovery_master).map(|master| master.recoveries().held());
        let mut attempts = attempts.into_iter().flatten();
        attempts.any(|held| held.id.master == id && held.takeover.is_some())
    })?;

    let waits = stage.state()?.recoveries().by_master(dead).is_some();
    ensure(waits, "a partition of the first master is stuck")?;
    let delivered = stage.world.with_server(recovery_master, |node, context| {
        node.master()?.handle_order(late);
        node.timer(context);
        Some(())
    });
    delivered.flatten().ok_or("the recovery master runs")?;
    resume_replayer(&mut stage, stuck)?;
    stage.until("all tablets are served", ScenarioStage::is_served)?;
    read_keys(&mut stage)?;
    stage.close()
}

fn write_keys(stage: &mut ScenarioStage) -> Played {
    (0..KEYS).try_for_each(|number| stage.write(&format!("k{number}"), "v"))
}

fn read_keys(stage: &mut ScenarioStage) -> Played {
    (0..KEYS).try_for_each(|number| stage.reads(&format!("k{number}"), "v"))
}

fn stall_next_replayer(stage: &mut ScenarioStage, machine: usize) -> Played {
    let stalls = stage.world.with_server(machine, |node, _| node.stall_next_replayer());
    ensure(stalls.is_some(), "the master runs")
}

fn resume_replayer(stage: &mut ScenarioStage, machine: usize) -> Played {
    let resumed = stage.world.with_server(machine, ServerNode::resume_replayer);
    ensure(resumed == Some(true), "a replayer was stalled")
}

/// The partition of the log of `dead` that `by` is to replay.
fn partition_of(stage: &ScenarioStage, dead: ServerId, by: ServerId) -> Option<Partition> {
    let state = stage.state().ok()?;
    let mut parts = state.recoveries().by_master(dead)?.partitions.iter();
    parts.find(|part| part.by == by).cloned()
}

/// Waits until a master has a partition, and lets the backups postpone its fetches. Other masters
/// get the end of the log before that.
fn starve_attempt_of(
    stage: &mut ScenarioStage,
    machine: usize,
    dead: ServerId,
) -> Result<Partition, String> {
    let by = stage.server_of(machine);
    stage.until("the master has a partition", |stage| partition_of(stage, dead, by).is_some())?;
    stage.pause(machine, Duration::from_millis(30));
    stage.pass(20);
    for backup in stage.backups.clone() {
        lies(stage, backup, Lie::Stalls);
    }
    partition_of(stage, dead, by).ok_or_else(|| "the partition is gone".into())
}

/// Waits until a starved attempt has failed. Then the backups answer again.
fn until_attempt_fails(stage: &mut ScenarioStage, machine: usize) -> Played {
    stage.until("the try fails", |stage| {
        let attempts = stage.world.master(machine).map(Master::recoveries);
        attempts.is_some_and(|attempts| attempts.is_idle() && !attempts.held().is_empty())
    })?;
    for backup in stage.backups.clone() {
        stage.world.with_server(backup, |node, _| node.stop_lying());
    }
    Ok(())
}

/// The leader's order for a partition.
fn order_for(stage: &ScenarioStage, master: ServerId, part: &Partition) -> Option<Order> {
    let state = stage.state().ok()?;
    let order = RecoveryOrder {
        master,
        key: state.servers().by_id(master)?.key,
        end: state.recoveries().by_master(master)?.end,
        attempt: part.attempt,
        tablets: part.tablets.clone(),
        given_up: None,
        ended: state.clients().ended_from(ClientId(0)),
        last: None,
        unused: 0,
    };
    Some(Order { ballot: state.ballot(), command: OrderCommand::Recover(order) })
}
