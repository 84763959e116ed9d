//! Scenarios of moves between living masters.

use std::time::Duration;

use ramkeep_wire::coordinator::{Answer, Request};
use ramkeep_wire::moves::{Move, MoveStage};
use ramkeep_wire::order::{LogEnd, LostTablet, OrderCommand, OrderReply, RecoveryOrder};
use ramkeep_wire::{CertificateKey, EndedClients, KeyHash, LogPosition, MoveId};

use super::power::LONG_SYNC_INTERVAL;
use super::stage::{StandbyPlan, disk, ensure};
use super::{Played, ScenarioStage};
use crate::history::{Invocation, Observed};
use crate::network::Direction;
use crate::trace::Lines;

/// Keys that most scenarios move.
const KEYS: usize = 24;
/// Number of events between the crash points that are tested in a move.
const CRASH_STRIDE: usize = 5;

impl ScenarioStage {
    /// A master with some keys, and the machine of an empty one.
    pub(super) fn with_target(mut self) -> Result<(Self, usize), String> {
        self.overwrite(KEYS, KEYS)?;
        self.write("x", "old")?;
        let target = self.add_master()?;
        Ok((self, target))
    }

    fn is_frozen(&self) -> bool {
        let master = self.world.master(self.master);
        let all = (KeyHash(0), KeyHash(u64::MAX));
        master.is_some_and(|master| master.store().tablets().is_frozen(self.table(), all.0, all.1))
    }

    /// Commits a move of the whole table, of which the source hears nothing for three seconds.
    fn commit_unheard(&mut self, target: usize) -> Result<MoveId, String> {
        let id = self.begin_move(self.quarters(0, 3), self.master, target)?;
        self.until("the copy begins", |stage| stage.objects(target) > 0)?;
        self.cut(self.coordinator, self.master, Direction::OneWay, 3_000);
        self.until("the commit", |stage| stage.is_committed(id))?;
        Ok(id)
    }

    pub(super) fn has_all_keys(&mut self) -> Played {
        (0..KEYS).try_for_each(|key| self.reads(&format!("k{key}"), &"x".repeat(800)))
    }
}

pub(super) fn safety_changes_follow_the_walk(lines: Lines) -> Played {
    let (mut stage, target) = ScenarioStage::new(3, lines)?.with_target()?;
    (0..5).try_for_each(|_| stage.write("often", "written"))?;
    stage.remove("often")?;
    let id = stage.begin_move(stage.quarters(0, 3), stage.master, target)?;
    stage.until("the walk", |stage| stage.objects(target) > KEYS as u64)?;
    // Until the target's log is durable, the source does not freeze.
    stage.cut_from_backups(target, Direction::Both, 150);
    stage.remove("k0")?;
    stage.write("x", "new")?;
    stage.write("y", "made")?;
    ensure(!stage.is_committed(id), "the source serves meanwhile")?;
    stage.until_moved(id)?;
    ensure(stage.objects(stage.master) == 0, "the source is swept")?;
    for _ in 0..2 {
        stage.is_absent("k0")?;
        stage.reads("x", "new")?;
        stage.reads("y", "made")?;
        stage.write("often", "with a version that it never had")?;
        if stage.world.master(target).is_some() {
            stage.kill(target);
        }
    }
    stage.close()
}

pub(super) fn safety_no_commit_before_the_target_is_synced(lines: Lines) -> Played {
    let (mut stage, target) =
        ScenarioStage::on_disks(disk(LONG_SYNC_INTERVAL), 2, 3, lines)?.with_target()?;
    let id = stage.begin_move(stage.quarters(0, 3), stage.master, target)?;
    stage.until("the freeze", ScenarioStage::is_frozen)?;
    stage.stall_all();
    let why = stage.until_closed(id)?.unwrap_or_default();
    ensure(why.contains("hand-over took"), "the source gives up")?;
    stage.stall_only(&[]);
    stage.write("x", "thawed")?;
    stage.until("the target is swept", |stage| stage.objects(target) == 0)
}

pub(super) fn safety_a_crash_at_any_message_leaves_one_owner(lines: Lines) -> Played {
    for victim in 0..4 {
        for events in (0..).step_by(CRASH_STRIDE) {
            let (mut stage, target) = ScenarioStage::with_group(3, 3, lines)?.with_target()?;
            let id = stage.begin_move(stage.quarters(1, 2), stage.master, target)?;
            stage.begin(1, "n", Invocation::Increment { by: 1 });
            (0..events).for_each(|_| stage.step());
            let was_closed = stage.move_report(id).is_some_and(|report| report.is_closed);
            stage.kill([stage.master, target, stage.backups[0], stage.leader()?][victim]);
            let mut played = || {
                stage.until_closed(id)?;
                stage.has_all_keys()?;
                stage.overwrite(KEYS, KEYS)
            };
            let played = played().and_then(|()| stage.close());
            played.map_err(|why| format!("victim {victim} after {events} events: {why}"))?;
            if was_closed {
                break;
            }
        }
    }
    Ok(())
}

pub(super) fn safety_only_a_decision_thaws_the_source(lines: Lines) -> Played {
    let (mut stage, target) = ScenarioStage::new(3, lines)?.with_target()?;
    let id = stage.commit_unheard(target)?;
    stage.pause(stage.coordinator, Duration::from_secs(3));
    stage.pass(2_300);
    // The client's map still names the source.
    stage.write("x", "new")?;
    stage.until_moved(id)?;
    stage.reads("x", "new")?;
    stage.close()
}

pub(super) fn safety_a_frozen_range_is_not_taken_for_recovered(lines: Lines) -> Played {
    let (mut stage, target) = ScenarioStage::new(3, lines)?.with_target()?;
    stage.commit_unheard(target)?;
    let range = stage.quarters(0, 3);
    let takeover = LogPosition::ZERO;
    let order = RecoveryOrder {
        master: stage.server_of(target),
        key: CertificateKey([0; 32]),
        end: LogEnd::NOTHING,
        attempt: 1,
        tablets: vec![LostTablet { range, takeover }],
        given_up: None,
        ended: EndedClients::default(),
        last: None,
        unused: 0,
    };
    let reply = stage.order_late(stage.master, OrderCommand::Recover(order))?;
    ensure(reply == OrderReply::NotReady, &format!("it answers {reply:?}"))
}

pub(super) fn safety_a_call_runs_once_across_a_move(lines: Lines) -> Played {
    let (mut stage, target) = ScenarioStage::new(3, lines)?.with_target()?;
    let client = stage.clients[0];
    let before = stage.objects(stage.master);
    stage.cut(stage.master, client, Direction::OneWay, 300);
    stage.begin(0, "n", Invocation::Increment { by: 1 });
    stage.until("it has run", |stage| stage.objects(stage.master) > before)?;
    stage.move_table(stage.master, target)?;
    stage.sever_late(client, stage.master, 0);
    stage.until("it is answered", ScenarioStage::idle)?;
    match stage.answer("n", Invocation::Read)? {
        Observed::Found { value, .. } if value == 1_i64.to_le_bytes() => stage.close(),
        other => Err(format!("one increment has left {other:?}")),
    }
}

pub(super) fn safety_late_orders_change_nothing(lines: Lines) -> Played {
    let (mut stage, target) = ScenarioStage::new(3, lines)?.with_target()?;
    let range = stage.quarters(0, 3);
    let source = stage.master;
    let id = stage.begin_move(range, source, target)?;
    stage.until_moved(id)?;
    let reply = stage.order_late(source, OrderCommand::TakeTablets(vec![range]))?;
    ensure(reply == OrderReply::Taken(vec![None]), "it takes no empty tablet")?;

    let what = stage.move_report(id).ok_or("it is remembered")?.what;
    let late = OrderCommand::Move(Move { stage: MoveStage::Copying, ..what });
    stage.move_table(target, source)?;
    stage.order_late(source, late.clone())?;
    stage.order_late(target, late)?;
    stage.pass(300);
    stage.write("x", "new")?;
    stage.close()
}

pub(super) fn safety_a_late_call_does_not_run_when_its_range_is_back(lines: Lines) -> Played {
    let (mut stage, target) = ScenarioStage::new(3, lines)?.with_target()?;
    stage.move_table(stage.master, target)?;
    // It goes to the source first, and then finds nothing at the target. That leaves no completion.
    stage.begin(0, "y", Invocation::remove());
    stage.sever_late(stage.clients[0], stage.master, 1_000);
    stage.until("it is answered", ScenarioStage::idle)?;
    stage.begin_write(1, "y", "kept");
    stage.until("it is written", ScenarioStage::idle)?;
    stage.move_table(target, stage.master)?;
    stage.pass(1_200);
    stage.reads("y", "kept")?;
    stage.close()
}

pub(super) fn safety_a_range_that_comes_back_is_merged_and_revives_nothing(lines: Lines) -> Played {
    let (mut stage, target) = ScenarioStage::new(3, lines)?.with_target()?;
    for (quarter, tablets) in [(1, 3), (0, 3), (3, 4), (2, 4)] {
        let id = stage.begin_move(stage.quarters(quarter, quarter), stage.master, target)?;
        stage.until_moved(id)?;
        ensure(stage.takeovers()?.len() == tablets, "each move keeps its takeover")?;
    }
    stage.remove("x")?;
    stage.move_table(target, stage.master)?;
    ensure(stage.takeovers()?.len() == 1, "one replay makes one tablet")?;
    stage.kill_master();
    stage.is_absent("x")?;
    stage.has_all_keys()?;
    stage.close()
}

pub(super) fn safety_neighbours_merge_unless_the_log_has_stale_entries(lines: Lines) -> Played {
    let (mut stage, target) = ScenarioStage::new(3, lines)?.with_target()?;
    let source = stage.master;
    for quarter in 0..3 {
        let id = stage.begin_move(stage.quarters(quarter, quarter), source, target)?;
        stage.until_moved(id)?;
    }
    (0..KEYS).try_for_each(|key| stage.remove(&format!("k{key}")))?;
    let id = stage.begin_move(stage.quarters(2, 2), target, source)?;
    stage.until_moved(id)?;
    stage.ask(Request::SetBalancing(true))?;
    stage.pass(1_000);
    let tablets = stage.takeovers()?.len();
    stage.kill_master();
    (0..KEYS).try_for_each(|key| stage.is_absent(&format!("k{key}")))?;
    ensure(tablets == 3, "only the target's first two are merged")?;
    stage.kill(target);
    stage.add_master()?;
    stage.reads("x", "old")?;
    stage.close()
}

pub(super) fn move_names_the_new_owner_to_a_client_without_a_map(lines: Lines) -> Played {
    let (mut stage, target) = ScenarioStage::new(3, lines)?.with_target()?;
    let id = stage.begin_move(stage.quarters(0, 0), stage.master, target)?;
    stage.until_moved(id)?;
    stage.has_all_keys()?;
    stage.cut(stage.clients[0], stage.coordinator, Direction::Both, 20_000);
    let id = stage.begin_move(stage.quarters(1, 2), stage.master, target)?;
    stage.until_moved(id)?;
    stage.has_all_keys()?;
    stage.overwrite(KEYS, KEYS)?;
    stage.close()
}

pub(super) fn move_divides_the_quota(lines: Lines) -> Played {
    let (mut stage, target) = ScenarioStage::new(3, lines)?.with_target()?;
    let table = stage.table();
    let quota = 60_000;
    stage.ask(Request::SetQuota { table, bytes: Some(quota) })?;
    let id = stage.begin_move(stage.quarters(2, 3), stage.master, target)?;
    stage.until_moved(id)?;
    for key in 0..200 {
        stage.answer(&format!("more{key}"), Invocation::write("x".repeat(800)))?;
    }
    let masters = [stage.master, target].map(|machine| stage.world.master(machine));
    let used: u64 = masters.iter().flatten().map(|master| master.store().table_bytes(table)).sum();
    ensure((quota - 2_000..=quota).contains(&used), &format!("the table has {used} bytes"))
}

pub(super) fn move_without_room_is_refused_and_leaves_nothing(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(3, lines)?;
    let keys = stage.fill()?;
    let target = stage.add_master()?;
    let id = stage.begin_move(stage.quarters(0, 3), stage.master, target)?;
    let why = stage.until_closed(id)?.unwrap_or_default();
    ensure(why.contains("no room"), &format!("it ends with {why:?}"))?;

    // The full master takes writes again, without being asked for a move.
    stage.ask(Request::SetBalancing(true))?;
    stage.pass(5_000);
    let kept = stage.objects(stage.master);
    let moved = stage.objects(target);
    ensure(kept + moved == keys.len() as u64, "no object is left twice")?;
    ensure(kept.abs_diff(moved) * 10 < kept + moved, "the masters are even")?;
    stage.overwrite(keys.len() + 50, keys.len() + 50)?;
    stage.close()
}

pub(super) fn drain_empties_a_master_and_a_backup_with_k_copies_throughout(lines: Lines) -> Played {
    let (mut stage, target) = ScenarioStage::new(3, lines)?.with_target()?;
    let drain = |stage: &mut ScenarioStage, machine| {
        let server = stage.server_of(machine);
        let answer = stage.ask(Request::SetDraining { server, drains: true })?;
        Ok::<_, String>(answer == Answer::Noted)
    };
    let backup = stage.backups[0];
    let other = stage.backups[1];
    let source = stage.master;
    ensure(drain(&mut stage, backup)?, "two backups stay")?;
    ensure(!drain(&mut stage, other)?, "one backup is too few")?;
    for round in 0.. {
        stage.survives_and(&[], 1)?;
        stage.pass(10);
        ensure(round < 500, "the replicas leave")?;
        if stage.world.backup(backup).is_some_and(|backup| backup.stats().used == 0) {
            break;
        }
    }
    ensure(drain(&mut stage, source)?, "a master stays")?;
    ensure(!drain(&mut stage, target)?, "the last master is needed")?;
    stage.until("the tablets leave", |stage| stage.objects(source) == 0)?;
    stage.kill(source);
    stage.kill(backup);
    stage.pass(1_000);
    ensure(stage.status()?.recovered.is_empty(), "nothing is recovered")?;
    stage.has_all_keys()?;
    stage.close()
}

pub(super) fn drain_of_a_standby_does_not_wait_for_its_follower(lines: Lines) -> Played {
    let (mut stage, standby) = ScenarioStage::with_standby(StandbyPlan::USUAL, lines)?;
    stage.overwrite(KEYS, KEYS)?;
    stage.until_followed()?;
    stage.ask(Request::SetDraining { server: stage.server_of(standby), drains: true })?;
    stage.pass(2_000);
    let used = stage.world.backup(standby).map(|backup| backup.stats().used);
    ensure(used == Some(0), &format!("{used:?} frames are in use"))?;
    stage.close()
}

pub(super) fn move_ends_at_once_under_a_new_leader(lines: Lines) -> Played {
    let (mut stage, target) = ScenarioStage::with_group(3, 3, lines)?.with_target()?;
    stage.begin_move(stage.quarters(0, 3), stage.master, target)?;
    stage.until("the freeze", ScenarioStage::is_frozen)?;
    stage.kill(stage.leader()?);
    stage.until("another leads", |stage| stage.world.leader().is_some())?;
    stage.pass(100);
    ensure(!stage.is_frozen(), "the range is served")?;
    stage.close()
}
