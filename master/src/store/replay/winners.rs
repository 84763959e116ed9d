//! The newest entry of each key in a crashed master's log, and the objects chosen for replay.
//!
//! A key is represented by its *fingerprint*, a keyed hash of 128 bits. Even the fingerprints may not fit in
//! memory. One *pass* over the log then covers only a range of fingerprints, and the next pass covers the
//! next range. With memory for a third of the keys, the log is read about three times.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::entry::{object_len, tombstone_len};
use ramkeep_wire::large::SizeClasses;
use ramkeep_wire::limits::MIN_KEY;
use ramkeep_wire::{LogPosition, SegmentId, Version};

use super::calls;
use crate::index;
use crate::state::MemoryNeed;

/// The memory of a key in the tree, whose nodes are two thirds full.
const KEY_BYTES: u64 = 72;
/// A pass covers at least this many keys, however little memory there is.
const MIN_KEYS: u64 = 256;
/// No two objects or tombstones begin within this many bytes.
const GRANULE: u32 = 16;
const _: () = assert!(object_len(MIN_KEY, 0) >= GRANULE as usize);
const _: () = assert!(tombstone_len(MIN_KEY) >= GRANULE as usize);

/// The newest entry seen for a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Winner {
    pub(super) version: Version,
    /// The position in the crashed master's log.
    pub(super) at: LogPosition,
    /// Log bytes charged for the object; `None` for a tombstone.
    pub(super) takes: Option<NonZeroU32>,
}

/// The newest entry of each key.
#[derive(Debug)]
pub(super) struct Winners {
    pub(super) key: CertificateKey,
    /// The fingerprints that this pass covers. `None` after the last pass.
    covered: Option<RangeInclusive<u128>>,
    keys: BTreeMap<u128, Winner>,
    /// Duplicates of objects: a survivor and its source may both be in the log. The replay accepts
    /// either, since only one may be available later.
    copies: Vec<(u128, Winner)>,
    /// The results of the finished passes.
    pub(super) chosen: ChosenObjects,
    need: MemoryNeed,
}

impl Winners {
    pub(super) fn new(key: CertificateKey) -> Self {
        Self {
            key,
            covered: Some(0..=u128::MAX),
            keys: BTreeMap::new(),
            copies: Vec::new(),
            chosen: ChosenObjects::default(),
            need: MemoryNeed::default(),
        }
    }

    pub(super) fn record(&mut self, key: u128, found: Winner) {
        if !self.covered.as_ref().is_some_and(|covered| covered.contains(&key)) {
            return;
        }
        let known = self.keys.entry(key).or_insert(found);
        let is_same = found.version == known.version;
        if found.version > known.version || (is_same && found.takes.is_none()) {
            *known = found;
        } else if is_same && known.takes.is_some() && found.at != known.at {
            self.copies.push((key, found));
        }
    }

    /// The memory of this pass.
    pub(super) fn bytes(&self) -> u64 {
        (self.keys.len() + self.copies.len()) as u64 * KEY_BYTES
    }

    /// Postpones the highest fingerprints to a later pass, until this pass takes about `max_bytes` of memory.
    pub(super) fn shrink_to(&mut self, max_bytes: u64) {
        let Some(covered) = self.covered.clone().filter(|_| self.bytes() > max_bytes) else {
            return;
        };
        let mut last = *covered.end();
        // Dropping a key drops its duplicates too, so the keys shrink in proportion to all bytes.
        let kept = u128::from(max_bytes) * self.keys.len() as u128 / u128::from(self.bytes());
        while self.keys.len() as u64 > MIN_KEYS.max(kept as u64)
            && let Some((dropped, _)) = self.keys.pop_last()
        {
            // Lower keys remain, so this one is not 0.
            last = dropped - 1;
        }
        self.copies.retain(|(key, _)| *key <= last);
        self.covered = Some(*covered.start()..=last);
    }

    /// Adds this pass to the results. Returns whether another must follow.
    pub(super) fn end_pass(&mut self, scale: SizeClasses) -> bool {
        for (key, copy) in std::mem::take(&mut self.copies) {
            let known = self.keys.get(&key);
            if known.is_some_and(|known| known.version == copy.version && known.takes.is_some()) {
                self.chosen.add(copy.at);
            }
        }
        for winner in std::mem::take(&mut self.keys).into_values() {
            let Some(takes) = winner.takes.map(|takes| u64::from(takes.get())) else { continue };
            self.chosen.add(winner.at);
            self.chosen.count += 1;
            self.need.bytes += takes;
            self.need.large.add(scale, takes);
            if !scale.is_large(takes) {
                self.need.small = self.need.small.max(takes);
            }
        }
        let next = self.covered.take().and_then(|covered| covered.end().checked_add(1));
        planted::hook!(MEASURE_ONE_PASS => return false);
        self.covered = next.map(|first| first..=u128::MAX);
        self.covered.is_some()
    }

    /// The memory for the winners of all finished passes, and for `calls` saved results.
    pub(super) fn need(&self, calls: u64) -> MemoryNeed {
        // Completions need no room in the log. They use the part of the memory that is kept free
        // (`Account::results`), as they did on the crashed master.
        let off_log = calls * calls::CALL_BYTES + index::bytes_for(self.chosen.count);
        MemoryNeed { off_log, ..self.need }
    }
}

/// The objects to replay: for each segment, a bit for each [`GRANULE`].
#[derive(Debug, Default)]
pub(super) struct ChosenObjects {
    bits: BTreeMap<SegmentId, Vec<u64>>,
    /// The number of their keys.
    pub(super) count: u64,
}

impl ChosenObjects {
    fn add(&mut self, at: LogPosition) {
        let (word, bit) = bit_of(at.offset());
        let words = self.bits.entry(at.segment()).or_default();
        words.resize(words.len().max(word + 1), 0);
        words[word] |= bit;
    }

    pub(super) fn of(&self, segment: SegmentId) -> ChosenOffsets<'_> {
        ChosenOffsets(self.bits.get(&segment).map_or(&[], Vec::as_slice))
    }
}

/// The chosen objects of one segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChosenOffsets<'a>(&'a [u64]);

impl ChosenOffsets<'_> {
    /// Whether the object at `offset` is chosen.
    #[inline]
    pub(super) fn has(self, offset: u32) -> bool {
        let (word, bit) = bit_of(offset);
        self.0.get(word).is_some_and(|word| word & bit != 0)
    }
}

#[inline]
fn bit_of(offset: u32) -> (usize, u64) {
    let granule = offset / GRANULE;
    ((granule / u64::BITS) as usize, 1 << (granule % u64::BITS))
}

#[cfg(test)]
mod tests {
    use super::*;

    planted::caught! {
        crate::mutants::MEASURE_ONE_PASS => several_passes_within_little_memory_choose_what_one_does,
    }

    fn at(segment: u64, version: u64, takes: u32) -> Winner {
        Winner {
            version: Version(version),
            at: LogPosition::new(SegmentId(segment), 70),
            takes: NonZeroU32::new(takes),
        }
    }

    /// Measures within `max_bytes`, and returns the results and the number of passes.
    fn measure(found: &[(u128, Winner)], max_bytes: u64) -> (Winners, usize) {
        let mut winners = Winners::new(CertificateKey([1; 32]));
        let mut passes = 1;
        loop {
            for (key, winner) in found {
                winners.record(*key, *winner);
                winners.shrink_to(max_bytes);
                assert!(winners.bytes() / 9 * 8 <= max_bytes);
            }
            if !winners.end_pass(SizeClasses::of_segments(2 << 20)) {
                return (winners, passes);
            }
            passes += 1;
        }
    }

    fn chosen(found: &[(u128, Winner)]) -> Vec<u64> {
        let chosen = measure(found, u64::MAX).0.chosen;
        let segments = chosen.bits.keys().map(|segment| {
            assert_eq!([40, 70, 100].map(|at| chosen.of(*segment).has(at)), [false, true, false]);
            segment.0
        });
        segments.collect()
    }

    #[test]
    fn several_passes_within_little_memory_choose_what_one_does() {
        let entry = |number: u64| {
            let key = u128::from(number % 2_000).wrapping_mul(u128::MAX / 1_237);
            (key, at(number, number / 4_000, if number.is_multiple_of(7) { 0 } else { 100 }))
        };
        let found = Vec::from_iter((0..7_000).map(entry));
        let (whole, one) = measure(&found, u64::MAX);
        let (parts, several) = measure(&found, 800 * KEY_BYTES);
        assert!(one == 1 && (3..12).contains(&several), "{several}");
        assert_eq!((parts.need(0), parts.chosen.bits), (whole.need(0), whole.chosen.bits));
    }

    #[test]
    fn every_copy_of_what_wins_is_chosen_wherever_it_was_found_first() {
        let survivor = (1, at(9, 5, 100));
        let source = (1, at(3, 5, 100));
        assert_eq!(chosen(&[survivor, source, survivor, source]), [3, 9]);
        assert_eq!(chosen(&[source, survivor]), [3, 9]);
        let older = (1, at(2, 4, 100));
        let newer = (1, at(4, 6, 100));
        assert_eq!(chosen(&[older, survivor, source, newer]), [4]);
        let removed = (1, at(5, 5, 0));
        assert_eq!(chosen(&[survivor, removed, source]), [0_u64; 0]);
        assert_eq!(chosen(&[removed, survivor, source, (2, older.1)]), [2]);
    }
}
