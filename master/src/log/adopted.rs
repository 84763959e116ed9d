//! The log's side of an adoption (`state/adoption/`): each digest also names the segments that this master
//! has adopted from a crashed master. If this master crashes too, its recovery then replays both logs.
//!
//! # Invariants
//! 1. Adopted segments are not in this master's memory, and this master neither replicates nor cleans them.
//! 2. During an adoption, the id [`SegmentId::ADOPTED`] stands for all adopted segments. It counts as a
//!    segment of the log, with a slot that has no memory. The cleaner keeps a tombstone while the segment
//!    that it names is in the log. So tombstones for adopted objects stay until the adoption ends (rule
//!    `keep-adopted-tombstones`).

use ramkeep_memory::Slot;
use ramkeep_wire::entry::{DigestItem, NewEntry};
use ramkeep_wire::{LogPosition, SegmentId};

use super::config::MIN_SEGMENTS;
use super::{Log, segment_limit};

impl Log {
    /// Whether a digest has space for `segments` adopted segments, and for as many own segments that will
    /// hold the copies.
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

    /// Appends a digest without the adopted segments, and returns where it ends. Returns `None` if the digest
    /// needs a new head that cannot open yet, for example because the log would exceed `segments` segments.
    pub(crate) fn disown(&mut self, segments: usize) -> Option<LogPosition> {
        let adopted = std::mem::take(&mut self.adopted);
        let Some(end) = self.append_digest(segments) else {
            self.adopted = adopted;
            return None;
        };
        // From here on, the cleaner may drop the tombstones for adopted objects. That is safe: their segments
        // can leave only with a later digest, which does not name the adopted segments either.
        if let Some(slot) = self.slots.remove(&SegmentId::ADOPTED) {
            self.usage.left(slot);
        }
        Some(end)
    }

    /// Appends a digest, and returns where it ends. If the head has no room, the log rolls over, and the new
    /// head begins with the digest. Returns `None` if the previous roll over has not finished, or if the log
    /// would exceed `segments` segments.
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
