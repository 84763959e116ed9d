//! The live bytes of each segment, by which the cleaner chooses its sources.
//!
//! # Invariants
//! 1. An object is live in the segment that the index points to. A tombstone is live while its
//!    object's segment is in the log, unless both are in the same segment.
//! 2. Live completions are counted in `state/completions.rs`.
//! 3. The table of tombstones has a cell for each pair of slots: the tombstone's slot, and the slot of the
//!    removed object, its *victim*. When a victim's segment leaves, its column shows which tombstones have
//!    died. The table is large, but only cells that count a tombstone are ever written, so its other pages
//!    take no RAM.

use ramkeep_memory::Slot;
use ramkeep_wire::large::{LargeObjects, SizeClasses};

#[derive(Clone, Copy, Debug, Default)]
struct SlotUsage {
    objects: u64,
    /// Bytes of large objects; `large_count` is their number.
    large: u64,
    large_count: u64,
    tombstones: u64,
}

/// The live bytes of all slots.
#[derive(Debug)]
pub(crate) struct Usage {
    slots: Box<[SlotUsage]>,
    /// Bytes of tombstones, indexed by their own slot and the slot of the removed object.
    tombstones: Box<[u32]>,
    /// The sum of all cells of `tombstones`.
    all_tombstones: u64,
    scale: SizeClasses,
    /// All live large objects.
    large: LargeObjects,
    /// The length of the longest small object ever stored.
    small: u64,
}

impl Usage {
    pub(super) fn new(slots: usize, segment: usize) -> Self {
        Self {
            slots: vec![SlotUsage::default(); slots].into(),
            tombstones: vec![0; slots * slots].into(),
            all_tombstones: 0,
            scale: SizeClasses::of_segments(segment),
            large: LargeObjects::default(),
            small: 0,
        }
    }

    #[inline]
    pub(crate) fn scale(&self) -> SizeClasses {
        self.scale
    }

    /// All live large objects.
    pub(crate) fn large(&self) -> LargeObjects {
        self.large
    }

    fn row(&self, slot: Slot) -> std::ops::Range<usize> {
        let first = slot.0 as usize * self.slots.len();
        first..first + self.slots.len()
    }

    /// Resets the counts of a slot for a new segment.
    pub(super) fn opened(&mut self, slot: Slot) {
        let former = std::mem::take(&mut self.slots[slot.0 as usize]);
        if former.tombstones > 0 {
            self.all_tombstones -= former.tombstones;
            let row = self.row(slot);
            // Writing a zero over a zero would make the page resident (invariant 3).
            for cell in self.tombstones[row].iter_mut().filter(|cell| **cell > 0) {
                *cell = 0;
            }
        }
    }

    /// Counts an object of `len` bytes in `slot`.
    #[inline]
    pub(crate) fn add_object(&mut self, slot: Slot, len: usize) {
        let len = len as u64;
        let usage = &mut self.slots[slot.0 as usize];
        usage.objects += len;
        if self.scale.is_large(len) {
            usage.large += len;
            usage.large_count += 1;
            self.large.add(self.scale, len);
        } else {
            self.small = self.small.max(len);
        }
    }

    /// Stops counting an object of `len` bytes in `slot`.
    #[inline]
    pub(crate) fn remove_object(&mut self, slot: Slot, len: usize) {
        let len = len as u64;
        let usage = &mut self.slots[slot.0 as usize];
        usage.objects -= len;
        if self.scale.is_large(len) {
            usage.large -= len;
            usage.large_count -= 1;
            self.large.remove(self.scale, len);
        }
    }

    /// Counts a tombstone in `slot` for an object in the slot `victim`.
    #[inline]
    pub(crate) fn add_tombstone(&mut self, slot: Slot, victim: Slot, len: usize) {
        // A tombstone in its object's own segment leaves together with it, and is never copied.
        if slot != victim {
            self.slots[slot.0 as usize].tombstones += len as u64;
            self.all_tombstones += len as u64;
            let at = self.row(slot).start + victim.0 as usize;
            self.tombstones[at] += len as u32;
        }
    }

    /// Stops counting the tombstones for objects in `victim`, whose segment leaves the log.
    pub(super) fn left(&mut self, victim: Slot) {
        let count = self.slots.len();
        for (holder, usage) in self.slots.iter_mut().enumerate() {
            let tombstones = &mut self.tombstones[holder * count + victim.0 as usize];
            if usage.tombstones > 0 && *tombstones > 0 {
                let dead = u64::from(std::mem::take(tombstones));
                usage.tombstones -= dead;
                self.all_tombstones -= dead;
            }
        }
    }

    /// Checks the totals of tombstones against their table, without touching its unused rows.
    pub(super) fn check_invariants(&self) {
        let mut all = 0;
        let slots = (0..self.slots.len() as u32).map(Slot);
        for slot in slots.filter(|slot| self.tombstones(*slot) > 0) {
            let row: u64 = self.tombstones[self.row(slot)].iter().copied().map(u64::from).sum();
            assert_eq!(row, self.tombstones(slot), "the tombstones in {slot:?} are miscounted");
            all += row;
        }
        assert_eq!(all, self.all_tombstones, "the tombstones of the log are miscounted");
    }

    /// Bytes of live objects and tombstones in a slot.
    pub(crate) fn live(&self, slot: Slot) -> u64 {
        self.slots[slot.0 as usize].objects + self.tombstones(slot)
    }

    /// Bytes of live tombstones in a slot.
    pub(crate) fn tombstones(&self, slot: Slot) -> u64 {
        self.slots[slot.0 as usize].tombstones
    }

    /// Bytes of live tombstones in all slots.
    pub(crate) fn all_tombstones(&self) -> u64 {
        self.all_tombstones
    }

    /// Bytes of tombstones in `slot` for objects in the slot `victim`.
    pub(super) fn tombstones_of(&self, slot: Slot, victim: Slot) -> u64 {
        u64::from(self.tombstones[self.row(slot).start + victim.0 as usize])
    }

    /// Estimates the bytes that stay unused at the end of a survivor with this slot's objects, because the
    /// next object does not fit. The estimate is the mean size of the slot's large objects, or the longest
    /// small object.
    pub(super) fn waste_of(&self, slot: Slot) -> u64 {
        let usage = &self.slots[slot.0 as usize];
        let usual = usage.large.checked_div(usage.large_count);
        usual.unwrap_or_default().max(self.small)
    }

    /// An upper bound of the unused bytes at the ends of `segments` segments that hold all live objects. An
    /// object cannot span two segments, so each segment can waste almost the size of one object.
    pub(crate) fn waste(&self, segments: usize) -> u64 {
        self.waste_with(segments, &LargeObjects::default(), 0, 0)
    }

    /// Like [`Self::waste`] with additional objects: the `promised` large ones, small ones of up to
    /// `small` bytes, and one of `next` bytes.
    #[inline]
    pub(crate) fn waste_with(
        &self,
        segments: usize,
        promised: &LargeObjects,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_stop_counting_when_their_victim_leaves_or_their_slot_is_reused() {
        let mut usage = Usage::new(4, 1 << 20);
        usage.add_tombstone(Slot(2), Slot(0), 1);
        usage.add_tombstone(Slot(2), Slot(1), 10);
        usage.add_tombstone(Slot(3), Slot(1), 100);
        usage.add_tombstone(Slot(3), Slot(3), 1_000);
        assert_eq!(usage.all_tombstones(), 111);
        usage.left(Slot(0));
        assert_eq!(usage.all_tombstones(), 110);
        usage.opened(Slot(2));
        assert_eq!(usage.all_tombstones(), 100);
        assert_eq!(usage.tombstones_of(Slot(2), Slot(1)), 0);
        usage.check_invariants();
        usage.left(Slot(1));
        assert_eq!(usage.all_tombstones(), 0);
    }
}
