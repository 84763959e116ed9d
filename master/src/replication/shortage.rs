//! Measures how long the master has lacked backups or frames (rule `writes-need-enough-backups`).
//!
//! Writes wait during a short shortage, because a replacement is likely. After `--backup-wait` they fail,
//! unless the leader may be about to take out the backup that causes the shortage.

use ramkeep_wire::Micros;
use ramkeep_wire::checkup::TAKE_OUT_TIME;

use super::map::ReplicaMap;

#[derive(Debug, Default)]
pub(crate) struct Shortage {
    /// Since when a head has had fewer backups than it needs.
    short_since: Option<Micros>,
    /// When the last shortage of frames began.
    had_frames_at: Micros,
}

impl Shortage {
    #[inline]
    pub(super) fn is_due(&self) -> bool {
        self.short_since.is_some()
    }

    /// Notes the time if a backup's report of few frames may begin a shortage. Call it before `map` has that
    /// report.
    pub(super) fn handle_few_frames(&mut self, now: Micros, map: &ReplicaMap) {
        if !map.runs_short_of_frames() {
            self.had_frames_at = now;
        }
    }

    /// Records since when a head has too few open replicas. Only acknowledged replicas count, so choosing a
    /// full backup again and again does not restart the timer.
    pub(super) fn run(&mut self, now: Micros, map: &ReplicaMap) {
        let replicas = map.target.of_heads();
        if !map.heads().any(|(_, head)| head.is_short(replicas)) {
            self.short_since = None;
        } else if self.short_since.is_none() {
            self.short_since = Some(now);
        }
    }

    /// Whether writes have waited too long for enough backups and are refused from now on.
    pub(crate) fn too_few_backups(&self, now: Micros, map: &ReplicaMap) -> bool {
        let limit = u128::from(map.config.backup_wait_us);
        self.short_since.is_some_and(|since| now.since(since).as_micros() >= limit)
    }

    /// Whether the leader may be about to take out a backup that is unreachable or full, after which writes
    /// could continue with fewer copies. Writes then wait instead of failing, even beyond `--backup-wait`.
    pub(crate) fn may_degrade_soon(&self, now: Micros, map: &ReplicaMap) -> bool {
        let since = match map.runs_short_of_frames() {
            // If too few backups have frames even for degraded writes, taking one out would not help.
            true if map.backups.run_short_of_frames(map.target.minimum()) => None,
            true => Some(self.had_frames_at),
            false => self.short_since,
        };
        map.target.can_fall() && since.is_some_and(|since| now.since(since) < TAKE_OUT_TIME)
    }
}
