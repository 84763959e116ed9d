//! The store's part in a snapshot: the pause of mutations, the cut, and the reading of its bytes.
//!
//! # Invariants
//! 1. A pause begins under the writer's lock, together with the cut. Mutations check the pause
//!    under that lock, so none runs between the cut and the end of the pause (rule `snapshot-at-one-instant`).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ramkeep_wire::limits::SNAPSHOT_PART;
use ramkeep_wire::{LogPosition, Micros, SegmentId};

use super::Store;
use crate::log::ExportedBytes;

/// The snapshot state that threads read without the writer's lock.
#[derive(Debug, Default)]
pub(super) struct SnapshotFlags {
    /// When the pause is due to end; 0 while there is none.
    paused_until: AtomicU64,
    is_exporting: AtomicBool,
    /// A [`LogPosition`]: the votes of transactions in the cut end here.
    votes_end: AtomicU64,
}

impl SnapshotFlags {
    #[inline]
    pub(super) fn is_paused(&self) -> bool {
        self.paused_until.load(Ordering::Acquire) != 0
    }
}

impl Store {
    /// Pauses mutations, and cuts the log at its end, which is returned.
    pub(crate) fn cut(&self, until: Micros) -> LogPosition {
        let mut writer = self.writer();
        planted::hook!(CUT_WITHOUT_PAUSE => let until = Micros(0));
        self.cut.paused_until.store(until.0, Ordering::Release);
        self.cut.is_exporting.store(true, Ordering::Release);
        self.cut.votes_end.store(self.durability().last_awaited().0, Ordering::Release);
        writer.log.begin_export();
        writer.log.appended_position()
    }

    /// Whether the votes in the cut are synced. The reader of a snapshot commits a transaction whose
    /// keys are all locked, so a power failure must not take those locks back (rule `sync-each-commit-step`).
    pub(crate) fn are_votes_of_cut_synced(&self) -> bool {
        planted::hook!(EXPORT_UNSYNCED_LOCKS => return true);
        let end = LogPosition(self.cut.votes_end.load(Ordering::Acquire));
        self.durability().synced(end).is_some()
    }

    /// Whether mutations wait for the other masters to cut their logs.
    #[must_use]
    pub fn are_writes_paused(&self) -> bool {
        self.cut.is_paused()
    }

    /// Ends a pause that has timed out. Reads the clock only during a pause.
    #[inline]
    pub fn end_overdue_pause(&self, clock: impl FnOnce() -> Micros) {
        let paused = &self.cut.paused_until;
        let until = paused.load(Ordering::Acquire);
        planted::hook!(PAUSE_FOR_EVER => return);
        if until != 0 && clock().0 >= until {
            // If this fails, another thread has ended the pause.
            let _ = paused.compare_exchange(until, 0, Ordering::AcqRel, Ordering::Acquire);
        }
    }

    /// Ends the pause. Returns whether no mutation has run since `cut`: the pause has lasted, or the
    /// log has not grown.
    pub(crate) fn resume(&self, cut: LogPosition) -> bool {
        let has_lasted = self.cut.paused_until.swap(0, Ordering::AcqRel) != 0;
        planted::hook!(CUT_WITHOUT_PAUSE => return true);
        planted::hook!(ACCEPT_BROKEN_PAUSE => return true);
        has_lasted || self.writer().log.appended_position() == cut
    }

    /// Ends the pause, and releases all segments of the cut.
    pub(crate) fn forget_cut(&self) {
        self.cut.paused_until.store(0, Ordering::Release);
        self.cut.is_exporting.store(false, Ordering::Release);
        let export = self.writer().log.end_export();
        drop(export);
    }

    /// Whether the log is cut for a snapshot.
    pub fn is_exporting(&self) -> bool {
        self.cut.is_exporting.load(Ordering::Acquire)
    }

    /// Passes a part of an exported segment to `take`, with the writer unlocked. `None` if the
    /// export has no such byte.
    pub(crate) fn exported_part<T>(
        &self,
        segment: SegmentId,
        offset: u32,
        take: impl FnOnce(&[u8]) -> T,
    ) -> Option<T> {
        // The guard comes first, so the slot stays readable if the segment leaves after the lookup.
        let guard = self.pin();
        let (length, bytes) = self.writer().log.exported_bytes(segment)?;
        let first = Some(offset).filter(|offset| *offset < length)? as usize;
        let range = first..(length as usize).min(first + SNAPSHOT_PART);
        match bytes {
            ExportedBytes::InLog(slot) => self.memory().slice(&guard, slot, range).map(take),
            ExportedBytes::Aside(copy) => Some(take(&copy[range])),
        }
    }
}
