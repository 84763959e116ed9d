//! The log's side of an adoption: its digests name the segments of a crashed master too.
//!
//! # Invariants
//! 1. Adopted segments are not in this master's memory, and are neither replicated nor cleaned.
//! 2. While they are named, [`SegmentId::ADOPTED`] counts as a segment of the log, with a slot that
//!    has no memory. So the cleaner keeps the tombstones that name it (rule `keep-adopted-tombstones`).

use ramkeep_memory::Slot;
use ramkeep_wire::entry::{DigestItem, NewEntry};
use ramkeep_wire::{LogPosition, SegmentId};

use super::config::MIN_SEGMENTS;
use super::{Log, segment_limit};

impl Log {
    /// Whether a digest can list `segments` adopted segments and their copies.
    pub(crate) fn can_adopt(&self, segments: usize) -> bool {
        let all = self.segment_count() + 2 * segments + MIN_SEGMENTS;
        self.is_replicated() && all <= segment_limit(self.segment_size())
    }

    /// Adds these segments of a crashed master to all later digests.
    pub(crate) fn adopt(&mut self, segments: &[DigestItem]) {
        let adopted = |item: &DigestItem| DigestItem { segment: item.segment.adopted(), ..*item };
        self.adopted = segments.iter().map(adopted).collect();
        planted::hook!(ADOPTED_TOMBSTONES_DIE => return);
        self.slots.insert(SegmentId::ADOPTED, Slot(self.memory.slots() as u32));
    }

    /// Appends a digest without the adopted segments, and returns where it ends. `None`: it needs a
    /// new head, which the log cannot have within `segments` yet.
    pub(crate) fn disown(&mut self, segments: usize) -> Option<LogPosition> {
        let adopted = std::mem::take(&mut self.adopted);
        let Some(end) = self.append_digest(segments) else {
            self.adopted = adopted;
            return None;
        };
        // Segments leave only by later digests, so no digest lacks a tombstone that it needs.
        if let Some(slot) = self.slots.remove(&SegmentId::ADOPTED) {
            self.usage.left(slot);
        }
        Some(end)
    }

    /// Appends a digest, and returns where it ends. If the head has no room, a new head begins with
    /// it. `None`: the log is rolling over, or cannot have that head within `segments`.
    pub(crate) fn append_digest(&mut self, segments: usize) -> Option<LogPosition> {
        if self.left_in_head() >= self.digest_len(self.segment_count()) {
            let items = self.digest();
            self.append_own(&[NewEntry::Digest(&items)]);
            self.record_digest();
        } else {
            self.roll(0, segments).ok()?;
        }
        Some(self.appended_position())
    }

    /// Bytes of a digest with the adopted segments and `own` segments of this log.
    pub(super) fn digest_len(&self, own: usize) -> usize {
        super::digest_len(own + self.adopted.len())
    }
}
