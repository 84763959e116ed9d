//! The durable position. The writer advances it, and readers show nothing beyond it.
//!
//! A reader takes no lock, so it can find an entry that the backups do not have yet. Say that the head has
//! 1,000 bytes:
//!
//! ```text
//!  0                400               900          1,000
//!  |-- on disks ----|-- on backups ---|-- only here --|
//!                 synced            durable        appended
//! ```
//!
//! A read of an object that ends at 700 is answered at once. A read of an object that ends at 950 waits,
//! because a crash could still lose that object.
//!
//! A *miss*, a read that finds no object, may be the effect of a removal that is not durable yet. The index
//! keeps no trace of removed keys, so a miss waits for the newest removal of any key.
//!
//! Only transactions, snapshots, recoveries and the like wait for the synced position.
//!
//! # Invariants
//! 1. The durable position only grows, and so does a slot's durable length while the slot holds the same
//!    segment. A slot gets another segment only while no reader can see the slot.
//! 2. The durable position is in a head (rule `durable-position-in-head`); everything before it in the log is durable.
//! 3. A [`Durable`] exists only for a position that was checked against the durable position.
//!    Sending a reply requires one.
//! 4. The synced position is never above the durable one. While no backup has a disk, they are equal.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use crossbeam_utils::CachePadded;
use ramkeep_memory::Slot;
use ramkeep_wire::{LogPosition, SegmentId};

/// Proof that the data in a reply is on all backups of its segment. Only this module creates one.
#[derive(Clone, Copy, Debug)]
pub struct Durable(());

impl Durable {
    /// The proof for a refusal, which reveals nothing about any object.
    #[inline]
    pub(crate) fn for_refusal() -> Self {
        Self(())
    }

    /// The proof for an adopted object. Its segment was synced on all backups (rule `standby-stays-behind-end`).
    pub(crate) fn for_adopted() -> Self {
        Self(())
    }

    /// A false proof, for the planted faults that acknowledge too early.
    pub(crate) fn planted() -> Self {
        assert!(planted::is_any_planted(), "only a planted fault acknowledges unproved");
        Self(())
    }
}

/// When a client may see a result.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub enum Visibility {
    Now(Durable),
    /// Once the log is durable up to this position.
    After(LogPosition),
}

impl Visibility {
    /// For a reply that reveals nothing about any object, such as a refusal.
    pub(crate) const UNCONDITIONAL: Self = Self::Now(Durable(()));

    #[inline]
    pub fn is_now(self) -> bool {
        matches!(self, Self::Now(_))
    }

    #[inline]
    pub(crate) fn awaited(self) -> Option<LogPosition> {
        match self {
            Self::Now(_) => None,
            Self::After(position) => Some(position),
        }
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
    /// Where the newest removal ends. A miss may be the effect of that removal (rule `miss-waits-for-durable`).
    last_removal: CachePadded<AtomicU64>,
    /// A [`LogPosition`]: the backups' disks have the log at least up to here. It is updated only
    /// while a sync is awaited.
    on_disks: AtomicU64,
    /// A [`LogPosition`]: the latest position for which a sync was requested.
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

    /// When a result that depends on the log up to `position` may be shown.
    #[inline]
    pub(crate) fn visibility(&self, position: LogPosition) -> Visibility {
        self.reached(position).map_or(Visibility::After(position), Visibility::Now)
    }

    /// A power failure leaves the log complete at least up to here.
    #[inline]
    pub fn synced_position(&self) -> LogPosition {
        // Read the durable position first. The writer calls `enable_disk_sync` before it advances that
        // position. In the other order, this thread could see `NO_DISKS` and then a newer position, and
        // report unsynced bytes as synced.
        let durable = self.position();
        durable.min(LogPosition(self.on_disks.load(Ordering::Acquire)))
    }

    /// Whether the log is synced up to `position`.
    #[inline]
    pub(crate) fn synced(&self, position: LogPosition) -> Option<Durable> {
        (position <= self.synced_position()).then_some(Durable(()))
    }

    /// Lets the next replication pass ask the backups to sync up to `position`. The caller is the writer.
    #[inline]
    pub(crate) fn await_sync(&self, position: LogPosition) {
        self.awaited.store(position.0, Ordering::Relaxed);
    }

    /// The latest position for which a sync was requested.
    pub(crate) fn last_awaited(&self) -> LogPosition {
        LogPosition(self.awaited.load(Ordering::Relaxed))
    }

    /// The position of the pending sync request, if the disks have not reached it.
    pub fn awaited_sync(&self) -> Option<LogPosition> {
        let awaited = self.last_awaited();
        (awaited.0 > self.on_disks.load(Ordering::Relaxed)).then_some(awaited)
    }

    /// Whether a backup is known to have a disk.
    pub(crate) fn has_disks(&self) -> bool {
        self.on_disks.load(Ordering::Relaxed) != NO_DISKS
    }

    /// Records that a backup has a disk. The log counts as synced up to the present durable position: until
    /// now, no backup had a disk to wait for. Later calls change nothing.
    pub fn enable_disk_sync(&self) {
        if self.on_disks.load(Ordering::Relaxed) == NO_DISKS {
            self.on_disks.store(self.position().0, Ordering::Release);
        }
    }

    /// Records that the disks have the log up to `position`. Returns whether that is an advance.
    pub fn set_synced(&self, position: LogPosition) -> bool {
        self.on_disks.fetch_max(position.0, Ordering::AcqRel) < position.0
    }

    /// Whether an entry that ends at `end` of the segment in `slot` is durable; if not, the
    /// position to wait for. The caller holds a guard under which it read the entry.
    #[inline]
    pub fn entry(&self, slot: Slot, end: u32) -> Visibility {
        let state = &self.slots[slot.0 as usize];
        planted::hook!(SHOW_NOT_DURABLE => return Visibility::Now(Durable(())));
        // Compare with the slot's durable length, and not with the log's durable position. That saves loading
        // the segment's id. It also works for a survivor, whose entries are visible as soon as they are
        // copied.
        if end <= state.length.load(Ordering::Acquire) {
            return Visibility::Now(Durable(()));
        }
        Visibility::After(LogPosition::new(SegmentId(state.segment.load(Ordering::Acquire)), end))
    }

    /// When the master may reply that a key is absent. Call it after the lookup.
    #[inline]
    pub fn miss(&self) -> Visibility {
        // The writer publishes a removal here before it changes the index. So a reader that missed
        // the entry also sees this position.
        let removal = LogPosition(self.last_removal.load(Ordering::Acquire));
        planted::hook!(MISS_DOES_NOT_WAIT => return Visibility::Now(Durable(())));
        self.visibility(removal)
    }

    #[inline]
    pub(crate) fn segment_in(&self, slot: Slot) -> SegmentId {
        SegmentId(self.slots[slot.0 as usize].segment.load(Ordering::Relaxed))
    }

    /// Assigns `slot` to `segment`, with a durable length of zero.
    pub(super) fn opened(&self, slot: Slot, segment: SegmentId) {
        let state = &self.slots[slot.0 as usize];
        state.length.store(0, Ordering::Release);
        state.segment.store(segment.0, Ordering::Release);
    }

    /// Makes the first `length` bytes of a survivor visible. They are copies of durable entries.
    pub(super) fn relocated(&self, slot: Slot, length: u32) {
        let state = &self.slots[slot.0 as usize];
        debug_assert!(
            length >= state.length.load(Ordering::Relaxed),
            "a durable length only grows"
        );
        state.length.store(length, Ordering::Release);
    }

    /// Marks the log as durable up to byte `length` of the head in `slot`.
    pub(super) fn set_head_durable(&self, slot: Slot, length: u32) {
        let state = &self.slots[slot.0 as usize];
        let position = LogPosition::new(SegmentId(state.segment.load(Ordering::Relaxed)), length);
        // Only the writer stores these values, so no update can be lost between the load and the store.
        if length > state.length.load(Ordering::Relaxed) {
            state.length.store(length, Ordering::Release);
        }
        if position > self.position() {
            self.position.store(position.0, Ordering::Release);
        }
    }

    /// Records a removal that ends at `position`. Call it before updating the index.
    pub(crate) fn removed(&self, position: LogPosition) {
        debug_assert!(
            position.0 >= self.last_removal.load(Ordering::Relaxed),
            "removals come in the order of the log"
        );
        self.last_removal.store(position.0, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head_with(length: u32) -> Durability {
        let durability = Durability::new(2);
        durability.opened(Slot(1), SegmentId(7));
        durability.set_head_durable(Slot(1), length);
        durability
    }

    #[test]
    fn an_entry_is_durable_when_its_last_byte_is() {
        let durability = head_with(100);
        assert!(durability.entry(Slot(1), 100).is_now());
        let wait = durability.entry(Slot(1), 101).awaited().expect("past the durable length");
        assert_eq!(wait, LogPosition::new(SegmentId(7), 101));
        assert!(durability.reached(wait).is_none());
        durability.set_head_durable(Slot(1), 101);
        assert!(durability.reached(wait).is_some());
    }

    #[test]
    fn the_durable_position_never_goes_back() {
        let durability = head_with(100);
        durability.set_head_durable(Slot(1), 50);
        assert_eq!(durability.position(), LogPosition::new(SegmentId(7), 100));
        assert!(durability.entry(Slot(1), 100).is_now());
    }

    #[test]
    fn with_disks_a_durable_position_is_synced_only_when_they_say_so() {
        let durability = head_with(100);
        let at = |offset| LogPosition::new(SegmentId(7), offset);
        assert!(durability.synced(at(100)).is_some());
        durability.enable_disk_sync();
        durability.set_head_durable(Slot(1), 200);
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
        assert!(durability.miss().is_now());
        let removal = LogPosition::new(SegmentId(7), 150);
        durability.removed(removal);
        assert_eq!(durability.miss().awaited().expect("not durable yet"), removal);
        durability.set_head_durable(Slot(1), 150);
        assert!(durability.miss().is_now());
    }

    #[test]
    fn a_slot_with_a_new_segment_has_nothing_durable() {
        let durability = head_with(100);
        durability.opened(Slot(1), SegmentId(8));
        let wait = durability.entry(Slot(1), 10).awaited().expect("nothing is durable");
        assert_eq!(wait, LogPosition::new(SegmentId(8), 10));
    }
}
