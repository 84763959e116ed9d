//! Rules `miss-waits-for-durable`, `record-backup-change`, `writes-need-enough-backups` and
//! `bound-suspicion`: replication and changes of backups.

use std::time::Duration;

use ramkeep_wire::ReplicationEpoch;

use super::Played;
use super::stage::{ScenarioStage, ensure};
use crate::history::{Invocation, Observed};
use crate::network::Direction;
use crate::trace::Lines;
use crate::world::Death;

/// *remove(k) is appended, not durable; a read says absent; M dies, the surviving replica lacks the
/// tombstone; k is back.*
pub(super) fn safety_a_miss_waits_for_the_removal_that_it_saw(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(2, lines)?;
    stage.write("k", "v")?;
    let backup = stage.backups[0];
    stage.cut(stage.master, backup, Direction::OneWay, 20);
    stage.begin(0, "k", Invocation::remove());
    stage.pass(5);
    stage.begin(1, "k", Invocation::Read);
    stage.pass(5);
    ensure(!stage.answered("k"), "the read was answered before the removal is durable")?;
    stage.survives_and(&[], 1)?;
    stage.until("both are answered", ScenarioStage::idle)?;
    ensure(stage.last("k").outcome == Observed::Absent, "the read sees the removal in the end")?;
    stage.survives_and(&[], 1)?;
    stage.close()
}

/// *epoch 2 tried with C, C is cut, epoch 2 again with D and recorded; M dies; C's stale copy is
/// taken for the end.*
pub(super) fn safety_stale_copy_of_a_tried_epoch_is_never_the_end(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(4, lines)?;
    stage.write("k", "before")?;
    let head = stage.head();
    let first = stage.backups_of(head);
    let others: Vec<usize> = stage.backups.iter().copied().filter(|m| !first.contains(m)).collect();
    // C and D get what they are sent, but their acknowledgements don't come back: the first that
    // is tried is given up, with a copy of its epoch.
    for machine in &others {
        stage.cut(*machine, stage.master, Direction::OneWay, 800);
    }
    stage.kill(first[0]);
    stage.pass(900);
    stage.write("k", "after the change")?;
    stage.write("l", "after the change")?;
    let record = stage.record()?;
    let recorded = record.epochs.get(&head).copied().unwrap_or_default();
    ensure(recorded > ReplicationEpoch(1), "a change of the head's backups was recorded")?;
    let held = stage.held();
    let stale = held.iter().any(|held| {
        held.replicas
            .iter()
            .any(|(info, _)| info.segment == head && !info.closed && info.epoch < recorded)
    });
    ensure(stale, "somebody holds a copy of an epoch that was tried or outdated")?;
    stage.survives_and(&[first[0]], 1)?;
    stage.survives_and(&[], 1)?;
    stage.close()
}

/// From before the first message of a change until its record is confirmed, nothing is
/// acknowledged.
pub(super) fn safety_nothing_is_acknowledged_before_the_epoch_is_recorded(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(4, lines)?;
    stage.write("k", "before")?;
    let head = stage.head();
    let first = stage.backups_of(head);
    let coordinator = stage.process(stage.coordinator);
    stage.world.kill(coordinator, Death::Kill);
    stage.world.kill(stage.process(first[0]), Death::PowerLoss);
    stage.sever(stage.master, first[1]);
    stage.pass(20);
    stage.begin_write(0, "k", "while nobody records");
    stage.pass(400);
    ensure(
        !stage.answered("k"),
        "the write was acknowledged although the head's new backups are not recorded",
    )?;
    stage.world.start(stage.coordinator);
    stage.until("the write is answered", ScenarioStage::idle)?;
    ensure(
        matches!(stage.last("k").outcome, Observed::Written { .. }),
        "the write succeeds once the change is recorded",
    )?;
    stage.survives_and(&[first[0]], 1)?;
    stage.close()
}

/// *A backup stalls as the coordinators fail; its replacement cannot be recorded; the master serves
/// nothing until they return.*
pub(super) fn safety_a_backup_that_stalls_as_the_coordinators_fail_is_taken_back(
    lines: Lines,
) -> Played {
    for is_decided in [false, true] {
        let (mut stage, _) = replacing_without_answer(is_decided, 250, lines)?;
        let head = stage.head();
        let recorded = stage.record()?.epochs.get(&head).copied();
        ensure(recorded.is_some() == is_decided, "the record is decided only if it has arrived")?;
        // In every state on the way, a recovery keeps what was acknowledged.
        for ms in 0..1_200 {
            ensure(ms > 500 || !stage.answered("k"), "the record was answered")?;
            stage.pass(1);
            stage.survives_and(&[], 1)?;
        }
        let is_written = matches!(stage.last("k").outcome, Observed::Written { .. });
        ensure(is_written, "the write waits for a coordinator, although all backups answer")?;
        stage.until("the head has closed on two backups", |stage| {
            stage.head() > head && stage.backups_of(head).len() == 2
        })?;
        stage.roll()?;
        stage.reads("k", "during the stall")?;
        ensure(stage.record()?.epochs.get(&head).copied() == recorded, "nothing is recorded")?;
        stage.survives_and(&[], 1)?;
        // The coordinator returns, and reads the requests that have piled up.
        stage.pass(OUTAGE_MS);
        stage.write("k", "after the outage")?;
        stage.survives_and(&[], 1)?;
        stage.close()?;
    }
    Ok(())
}

/// *The record fails, and M goes on with B and D; M dies with both; C's short replica is the end.*
pub(super) fn safety_a_failed_record_is_no_reason_to_leave_a_backup_behind(lines: Lines) -> Played {
    let (mut stage, stalled) = replacing_without_answer(false, 2 * OUTAGE_MS, lines)?;
    stage.pass(OUTAGE_MS / 2);
    ensure(!stage.backups_of(stage.head()).contains(&stalled), "a silent backup stays out")?;
    ensure(!stage.answered("k"), "a write was acknowledged that a valid replica lacks")?;
    stage.until("the write is answered", ScenarioStage::idle)?;
    stage.reads("k", "during the stall")?;
    stage.survives_and(&[], 1)?;
    stage.close()
}

/// How long [`replacing_without_answer`] stops the coordinator.
const OUTAGE_MS: u64 = 3_000;

/// A backup stalls during a write, and the coordinator stops before it answers the record of the
/// replacement. Returns the stalled backup too.
fn replacing_without_answer(
    is_decided: bool,
    stall_ms: u64,
    lines: Lines,
) -> Result<(ScenarioStage, usize), String> {
    let mut stage = ScenarioStage::new(3, lines)?;
    stage.write("k", "before")?;
    let head = stage.head();
    let stalled = stage.backups_of(head)[0];
    stage.pause(stalled, Duration::from_millis(stall_ms));
    stage.begin_write(0, "k", "during the stall");
    stage.until_change_is_requested()?;
    if is_decided {
        stage.until("the change is recorded", |stage| {
            stage.record().is_ok_and(|record| record.epochs.contains_key(&head))
        })?;
        // The answer is lost with its connection.
        stage.sever_late(stage.master, stage.coordinator, 1);
    }
    stage.pause(stage.coordinator, Duration::from_millis(OUTAGE_MS));
    Ok((stage, stalled))
}

/// Once a backup holds an epoch, what was sent under an older one changes nothing there.
pub(super) fn safety_late_bytes_of_an_older_epoch_change_nothing(lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(3, lines)?;
    stage.write("k", "before")?;
    let head = stage.head();
    let first = stage.backups_of(head);
    stage.begin_write(0, "k", "under way");
    stage.until("it is on its way to the backups", |stage| stage.master_has(1))?;
    stage.sever_late(stage.master, first[1], 100);
    stage.kill(first[0]);
    stage.pass(80);
    ensure(
        stage.backups_of(head).contains(&first[1]),
        "the backup is counted on again under a new epoch",
    )?;
    for _ in 0..40 {
        stage.pass(1);
        stage.survives_and(&[first[0]], 0)?;
    }
    stage.until("the write is answered or open", ScenarioStage::idle)?;
    stage.write("k", "after")?;
    stage.survives_and(&[], 1)?;
    stage.close()
}

/// A late request to record an older epoch does not undo a newer record.
pub(super) fn safety_a_record_that_comes_late_is_refused(lines: Lines) -> Played {
    // The request must arrive after the next change is recorded, but before the floor rises and
    // refuses it anyway. One of these delays hits that window, whenever heartbeats leave.
    for wait in [0, 13, 26, 39] {
        for late in [15, 20, 25, 30, 40] {
            a_record_so_late(wait, late, lines)?;
        }
    }
    Ok(())
}

fn a_record_so_late(wait: u64, late: u64, lines: Lines) -> Played {
    let mut stage = ScenarioStage::new(5, lines)?;
    stage.pass(wait);
    stage.write("k", "before")?;
    let head = stage.head();
    let first = stage.backups_of(head);
    stage.kill(first[0]);
    stage.until_change_is_requested()?;
    let tried = stage.backups_of(head);
    let new = tried.iter().copied().find(|m| !first.contains(m));
    let new = new.ok_or("another backup took the place of the lost one")?;
    stage.sever_late(stage.master, stage.coordinator, late);
    stage.cut(stage.master, new, Direction::Both, 400);
    stage.sever(stage.master, new);
    stage.until("the second change is recorded", |stage| {
        let record = stage.record().ok();
        record.is_some_and(|r| r.epochs.get(&head).is_some_and(|e| e.0 > 2))
    })?;
    let recorded = stage.record()?.epochs.get(&head).copied();
    stage.pass(late);
    ensure(
        recorded == stage.record()?.epochs.get(&head).copied(),
        "a record that came late changed what is recorded",
    )?;
    stage.write("k", "after the second change")?;
    stage.survives_and(&[], 1)?;
    stage.close()
}

/// With no replacement to be had reads go on, writes are refused with a clear error until k backups
/// are there again.
pub(super) fn safety_with_one_backup_too_few_reads_go_on_and_writes_are_refused(
    lines: Lines,
) -> Played {
    let mut stage = ScenarioStage::new(2, lines)?;
    stage.write("k", "v")?;
    let lost = stage.backups[0];
    stage.kill(lost);
    stage.pass(100);
    // At the latest once it is declared crashed: the others alone grant the lease from then on.
    stage.begin(1, "k", Invocation::Read);
    stage.pass(1_000);
    let found = |stage: &ScenarioStage| matches!(stage.last("k").outcome, Observed::Found { .. });
    ensure(found(&stage), "a read of what is durable goes on")?;
    stage.pass(1_000);
    stage.begin(1, "k", Invocation::Read);
    stage.pass(5);
    ensure(found(&stage), "a read took more than 5 ms")?;
    stage.begin_write(0, "l", "refused");
    stage.pass(50);
    ensure(
        stage.last("l").outcome == Observed::Failed,
        "a write is refused while a backup is missing",
    )?;
    stage.world.start(lost);
    stage.pass(1_000);
    stage.write("l", "taken")?;
    stage.survives_and(&[], 1)?;
    stage.close()
}

/// Slow backups cause only a bounded number of backup changes.
pub(super) fn safety_suspicion_is_bounded(lines: Lines) -> Played {
    const CHANGES: u32 = 8;
    let mut stage = ScenarioStage::new(5, lines)?;
    stage.write("k", "v")?;
    let head = stage.head();
    for round in 0..40 {
        for machine in stage.backups.clone() {
            stage.pause(machine, Duration::from_millis(250));
        }
        stage.begin_write(0, "k", &format!("{round}"));
        stage.pass(300);
    }
    let epoch = stage.record()?.epochs.get(&head).copied().unwrap_or_default();
    ensure(
        epoch.0 <= CHANGES,
        &format!("{epoch:?} after twelve seconds of slow backups: too many changes"),
    )?;
    stage.until("everybody is answered", ScenarioStage::idle)?;
    stage.survives_and(&[], 1)?;
    stage.close()
}
