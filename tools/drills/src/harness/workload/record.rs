//! Tracks the writes of one object, and checks reads against them.
//!
//! A read that overlaps a write may return either value, so it is checked against a range. Say that
//! write 5 was acknowledged when a read began, and write 7 had begun when it ended:
//!
//! ```text
//!  the read shows write   1 to 4   5 to 7   9
//!  verdict                stale    fine     wrong
//! ```
//!
//! # Invariants
//! 1. One task alone writes an object, one write at a time, with growing sequence numbers.
//! 2. A read returns at least what was acknowledged, or returned by another read, before it began,
//!    and at most what was attempted before it ended: with one writer that is linearizability.
//! 3. The sequence number determines whether a write is a removal, so absence can be checked too.

use std::time::SystemTime;

use ramkeep_client::Version;

use crate::harness::counts::Finding;

/// One write in this many is a removal.
const REMOVAL_PERIOD: u64 = 8;

/// An object with one writer, or a counter with one incrementer, whose sequence number is its sum.
/// Sequence 0: it was never written.
#[derive(Debug, Default)]
pub(super) struct TrackedObject {
    pub(super) attempted: u64,
    pub(super) acknowledged: u64,
    seen: u64,
    /// The version of the last acknowledged value, also after its removal.
    pub(super) version: Version,
    /// Optional and boxed, because a drill may have many millions of objects.
    history: Option<Box<KeyHistory>>,
}

#[derive(Debug)]
struct KeyHistory {
    /// The first removal comes this many writes early, so that keys with few writes are removed too.
    removal_lead: u64,
    writes: Vec<PastWrite>,
}

/// A write or a removal.
#[derive(Clone, Copy, Debug)]
pub(super) struct PastWrite {
    pub(super) sent: SystemTime,
    pub(super) acknowledged: Option<SystemTime>,
    version: Option<Version>,
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadValue {
    /// The value that the write of this sequence number left.
    Written(u64, Version),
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
            Self::Written(sequence, version) => write!(f, "write {sequence} at version {version}"),
            Self::Absent => f.write_str("no object"),
            Self::Sum(sum) => write!(f, "the sum {sum}"),
            Self::Foreign => f.write_str("a value that was never written"),
        }
    }
}

impl TrackedObject {
    /// The object with this number, which remembers each of its writes.
    pub(super) fn with_history(number: u64) -> Self {
        let history =
            KeyHistory { removal_lead: number % (REMOVAL_PERIOD - 1), writes: Vec::new() };
        Self { history: Some(Box::new(history)), ..Self::default() }
    }

    /// Whether there is no object after this write. Does not apply to counters.
    pub(super) fn removes(&self, sequence: u64) -> bool {
        let lead = self.history.as_ref().map_or(0, |history| history.removal_lead);
        sequence == 0 || (sequence + lead).is_multiple_of(REMOVAL_PERIOD)
    }

    /// The object's version after the last acknowledged write, if the object then exists.
    pub(super) fn current(&self) -> Option<Version> {
        (!self.removes(self.acknowledged)).then_some(self.version)
    }

    /// Whether the outcome of the last write is unknown.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.attempted > self.acknowledged
    }

    /// That write, if the object has a history.
    pub(super) fn past(&self, sequence: u64) -> Option<&PastWrite> {
        self.history.as_ref()?.writes.get(sequence.checked_sub(1)? as usize)
    }

    /// Records a write before it is sent, because it may take effect without an answer. Returns its
    /// sequence number.
    pub(super) fn begin(&mut self, sent: SystemTime) -> u64 {
        if let Some(history) = &mut self.history {
            history.writes.push(PastWrite { sent, acknowledged: None, version: None });
        }
        self.attempted += 1;
        self.attempted
    }

    /// Records the answer to the last write: the version that it wrote or removed. Returns what is
    /// wrong with that version.
    pub(super) fn acknowledge(
        &mut self,
        version: Option<Version>,
        at: SystemTime,
    ) -> Option<Finding> {
        let is_right = match self.removes(self.attempted) {
            true => version == self.current(),
            false => version > Some(self.version),
        };
        self.acknowledged = self.attempted;
        self.version = version.unwrap_or(self.version);
        if let Some(last) = self.history.as_mut().and_then(|history| history.writes.last_mut()) {
            *last = PastWrite { acknowledged: Some(at), version, ..*last };
        }
        let is_lost = version.is_none() && self.history.is_some();
        (!is_right).then_some(if is_lost { Finding::Lost } else { Finding::Wrong })
    }

    /// The lowest sequence number that a read which begins now may return.
    pub(super) fn floor(&self) -> u64 {
        self.acknowledged.max(self.seen)
    }

    /// The write that a read shows, which began when the floor was `floor`. `None` if there was no
    /// such write.
    pub(super) fn identify(&mut self, floor: u64, found: ReadValue) -> Option<u64> {
        let sequence = match found {
            ReadValue::Written(sequence, version) => {
                self.has_written(sequence, version).then_some(sequence)?
            }
            ReadValue::Sum(sum) => (sum <= self.attempted).then_some(sum)?,
            // Absence does not say which removal it shows. The earliest from the floor on raises the
            // floor least, so no later read is wrongly called stale.
            ReadValue::Absent => {
                (floor..=self.attempted).chain((0..floor).rev()).find(|at| self.removes(*at))?
            }
            ReadValue::Foreign => return None,
        };
        // Once a read has shown a write, later reads must too, even if it is never acknowledged.
        self.seen = self.seen.max(sequence);
        Some(sequence)
    }

    fn has_written(&self, sequence: u64, version: Version) -> bool {
        let last = (sequence == self.acknowledged).then_some(self.version);
        let reported = last.or_else(|| self.past(sequence)?.version);
        sequence <= self.attempted
            && !self.removes(sequence)
            && reported.is_none_or(|it| it == version)
    }

    /// What is wrong with a read that began when the floor was `floor`.
    pub(super) fn verify(&mut self, floor: u64, found: ReadValue) -> Option<Finding> {
        match self.identify(floor, found) {
            Some(sequence) => (sequence < floor).then_some(Finding::Stale),
            None => Some(Finding::Wrong),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;
    use Finding::{Lost, Stale, Wrong};
    use ReadValue::{Absent, Foreign, Sum, Written};

    pub(in crate::harness::workload) fn write(sequence: u64) -> ReadValue {
        Written(sequence, Version(sequence))
    }

    pub(in crate::harness::workload) fn written(times: u64) -> TrackedObject {
        TrackedObject {
            attempted: times,
            acknowledged: times,
            version: Version(times),
            ..TrackedObject::default()
        }
    }

    #[test]
    fn a_read_is_judged_by_what_was_acknowledged_and_seen_before_it() {
        let mut record = written(1);
        assert_eq!((record.begin(UNIX_EPOCH), record.floor()), (2, 1));
        assert_eq!(record.verify(1, write(1)), None);
        assert_eq!(record.verify(1, write(2)), None, "it may have run");
        assert_eq!(record.verify(1, Absent), Some(Stale));
        for wrong in [write(3), Written(1, Version(5)), Foreign] {
            assert_eq!(record.verify(1, wrong), Some(Wrong));
        }
        assert_eq!(record.floor(), 2, "nobody may read 1 any more");
        assert_eq!(record.verify(2, write(1)), Some(Stale));
    }

    #[test]
    fn nothing_is_found_after_a_removal_alone() {
        let mut record = written(7);
        assert_eq!(record.verify(7, Absent), Some(Stale));
        record.begin(UNIX_EPOCH);
        assert_eq!(record.verify(7, Absent), None, "it may have run");
        assert_eq!(record.floor(), 8);
        assert_eq!(record.verify(8, write(7)), Some(Stale));
        assert_eq!(record.verify(8, write(8)), Some(Wrong), "it wrote nothing");
        assert_eq!(written(9).verify(9, Absent), Some(Stale));
    }

    #[test]
    fn a_write_raises_the_version_and_a_removal_names_it() {
        let answer = |writes, version: Option<u64>| {
            let mut record = written(writes);
            record.begin(UNIX_EPOCH);
            record.acknowledge(version.map(Version), UNIX_EPOCH)
        };
        assert_eq!([4, 3].map(|version| answer(3, Some(version))), [None, Some(Wrong)]);
        assert_eq!(
            [Some(7), Some(6), None].map(|it| answer(7, it)),
            [None, Some(Wrong), Some(Wrong)]
        );
        let mut with_history =
            TrackedObject { history: TrackedObject::with_history(0).history, ..written(7) };
        with_history.begin(UNIX_EPOCH);
        assert_eq!(with_history.acknowledge(None, UNIX_EPOCH), Some(Lost));
    }

    #[test]
    fn a_counter_has_no_removals() {
        let findings = [15, 16, 17].map(|sum| written(16).verify(16, Sum(sum)));
        assert_eq!(findings, [Some(Stale), None, Some(Wrong)]);
    }
}
