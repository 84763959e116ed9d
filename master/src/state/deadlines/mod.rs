//! Tracks the deadlines of a master's objects, and whether writers wait for overdue ones.
//!
//! # Invariants
//! 1. Each object in the index that has a deadline lies in one of the ranges.

mod due_hashes;
mod due_ranges;

use std::time::Duration;

use ramkeep_wire::data::Departure;
use ramkeep_wire::entry::{NewEntry, Object, object_in_memory};
use ramkeep_wire::{SegmentId, TableId, WallTime};

use crate::index::Reference;
use due_hashes::{DueHashes, fields_due_time};
use due_ranges::DueRanges;

pub(crate) use due_ranges::DueRange;

/// Time without urgent searches after one has freed almost nothing.
const URGENCY_COOLDOWN: Duration = Duration::from_secs(1);
/// A search is worth waiting for if it frees more than `1 / MIN_GAIN_DIVISOR` of the live bytes.
const MIN_GAIN_DIVISOR: u64 = 1_000;
/// The search keeps up with writers if it takes a step for this many new deadlines. With scattered
/// deadlines, a step removes few more objects than that.
const DEADLINES_PER_STEP: u32 = 8;
/// The bound on new deadlines that are remembered, so that an earlier load does not hurry the search.
const MAX_NEW_DEADLINES: u32 = 1_024;

/// The schedule of the search for overdue objects.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    pub(crate) ranges: DueRanges,
    pub(crate) due_hashes: DueHashes,
    /// A writer waits for the memory of overdue objects.
    pub(crate) is_urgent: bool,
    /// Bytes that expired since the urgent search began.
    freed: u64,
    /// No search is urgent before this time.
    cooldown_until: WallTime,
    /// The recorded deadlines for which the search has not taken a step yet.
    new_deadlines: u32,
}

impl Deadlines {
    /// Records the [`due_time`] of an object that the cleaner has copied.
    pub(crate) fn record_copy(&mut self, segment: SegmentId, at: Reference, due: WallTime) {
        self.ranges.add(DueRange::of(segment, at, due));
    }

    /// The same for an object that was written.
    pub(crate) fn record(&mut self, segment: SegmentId, at: Reference, due: WallTime) {
        self.ranges.add(DueRange::of(segment, at, due));
        self.new_deadlines = MAX_NEW_DEADLINES.min(self.new_deadlines + 1);
    }

    /// Whether writers have recorded enough deadlines to call for one more step at once.
    pub(crate) fn take_step_of_writers(&mut self) -> bool {
        let left = self.new_deadlines.checked_sub(DEADLINES_PER_STEP);
        self.new_deadlines = left.unwrap_or(self.new_deadlines);
        left.is_some()
    }

    /// Hands a front some keys of hashes that store overdue fields.
    pub(crate) fn take_due_hashes(&mut self, table: TableId, now: WallTime) -> Vec<Departure> {
        if self.due_hashes.subscribe(table, now) {
            self.ranges.resume();
        }
        self.due_hashes.take(table)
    }

    /// Activates the deadlines outside the owned tablets, after the master has taken tablets.
    pub(crate) fn tablets_taken(&mut self) {
        self.ranges.resume();
    }

    /// When the next object may become overdue.
    pub(crate) fn next_due(&self) -> WallTime {
        self.ranges.next_visit()
    }

    /// Whether an object may be overdue.
    pub(crate) fn is_due(&self, now: WallTime) -> bool {
        self.next_due() <= now
    }

    /// Requests a search without pauses. Returns whether one is in progress.
    pub(crate) fn expedite(&mut self, now: WallTime) -> bool {
        // A clock that jumps back does not extend the cooldown.
        let is_cooling_down =
            now < self.cooldown_until && self.cooldown_until <= now + URGENCY_COOLDOWN;
        if !self.is_due(now) || is_cooling_down {
            return false;
        }
        if !self.is_urgent {
            self.is_urgent = true;
            self.freed = 0;
        }
        true
    }

    /// Records that all due ranges were visited. The master has `live` bytes of objects.
    pub(crate) fn end_search(&mut self, now: WallTime, live: u64) {
        if std::mem::take(&mut self.is_urgent) && self.freed <= live / MIN_GAIN_DIVISOR {
            self.cooldown_until = now + URGENCY_COOLDOWN;
        }
    }

    /// Counts the bytes of an object that has expired.
    pub(crate) fn count_expired(&mut self, len: usize) {
        self.freed += len as u64;
    }
}

/// The mistake of the planted faults that forget a deadline.
pub(crate) fn without_expiry(entry: NewEntry<'_>) -> NewEntry<'_> {
    let object = match entry {
        NewEntry::Object(object) => Some(object),
        NewEntry::Verbatim(bytes) => object_in_memory(bytes),
        _ => None,
    };
    object.map_or(entry, |object| {
        let expiry = object.expiry.and(Some(WallTime::NEVER));
        NewEntry::Object(Object { expiry, ..object })
    })
}

/// When the search should first visit an object: at the deadline of its first field, or else at its own.
#[inline]
pub(crate) fn due_time(object: &Object<'_>) -> Option<WallTime> {
    fields_due_time(object).or(object.expiry)
}

/// Like [`due_time`], for the object in an entry.
#[inline]
pub(crate) fn due_time_of_entry(entry: &NewEntry<'_>) -> Option<WallTime> {
    match entry {
        NewEntry::Verbatim(bytes) => due_time(&object_in_memory(bytes)?),
        other => due_time(other.object()?),
    }
}
