//! Remembers where the log has objects with deadlines, so that expiry reads no others.
//!
//! A timer for each object would cost memory for each. So a segment is divided into blocks, and each block
//! has at most one *range*: from its first to its last object with a deadline.
//!
//! ```text
//!  a block      [ a | b 12:05 | c | d 12:01 | e ]
//!  its range        |<------------------->|          visit at 12:01
//!  afterwards       |<------->|                      visit at 12:05
//! ```
//!
//! Removals and overwrites change nothing here. A visit finds that the index lacks such an object.

use std::collections::{BTreeSet, HashMap};

use foldhash::fast::FixedState;
use ramkeep_wire::{SegmentId, WallTime};

use crate::index::Reference;

/// The size of a block. Its range takes about 100 bytes, and a visit reads it in a few microseconds.
const BLOCK_BYTES: usize = 16 << 10;

/// A slot, and a block in it. A slot's next segment takes over its ids, so their number is bounded.
type BlockId = (u32, u32);

/// Consecutive entries that begin in one block.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DueRange {
    pub(crate) segment: SegmentId,
    pub(crate) first: Reference,
    pub(crate) last: Reference,
    /// Objects that were due before this time are dead.
    pub(crate) earliest: WallTime,
    pub(crate) visit_at: WallTime,
    /// Whether an overdue object waits for [`DueRanges::resume`], rather than for a time.
    pub(crate) is_suspended: bool,
}

impl DueRange {
    /// The range of one object.
    pub(crate) fn of(segment: SegmentId, at: Reference, due: WallTime) -> Self {
        Self { segment, first: at, last: at, earliest: due, visit_at: due, is_suspended: false }
    }

    /// The range that covers two of the same block.
    pub(crate) fn union(self, other: Self) -> Self {
        Self {
            segment: self.segment,
            first: self.first.min(other.first),
            last: self.last.max(other.last),
            earliest: self.earliest.min(other.earliest),
            visit_at: self.visit_at.min(other.visit_at),
            is_suspended: self.is_suspended || other.is_suspended,
        }
    }

    fn block(&self) -> BlockId {
        (self.first.slot().0, (self.first.offset() / BLOCK_BYTES) as u32)
    }
}

/// The ranges of a log, in the order of their visits.
#[derive(Debug, Default)]
pub(crate) struct DueRanges {
    ranges: HashMap<BlockId, DueRange, FixedState>,
    queue: BTreeSet<(WallTime, BlockId)>,
    suspended: BTreeSet<BlockId>,
}

impl DueRanges {
    pub(crate) fn add(&mut self, new: DueRange) {
        let block = new.block();
        if new.is_suspended {
            self.suspended.insert(block);
        }
        let range = self.ranges.entry(block).or_insert_with(|| {
            self.queue.insert((new.visit_at, block));
            new
        });
        let queued_at = range.visit_at;
        *range = if range.segment == new.segment { range.union(new) } else { new };
        if range.visit_at != queued_at {
            self.queue.remove(&(queued_at, block));
            self.queue.insert((range.visit_at, block));
        }
    }

    pub(super) fn next_visit(&self) -> WallTime {
        self.queue.first().map_or(WallTime::NEVER, |(time, _)| *time)
    }

    /// Takes the range that has been due for longest. Its segment may have left the log.
    pub(crate) fn pop(&mut self, now: WallTime) -> Option<DueRange> {
        if self.next_visit() > now {
            return None;
        }
        let (_, block) = self.queue.pop_first()?;
        self.suspended.remove(&block);
        self.ranges.remove(&block)
    }

    /// Makes the suspended ranges due.
    pub(super) fn resume(&mut self) {
        for block in std::mem::take(&mut self.suspended) {
            let range = self.ranges[&block];
            self.add(DueRange { visit_at: range.earliest, is_suspended: false, ..range });
        }
    }
}
