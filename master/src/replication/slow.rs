//! Replaces backups that are connected, but too slow.
//!
//! Every write waits for the slowest backup of the head, so the master must replace a backup that hangs. But
//! the replacement needs a copy of the whole head. If the cause is overload, such copies make the overload
//! worse (rule `bound-suspicion`). So the master backs off: the pause between two replacements grows, up to
//! 30 s. The backoff is reset when a pause has ended, and the same time has passed again without a
//! replacement.

use std::time::Duration;

use ramkeep_wire::disk::DiskState;
use ramkeep_wire::{Backoff, Micros, ServerId};

use super::backups::{Health, log_replacement};
use super::map::ReplicaMap;
use super::segment::ReplicatedSegment;
use super::syncing::Syncing;

/// Longest backoff between two replacements of slow backups.
const MAX_CHANGE_BACKOFF: Duration = Duration::from_secs(30);
/// Slow backups that are replaced at once before the master backs off (rule `bound-suspicion`).
const MAX_SUSPECTED: usize = 2;
/// A gap of this length between two replication passes means that this process was idle or paused, because a
/// busy master runs a pass every few milliseconds. Missing replies are then not the backups' fault.
const LOCAL_PAUSE_THRESHOLD: Duration = Duration::from_millis(60);
/// A head replaces a backup whose disk has been at its budget for this long, if others keep up.
const AT_BUDGET_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct SlowBackups {
    /// When the last answered request to the coordinator was sent; `None` if one failed since.
    coordinator_contact: Option<Micros>,
    next_change_not_before: Micros,
    change_backoff: Duration,
}

impl SlowBackups {
    pub(super) fn new() -> Self {
        Self {
            coordinator_contact: Some(Micros(0)),
            next_change_not_before: Micros(0),
            change_backoff: Duration::ZERO,
        }
    }

    /// Whether a backoff is running, which only [`Self::run`] ends.
    #[inline]
    pub(super) fn is_due(&self) -> bool {
        !self.change_backoff.is_zero()
    }

    /// Records that the coordinators have answered a request that was sent at `sent_at`. `None` means that a
    /// request has failed.
    pub(crate) fn coordinator_answered(&mut self, sent_at: Option<Micros>) {
        self.coordinator_contact = sent_at;
    }

    /// Replaces slow backups if spare ones exist, and the backoff allows it (rule `bound-suspicion`). The
    /// coordinators must have answered recently: without their record the change could not end, and writes
    /// would stop instead of being slow.
    pub(super) fn run(&mut self, now: Micros, map: &mut ReplicaMap) {
        if !self.may_change_backups(now, map) {
            return;
        }
        if now.since(self.next_change_not_before) > self.change_backoff {
            self.change_backoff = Duration::ZERO;
        }
        // Replace several at once only after a quiet period.
        let max = if self.change_backoff.is_zero() { MAX_SUSPECTED } else { 1 };
        for _ in 0..max {
            let Some((slow, reason)) = find_slow(now, map) else { return };
            self.back_off(now, map);
            let until = now + Duration::from_micros(map.config.retry_us);
            map.backups.set_if_connected(slow, Health::Suspect { until });
            if map.abandon_open_replicas(slow) {
                log_replacement(slow, &reason);
            }
        }
    }

    /// Whether a head may replace a backup that still answers.
    pub(super) fn may_change_backups(&self, now: Micros, map: &ReplicaMap) -> bool {
        let fresh = Duration::from_micros(map.config.coordinator_fresh_us);
        let sent_at = self.coordinator_contact;
        now >= self.next_change_not_before
            && sent_at.is_some_and(|sent_at| now.since(sent_at) <= fresh)
    }

    fn back_off(&mut self, now: Micros, map: &ReplicaMap) {
        let min = Duration::from_micros(2 * map.config.retry_us);
        self.change_backoff = Backoff { min, max: MAX_CHANGE_BACKOFF }.after(self.change_backoff);
        self.next_change_not_before = now + self.change_backoff;
    }
}

/// Whether this process was idle or paused since the last replication pass.
#[inline]
pub(super) fn was_paused(now: Micros, map: &ReplicaMap) -> bool {
    now >= map.last_pass + LOCAL_PAUSE_THRESHOLD
}

/// Restarts the backups' timeouts if this process was paused.
pub(super) fn detect_local_pause(now: Micros, map: &mut ReplicaMap, syncing: &Syncing) {
    let last = std::mem::replace(&mut map.last_pass, now);
    if now.since(last) < LOCAL_PAUSE_THRESHOLD {
        return;
    }
    for id in map.active.union(syncing.unsynced()) {
        let segment = map.segments.get_mut(id);
        for replica in segment.into_iter().flat_map(|s| &mut s.replicas) {
            replica.waiting_since = now;
        }
    }
}

/// Finds a backup that has timed out, or whose disk holds a head back, and that can be replaced. Also returns
/// the reason, for the log message.
fn find_slow(now: Micros, map: &ReplicaMap) -> Option<(ServerId, String)> {
    map.active.iter().find_map(|id| {
        let segment = map.segments.get(id)?;
        // Clients wait for a head, but not for a copy.
        let limit = if segment.closed_everywhere {
            map.config.slow_copy_us
        } else {
            map.config.slow_backup_us
        };
        let mut replicas = segment.replicas.iter();
        let silent =
            replicas.find_map(|replica| Some((replica, map.paths.timed_out(now, replica, limit)?)));
        let Some((replica, silence)) = silent else {
            let backup = sole_bottleneck(now, map, segment)?;
            return Some((backup, "its disk does not keep up".to_owned()));
        };
        let bytes = replica.bytes_in_flight();
        let reason = || format!("it was silent for {silence:.0?}, with {bytes} bytes in flight");
        let can_leave = segment.has_surplus(map.config.replicas) || map.has_spare(now, segment);
        can_leave.then(|| (replica.backup, reason()))
    })
}

/// The only backup of a head whose disk has long been at its budget, if a spare backup with a good disk
/// exists. If several disks are at their budgets, the cause is the load, and another copy of the head would
/// add to that load.
fn sole_bottleneck(now: Micros, map: &ReplicaMap, head: &ReplicatedSegment) -> Option<ServerId> {
    if head.closed_everywhere || !map.backups.has_lagging_disks() {
        return None;
    }
    let mut at_budget =
        head.holders().filter(|backup| map.backups.disk(*backup) == DiskState::AtBudget);
    let only = at_budget.next().filter(|_| at_budget.next().is_none())?;
    let is_unfit = |backup| {
        head.is_on(backup)
            || map.backups.disk(backup) != DiskState::Good
            || map.backups.has_late_acks(backup)
    };
    let is_long = map.backups.at_budget_for(only) >= AT_BUDGET_TIMEOUT;
    let can_leave =
        || head.has_surplus(map.config.replicas) || map.backups.has_spare(now, is_unfit);
    (is_long && can_leave()).then_some(only)
}
