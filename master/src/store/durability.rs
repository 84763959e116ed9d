//! The durable position. The writer advances it, and readers show nothing beyond it.
//!
//! # Invariants
//! 1. A slot's durable length and the durable position only grow while the slot holds the same
//!    segment; a slot changes its segment only while no reader can see it.
//! 2. The durable position is in a head (SAFETY 33); everything before it in the log is durable.
//! 3. A [`Durable`] exists only for a position that was compared with what is durable and lay
//!    within it. Bytes of a reply go out only with one.
//! 4. The synced position is never above the durable one. While no backup has a disk, they are equal.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use crossbeam_utils::CachePadded;
use ramkeep_memory::Slot;
use ramkeep_wire::{LogPosition, SegmentId};

use crate::mutants;

/// Proof that what a reply shows is on all backups of its segment. Made in this module only.
#[derive(Clone, Copy, Debug)]
pub struct Durable(());

impl Durable {
    /// For a refusal, which reveals nothing about any object.
    #[inline]
    pub(super) fn of_nothing() -> Self {
        Self(())
    }

    /// For an object in an adopted segment, which was synced on all its backups (SAFETY 93).
    pub(super) fn of_adopted() -> Self {
        Self(())
    }

    /// The planted fault of acknowledging early.
    pub(super) fn planted() -> Self {
        assert!(mutants::ACK_EARLY.is_planted(), "only a planted fault acknowledges unproved");
        Self(())
    }
}

#[derive(Debug, Default)]
struct DurableLength {
    /// Which segment the slot holds.
    segment: AtomicU64,
    /// How many bytes of it are on all its backups.
    length: AtomicU32,
}

/// How much of each segment, and of the log, is on all backups. Fields that every write changes
/// have their own cache lines.
#[derive(Debug)]
pub struct Durability {
    slots: Box<[CachePadded<DurableLength>]>,
    /// A [`LogPosition`]: the log is durable up to here.
    position: CachePadded<AtomicU64>,
    /// Where the newest removal ends. A miss may be the effect of that removal (SAFETY 2).
    last_removal: CachePadded<AtomicU64>,
    /// A [`LogPosition`]: the backups' disks have the log at least up to here. It follows them only
    /// while something waits.
    on_disks: AtomicU64,
    /// A [`LogPosition`]: something waits until the log is synced up to here.
    awaited: CachePadded<AtomicU64>,
}

/// The value of `on_disks` while no backup has a disk.
const NO_DISKS: u64 = u64::MAX;

impl Durability {
    pub(super) fn new(slots: usize) -> Self {
        Self {
            slots: (0..slots).map(|_| CachePadded::default()).collect(),
            position: CachePadded::new(AtomicU64::new(0)),
            last_removal: CachePadded::new(AtomicU64::new(0)),
            on_disks: AtomicU64::new(NO_DISKS),
            awaited: CachePadded::new(AtomicU64::new(0)),
        }
    }

    /// The log is durable up to here.
    #[must_use]
    #[inline]
    pub fn position(&self) -> LogPosition {
        LogPosition(self.position.load(Ordering::Acquire))
    }

    /// Whether the log is durable up to `position`.
    #[must_use]
    #[inline]
    pub fn reached(&self, position: LogPosition) -> Option<Durable> {
        (position <= self.position()).then_some(Durable(()))
    }

    /// A power failure leaves the log complete at least up to here.
    #[must_use]
    #[inline]
    pub fn synced_position(&self) -> LogPosition {
        // The writer meets the disks before it advances the durable position, so that is read first.
        let durable = self.position();
        durable.min(LogPosition(self.on_disks.load(Ordering::Acquire)))
    }

    /// Whether the log is synced up to `position`.
    #[inline]
    pub(super) fn synced(&self, position: LogPosition) -> Option<Durable> {
        (position <= self.synced_position()).then_some(Durable(()))
    }

    /// Lets the next pump ask the backups to sync up to `position`. The caller is the writer.
    #[inline]
    pub(super) fn await_sync(&self, position: LogPosition) {
        self.awaited.store(position.0, Ordering::Relaxed);
    }

    /// The last position that something has wanted on the disks.
    pub(super) fn last_awaited(&self) -> LogPosition {
        LogPosition(self.awaited.load(Ordering::Relaxed))
    }

    /// The position that something waits for, unless the disks are known to have it.
    #[must_use]
    pub fn awaited_sync(&self) -> Option<LogPosition> {
        let awaited = self.last_awaited();
        (awaited.0 > self.on_disks.load(Ordering::Relaxed)).then_some(awaited)
    }

    /// A backup has a disk. What is durable so far has been on none, or is synced there.
    pub fn meet_disks(&self) {
        if self.on_disks.load(Ordering::Relaxed) == NO_DISKS {
            self.on_disks.store(self.position().0, Ordering::Release);
        }
    }

    /// The disks have the log up to `position`. Returns whether that is more than was known.
    pub fn set_synced(&self, position: LogPosition) -> bool {
        self.on_disks.fetch_max(position.0, Ordering::AcqRel) < position.0
    }

    /// Whether an entry that ends at `end` of the segment in `slot` is durable; if not, the
    /// position to wait for. The caller holds a guard under which it read the entry.
    ///
    /// # Errors
    /// The position that must become durable first.
    #[inline]
    pub fn entry(&self, slot: Slot, end: u32) -> Result<Durable, LogPosition> {
        let state = &self.slots[slot.0 as usize];
        if end <= state.length.load(Ordering::Acquire) || mutants::SHOW_NOT_DURABLE.is_planted() {
            return Ok(Durable(()));
        }
        Err(LogPosition::new(SegmentId(state.segment.load(Ordering::Acquire)), end))
    }

    /// Whether a miss that was seen before this call may be shown.
    ///
    /// # Errors
    /// The position that must become durable first.
    #[inline]
    pub fn miss(&self) -> Result<Durable, LogPosition> {
        // The writer publishes a removal here before it changes the index. So a reader that missed
        // the entry also sees this position.
        let removal = LogPosition(self.last_removal.load(Ordering::Acquire));
        if mutants::MISS_DOES_NOT_WAIT.is_planted() {
            return Ok(Durable(()));
        }
        self.reached(removal).ok_or(removal)
    }

    /// The segment that `slot` holds.
    #[inline]
    pub(super) fn segment_in(&self, slot: Slot) -> SegmentId {
        SegmentId(self.slots[slot.0 as usize].segment.load(Ordering::Relaxed))
    }

    /// `slot` holds `segment` from now on; nothing of it is durable.
    pub(super) fn opened(&self, slot: Slot, segment: SegmentId) {
        let state = &self.slots[slot.0 as usize];
        state.length.store(0, Ordering::Release);
        state.segment.store(segment.0, Ordering::Release);
    }

    /// The first `length` bytes of a survivor may be shown: they are copies of what is durable.
    pub(super) fn relocated(&self, slot: Slot, length: u32) {
        let state = &self.slots[slot.0 as usize];
        state.length.store(length, Ordering::Release);
    }

    /// The first `length` bytes of the head in `slot` are durable, and all of the log before.
    pub(super) fn head_is_durable(&self, slot: Slot, length: u32) {
        let state = &self.slots[slot.0 as usize];
        let position = LogPosition::new(SegmentId(state.segment.load(Ordering::Relaxed)), length);
        // The writer alone stores, so no update can be lost between load and store.
        if length > state.length.load(Ordering::Relaxed) {
            state.length.store(length, Ordering::Release);
        }
        if position > self.position() {
            self.position.store(position.0, Ordering::Release);
        }
    }

    /// A removal was appended that ends at `position`; called before the index shows it.
    pub(super) fn removed(&self, position: LogPosition) {
        self.last_removal.store(position.0, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head_with(length: u32) -> Durability {
        let durability = Durability::new(2);
        durability.opened(Slot(1), SegmentId(7));
        durability.head_is_durable(Slot(1), length);
        durability
    }

    #[test]
    fn an_entry_is_durable_when_its_last_byte_is() {
        let durability = head_with(100);
        assert!(durability.entry(Slot(1), 100).is_ok());
        let wait = durability.entry(Slot(1), 101).expect_err("past the durable length");
        assert_eq!(wait, LogPosition::new(SegmentId(7), 101));
        assert!(durability.reached(wait).is_none());
        durability.head_is_durable(Slot(1), 101);
        assert!(durability.reached(wait).is_some());
    }

    #[test]
    fn the_durable_position_never_goes_back() {
        let durability = head_with(100);
        durability.head_is_durable(Slot(1), 50);
        assert_eq!(durability.position(), LogPosition::new(SegmentId(7), 100));
        assert!(durability.entry(Slot(1), 100).is_ok());
    }

    #[test]
    fn with_disks_a_durable_position_is_synced_only_when_they_say_so() {
        let durability = head_with(100);
        let at = |offset| LogPosition::new(SegmentId(7), offset);
        assert!(durability.synced(at(100)).is_some());
        durability.meet_disks();
        durability.head_is_durable(Slot(1), 200);
        durability.await_sync(at(200));
        assert!(durability.synced(at(200)).is_none());
        assert_eq!(durability.awaited_sync(), Some(at(200)));
        assert!(durability.set_synced(at(300)));
        assert_eq!(durability.synced_position(), at(200));
        assert_eq!(durability.awaited_sync(), None);
    }

    #[test]
    fn a_miss_waits_for_the_newest_removal() {
        let durability = head_with(100);
        assert!(durability.miss().is_ok());
        let removal = LogPosition::new(SegmentId(7), 150);
        durability.removed(removal);
        assert_eq!(durability.miss().expect_err("not durable yet"), removal);
        durability.head_is_durable(Slot(1), 150);
        assert!(durability.miss().is_ok());
    }

    #[test]
    fn a_slot_with_a_new_segment_has_nothing_durable() {
        let durability = head_with(100);
        durability.opened(Slot(1), SegmentId(8));
        let wait = durability.entry(Slot(1), 10).expect_err("nothing is durable");
        assert_eq!(wait, LogPosition::new(SegmentId(8), 10));
    }
}
