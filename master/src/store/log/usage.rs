//! How much of each segment counts: what the cleaner chooses by, and what it can't gain.
//!
//! # Invariants
//! 1. An object counts in the segment in which the index finds it; a tombstone as long as the segment of the
//!    object that it kills is in the log, unless that is its own.
//! 2. Completions are counted by who knows which of them may still be asked for ([`crate::store::completions`]).

use ramkeep_memory::Slot;

use super::large::{Large, SizeClasses};
use crate::store::account::Need;

/// What counts in one slot. Bytes.
#[derive(Clone, Copy, Debug, Default)]
struct SlotUsage {
    objects: u64,
    /// Of that, objects that are not small, and how many they are.
    large: u64,
    larges: u64,
    tombstones: u64,
}

/// What counts in all slots.
#[derive(Debug)]
pub(in crate::store) struct Usage {
    slots: Box<[SlotUsage]>,
    /// Bytes of tombstones, by their slot and the slot of what they kill.
    tombstones: Box<[u32]>,
    scale: SizeClasses,
    /// Of all live objects those that are not small.
    large: Large,
    /// The longest of the small objects that there ever were.
    small: u64,
}

impl Usage {
    pub(super) fn new(slots: usize, segment: usize) -> Self {
        Self {
            slots: vec![SlotUsage::default(); slots].into(),
            tombstones: vec![0; slots * slots].into(),
            scale: SizeClasses::of_segments(segment),
            large: Large::default(),
            small: 0,
        }
    }

    /// What is large here.
    #[inline]
    pub(in crate::store) fn scale(&self) -> SizeClasses {
        self.scale
    }

    fn row(&self, slot: Slot) -> std::ops::Range<usize> {
        let first = slot.0 as usize * self.slots.len();
        first..first + self.slots.len()
    }

    /// The slot holds a new segment.
    pub(super) fn opened(&mut self, slot: Slot) {
        let row = self.row(slot);
        self.tombstones[row].fill(0);
        self.slots[slot.0 as usize] = SlotUsage::default();
    }

    /// An object of `len` bytes stands there from now on.
    #[inline]
    pub(in crate::store) fn add_object(&mut self, slot: Slot, len: usize) {
        let (len, usage) = (len as u64, &mut self.slots[slot.0 as usize]);
        usage.objects += len;
        if self.scale.is_large(len) {
            usage.large += len;
            usage.larges += 1;
            self.large.add(self.scale, len);
        } else {
            self.small = self.small.max(len);
        }
    }

    /// That object does not count any more.
    #[inline]
    pub(in crate::store) fn remove_object(&mut self, slot: Slot, len: usize) {
        let (len, usage) = (len as u64, &mut self.slots[slot.0 as usize]);
        usage.objects -= len;
        if self.scale.is_large(len) {
            usage.large -= len;
            usage.larges -= 1;
            self.large.remove(self.scale, len);
        }
    }

    /// A tombstone stands in `slot` of an object in the slot `victim`.
    #[inline]
    pub(in crate::store) fn add_tombstone(&mut self, slot: Slot, victim: Slot, len: usize) {
        if slot != victim {
            self.slots[slot.0 as usize].tombstones += len as u64;
            let at = self.row(slot).start + victim.0 as usize;
            self.tombstones[at] += len as u32;
        }
    }

    /// The segment in `victim` leaves the log, and no tombstone of what stood in it counts any more.
    pub(super) fn left(&mut self, victim: Slot) {
        let count = self.slots.len();
        for (holder, usage) in self.slots.iter_mut().enumerate() {
            let tombstones = &mut self.tombstones[holder * count + victim.0 as usize];
            usage.tombstones -= u64::from(std::mem::take(tombstones));
        }
    }

    /// Bytes that count in a slot.
    pub(super) fn live(&self, slot: Slot) -> u64 {
        self.slots[slot.0 as usize].objects + self.tombstones(slot)
    }

    /// Of those the ones that count only until what they kill has left the log.
    pub(super) fn tombstones(&self, slot: Slot) -> u64 {
        self.slots[slot.0 as usize].tombstones
    }

    /// The same of all slots.
    pub(in crate::store) fn all_tombstones(&self) -> u64 {
        self.slots.iter().map(|usage| usage.tombstones).sum()
    }

    /// Of those the ones that kill what stood in the slot `victim`.
    pub(super) fn tombstones_of(&self, slot: Slot, victim: Slot) -> u64 {
        u64::from(self.tombstones[self.row(slot).start + victim.0 as usize])
    }

    /// Bytes that are likely unused at the end of a segment that takes in what counts in this slot: one object of
    /// those that are large here, whatever stands elsewhere.
    pub(super) fn waste_of(&self, slot: Slot) -> u64 {
        let usage = &self.slots[slot.0 as usize];
        let usual = usage.large.checked_div(usage.larges);
        usual.unwrap_or_default().max(self.small)
    }

    /// Bytes that may be unused at the ends of so many segments that take in all objects, those that are promised to
    /// replays, and one more of `next` bytes.
    #[inline]
    pub(in crate::store) fn waste(&self, segments: usize, promised: &Need, next: u64) -> u64 {
        let small = self.small.max(promised.small);
        if self.large.is_empty() && promised.large.is_empty() && !self.scale.is_large(next) {
            return segments as u64 * small;
        }
        let mut large = self.large.and(&promised.large);
        large.add(self.scale, next);
        large.waste(self.scale, segments, small)
    }
}
