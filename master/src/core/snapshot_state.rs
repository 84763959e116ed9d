//! The try of a snapshot in which a master takes part. `snapshot.rs` has the rules.

use std::time::Duration;

use ramkeep_wire::snapshot::{CutId, SnapshotRefusal};
use ramkeep_wire::{LogPosition, Micros, SegmentId};

/// Writes count as waiting until none was refused for so long. Clients ask again within 8 ms.
const WAITS_END: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SnapshotPhase {
    Prepared,
    /// The log is cut at this position.
    Paused(LogPosition),
    /// The pause is confirmed.
    Resumed(LogPosition),
    Exporting,
    /// The try holds nothing. It is kept only to tell the reason.
    GivenUp(SnapshotRefusal),
}

/// Writes wait for a new head, and the export keeps the cleaner from making room for it.
#[derive(Clone, Copy, Debug)]
struct WritersWait {
    since: Micros,
    /// When a write was last refused.
    last: Micros,
    head: SegmentId,
}

#[derive(Debug)]
pub(super) struct SnapshotTry {
    pub(super) cut: CutId,
    pub(super) phase: SnapshotPhase,
    /// When the last request came.
    pub(super) heard: Micros,
    /// How long writes may wait at a time.
    pub(super) write_delay: Duration,
    /// How long they have waited in all.
    pub(super) delayed: Duration,
    /// The store's count of refused writes at the last tick.
    waits: Option<u64>,
    waiting: Option<WritersWait>,
}

impl SnapshotTry {
    pub(super) fn new(now: Micros, cut: CutId, write_delay: Duration) -> Self {
        Self {
            cut,
            phase: SnapshotPhase::Prepared,
            heard: now,
            write_delay,
            delayed: Duration::ZERO,
            waits: None,
            waiting: None,
        }
    }

    pub(super) fn is_given_up(&self) -> bool {
        matches!(self.phase, SnapshotPhase::GivenUp(_))
    }

    /// Takes the store's count of refused writes. Returns for how long writes have been waiting
    /// for the export, if they are.
    pub(super) fn note_waits(
        &mut self,
        now: Micros,
        waits: u64,
        head: SegmentId,
        is_cause: bool,
    ) -> Option<Duration> {
        let were_refused = self.waits.replace(waits).is_some_and(|known| waits > known);
        let is_over = |wait: &mut WritersWait| wait.head != head || now >= wait.last + WAITS_END;
        self.waiting.take_if(is_over);
        if !were_refused {
            return None;
        }
        let since = now;
        let last = now;
        let begun = is_cause.then_some(WritersWait { since, last, head });
        self.waiting = self.waiting.or(begun);
        let wait = self.waiting.as_mut()?;
        self.delayed += now.since(std::mem::replace(&mut wait.last, now));
        is_cause.then(|| now.since(wait.since))
    }
}
