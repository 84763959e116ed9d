//! Tracks the writes of one object, and checks reads against them.
//!
//! A read that overlaps a write may return either value, so it is checked against a range. Say that
//! write 5 was acknowledged when a read began, and write 7 had begun when it ended:
//!
//! ```text
//!  the read shows write   1 to 4   5 to 7   9
//!  verdict                Stale    Fine     Wrong
//! ```
//!
//! # Invariants
//! 1. One task alone writes an object, one write at a time, with growing sequence numbers.
//! 2. A read returns at least what was acknowledged, or returned by another read, before it began,
//!    and at most what was attempted before it ended: with one writer that is linearizability.
//! 3. The sequence number determines whether a write is a removal, so absence can be checked too.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

/// Every write whose sequence number is a multiple of this is a removal.
const REMOVAL_PERIOD: u64 = 8;

/// Whether the write with this sequence number is a removal. Does not apply to counters.
pub(crate) fn removes(sequence: u64) -> bool {
    sequence.is_multiple_of(REMOVAL_PERIOD)
}

/// An object with one writer, or a counter with one incrementer, whose sequence number is its sum.
/// Sequence 0: it was never written.
#[derive(Debug, Default)]
pub(crate) struct TrackedObject {
    attempted: AtomicU64,
    acknowledged: AtomicU64,
    seen: AtomicU64,
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadValue {
    /// The value that the write of this sequence number left.
    Written(u64),
    /// No object.
    Absent,
    /// A counter's value.
    Sum(u64),
    /// A value that was never written.
    Foreign,
}

impl std::fmt::Display for ReadValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Written(sequence) => write!(f, "the value of write {sequence}"),
            Self::Absent => f.write_str("no object"),
            Self::Sum(sum) => write!(f, "the sum {sum}"),
            Self::Foreign => f.write_str("a value that was never written"),
        }
    }
}

/// The result of checking a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadVerdict {
    /// The value is allowed.
    Fine,
    /// The value is older than one that was acknowledged or read before this read began.
    Stale,
    /// The value was never written.
    Wrong,
}

impl TrackedObject {
    /// The sequence number of the write that begins now.
    pub(crate) fn begin(&self) -> u64 {
        self.attempted.fetch_add(1, SeqCst) + 1
    }

    /// Records that a write was acknowledged.
    pub(crate) fn acknowledge(&self, sequence: u64) {
        self.acknowledged.fetch_max(sequence, SeqCst);
    }

    /// The highest sequence number that was acknowledged.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(SeqCst)
    }

    /// The highest sequence number that was attempted.
    pub(crate) fn attempted(&self) -> u64 {
        self.attempted.load(SeqCst)
    }

    /// The lowest sequence number that a read which begins now may return.
    pub(crate) fn floor(&self) -> u64 {
        self.acknowledged().max(self.seen.load(SeqCst))
    }

    /// Verifies a read that began when the floor was `floor`.
    pub(crate) fn verify(&self, floor: u64, found: ReadValue) -> ReadVerdict {
        let sequence = match found {
            ReadValue::Written(sequence) if removes(sequence) => return ReadVerdict::Wrong,
            ReadValue::Written(sequence) | ReadValue::Sum(sequence) => sequence,
            ReadValue::Absent => self.removal(floor),
            ReadValue::Foreign => return ReadVerdict::Wrong,
        };
        if sequence > self.attempted() {
            return ReadVerdict::Wrong;
        }
        // Once a read has shown a write, later reads must too, even if it is never acknowledged.
        self.seen.fetch_max(sequence, SeqCst);
        if sequence < floor { ReadVerdict::Stale } else { ReadVerdict::Fine }
    }

    /// The first attempted removal at or after `floor`, or else the last removal before `floor`.
    fn removal(&self, floor: u64) -> u64 {
        // Absence does not say which removal it shows. The earliest raises the floor least, so no
        // later read is wrongly called stale.
        let next = floor.next_multiple_of(REMOVAL_PERIOD);
        if next <= self.attempted() { next } else { floor / REMOVAL_PERIOD * REMOVAL_PERIOD }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ReadValue::{Absent, Foreign, Sum, Written};

    fn written(times: u64) -> TrackedObject {
        let record = TrackedObject::default();
        (0..times).for_each(|_| record.acknowledge(record.begin()));
        record
    }

    #[test]
    fn a_read_is_judged_by_what_was_acknowledged_and_seen_before_it() {
        let record = written(1);
        let floor = record.floor();
        assert_eq!((floor, record.begin()), (1, 2));
        assert_eq!(record.verify(floor, Written(1)), ReadVerdict::Fine);
        assert_eq!(record.verify(floor, Written(2)), ReadVerdict::Fine, "it may have run");
        assert_eq!(record.verify(floor, Written(3)), ReadVerdict::Wrong);
        assert_eq!(record.verify(floor, Absent), ReadVerdict::Stale);
        assert_eq!(record.verify(floor, Foreign), ReadVerdict::Wrong);
        assert_eq!(record.floor(), 2, "nobody may read 1 any more");
        assert_eq!(record.verify(record.floor(), Written(1)), ReadVerdict::Stale);
    }

    #[test]
    fn nothing_is_found_after_a_removal_alone() {
        let record = written(7);
        assert_eq!(record.verify(7, Absent), ReadVerdict::Stale);
        assert!(removes(record.begin()));
        assert_eq!(record.verify(7, Absent), ReadVerdict::Fine, "it may have run");
        assert_eq!(record.floor(), 8);
        assert_eq!(record.verify(8, Written(7)), ReadVerdict::Stale);
        assert_eq!(record.verify(8, Written(8)), ReadVerdict::Wrong, "it wrote nothing");
        record.acknowledge(record.begin());
        assert_eq!(record.verify(record.floor(), Absent), ReadVerdict::Stale, "9 is there");
    }

    #[test]
    fn a_counter_has_no_removals() {
        let record = written(16);
        assert_eq!(record.verify(16, Sum(16)), ReadVerdict::Fine);
        assert_eq!(record.verify(16, Sum(15)), ReadVerdict::Stale);
        assert_eq!(record.verify(16, Sum(17)), ReadVerdict::Wrong);
    }
}
