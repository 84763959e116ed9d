//! Recoveries on backups that are nearly full. A log must be copied before its frames are freed.
//!
//! While frames are few, all masters share each log, and healing leaves the reserve to recoveries
//! for 30 s. A replay counts as stuck after 5 s without progress.
//!
//! # Invariants
//! 1. Logs whose copy fits go first. The others still get their turn, because the size of a log can be far
//!    above that of its live data.
//! 2. A replay that stands still for lack of frames is reported as stuck, with the missing bytes.

use std::time::Duration;

use ramkeep_wire::coordinator::BackupStats;
use ramkeep_wire::{Micros, ServerId, plural};

use super::budget::Budget;
use super::progress::{AttemptStatus, RecoveryProgress};
use super::text::{and_more, size};
use super::view::RecoveryView;
use crate::limits::JOIN_TIMEOUT;

/// A replay that completes no segment for this long stands still.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A backup keeps `1 / HEADS_DIVISOR` of its frames for heads, which a cleaner cannot use.
const HEADS_DIVISOR: u32 = 16;
/// The segments of a replay that are read, but not replicated yet.
const SEGMENTS_IN_FLIGHT: u32 = 4;
/// Maximum number of backups that a text names.
const MAX_NAMED: usize = 5;

impl RecoveryView<'_> {
    fn nearly_full_backups(&self) -> impl Iterator<Item = (ServerId, BackupStats)> {
        let all =
            self.backups.keys().filter_map(|server| Some((*server, self.backup_stats(*server)?)));
        all.filter(|(_, stats)| stats.nearly_full)
    }

    /// Whether over half of all frames are in use, and a backup has reached its reserve.
    pub(super) fn are_frames_few(&self) -> bool {
        let all = self.backups.keys().filter_map(|server| self.backup_stats(*server));
        self.nearly_full_backups().next().is_some()
            && self.free_frames() < all.map(|stats| u64::from(stats.used)).sum()
    }

    /// The size of a partition, unless it follows from the data. While frames are few, all masters get a
    /// share. A single recovery master would double its own log, and a later recovery of that log might
    /// not find enough frames.
    pub(super) fn partition_bytes(&self) -> Option<u64> {
        self.partitioning.bytes.or_else(|| self.are_frames_few().then(|| self.segment_layout().0))
    }
}

impl RecoveryProgress {
    /// Why a recovery that needs `frames` frames must wait for the others, if it must.
    pub(super) fn awaits_frames(
        &mut self,
        master: ServerId,
        frames: u64,
        budget: &Budget,
        view: &RecoveryView<'_>,
    ) -> Option<String> {
        let free = view.free_frames();
        let taken = budget.frames;
        // A recovery that has begun frees its old frames only by finishing, so it never waits. The rounds of
        // a partial recovery do not count, because they have left frames for the others.
        let has_begun = view.state.recoveries().by_master(master).is_some();
        if (has_begun && !self.is_between_rounds()) || (!budget.unknown && free >= taken + frames) {
            return None;
        }
        if let Some(first) = budget.first {
            self.yields_since = None;
            return Some(format!(
                "waiting for the recovery of server {first}, which needs {taken} of the {}; \
                 this recovery needs {frames}",
                plural::count(free, "free frame")
            ));
        }
        // No other replay runs. A log that fits may free frames, so it gets a moment to begin.
        let has_others = view.state.tables().lost().any(|tablet| tablet.owner != master);
        (has_others && view.now < *self.yields_since.get_or_insert(view.now) + JOIN_TIMEOUT).then(
            || {
                format!(
                    "waiting for the recoveries of smaller logs, because this log may need {}, and the backups have {free} free", plural::count(frames, "frame")
                )
            },
        )
    }

    /// Notes whether the replays have advanced.
    pub(super) fn watch_replays(&mut self, now: Micros) {
        let each = self.replays.values().filter_map(|replay| match replay.status {
            AttemptStatus::Replaying { done, of } if of > 0 => {
                Some(of.saturating_sub(done).saturating_add(SEGMENTS_IN_FLIGHT))
            }
            _ => None,
        });
        let left = each.max().unwrap_or(0);
        if left != self.segments_left.0 {
            self.segments_left = (left, now);
        }
    }

    /// How many bytes a replay lacks, and where, if it `is_stuck` or stands still.
    pub(super) fn missing_space(&self, view: &RecoveryView<'_>, is_stuck: bool) -> Option<String> {
        let (left, since) = self.segments_left;
        let is_exhausted = |(_, stats): (_, BackupStats)| {
            stats.frames.saturating_sub(stats.used) <= stats.frames / HEADS_DIVISOR
        };
        if left == 0
            || !(is_stuck || view.now >= since + STALL_TIMEOUT)
            || !view.nearly_full_backups().any(is_exhausted)
        {
            return None;
        }
        let mut lacks = Vec::from_iter(view.nearly_full_backups().filter_map(|(server, stats)| {
            let needed =
                u64::from(stats.used) + u64::from(left) + u64::from(stats.frames / HEADS_DIVISOR);
            let frames = needed.checked_sub(stats.frames.into()).filter(|frames| *frames > 0)?;
            let bytes = size(frames * view.segment_layout().0);
            Some(if stats.lacks_room {
                format!("{bytes} under the --data of server {server}")
            } else {
                format!("{bytes} ({frames} more --frames) on server {server}")
            })
        }));
        let more = and_more(", ", lacks.len().saturating_sub(MAX_NAMED));
        lacks.truncate(MAX_NAMED);
        Some(format!("the copy of its log lacks up to {}{more}", lacks.join(", ")))
    }
}
