//! The tasks of replication, their order, and the fast path that skips them.
//!
//! A write needs two replication passes: the first sends its bytes, and the second finds them acknowledged.
//! So a pass must be cheap. Nearly always the log is in its *steady state*: it has one head on k backups, and
//! nothing to repair or free. The fast path then handles only that head. Otherwise a pass runs all tasks in
//! order.
//!
//! # Invariants
//! 1. The fast path runs only while no task is due. Both paths are generated from one list of tasks, so a new
//!    task does not compile until `Replication::is_due` says when it is due.

use ramkeep_wire::{Micros, SegmentId};

use super::epochs::require_records_of_short_heads;
use super::healing::begin_copies;
use super::replica::Replica;
use super::segment::ReplicatedSegment;
use super::slow::{detect_local_pause, was_paused};
use super::steps::StepRules;
use super::{ReplicatedLog, Replication, ReplicationOutput};

/// Declares the tasks in the order in which they run.
macro_rules! tasks {
    ($($task:ident,)*) => {
        #[derive(Clone, Copy)]
        enum Task { $($task,)* }

        const TASKS: &[Task] = &[$(Task::$task,)*];

        impl Replication {
            // Unrolled, so that each `match` in `is_due` folds into its one condition.
            #[inline]
            fn has_due_task(&self, now: Micros) -> bool {
                $(self.is_due(Task::$task, now))||*
            }
        }
    };
}

tasks! {
    // A backup frees each replica that the list omits, so the list must precede all replicas on a connection.
    SendSegmentLists,
    AddHeads,
    // Before `ReplaceSlow`: if this process has stalled, acknowledgements may be waiting unread, and their
    // backups must not count as slow.
    DetectLocalPause,
    ReplaceSlow,
    // A backup must drop a damaged replica before it can be chosen for the replacement.
    FreeDamaged,
    // Before `Heal`, which would copy segments that a restarted backup still has.
    Reattach,
    // These three only abandon a replica. `Heal` or `Replicate` then chooses the new backup.
    Spread,
    ServeStandby,
    ServeNewcomers,
    Heal,
    // These two may forbid a head to advance, so they run before `Replicate` makes anything durable.
    ApplyDiskReports,
    RecordShortHeads,
    Replicate,
    // After `Replicate`: a lease renewal goes only to a replica with nothing in flight, so an earlier sync
    // query would suppress the renewal.
    PollDisks,
    TimeShortage,
    FreeAbandoned,
}

impl Replication {
    /// Runs one replication pass, which hands the due messages to `send`. Returns whether the durable
    /// position has advanced.
    pub(crate) fn reconcile(
        &mut self,
        now: Micros,
        log: &mut impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) -> bool {
        if self.map.config.replicas == 0 {
            return reconcile_without_backups(log);
        }
        // These two steps can make a task due, so they precede the fast path.
        self.take_cleaner_changes(log);
        if self.map.target.update(now) {
            self.map
                .lacking
                .resume(|id| self.map.segments.get(&id).is_some_and(ReplicatedSegment::is_urgent));
        }
        if let Some(moved) = self.reconcile_steady(now, log, send) {
            return moved;
        }
        let mut moved = false;
        for task in TASKS {
            moved |= self.run(*task, now, log, send);
        }
        moved
    }

    /// Whether a task has work that must not wait for a later pass. Three conditions are not listed here,
    /// because the fast path checks them itself: the head is in the map, it has enough backups, and none of
    /// those backups has timed out.
    #[inline(always)]
    fn is_due(&self, task: Task, now: Micros) -> bool {
        match task {
            Task::SendSegmentLists => self.lists.is_due(),
            // A single active segment is the head, which the fast path examines itself.
            Task::AddHeads | Task::RecordShortHeads | Task::Replicate => self.map.active.len() > 1,
            Task::DetectLocalPause => was_paused(now, &self.map),
            // Only the backoff matters here. The fast path notices a silent backup itself, and a lagging disk
            // makes `PollDisks` due, which runs all tasks.
            Task::ReplaceSlow => self.slow.is_due(),
            Task::FreeDamaged => self.damaged.is_due(),
            Task::Reattach => self.reattaching.is_offering(),
            Task::Spread => self.spreading.is_due(now),
            Task::ServeStandby => self.standby.is_due(now, &self.map),
            Task::ServeNewcomers => self.newcomers.is_due(now),
            Task::Heal => !self.map.lacking.is_idle(),
            Task::ApplyDiskReports => self.syncing.is_late(),
            Task::PollDisks => self.syncing.is_due(now),
            Task::TimeShortage => self.shortage.is_due(),
            Task::FreeAbandoned => self.map.abandoned.is_due(now),
        }
    }

    /// Runs a task, which need not be due. Returns whether the durable position has advanced.
    fn run(
        &mut self,
        task: Task,
        now: Micros,
        log: &mut impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) -> bool {
        let Self { map, syncing, spreading, damaged, .. } = self;
        match task {
            Task::SendSegmentLists => self.lists.run(map, syncing, log, send),
            Task::AddHeads => {
                log.open_heads().into_iter().flatten().for_each(|id| map.add_head(id));
            }
            Task::DetectLocalPause => detect_local_pause(now, map, syncing),
            Task::ReplaceSlow => self.slow.run(now, map),
            Task::FreeDamaged => damaged.free(&map.segments, &map.backups, send),
            Task::Reattach => self.reattaching.run(map),
            Task::Spread => spreading.run(now, map, syncing, &self.slow),
            Task::ServeStandby => self.standby.run(now, map, syncing),
            Task::ServeNewcomers => self.newcomers.run(now, map, syncing),
            Task::Heal => begin_copies(now, map, damaged, spreading, &self.reattaching),
            Task::ApplyDiskReports => syncing.apply_reports(now, map, log),
            Task::RecordShortHeads => require_records_of_short_heads(map),
            Task::Replicate => return self.replicate_active(now, log, send),
            Task::PollDisks => syncing.poll(now, map, log, send),
            Task::TimeShortage => self.shortage.run(now, map),
            Task::FreeAbandoned => {
                // An abandoned replica may be the last good one, until its segment has all copies again.
                let whole = |id: &SegmentId| {
                    !map.active.contains(id) && !map.lacking.contains(*id) && !syncing.keeps(*id)
                };
                map.abandoned.free(now, &map.segments, &map.backups, whole, send);
            }
        }
        false
    }

    /// The fast path. Sends the head's new bytes, and returns whether the durable position has advanced.
    /// Outside the steady state it does nothing and returns `None`.
    fn reconcile_steady(
        &mut self,
        now: Micros,
        log: &mut impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) -> Option<bool> {
        // Two open heads mean a roll over, and only the full path closes the old head.
        let [None, Some(id)] = log.open_heads() else {
            return None;
        };
        if self.has_due_task(now) {
            return None;
        }
        let renew_us = self.leases.renew_us(&self.map);
        let newest = self.map.segments.last_entry();
        // A head that the map does not have yet needs backups first.
        let head = newest.filter(|newest| *newest.key() == id)?.into_mut();
        let config = &self.map.config;
        let required = self.map.target.required();
        let is_slow = |replica: &Replica| replica.has_waited(now, config.slow_backup_us);
        if head.change.is_some() || head.is_short(required) || head.replicas.iter().any(is_slow) {
            return None;
        }
        let rules = StepRules {
            id,
            info: log.segment(id)?,
            may_close: false,
            pieces: 0,
            is_slice_due: None,
            is_sliced: false,
            renew_us,
            backups: &self.map.backups,
            paths: &self.map.paths,
            other_copies: &[],
            is_late: false,
        };
        self.map.last_pass = now;
        head.send_steps(now, &rules, &mut self.leases, log, send);
        Some(head.advance(required, log.active_end(id), |length| {
            log.set_durable(id, length);
        }))
    }

    /// Forgets segments that have left the log, and queues new survivors for copying.
    fn take_cleaner_changes(&mut self, log: &mut impl ReplicatedLog) {
        for id in log.take_gone() {
            self.forget(id);
        }
        for id in log.take_survivors() {
            planted::hook!(SURVIVOR_IS_HEAD => self.map.segments.insert(id, ReplicatedSegment::new()));
            planted::hook!(SURVIVOR_IS_HEAD => { self.map.active.insert(id); continue });
            self.map.segments.insert(id, ReplicatedSegment::survivor());
            self.map.lacking.put(id, true);
        }
    }

    /// Forgets a segment that has left the log, and schedules its replicas to be freed.
    pub(super) fn forget(&mut self, id: SegmentId) {
        self.map.active.remove(&id);
        self.map.lacking.remove(id);
        self.damaged.left_log(id);
        self.spreading.forget(id);
        self.reattaching.forget(id);
        self.syncing.keep_until_synced(&self.map, id);
        if let Some(segment) = self.map.segments.remove(&id) {
            for replica in segment.replicas {
                self.map.abandoned.add(replica.backup, id);
            }
            self.map.abandoned.wake();
        }
    }
}

/// The replication pass for k = 0, in which all appended bytes are durable at once.
fn reconcile_without_backups(log: &mut impl ReplicatedLog) -> bool {
    let mut moved = false;
    drop(log.take_gone());
    for id in log.open_heads().into_iter().flatten() {
        let Some(info) = log.segment(id) else {
            continue;
        };
        log.set_durable(id, info.length);
        moved = true;
        if info.sealed.is_some() {
            log.predecessor_closed(id);
        }
    }
    moved
}
