//! The live bytes of each segment, by which the cleaner chooses its sources.
//!
//! # Invariants
//! 1. An object is live in the segment that the index points to. A tombstone is live while its
//!    object's segment is in the log, unless both are in the same segment.
//! 2. Live completions are counted in [`crate::store::calls`].

use ramkeep_memory::Slot;

use super::large::{Large, SizeClasses};

/// The live bytes of one slot.
#[derive(Clone, Copy, Debug, Default)]
struct SlotUsage {
    objects: u64,
    /// Bytes of large objects; `larges` is their number.
    large: u64,
    larges: u64,
    tombstones: u64,
}

/// The live bytes of all slots.
#[derive(Debug)]
pub(in crate::store) struct Usage {
    slots: Box<[SlotUsage]>,
    /// Bytes of tombstones, by their slot and the slot of what they kill.
    tombstones: Box<[u32]>,
    scale: SizeClasses,
    /// All live large objects.
    large: Large,
    /// The length of the longest small object ever stored.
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

    /// The size classes of this log.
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

    /// Counts an object of `len` bytes in `slot`.
    #[inline]
    pub(in crate::store) fn add_object(&mut self, slot: Slot, len: usize) {
        let len = len as u64;
        let usage = &mut self.slots[slot.0 as usize];
        usage.objects += len;
        if self.scale.is_large(len) {
            usage.large += len;
            usage.larges += 1;
            self.large.add(self.scale, len);
        } else {
            self.small = self.small.max(len);
        }
    }

    /// Stops counting an object of `len` bytes in `slot`.
    #[inline]
    pub(in crate::store) fn remove_object(&mut self, slot: Slot, len: usize) {
        let len = len as u64;
        let usage = &mut self.slots[slot.0 as usize];
        usage.objects -= len;
        if self.scale.is_large(len) {
            usage.large -= len;
            usage.larges -= 1;
            self.large.remove(self.scale, len);
        }
    }

    /// Counts a tombstone in `slot` for an object in the slot `victim`.
    #[inline]
    pub(in crate::store) fn add_tombstone(&mut self, slot: Slot, victim: Slot, len: usize) {
        if slot != victim {
            self.slots[slot.0 as usize].tombstones += len as u64;
            let at = self.row(slot).start + victim.0 as usize;
            self.tombstones[at] += len as u32;
        }
    }

    /// The segment in `victim` leaves the log, so the tombstones for its objects die.
    pub(super) fn left(&mut self, victim: Slot) {
        let count = self.slots.len();
        for (holder, usage) in self.slots.iter_mut().enumerate() {
            let tombstones = &mut self.tombstones[holder * count + victim.0 as usize];
            usage.tombstones -= u64::from(std::mem::take(tombstones));
        }
    }

    /// Bytes of live objects and tombstones in a slot.
    pub(in crate::store) fn live(&self, slot: Slot) -> u64 {
        self.slots[slot.0 as usize].objects + self.tombstones(slot)
    }

    /// Bytes of live tombstones in a slot.
    pub(in crate::store) fn tombstones(&self, slot: Slot) -> u64 {
        self.slots[slot.0 as usize].tombstones
    }

    /// Bytes of live tombstones in all slots.
    pub(in crate::store) fn all_tombstones(&self) -> u64 {
        self.slots.iter().map(|usage| usage.tombstones).sum()
    }

    /// Bytes of tombstones in `slot` for objects in the slot `victim`.
    pub(super) fn tombstones_of(&self, slot: Slot, victim: Slot) -> u64 {
        u64::from(self.tombstones[self.row(slot).start + victim.0 as usize])
    }

    /// The likely unused bytes at the end of a survivor for this slot: the mean size of the slot's
    /// large objects, or the longest small object.
    pub(super) fn waste_of(&self, slot: Slot) -> u64 {
        let usage = &self.slots[slot.0 as usize];
        let usual = usage.large.checked_div(usage.larges);
        usual.unwrap_or_default().max(self.small)
    }

    /// The most bytes unused at the ends of `segments` segments that hold all live objects.
    pub(in crate::store) fn waste(&self, segments: usize) -> u64 {
        self.waste_with(segments, &Large::default(), 0, 0)
    }

    /// The same with more objects: the `promised` large ones, small ones of up to `small` bytes,
    /// and one of `next` bytes.
    #[inline]
    pub(in crate::store) fn waste_with(
        &self,
        segments: usize,
        promised: &Large,
        small: u64,
        next: u64,
    ) -> u64 {
        let small = self.small.max(small);
        if self.large.is_empty() && promised.is_empty() && !self.scale.is_large(next) {
            return segments as u64 * small;
        }
        let mut large = self.large.and(promised);
        large.add(self.scale, next);
        large.waste(self.scale, segments, small)
    }
}
