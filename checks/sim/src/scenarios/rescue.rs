//! Scenarios of a rescue from a coordinator that was away, with the servers' mirrors.

use ramkeep_coordinator::State;
use ramkeep_coordinator::limits::MIRROR_TIMEOUT;
use ramkeep_wire::ProtocolVersion;
use ramkeep_wire::coordinator::{Answer, RecoveryReport, Request, TabletState};

use super::promises::{Objects, servers_in};
use super::stage::{disk, ensure};
use super::{Played, ScenarioStage};
use crate::faults;
use crate::node::{DiskTrouble, FrameDisk, ServerNode};
use crate::trace::Lines;

const OBJECTS: Objects = Objects { count: 30, bytes: 800 };
/// The same keys with other values.
const CHANGED: Objects = Objects { bytes: 801, ..OBJECTS };

impl ScenarioStage {
    /// Three machines, of which the third is down with its coordinator and its server. The others have
    /// changed all objects since.
    fn without_third_machine(disk: Option<FrameDisk>, lines: Lines) -> Result<Self, String> {
        let mut stage = Self::of_machines(&servers_in("abc"), disk, lines)?;
        stage.takes(OBJECTS)?;
        stage.pass(1_000);
        stage.kill(stage.survivor());
        stage.kill(stage.backups[2]);
        stage.serves_again(OBJECTS)?;
        stage.takes(CHANGED)?;
        Ok(stage)
    }

    fn survivor(&self) -> usize {
        self.coordinators[2]
    }

    fn lose_the_other_coordinators(&mut self) {
        for machine in [self.coordinators[0], self.coordinators[1]] {
            self.world.take_journal(machine);
        }
    }

    fn restart(&mut self, machine: usize) {
        if self.world.server(machine).is_some() {
            self.kill(machine);
        }
        self.world.start(machine);
    }

    fn has_diverged(&self, machine: usize) -> bool {
        self.world.server(machine).is_some_and(ServerNode::has_diverged)
    }

    /// Rescues the cluster with the answers of these servers, and checks the changed objects.
    fn close_after_rescue(mut self, asked: &[usize]) -> Played {
        self.world.rescue(self.survivor(), asked)?;
        self.serves_again(CHANGED)?;
        self.close()
    }
}

/// *A master crashes while no mirror reaches its disk. Then the coordinators are lost, and the backups
/// restart.*
pub(super) fn safety_no_server_acts_on_a_decision_that_a_rescue_would_lose(lines: Lines) -> Played {
    let (mut stage, _) = ScenarioStage::with_group(3, 3, lines)?.with_target()?;
    stage.pass(1_000);
    let leader = stage.leader()?;
    let mut lost = stage.coordinators.clone();
    let survivor = lost.remove(usize::from(lost[0] == leader));
    stage.kill(survivor);
    for backup in stage.backups.clone() {
        stage.world.with_server(backup, |node, _| node.hang_mirror_file());
    }
    stage.kill_master();
    stage.begin_write(0, "x", "new");
    stage.pass(1_500);
    lost.into_iter().for_each(|machine| stage.kill(machine));
    stage.backups.clone().into_iter().for_each(|backup| stage.restart(backup));
    let servers = Vec::from_iter(stage.world.server_machines());
    stage.world.rescue(survivor, &servers)?;
    stage.until("the write is answered", ScenarioStage::idle)?;
    stage.reads("x", "new")?;
    stage.has_all_keys()?;
    stage.close()
}

/// *A coordinator is down, and the disk of one backup hangs.*
pub(super) fn safety_a_silent_mirror_delays_the_cluster_once(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_group(3, 2, lines)?;
    let leader = stage.leader()?;
    stage.kill(stage.coordinators[usize::from(stage.coordinators[0] == leader)]);
    stage.world.with_server(stage.backups[0], |node, _| node.hang_mirror_file());
    let mut waits = Vec::new();
    for name in ["first", "second"] {
        let began = stage.now();
        let answer = stage.ask(Request::CreateTable { name: name.into(), once: None })?;
        ensure(matches!(answer, Answer::Table(_)), "the table is made")?;
        waits.push(stage.now().since(began));
    }
    let is_expected = waits[0] > MIRROR_TIMEOUT / 2 && waits[1] < MIRROR_TIMEOUT / 10;
    ensure(is_expected, &format!("the tables took {waits:?}"))?;
    stage.close()
}

/// *The third machine is down, and the others go on. They may restart, and the third may be back.*
pub(super) fn safety_a_rescue_continues_from_the_servers(lines: Lines) -> Played {
    for (restarts, is_back) in [(false, false), (true, false), (true, true)] {
        let mut stage = ScenarioStage::without_third_machine(None, lines)?;
        if restarts {
            stage.restart(stage.backups[0]);
            stage.restart(stage.backups[1]);
            stage.world.start(stage.backups[2]);
            stage.serves_again(CHANGED)?;
            stage.pass(1_000);
            stage.kill(stage.backups[2]);
        }
        stage.lose_the_other_coordinators();
        if is_back {
            stage.world.start(stage.backups[2]);
        }
        let asked = stage.backups.clone();
        let played = stage.close_after_rescue(&asked);
        played.map_err(|why| format!("restarts {restarts}, is back {is_back}: {why}"))?;
    }
    Ok(())
}

/// *The power fails everywhere, and takes the disks of two coordinators with it.*
pub(super) fn safety_a_rescue_reads_mirrors_from_disks(lines: Lines) -> Played {
    let mut stage = ScenarioStage::without_third_machine(Some(disk(100)), lines)?;
    stage.pass(1_000);
    stage.blackout(0);
    stage.lose_the_other_coordinators();
    let asked = stage.backups.clone();
    asked.iter().for_each(|machine| stage.world.start(*machine));
    stage.world.rescue(stage.survivor(), &asked)?;
    stage.comes_back()?;
    stage.serves_again(CHANGED)?;
    stage.close()
}

/// *A rescue asks only the stale server. The others run meanwhile, or start later.*
pub(super) fn safety_servers_refuse_a_rescue_that_has_missed_them(lines: Lines) -> Played {
    for keep_running in [false, true] {
        let mut stage = ScenarioStage::without_third_machine(None, lines)?;
        let [first, second, stale] = stage.backups[..] else {
            return Err("there are three".into());
        };
        stage.pass(1_000);
        stage.lose_the_other_coordinators();
        stage.world.start(stale);
        if !keep_running {
            stage.restart(first);
            stage.restart(second);
        }
        let blind = stage.world.rescue(stage.survivor(), &[stale])?;
        ensure(blind.silent.len() == 2, "the rescue names the servers that it has missed")?;
        stage.until("both refuse", |stage| {
            stage.has_diverged(first) && stage.has_diverged(second)
        })?;
        stage.pass(3_000);
        let recoveries = stage.status()?.recoveries;
        let offers_loss = recoveries.iter().any(|report| report.missing.is_some());
        ensure(!offers_loss, &format!("a loss is offered: {recoveries:?}"))?;

        // The stale server follows the rescued group, whose history the others contradict.
        faults::restart_stopped(&mut stage.world);
        let refused = stage.world.rescue(stage.survivor(), &[first, second, stale]).err();
        ensure(refused.is_some_and(|why| why.contains("cannot be merged")), "a rescue stops")?;
        stage.kill(stale);
        stage.world.add_twin(stale);
        stage.world.scrap(stale);
        let played = stage.close_after_rescue(&[first, second]);
        played.map_err(|why| format!("keep running {keep_running}: {why}"))?;
    }
    Ok(())
}

/// *Only a master answers. It keeps no mirror, but its server list shows what the survivor has missed.*
pub(super) fn safety_a_rescue_stops_before_a_newer_server_without_a_mirror(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_group(3, 3, lines)?;
    stage.write("x", "old")?;
    stage.kill(stage.survivor());
    let next = stage.add_master()?;
    stage.kill_master();
    stage.until_served_by(next)?;
    stage.lose_the_other_coordinators();
    let refused = stage.world.rescue(stage.survivor(), &[next]).err();
    ensure(refused.is_some_and(|why| why.contains("To save the data")), "the rescue stops")
}

/// *A rescue asks only the stale server, and the others refuse its group. The leader restarts, and new
/// servers join, on which the stale replicas could be replayed.*
pub(super) fn safety_no_old_replica_is_replayed_past_a_diverged_server(lines: Lines) -> Played {
    let mut stage = ScenarioStage::without_third_machine(None, lines)?;
    let [first, second, stale] = stage.backups[..] else {
        return Err("there are three".into());
    };
    stage.pass(1_000);
    stage.lose_the_other_coordinators();
    [first, second, stale].into_iter().for_each(|machine| stage.restart(machine));
    stage.world.rescue(stage.survivor(), &[stale])?;
    stage.until("both refuse", |stage| stage.has_diverged(first) && stage.has_diverged(second))?;
    stage.pass(1_000);
    stage.kill(stage.survivor());
    stage.world.start(stage.survivor());
    let joined = [first, second].map(|like| stage.world.add_twin(like));
    stage.pass(5_000);

    let status = stage.status()?;
    ensure(status.count_tablets(|state| state != TabletState::Down) == 0, "no tablet is served")?;
    let objects = |report: &RecoveryReport| report.stuck && report.phase.contains("has missed");
    ensure(status.recoveries.iter().all(objects), &format!("{:?}", status.recoveries))?;
    let state = stage.state()?;
    let restored = State::from_bytes(&state.to_bytes(), ProtocolVersion::NEWEST);
    ensure(restored.is_ok_and(|restored| restored == *state), "a snapshot keeps the objection")?;

    faults::restart_stopped(&mut stage.world);
    for machine in joined.into_iter().flatten().chain([stale]) {
        stage.kill(machine);
        stage.world.scrap(machine);
    }
    stage.world.add_twin(first);
    let again = stage.world.rescue(stage.survivor(), &[first, second])?;
    let discarded = again.discarded.map(|era| era.servers.len());
    ensure(discarded == Some(3), "the second rescue names the servers of the first")?;
    stage.serves_again(CHANGED)?;
    stage.close()
}

/// *The third server is back with a failed disk and a wrong clock, and on probation.*
pub(super) fn rescue_beside_a_sick_server(lines: Lines) -> Played {
    let mut stage = ScenarioStage::without_third_machine(Some(disk(100)), lines)?;
    let sick = stage.backups[2];
    stage.world.set_clock_error(sick, 7_200_000_000);
    stage.world.change_disk(sick, |disk| disk.trouble = Some(DiskTrouble::Fails));
    stage.world.start(sick);
    stage.pass(2_000);
    stage.lose_the_other_coordinators();
    stage.world.rescue(stage.survivor(), &stage.backups)?;
    stage.serves_again(CHANGED)?;
    stage.takes(OBJECTS)?;
    stage.pass(3_000);
    ensure(stage.state()?.probation().len() == 1, "the sick server counts")?;
    stage.stall_only(&[]);
    stage.restart(sick);
    stage.close()
}
