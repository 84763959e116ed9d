//! The free frames, in the order in which they are taken.
//!
//! # Invariants
//! 1. Frames that are allocated in the file system come before all others.
//! 2. Adding, removing and choosing a frame take logarithmic time. A server may have a million
//!    frames, and each acknowledgement waits for the lock around them.

use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Where a frame is inserted into the free list.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FreePosition {
    /// Before all others, because its memory is likely to be resident.
    First,
    /// Behind the other allocated frames.
    LastAllocated,
    /// Among the unallocated frames. The lowest is first, because neighbours share huge pages.
    Unallocated,
    /// Behind all others, because the file system had no room for it.
    Last,
}

/// A [`FreePosition`] with the number of its insertion. The lowest rank is taken first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FreeRank {
    First(Reverse<u64>),
    LastAllocated(u64),
    Unallocated,
    Last(u64),
}

/// Residency of a free frame's pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameMemory {
    /// All its pages are resident.
    Prepared,
    /// Some of its pages may be resident.
    Unknown,
    /// Its pages were given back to the system.
    Released,
}

/// The free frames of one store, by their indexes.
#[derive(Clone, Debug)]
pub(crate) struct FreeFrames {
    /// The rank of each frame that is free.
    ranks: Vec<Option<FreeRank>>,
    order: BTreeSet<(FreeRank, u32)>,
    /// The part of `order` that is not [`FrameMemory::Prepared`].
    unprepared: BTreeSet<(FreeRank, u32)>,
    /// The part of `order` that is not [`FrameMemory::Released`].
    unreleased: BTreeSet<(FreeRank, u32)>,
    allocated: usize,
    insertions: u64,
}

impl FreeFrames {
    /// Creates an empty free list for a store with `frames` frames.
    pub(crate) fn new(frames: usize) -> Self {
        Self {
            ranks: vec![None; frames],
            order: BTreeSet::new(),
            unprepared: BTreeSet::new(),
            unreleased: BTreeSet::new(),
            allocated: 0,
            insertions: 0,
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    pub(crate) fn contains(&self, frame: u32) -> bool {
        self.ranks[frame as usize].is_some()
    }

    /// Number of free frames that are allocated in the file system.
    #[inline]
    pub(crate) fn allocated(&self) -> usize {
        self.allocated
    }

    pub(crate) fn insert(&mut self, frame: u32, position: FreePosition, memory: FrameMemory) {
        self.insertions += 1;
        let rank = match position {
            FreePosition::First => FreeRank::First(Reverse(self.insertions)),
            FreePosition::LastAllocated => FreeRank::LastAllocated(self.insertions),
            FreePosition::Unallocated => FreeRank::Unallocated,
            FreePosition::Last => FreeRank::Last(self.insertions),
        };
        let previous = self.ranks[frame as usize].replace(rank);
        assert!(previous.is_none(), "a frame was freed twice");
        self.allocated += usize::from(rank < FreeRank::Unallocated);
        self.order.insert((rank, frame));
        if memory != FrameMemory::Prepared {
            self.unprepared.insert((rank, frame));
        }
        if memory != FrameMemory::Released {
            self.unreleased.insert((rank, frame));
        }
    }

    pub(crate) fn remove(&mut self, frame: u32) {
        let rank = self.ranks[frame as usize].take().expect("only a free frame is chosen");
        self.allocated -= usize::from(rank < FreeRank::Unallocated);
        for set in [&mut self.order, &mut self.unprepared, &mut self.unreleased] {
            set.remove(&(rank, frame));
        }
    }

    /// Records that a frame may have resident pages, if it exists and is free.
    pub(crate) fn mark_unreleased(&mut self, frame: u32) {
        if let Some(Some(rank)) = self.ranks.get(frame as usize) {
            self.unreleased.insert((*rank, frame));
        }
    }

    /// The frame that is taken next.
    pub(crate) fn first(&self) -> Option<u32> {
        self.order.first().map(|(_, frame)| *frame)
    }

    /// The frame that is allocated next.
    pub(crate) fn first_unallocated(&self) -> Option<u32> {
        self.order.range((FreeRank::Unallocated, 0)..).next().map(|(_, frame)| *frame)
    }

    /// The first unprepared frame among the next `wanted`. It walks through those only when enough
    /// frames are prepared, so not while a stock is being filled.
    pub(crate) fn next_to_prepare(&self, wanted: usize) -> Option<u32> {
        let next = self.unprepared.first()?;
        let prepared = self.len() - self.unprepared.len();
        let is_due = prepared < wanted || self.order.iter().take(wanted).any(|entry| entry == next);
        is_due.then_some(next.1)
    }

    /// The last frame that may have resident pages, if more than `kept` may.
    pub(crate) fn next_to_release(&self, kept: usize) -> Option<u32> {
        let (_, frame) = self.unreleased.last()?;
        (self.unreleased.len() > kept).then_some(*frame)
    }
}

#[cfg(test)]
mod tests {
    use super::FrameMemory::{Prepared, Released, Unknown};
    use super::FreePosition::{First, Last, LastAllocated, Unallocated};
    use super::*;

    #[test]
    fn frames_are_taken_prepared_and_released_by_their_positions() {
        let mut free = FreeFrames::new(8);
        free.insert(1, Last, Released);
        free.insert(0, Last, Released);
        free.insert(3, Unallocated, Released);
        free.insert(2, Unallocated, Unknown);
        free.insert(5, LastAllocated, Released);
        free.insert(4, LastAllocated, Prepared);
        free.insert(6, First, Prepared);
        free.insert(7, First, Prepared);
        assert_eq!(free.allocated(), 4);
        assert_eq!(free.first_unallocated(), Some(2));
        assert_eq!([2, 3, 4].map(|wanted| free.next_to_prepare(wanted)), [None, Some(5), Some(5)]);
        assert_eq!([3, 4].map(|kept| free.next_to_release(kept)), [Some(2), None]);
        free.mark_unreleased(3);
        assert_eq!(free.next_to_release(4), Some(3));
        for frame in [7, 6, 5, 4, 2, 3, 1, 0] {
            assert_eq!(free.first(), Some(frame));
            free.remove(frame);
        }
        assert_eq!(free.allocated(), 0);
    }
}
