//! Scenarios of small clusters that lose and restart whole machines.

use std::time::Duration;

use ramkeep_wire::KeyHash;
use ramkeep_wire::coordinator::{Answer, Request};
use ramkeep_wire::copies::{COLD_START_WAIT, REDUNDANCY_LEASE, Redundancy};
use ramkeep_wire::order::TabletGrant;

use super::promises::{Objects, servers_in};
use super::stage::{disk, ensure};
use super::{Played, ScenarioStage};
use crate::history::{Invocation, Observed};
use crate::inspect;
use crate::network::Direction;
use crate::node::FrameDisk;
use crate::trace::Lines;

const OBJECTS: Objects = Objects { count: 90, bytes: 800 };
/// The same keys with other values.
const CHANGED: Objects = Objects { bytes: 801, ..OBJECTS };

impl ScenarioStage {
    /// Three machines with one server each, which hold [`OBJECTS`].
    fn of_three(disk: Option<FrameDisk>, lines: Lines) -> Result<Self, String> {
        let mut stage = Self::of_machines(&servers_in("abc"), disk, lines)?;
        stage.takes(OBJECTS)?;
        stage.pass(500);
        Ok(stage)
    }

    pub(super) fn takes(&mut self, objects: Objects) -> Played {
        ensure(self.write_objects(0..objects.count, objects.bytes)?, "all writes are acknowledged")
    }

    fn redundancy(&mut self) -> Result<Redundancy, String> {
        match self.ask(Request::Redundancy)? {
            Answer::Redundancy(redundancy) => Ok(redundancy),
            other => Err(format!("expected the redundancy, got {other:?}")),
        }
    }

    /// One of the keys of [`OBJECTS`] that the first server owns.
    fn key_of_master(&self) -> Result<String, String> {
        let state = self.state()?;
        let tablets = inspect::tablets(&state, self.master_id());
        let is_owned = |key: &String| {
            inspect::tablet_of(
                &inspect::hasher(&state),
                &tablets,
                &(self.table(), key.clone().into_bytes()),
            )
            .is_some()
        };
        (0..OBJECTS.count)
            .map(|number| format!("k{number}"))
            .find(is_owned)
            .ok_or_else(|| "it owns no key".into())
    }

    fn refuses_a_write(&mut self) -> Played {
        let outcome = self.answer(&self.key_of_master()?, Invocation::write("refused"))?;
        ensure(
            !matches!(outcome, Observed::Written { .. }),
            "a write is acknowledged by one backup",
        )
    }

    fn until_absorbed(&mut self) -> Played {
        self.until("nothing is adopted", |stage| {
            stage.is_served_by_live_masters() && !stage.is_adoption_decided()
        })
    }

    fn until_all_have_standbys(&mut self) -> Played {
        self.pass(2_000);
        self.until("each master has a standby", |stage| {
            stage.backups.iter().all(|machine| inspect::has_ready_standby(&stage.world, *machine))
        })?;
        self.pass(200);
        Ok(())
    }
}

pub(super) fn machine_two_of_three_write_and_return_to_three_copies(lines: Lines) -> Played {
    for lost in 0..3 {
        let mut stage = ScenarioStage::of_three(None, lines)?;
        let away = [stage.coordinators[lost], stage.backups[lost]];
        away.iter().for_each(|machine| stage.kill(*machine));
        stage.takes(CHANGED)?;
        ensure(
            stage.redundancy()?.of_new_writes == 1,
            "the leader knows that writes are degraded",
        )?;
        stage.until_absorbed()?;
        away.iter().for_each(|machine| stage.world.start(*machine));
        stage.pass(3_000);
        let promise = stage.shown_domains()?.promise;
        ensure(promise.survived.servers == 2, &format!("after the return: {promise:?}"))?;
        ensure(stage.redundancy()?.of_recent_writes == 2, "all writes have their copies")?;
        let others = [1, 2].map(|next| stage.backups[(lost + next) % 3]);
        stage.outlives(&others, CHANGED)?;
    }
    Ok(())
}

pub(super) fn safety_a_degraded_cluster_survives_the_one_loss_that_it_promises(
    lines: Lines,
) -> Played {
    for second in 0..2 {
        let mut stage = ScenarioStage::of_three(None, lines)?;
        stage.kill(stage.backups[2]);
        stage.takes(CHANGED)?;
        stage.until_absorbed()?;
        stage.pass(500);
        let promise = stage.shown_domains()?.promise;
        ensure(promise.survived.servers == 1, &format!("the promise is {promise:?}"))?;
        stage.destroy(&[stage.backups[second]]);
        // Its replicas are stale.
        stage.world.start(stage.backups[2]);
        stage.serves_again(CHANGED)?;
    }
    Ok(())
}

pub(super) fn safety_an_unreachable_backup_degrades_no_write(lines: Lines) -> Played {
    let mut stage = ScenarioStage::of_three(None, lines)?;
    let key = stage.key_of_master()?;
    stage.cut(stage.master, stage.backups[2], Direction::Both, 1_000);
    stage.sever(stage.master, stage.backups[2]);
    stage.begin_write(0, &key, "new");
    stage.pass(900);
    ensure(stage.redundancy()?.of_new_writes == 2, "no server is declared crashed")?;
    ensure(
        !matches!(stage.last(&key).outcome, Observed::Written { .. }),
        "a write is acknowledged by one backup",
    )?;
    stage.close()
}

pub(super) fn safety_the_minimum_holds_when_it_changes(lines: Lines) -> Played {
    let mut stage = ScenarioStage::of_three(None, lines)?;
    stage.kill(stage.backups[2]);
    stage.takes(CHANGED)?;
    stage.ask(Request::SetMinReplicas(2))?;
    stage.pass(300);
    stage.refuses_a_write()?;
    stage.ask(Request::SetMinReplicas(1))?;
    stage.pass(300);
    stage.takes(OBJECTS)?;
    stage.close()
}

pub(super) fn safety_a_short_head_takes_no_write_before_it_is_recorded(lines: Lines) -> Played {
    let mut stage = ScenarioStage::of_three(None, lines)?;
    stage.kill(stage.backups[2]);
    stage.takes(CHANGED)?;
    stage.roll()?;
    stage.write(&stage.key_of_master()?, "new")?;
    let state = stage.state()?;
    let server = state.servers().by_id(stage.master_id()).ok_or("the master is listed")?;
    ensure(
        server.epochs.get(&stage.head()).is_some_and(|set| set.backups.len() == 1),
        "the head is not recorded",
    )?;
    stage.close()
}

pub(super) fn safety_a_stale_replica_makes_no_power_loss(lines: Lines) -> Played {
    let mut stage = ScenarioStage::of_three(Some(disk(40)), lines)?;
    let key = stage.key_of_master()?;
    let master = stage.master_id();
    stage.until_synced()?;
    stage.kill(stage.backups[2]);
    stage.write(&key, "degraded")?;
    stage.pass(500);
    stage.blackout(0);
    // The write's only backup stays away.
    stage.power_on_without(&[stage.backups[1]]);
    stage.pass(5_000);
    ensure(
        stage.power_losses().iter().all(|loss| loss.accept.master != master),
        "a synced write is offered as a power loss",
    )?;
    stage.comes_back()?;
    stage.reads(&key, "degraded")?;
    stage.close()
}

pub(super) fn safety_no_write_is_degraded_within_the_lease_of_an_answer(lines: Lines) -> Played {
    let mut stage = ScenarioStage::of_three(None, lines)?;
    let key = stage.key_of_master()?;
    let crashed = stage.server_of(stage.backups[2]);
    stage.kill(stage.backups[2]);
    stage.begin_write(0, &key, "new");
    stage.until("the crash is decided", |stage| {
        stage.state().is_ok_and(|state| state.live_server(crashed).is_err())
    })?;
    stage.pass(REDUNDANCY_LEASE.as_millis() as u64);
    ensure(!stage.answered(&key), "the write is answered while a front may count two backups")?;
    stage.until("the write is answered", ScenarioStage::idle)?;
    stage.reads(&key, "new")?;
    stage.close()
}

pub(super) fn machine_a_cold_start_waits_for_the_third_and_then_goes_on(lines: Lines) -> Played {
    let mut stage = ScenarioStage::of_three(None, lines)?;
    stage.backups.clone().into_iter().for_each(|machine| stage.kill(machine));
    stage.pass(3_000);
    stage.power_on_without(&[stage.backups[2]]);
    stage.pass(COLD_START_WAIT.as_millis() as u64 - 1_000);
    let recoveries = stage.status()?.recoveries;
    ensure(
        recoveries.iter().any(|recovery| recovery.phase.contains("late servers")),
        &format!("the recoveries are {recoveries:?}"),
    )?;
    stage.serves_again(OBJECTS)?;
    stage.takes(CHANGED)
}

pub(super) fn machine_a_restarted_server_gets_its_tablets_and_keeps_its_replicas(
    lines: Lines,
) -> Played {
    let mut stage = ScenarioStage::of_three(None, lines)?;
    stage.until_all_have_standbys()?;
    let restarted = stage.backups[2];
    let objects = stage.objects(restarted);
    let written =
        |stage: &ScenarioStage| stage.written(stage.backups[0]) + stage.written(stage.backups[1]);
    let before = written(&stage);
    stage.kill(restarted);
    stage.until("a standby takes over", ScenarioStage::is_adoption_decided)?;
    stage.pass(2_000);
    stage.world.start(restarted);
    stage.until_absorbed()?;
    stage.pass(1_000);
    ensure(stage.objects(restarted) == objects, "the tablets have not come back")?;
    let copied = written(&stage) - before;
    ensure(
        copied < objects * OBJECTS.bytes as u64 / 2,
        &format!("the others have copied {copied} bytes"),
    )?;
    ensure(stage.shown_domains()?.promise.survived.servers == 2, "copies are missing")?;
    stage.outlives(&[stage.backups[0], stage.backups[1]], OBJECTS)
}

pub(super) fn machine_an_empty_server_gets_the_adopted_tablets_without_another_copy(
    lines: Lines,
) -> Played {
    for is_balancing in [true, false] {
        let mut stage = ScenarioStage::of_three(None, lines)?;
        stage.ask(Request::SetBalancing(is_balancing))?;
        stage.until_all_have_standbys()?;
        let survivors = [stage.backups[0], stage.backups[1]];
        let objects = stage.objects(stage.backups[2]);
        let written =
            |stage: &ScenarioStage| stage.written(survivors[0]) + stage.written(survivors[1]);
        let before = written(&stage);
        stage.kill(stage.backups[2]);
        stage.until("a standby takes over", ScenarioStage::is_adoption_decided)?;
        stage.add_servers(&servers_in("c"))?;
        stage.until_absorbed()?;
        let moved = stage.objects(stage.backups[3]);
        ensure(
            moved == u64::from(is_balancing) * objects,
            &format!("{moved} of {objects} have moved"),
        )?;
        let has_copied = written(&stage) - before >= objects * OBJECTS.bytes as u64 / 2;
        ensure(has_copied != is_balancing, "the standby copies just what stays with it")?;
        stage.pass(2_000);
        stage.outlives(&survivors, OBJECTS)?;
    }
    Ok(())
}

pub(super) fn machine_survivors_are_evened_out_only_on_request_while_a_server_may_return(
    lines: Lines,
) -> Played {
    let mut stage = ScenarioStage::of_three(None, lines)?;
    stage.ask(Request::SetBalancing(true))?;
    stage.until_all_have_standbys()?;
    let before = stage.moves()?.moves;
    stage.kill(stage.backups[2]);
    stage.until("a standby takes over", ScenarioStage::is_adoption_decided)?;
    stage.until_absorbed()?;
    stage.pass(2_000);
    let report = stage.moves()?;
    let says_why = report.obstacle.as_ref().is_some_and(|why| why.contains("a server is missing"));
    ensure(report.moves == before && says_why, &format!("balancing does not wait: {report:?}"))?;
    stage.ask(Request::BalanceOnce)?;
    stage.pass(3_000);
    ensure(stage.moves()?.is_even, "the survivors are not even")
}

pub(super) fn machine_a_standby_takes_over_right_after_a_merge(lines: Lines) -> Played {
    let mut stage = ScenarioStage::of_three(None, lines)?;
    let owned = |stage: &ScenarioStage, machine| {
        stage.state().map_or(Vec::new(), |state| inspect::tablets(&state, stage.server_of(machine)))
    };
    // Two small neighbours leave the masters even, as a merge requires.
    let source = stage.backups[1];
    for _ in 0..2 {
        let tablet = *owned(&stage, source).first().ok_or("it has a tablet")?;
        let last = KeyHash(tablet.first.0 + (tablet.last.0 - tablet.first.0) / 32);
        let id = stage.begin_move(
            TabletGrant { table: tablet.table, first: tablet.first, last },
            source,
            stage.master,
        )?;
        stage.until_moved(id)?;
        stage.takes(CHANGED)?;
    }
    stage.until_all_have_standbys()?;
    stage.ask(Request::SetBalancing(true))?;
    stage.until("the tablets are merged", |stage| owned(stage, stage.master).len() < 3)?;
    stage.kill_master();
    stage.until("all is served", ScenarioStage::is_served_by_live_masters)?;
    ensure(stage.is_adoption_decided(), "the whole log is replayed")?;
    stage.serves_again(CHANGED)
}

/// Fills three machines with two servers each, until there are `most` objects or `status` warns. Returns the
/// objects that were there without a warning.
fn fill_machines(most: usize, lines: Lines) -> Result<(ScenarioStage, Objects), String> {
    const BATCH: usize = 12;
    let mut plans = servers_in("abcabc");
    plans.iter_mut().for_each(|plan| plan.segments = 40);
    let mut stage = ScenarioStage::of_machines(&plans, None, lines)?;
    let mut objects = Objects { count: 0, bytes: 1_200 };
    while objects.count < most {
        let are_taken = stage.write_objects(objects.count..objects.count + BATCH, objects.bytes)?;
        stage.pass(60);
        if !are_taken || !stage.shortages()?.is_empty() {
            break;
        }
        objects.count += BATCH;
    }
    Ok((stage, objects))
}

pub(super) fn safety_standbys_take_over_a_machine_unless_status_has_warned(lines: Lines) -> Played {
    let (mut full, most) = fill_machines(usize::MAX, lines)?;
    let (mut stage, objects) = fill_machines(most.count, lines)?;
    stage.until_all_have_standbys()?;
    // A machine without power is silent. If its ports refused, the next leader would scatter such small
    // logs before the standbys have found it.
    let lost = [stage.backups[0], stage.backups[3]];
    lost.iter().for_each(|machine| stage.pause(*machine, Duration::from_secs(60)));
    stage.destroy(&[stage.leader()?]);
    stage.until("two standbys take over", |stage| {
        stage.state().is_ok_and(|state| state.adoptions().count() == 2)
    })?;
    stage.destroy(&lost);
    stage.serves_again(objects)?;
    stage.until_absorbed()?;
    let shortages = full.status()?.shortages;
    let is_warned = shortages
        .iter()
        .any(|shortage| shortage.text.contains("domain") && shortage.text.contains("more --ram"));
    ensure(is_warned, &format!("the warnings are {shortages:?}"))
}
