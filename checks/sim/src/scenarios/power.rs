//! Scenarios of power failures. `close` checks that only accepted tails of logs are lost.

use std::sync::Arc;
use std::time::Duration;

use ramkeep_coordinator::state::State;
use ramkeep_wire::coordinator::{Enlist, Request, Roles};
use ramkeep_wire::{LogPosition, SegmentId};

use super::stage::{disk, ensure};
use super::{Played, ScenarioStage};
use crate::history::{Invocation, Observed};
use crate::node::DiskTrouble;
use crate::trace::Lines;

/// A `--sync-every` in which no stalled disk of a scenario becomes late, milliseconds.
pub(super) const LONG_SYNC_INTERVAL: u64 = 10_000;
/// The share of unsynced sectors that reach the disk: with all of them, so do all frees.
const NONE: u64 = 0;
const ALL: u64 = 100;

impl ScenarioStage {
    /// A cluster with a synced key `old`.
    fn with_old_key(replicas: u8, backups: usize, lines: Lines) -> Result<Self, String> {
        let mut stage = Self::on_disks(disk(LONG_SYNC_INTERVAL), replicas, backups, lines)?;
        stage.write("old", "synced")?;
        stage.roll()?;
        stage.until_synced()?;
        Ok(stage)
    }

    /// The power fails and returns, and `old` is still there.
    fn keeps_old_key(mut self) -> Played {
        self.blackout(ALL);
        self.comes_back()?;
        self.reads("old", "synced")?;
        self.close()
    }

    fn clean_all(&mut self) {
        self.world.with_server(self.master, |node, context| node.clean_all(context.now));
    }

    fn segments_gone(&self) -> u64 {
        let master = self.world.master(self.master);
        master.map_or(0, |master| master.store().writer().log().cleaner_steps().gone)
    }

    /// Overwrites one key until the head rolls over. The old head then has nothing that lives.
    fn roll_with_garbage(&mut self) -> Played {
        let head = self.head();
        while self.head() == head {
            self.overwrite(1, 1)?;
        }
        self.overwrite(1, 2)
    }

    /// A cluster whose synced log has only garbage before its head, and whose cleaner rests.
    fn with_garbage(replicas: u8, backups: usize, lines: Lines) -> Result<Self, String> {
        let mut stage = Self::on_disks(disk(LONG_SYNC_INTERVAL), replicas, backups, lines)?;
        stage.world.with_server(stage.master, |node, _| node.clean_little());
        stage.roll_with_garbage()?;
        stage.until_synced()?;
        stage.pass(20);
        Ok(stage)
    }

    /// All disks stall, and the cleaner frees what it can.
    fn clean_on_stalled_disks(&mut self) -> Played {
        self.stall_all();
        self.clean_all();
        self.overwrite(1, 2)?;
        self.pass(100);
        ensure(self.segments_gone() > 0, "a segment is cleaned")
    }

    /// The power fails and returns, and the overwritten key is still there.
    fn keeps_overwritten_key(mut self) -> Played {
        // The leader hears of the floor.
        self.pass(200);
        self.blackout(ALL);
        self.comes_back()?;
        self.reads("k0", &"x".repeat(800))?;
        self.close()
    }

    /// Something waits for the disks, and only one backup of the head syncs. Returns the other backup,
    /// and the awaited position.
    fn sync_on_one_disk(&mut self) -> Result<(usize, LogPosition), String> {
        let holders = self.backups_of(self.head());
        let mut stalled = self.backups.clone();
        stalled.retain(|backup| *backup != holders[0]);
        self.stall_only(&stalled);
        self.write("new", "on one disk")?;
        let end = self.world.master(self.master).ok_or("the master runs")?.store().await_sync();
        self.pass(100);
        Ok((holders[1], end))
    }

    fn is_synced_to(&self, end: LogPosition) -> bool {
        let master = self.world.master(self.master);
        master.is_some_and(|master| master.store().durability().synced_position() >= end)
    }

    /// Kills a backup. The log is synced up to `end` only when the replacement's disk works.
    fn waits_for_replacement(mut self, backup: usize, end: LogPosition) -> Played {
        self.kill(backup);
        self.pass(2_000);
        ensure(!self.is_synced_to(end), "one disk is not enough")?;
        self.stall_only(&[]);
        self.until("two disks have the head", |stage| stage.is_synced_to(end))?;
        self.close()
    }

    /// The only backup of `old` restarts, and the master copies its segments to stalled disks.
    fn heal_on_stalled_disks(backups: usize, lines: Lines) -> Played {
        let mut stage = Self::with_old_key(1, backups, lines)?;
        stage.pass(20);
        stage.stall_all();
        let holder = stage.backups_of(SegmentId(1));
        let holder = *holder.first().ok_or("the first segment is in the log")?;
        stage.kill(holder);
        stage.pass(1_000);
        stage.world.start(holder);
        stage.pass(1_000);
        let copy = stage.backups_of(SegmentId(1));
        ensure(copy.len() == 1, "the segment is copied")?;
        stage.keeps_old_key()
    }
}

pub(super) fn safety_a_cut_in_mid_sync_leaves_what_was_synced(lines: Lines) -> Played {
    let mut stage = ScenarioStage::on_disks(disk(400), 1, 1, lines)?;
    for round in 0..4 {
        let value = format!("synced in round {round}");
        stage.write("old", &value)?;
        stage.until_synced()?;
        stage.stall_all();
        stage.write("new", &value.repeat(100))?;
        stage.pass(150);
        stage.blackout(50);
        stage.comes_back()?;
        stage.reads("old", &value)?;
    }
    stage.close()
}

pub(super) fn safety_a_sudden_failure_is_never_silent(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_old_key(2, 3, lines)?;
    stage.write("new", "not synced")?;
    stage.blackout(NONE);
    ensure(stage.comes_back()?, "the loss is to be accepted")?;
    stage.reads("old", "synced")?;
    stage.is_absent("new")?;
    stage.close()
}

pub(super) fn safety_a_seal_under_writes_loses_nothing_and_asks_nobody(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_old_key(2, 2, lines)?;
    stage.write("new", "before the seal")?;
    for backup in stage.backups.clone() {
        stage.world.seal(backup);
    }
    stage.begin_write(1, "late", "during the seal");
    stage.pass(50);
    stage.blackout(NONE);
    stage.comes_back_unasked()?;
    stage.reads("new", "before the seal")?;
    stage.close()
}

pub(super) fn safety_with_sync_every_0_nothing_is_lost_or_asked(lines: Lines) -> Played {
    let mut stage = ScenarioStage::on_disks(disk(0), 2, 3, lines)?;
    stage.write("new", "acknowledged")?;
    stage.blackout(NONE);
    stage.comes_back_unasked()?;
    stage.reads("new", "acknowledged")?;
    stage.close()
}

pub(super) fn safety_a_general_stop_declares_no_crash(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_old_key(2, 3, lines)?;
    stage.write("new", "before the stop")?;
    stage.ask(Request::HoldCrashes)?;
    for server in stage.world.server_machines().collect::<Vec<_>>() {
        stage.world.seal(server);
        stage.pass(800);
    }
    let state = stage.state()?;
    let has_crashes = state.servers().iter().any(|(_, server)| server.is_crashed());
    ensure(!has_crashes, "no server is declared crashed")?;
    stage.blackout(NONE);
    stage.comes_back_unasked()?;
    stage.reads("new", "before the stop")?;
    stage.close()
}

pub(super) fn safety_an_inherited_replica_outlives_its_unsynced_copy(lines: Lines) -> Played {
    ScenarioStage::heal_on_stalled_disks(1, lines)
}

pub(super) fn safety_an_abandoned_replica_outlives_its_unsynced_copy(lines: Lines) -> Played {
    ScenarioStage::heal_on_stalled_disks(2, lines)
}

pub(super) fn safety_a_cleaned_segment_outlives_an_unsynced_digest(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_garbage(2, 3, lines)?;
    stage.clean_on_stalled_disks()?;
    // A new connection begins with the list of the segments to keep.
    for backup in stage.backups.clone() {
        stage.sever(stage.master, backup);
    }
    stage.keeps_overwritten_key()
}

pub(super) fn safety_a_restarted_backup_frees_a_segment_that_waited(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_garbage(2, 2, lines)?;
    stage.clean_on_stalled_disks()?;
    let backup = stage.backups[0];
    stage.kill(backup);
    stage.world.start(backup);
    stage.pass(500);
    let first = |stage: &ScenarioStage| {
        let backup = stage.world.backup(backup)?;
        backup.area_of(stage.master_id(), SegmentId(1))
    };
    ensure(first(&stage).is_some(), "the replica waits for the digest")?;
    stage.stall_only(&[]);
    stage.until("the replica is freed", |stage| first(stage).is_none())?;
    stage.close()
}

pub(super) fn safety_no_digest_names_an_unsynced_survivor(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_old_key(1, 8, lines)?;
    stage.clean_all();
    for number in 0..40 {
        // Only the disks of heads work.
        let mut others = stage.backups.clone();
        let head = stage.head();
        others.retain(|backup| !stage.backups_of(head).contains(backup));
        stage.write(&format!("cold{number}"), "to be moved")?;
        stage.overwrite(1, 1)?;
        stage.stall_only(&others);
        stage.pass(10);
    }
    stage.pass(200);
    stage.keeps_old_key()
}

pub(super) fn safety_an_unsynced_head_stays_in_the_log(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_garbage(1, 4, lines)?;
    let stalled = stage.backups_of(stage.head());
    stage.stall_only(&stalled);
    while stage.backups_of(stage.head()) == stalled {
        stage.roll_with_garbage()?;
    }
    // This head is synced, and its digest names the one that is not.
    stage.pass(20);
    stage.clean_on_stalled_disks()?;
    stage.keeps_overwritten_key()
}

pub(super) fn safety_a_crashed_log_outlives_an_unsynced_replay(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_old_key(2, 3, lines)?;
    stage.add_master()?;
    stage.pass(100);
    stage.stall_all();
    stage.kill_master();
    stage.pass(1_500);
    stage.keeps_old_key()
}

pub(super) fn safety_writes_wait_while_all_disks_are_late(lines: Lines) -> Played {
    let sync_every = 100;
    let mut stage = ScenarioStage::on_disks(disk(sync_every), 2, 3, lines)?;
    stage.stall_all();
    stage.write("first", "not synced")?;
    stage.pass(sync_every);
    stage.begin_write(1, "second", "too late");
    stage.pass(500);
    ensure(!stage.answered("second"), "the write waits for the disks")?;
    stage.stall_only(&[]);
    stage.reads("first", "not synced")?;
    stage.reads("second", "too late")?;
    stage.close()
}

pub(super) fn safety_a_new_backup_does_not_make_old_writes_young(lines: Lines) -> Played {
    let sync_every = 400;
    let mut stage = ScenarioStage::on_disks(disk(sync_every), 1, 2, lines)?;
    stage.stall_all();
    stage.write("first", "not synced")?;
    stage.pass(sync_every);
    stage.begin_write(1, "second", "too late");
    for backup in stage.backups_of(stage.head()) {
        stage.kill(backup);
    }
    stage.pass(sync_every / 2);
    ensure(!stage.answered("second"), "the write waits for the new disk")?;
    stage.stall_only(&[]);
    stage.reads("second", "too late")?;
    stage.close()
}

pub(super) fn safety_a_slow_disk_seals_within_its_battery(lines: Lines) -> Played {
    let mut slow = disk(LONG_SYNC_INTERVAL);
    let battery = Duration::from_secs(1);
    slow.rate = 200_000;
    slow.options.battery = battery;
    let mut stage = ScenarioStage::on_disks(slow, 2, 2, lines)?;
    let ends = stage.now() + 3 * battery;
    while stage.now() < ends {
        stage.overwrite(1, 1)?;
        stage.pass(3);
        for backup in &stage.backups {
            let now = stage.world.shown(*backup);
            let report = stage.world.backup(*backup).map(|mut backup| backup.disk_report(now));
            let fits = report.is_some_and(|report| report.unwritten <= slow.rate);
            ensure(fits, "the unwritten bytes fit the battery")?;
        }
    }
    stage.write("last", "acknowledged")?;
    for backup in stage.backups.clone() {
        stage.world.seal(backup);
    }
    stage.pass(battery.as_millis() as u64);
    stage.blackout(NONE);
    stage.comes_back_unasked()?;
    stage.reads("last", "acknowledged")?;
    stage.close()
}

pub(super) fn safety_a_head_leaves_the_one_disk_at_its_budget(lines: Lines) -> Played {
    let mut tight = disk(LONG_SYNC_INTERVAL);
    tight.options.replica_memory = Some(4 << 10);
    let mut stage = ScenarioStage::on_disks(tight, 2, 3, lines)?;
    stage.roll()?;
    stage.until_synced()?;
    let slow = stage.backups_of(stage.head())[0];
    stage.stall_only(&[slow]);
    let began = stage.now();
    stage.overwrite(1, 5)?;
    let waited = stage.now().since(began);
    let has_left = !stage.backups_of(stage.head()).contains(&slow);
    ensure(has_left, "the head has left the disk")?;
    ensure(waited < Duration::from_secs(1), "writes wait only briefly")?;
    stage.until("the other disks have the writes", |stage| {
        let others = stage.backups.iter().filter(|backup| **backup != slow);
        others.filter_map(|m| stage.world.backup(*m)).all(|backup| backup.is_synced())
    })?;
    stage.keeps_overwritten_key()
}

pub(super) fn safety_reads_go_on_beside_a_backup_that_cannot_sync(lines: Lines) -> Played {
    let mut stage = ScenarioStage::on_disks(disk(0), 2, 2, lines)?;
    stage.write("old", "synced")?;
    let broken = stage.backups[0];
    stage.world.change_disk(broken, |disk| disk.trouble = Some(DiskTrouble::Fails));
    stage.begin_write(1, "new", "on one disk");
    // The master retries the backup several times.
    for _ in 0..40 {
        stage.pass(400);
        stage.begin(0, "old", Invocation::Read);
        stage.pass(50);
        let is_found = matches!(stage.last("old").outcome, Observed::Found { .. });
        ensure(is_found, "a read does not wait for the failed disk")?;
    }
    let is_written = matches!(stage.last("new").outcome, Observed::Written { .. });
    ensure(!is_written, "no write is acknowledged from one disk")?;
    stage.keeps_old_key()
}

pub(super) fn safety_the_floor_stays_with_the_synced_head(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_old_key(2, 3, lines)?;
    stage.stall_all();
    stage.roll()?;
    stage.pass(200);
    stage.keeps_old_key()
}

pub(super) fn safety_an_older_loss_is_no_power_loss(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_old_key(1, 1, lines)?;
    let backup = stage.backups[0];
    let older = stage.world.copy_frames(backup).ok_or("it has frames")?;
    stage.roll()?;
    stage.pass(200);
    stage.blackout(NONE);
    stage.world.put_frames(backup, older);
    stage.power_on_without(&[]);
    stage.pass(3_000);
    let status = stage.status()?;
    let is_stuck = status.recoveries.iter().any(|recovery| recovery.missing.is_some());
    ensure(is_stuck, "the loss is named")?;
    ensure(stage.power_losses().is_empty(), "it is no power loss")
}

pub(super) fn safety_no_prefix_while_all_backups_of_a_head_may_be_away(lines: Lines) -> Played {
    let mut stage = ScenarioStage::on_disks(disk(LONG_SYNC_INTERVAL), 1, 3, lines)?;
    stage.write("old", "synced")?;
    let first = stage.backups_of(stage.head());
    let mut others = stage.backups.clone();
    others.retain(|backup| !first.contains(backup));
    stage.stall_only(&others);
    while stage.backups_of(stage.head()) == first {
        stage.roll()?;
    }
    stage.pass(20);
    let away = stage.backups_of(stage.head());
    stage.blackout(NONE);
    stage.power_on_without(&away);
    stage.pass(3_000);
    ensure(stage.power_losses().is_empty(), "the leader waits")?;
    stage.comes_back()?;
    stage.reads("old", "synced")?;
    stage.close()
}

pub(super) fn safety_an_open_head_is_not_synced_by_losing_a_backup(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_old_key(2, 3, lines)?;
    let (backup, end) = stage.sync_on_one_disk()?;
    stage.waits_for_replacement(backup, end)
}

pub(super) fn safety_a_closed_head_is_not_synced_by_losing_a_backup(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_old_key(2, 3, lines)?;
    let (backup, end) = stage.sync_on_one_disk()?;
    stage.roll()?;
    stage.pass(100);
    stage.waits_for_replacement(backup, end)
}

pub(super) fn safety_a_head_without_a_spare_is_synced_after_a_while(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_old_key(2, 2, lines)?;
    let (backup, end) = stage.sync_on_one_disk()?;
    stage.kill(backup);
    stage.until("the remaining disk is enough", |stage| stage.is_synced_to(end))?;
    stage.stall_only(&[]);
    stage.world.start(backup);
    stage.pass(1_000);
    stage.close()
}

pub(super) fn safety_a_lost_version_is_not_given_out_again(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_old_key(2, 3, lines)?;
    stage.write("old", "lost")?;
    stage.blackout(NONE);
    stage.comes_back()?;
    stage.reads("old", "synced")?;
    stage.write("old", "after the loss")?;
    stage.close()
}

pub(super) fn safety_versions_jump_only_when_the_jump_is_synced(lines: Lines) -> Played {
    const KEYS: usize = 8;
    let mut stage = ScenarioStage::on_disks(disk(LONG_SYNC_INTERVAL), 2, 3, lines)?;
    let [lost, _] = stage.share_table(KEYS)?;
    stage.until_synced()?;
    // One master outlives the first failure, and recovers the other's log on stalled disks.
    for machine in [lost].into_iter().chain(stage.backups.clone()) {
        stage.world.cut_power_keeping(machine, NONE);
    }
    stage.power_on_without(&[lost, stage.master]);
    stage.until("a loss is named", |stage| !stage.power_losses().is_empty())?;
    stage.pass(3_000);
    stage.stall_all();
    for loss in stage.power_losses() {
        stage.ask(Request::AcceptLoss(loss.accept))?;
    }
    stage.pass(1_500);
    for key in 0..KEYS {
        stage.begin_write(1, &format!("k{key}"), "lost, or still waiting");
    }
    stage.pass(100);
    stage.blackout(NONE);
    stage.comes_back()?;
    stage.overwrite(KEYS, KEYS)?;
    stage.close()
}

pub(super) fn safety_a_server_that_never_learned_its_id_is_not_awaited(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_old_key(1, 1, lines)?;
    let servers =
        |stage: &ScenarioStage| stage.state().map_or(0, |all| all.servers().iter().count());
    let before = servers(&stage);
    stage.blackout(NONE);
    stage.power_on_without(&[stage.master]);
    stage.until("the backup is enlisted", |stage| servers(stage) > before)?;
    stage.keeps_old_key()
}

/// A server loses power while its request to enlist is under way, and its successor's comes first.
pub(super) fn safety_a_server_that_enlists_too_late_is_not_awaited(lines: Lines) -> Played {
    let mut stage = ScenarioStage::with_old_key(1, 1, lines)?;
    let backup = stage.backups[0];
    let master = stage.master;
    let former = stage.server_of(backup);
    stage.blackout(NONE);
    stage.power_on_without(&[master]);
    stage.until("a loss is named", |stage| !stage.power_losses().is_empty())?;
    let late = Enlist {
        roles: Roles { master: false, backup: true },
        replaces: Some(former),
        ..Enlist::server([7; 16], "gone:1")
    };
    let before = stage.state()?.servers().iter().count();
    stage.ask(Request::Enlist(late))?;
    stage.until("the late server is declared crashed", |stage| {
        let crashed = |state: Arc<State>| Some(state.servers().iter().nth(before)?.1.is_crashed());
        stage.state().ok().and_then(crashed) == Some(true)
    })?;
    stage.pass(3_000);
    ensure(!stage.power_losses().is_empty(), "the loss is still named")?;
    stage.keeps_old_key()
}
