//! Scenarios of standbys: takeovers, second crashes, and servers that leave.

use std::time::Duration;

use ramkeep_backup::PageFailure;
use ramkeep_wire::entry::Entry;
use ramkeep_wire::segment::entries;
use ramkeep_wire::standby::StandbyState;

use super::stage::{StandbyPlan, disk, ensure};
use super::{Played, ScenarioStage};
use crate::history::Invocation;
use crate::network::Direction;
use crate::node::SnapshotOrder;
use crate::trace::Lines;
use crate::{faults, inspect};

/// Keys that fill a few segments.
const KEYS: usize = 30;
/// How often disks sync by themselves, in milliseconds. No stall of a scenario lasts that long.
const SYNC_INTERVAL: u64 = 3_000;
/// The longest pause of the keys of a server that leaves.
const PROMISED: Duration = Duration::from_millis(250);

impl ScenarioStage {
    /// A master with some keys, and the machine of its standby, which has indexed them.
    fn followed(plan: StandbyPlan, lines: Lines) -> Result<(Self, usize), String> {
        let (mut stage, standby) = Self::with_standby(plan, lines)?;
        stage.overwrite(KEYS, KEYS)?;
        stage.write("x", "old")?;
        stage.write("y", "old")?;
        stage.until_followed()?;
        Ok((stage, standby))
    }

    fn has_keys(&mut self, keys: usize) -> Played {
        (0..keys).try_for_each(|key| self.reads(&format!("k{key}"), &"x".repeat(800)))
    }

    fn change_two_keys(&mut self) -> Played {
        self.write("x", "new")?;
        self.remove("y")
    }

    fn has_changed_keys(&mut self) -> Played {
        self.reads("x", "new")?;
        self.is_absent("y")?;
        self.has_keys(KEYS)
    }

    /// Kills the standby, and runs until a new master has recovered its tablets.
    fn crash_again(&mut self, standby: usize) -> Played {
        let next = self.add_master()?;
        self.kill(standby);
        self.until_served_by(next)
    }
}

fn on_disks() -> StandbyPlan {
    StandbyPlan { disk: Some(disk(SYNC_INTERVAL)), ..StandbyPlan::USUAL }
}

/// *The only backup of the last segments syncs nothing. The power fails after the takeover.*
pub(super) fn safety_an_unsynced_segment_is_replayed_and_not_adopted(lines: Lines) -> Played {
    let plan = StandbyPlan { replicas: 1, ..on_disks() };
    let (mut stage, standby) = ScenarioStage::followed(plan, lines)?;
    stage.stall_only(&[standby]);
    stage.overwrite(2 * KEYS, 2 * KEYS)?;
    stage.pass(300);
    stage.fail_over(standby)?;
    stage.blackout(0);
    stage.comes_back()?;
    stage.has_keys(2 * KEYS)?;
    stage.close()
}

pub(super) fn safety_a_second_crash_is_recovered_from_both_logs(lines: Lines) -> Played {
    let (mut stage, standby) = ScenarioStage::followed(StandbyPlan::USUAL, lines)?;
    let crashed = stage.master_id();
    stage.fail_over(standby)?;
    stage.change_two_keys()?;
    stage.crash_again(standby)?;
    stage.has_changed_keys()?;
    stage.pass(300);
    let mut held = inspect::held(&mut stage.world, crashed).into_iter();
    let is_freed = held.all(|holder| holder.machine == standby || holder.replicas.is_empty());
    ensure(is_freed, "the adopted replicas are freed")?;
    stage.close()
}

/// *The standby has a tablet of its own, and crashes before the leader hears of its takeover.*
pub(super) fn safety_an_undecided_adoption_is_no_part_of_a_log(lines: Lines) -> Played {
    let (mut stage, standby) = ScenarioStage::followed(StandbyPlan::USUAL, lines)?;
    let id = stage.begin_move(stage.quarters(0, 1), stage.master, standby)?;
    stage.until_moved(id)?;
    stage.until_followed()?;
    let next = stage.add_master()?;
    stage.kill_master();
    stage.until("the takeover begins", |stage| inspect::is_adopting(&stage.world, standby))?;
    stage.cut(standby, stage.coordinator, Direction::OneWay, 1_000);
    stage.pass(200);
    ensure(!stage.is_adoption_decided(), "the leader has heard nothing")?;
    stage.kill(standby);
    stage.until_served_by(next)?;
    stage.has_keys(KEYS)?;
    stage.close()
}

/// *Half of the table leaves the standby and comes back, without a key that was removed meanwhile.*
pub(super) fn safety_a_move_takes_adopted_objects_along(lines: Lines) -> Played {
    let (mut stage, standby) = ScenarioStage::followed(StandbyPlan::USUAL, lines)?;
    stage.fail_over(standby)?;
    let other = stage.add_master()?;
    let id = stage.begin_move(stage.quarters(1, 2), standby, other)?;
    stage.until_moved(id)?;
    stage.has_keys(KEYS)?;
    (KEYS / 2..KEYS).try_for_each(|key| stage.remove(&format!("k{key}")))?;
    let id = stage.begin_move(stage.quarters(1, 2), other, standby)?;
    stage.until_moved(id)?;
    for crashes in [true, false] {
        stage.has_keys(KEYS / 2)?;
        (KEYS / 2..KEYS).try_for_each(|key| stage.is_absent(&format!("k{key}")))?;
        if crashes {
            stage.kill(standby);
            stage.until_served_by(other)?;
        }
    }
    stage.close()
}

pub(super) fn safety_a_snapshot_waits_for_the_end_of_an_adoption(lines: Lines) -> Played {
    let (mut stage, standby) = ScenarioStage::followed(StandbyPlan::USUAL, lines)?;
    stage.fail_over(standby)?;
    let operator = stage.world.add_snapshot_taker();
    stage.world.order_snapshots(operator, &[SnapshotOrder::PLAIN]);
    stage.pass(500);
    stage.resume_copying(standby)?;
    stage.until("the snapshot ends", |stage| {
        stage.world.snapshot_taker(operator).is_some_and(|taker| taker.is_idle())
    })?;
    let outcome = stage.world.snapshot_taker(operator).and_then(|taker| taker.outcomes.last());
    outcome.ok_or("no snapshot has ended")?.result.as_ref().map_err(ToString::to_string)?;
    stage.close()
}

/// *The standby's copies are durable, but no disk has them when the power fails.*
pub(super) fn safety_adopted_segments_outlive_unsynced_copies(lines: Lines) -> Played {
    let (mut stage, standby) = ScenarioStage::followed(on_disks(), lines)?;
    stage.fail_over(standby)?;
    stage.until_synced()?;
    stage.stall_all();
    stage.resume_copying(standby)?;
    stage.pass(500);
    stage.blackout(100);
    stage.comes_back()?;
    stage.has_keys(KEYS)?;
    stage.close()
}

/// *The power fails, and the only machine with the adopted segments comes back late.*
pub(super) fn safety_a_missing_adopted_segment_is_no_power_loss(lines: Lines) -> Played {
    let plan = StandbyPlan { replicas: 1, ..on_disks() };
    let (mut stage, standby) = ScenarioStage::followed(plan, lines)?;
    // The standby's log gets a whole head from before its takeover.
    stage.world.master(standby).ok_or("the standby runs")?.store().writer().close_head();
    stage.pass(300);
    stage.fail_over(standby)?;
    stage.until_synced()?;
    stage.blackout(100);
    stage.power_on_without(&[standby]);
    stage.pass(5_000);
    ensure(stage.power_losses().is_empty(), "the leader offers no power loss")?;
    stage.comes_back()?;
    stage.has_keys(KEYS)?;
    stage.close()
}

/// *A bit flips in a value that is only in an adopted segment.*
pub(super) fn safety_a_damaged_adopted_replica_is_fetched_again(lines: Lines) -> Played {
    let (mut stage, standby) = ScenarioStage::followed(StandbyPlan::USUAL, lines)?;
    let crashed = stage.master_id();
    stage.fail_over(standby)?;
    let held = inspect::held(&mut stage.world, crashed);
    for (info, contents) in
        held.iter().filter(|holder| holder.machine == standby).flat_map(|holder| &holder.replicas)
    {
        let is_wanted =
            |entry: &Entry<'_>| matches!(entry, Entry::Object(object) if object.key == b"k7");
        for (at, _) in entries(contents).flatten().filter(|(_, entry)| is_wanted(entry)) {
            let in_value = at + 400;
            let master = stage.world.master(standby).ok_or("the standby runs")?;
            master.store().flip_adopted(info.segment, in_value);
            faults::flip(&mut stage.world, standby, crashed, info.segment, &[(in_value, 0)]);
        }
    }
    stage.begin(1, "k7", Invocation::Read);
    stage.pass(100);
    stage.resume_copying(standby)?;
    stage.has_keys(KEYS)?;
    stage.close()
}

/// *A page in the middle of a value becomes zeros just after a client's read or the copying has read it.
/// Later the standby crashes, so its log must be intact too.*
pub(super) fn safety_a_page_that_fails_after_a_read_changes_no_value(lines: Lines) -> Played {
    // An entry takes two reads. The copying first passes some entries that are no objects.
    for (is_read_first, earlier_reads) in
        [(true, 0), (true, 1), (false, 20), (false, 21), (false, 23)]
    {
        let (mut stage, standby) = ScenarioStage::followed(StandbyPlan::USUAL, lines)?;
        let failure = PageFailure { master: stage.master_id(), earlier_reads, byte: 400 };
        stage.fail_over(standby)?;
        stage.world.backup(standby).ok_or("the standby runs")?.store().fail_lent_page(failure);
        let take_page =
            |stage: &ScenarioStage| stage.world.backup(standby)?.store().take_failed_page();
        if is_read_first {
            stage.begin(1, "k7", Invocation::Read);
            stage.pass(100);
        }
        stage.world.with_server(standby, |node, _| node.standing_by.stalls_copying = false);
        stage.until("the page fails", |stage| {
            take_page(stage)
                .is_some_and(|page| faults::erase(&stage.world, standby, &page).is_some())
        })?;
        stage.resume_copying(standby)?;
        stage.has_keys(KEYS)?;
        stage.crash_again(standby)?;
        stage.has_keys(KEYS)?;
        stage.close()?;
    }
    Ok(())
}

/// *The master that leaves hears nothing more from the cluster, but a client still reaches it.*
pub(super) fn safety_a_master_that_leaves_answers_nothing(lines: Lines) -> Played {
    let plan = StandbyPlan { lease_us: 400_000, ..StandbyPlan::USUAL };
    let (mut stage, standby) = ScenarioStage::followed(plan, lines)?;
    stage.reads("x", "old")?;
    for other in stage.backups.clone().into_iter().chain([stage.coordinator]) {
        stage.cut(other, stage.master, Direction::OneWay, 1_000);
    }
    ensure(stage.world.leave(stage.master), "the master can leave")?;
    stage.until_served_by(standby)?;
    stage.reads("x", "old")?;
    stage.close()
}

pub(super) fn safety_nobody_waits_for_a_lease_that_was_returned(lines: Lines) -> Played {
    let plan = StandbyPlan { lease_us: 400_000, ..StandbyPlan::USUAL };
    let (mut stage, standby) = ScenarioStage::followed(plan, lines)?;
    stage.write("x", "renews the lease")?;
    let began = stage.now();
    ensure(stage.world.leave(stage.master), "the master can leave")?;
    stage.write("x", "new")?;
    let pause = stage.now().since(began);
    ensure(pause < PROMISED, &format!("the keys have paused for {pause:?}"))?;
    ensure(inspect::is_adopting(&stage.world, standby), "the standby has taken over")?;
    stage.close()
}

pub(super) fn standby_that_lacks_memory_serves_at_once_and_is_relieved(lines: Lines) -> Played {
    let plan = StandbyPlan { segments: 22, ..StandbyPlan::USUAL };
    let (mut stage, standby) = ScenarioStage::with_standby(plan, lines)?;
    stage.overwrite(5 * KEYS, 5 * KEYS)?;
    let other = stage.add_master()?;
    stage.until_followed()?;
    stage.fail_over(standby)?;
    stage.has_keys(5 * KEYS)?;
    stage.resume_copying(standby)?;
    stage.until("the adoption ends", |stage| !stage.is_adoption_decided())?;
    ensure(stage.objects(other) > 0, "ranges have moved away")?;
    stage.has_keys(5 * KEYS)?;
    stage.close()
}

pub(super) fn standby_that_copies_is_shown_by_a_new_leader(lines: Lines) -> Played {
    let plan = StandbyPlan { coordinators: 3, ..StandbyPlan::USUAL };
    let (mut stage, standby) = ScenarioStage::followed(plan, lines)?;
    let crashed = stage.master_id();
    stage.fail_over(standby)?;
    stage.kill(stage.leader()?);
    stage.pass(2_000);
    let mut ended = stage.status()?.recovered.into_iter();
    let is_shown =
        ended.any(|recovery| recovery.master == crashed && recovery.moments.planned_us.is_some());
    ensure(is_shown, "the new leader names the takeover")?;
    stage.close()
}

/// *Two masters share the only standby. One has a limit of RAM, and so keeps asking for a standby of its own.*
pub(super) fn a_shared_standby_stays_ready_while_its_master_seeks_another(lines: Lines) -> Played {
    let (mut stage, standby) = ScenarioStage::followed(StandbyPlan::USUAL, lines)?;
    stage.world.master(stage.master).ok_or("the master runs")?.plan_log(Some(1 << 30));
    stage.add_master()?;
    for _ in 0..2_500 {
        stage.pass(10);
        let is_ready = matches!(stage.standby_state(), Some(StandbyState::Appointed(_, progress))
            if progress.readiness.is_some());
        ensure(is_ready, "the standby stays ready")?;
    }
    stage.fail_over(standby)?;
    stage.resume_copying(standby)?;
    stage.has_keys(KEYS)?;
    stage.close()
}
