//! The newest entry of each key in a crashed master's log, and the objects chosen for replay.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::{LogPosition, SegmentId, Version};

use super::calls;
use crate::index;
use crate::log::SizeClasses;
use crate::state::MemoryNeed;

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
    keys: BTreeMap<u128, Winner>,
    /// Duplicates of objects: a survivor and its source may both be in the log. The replay accepts
    /// either, since only one may be available later.
    copies: Vec<(u128, Winner)>,
}

impl Winners {
    pub(super) fn new(key: CertificateKey) -> Self {
        Self { key, keys: BTreeMap::new(), copies: Vec::new() }
    }

    pub(super) fn record(&mut self, key: u128, found: Winner) {
        let known = self.keys.entry(key).or_insert(found);
        let is_same = found.version == known.version;
        if found.version > known.version || (is_same && found.takes.is_none()) {
            *known = found;
        } else if is_same && known.takes.is_some() && found.at != known.at {
            self.copies.push((key, found));
        }
    }

    /// The positions of all winning objects.
    pub(super) fn chosen(&self) -> ChosenObjects {
        let wins = |(key, copy): &&(u128, Winner)| {
            let known = self.keys.get(key);
            known.is_some_and(|known| known.version == copy.version && known.takes.is_some())
        };
        let copies = self.copies.iter().filter(wins).map(|(_, copy)| copy);
        let objects = self.keys.values().chain(copies);
        let mut chosen = ChosenObjects::default();
        for object in objects.filter(|winner| winner.takes.is_some()) {
            let offsets = chosen.0.entry(object.at.segment()).or_default();
            offsets.push(object.at.offset());
        }
        for offsets in chosen.0.values_mut() {
            offsets.sort_unstable();
            offsets.dedup();
        }
        chosen
    }

    pub(super) fn need(&self, calls: u64, scale: SizeClasses) -> MemoryNeed {
        // Completions go into the log's free margin, as they did on the crashed master.
        let mut need = MemoryNeed { off_log: calls * calls::CALL_BYTES, ..MemoryNeed::default() };
        let mut objects = 0;
        for takes in self.keys.values().filter_map(|winner| winner.takes) {
            let takes = u64::from(takes.get());
            need.bytes += takes;
            need.large.add(scale, takes);
            if !scale.is_large(takes) {
                need.small = need.small.max(takes);
            }
            objects += 1;
        }
        need.off_log += index::bytes_for(objects);
        need
    }
}

/// The sorted offsets of the objects to replay, by segment.
#[derive(Debug, Default)]
pub(super) struct ChosenObjects(BTreeMap<SegmentId, Vec<u32>>);

impl ChosenObjects {
    pub(super) fn count(&self) -> u64 {
        self.0.values().map(|offsets| offsets.len() as u64).sum()
    }

    /// The chosen offsets in a segment, from `offset` on.
    pub(super) fn of(&self, segment: SegmentId, offset: u32) -> ChosenOffsets<'_> {
        let all = self.0.get(&segment).map_or(&[][..], Vec::as_slice);
        let passed = all.partition_point(|at| *at < offset);
        ChosenOffsets(&all[passed..])
    }
}

/// The remaining chosen offsets of one segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChosenOffsets<'a>(&'a [u32]);

impl ChosenOffsets<'_> {
    /// Whether the object at `offset` is chosen. Offsets must ascend from call to call.
    #[inline]
    pub(super) fn has(&mut self, offset: u32) -> bool {
        let passed = self.0.iter().take_while(|at| **at < offset);
        self.0 = &self.0[passed.count()..];
        self.0.first().is_some_and(|at| *at == offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(segment: u64, version: u64, takes: u32) -> Winner {
        Winner {
            version: Version(version),
            at: LogPosition::new(SegmentId(segment), 7),
            takes: NonZeroU32::new(takes),
        }
    }

    fn chosen(found: &[(u128, Winner)]) -> Vec<u64> {
        let mut winners = Winners::new(CertificateKey([1; 32]));
        found.iter().for_each(|(key, winner)| winners.record(*key, *winner));
        let chosen = winners.chosen();
        let segments = chosen.0.iter().map(|(segment, offsets)| {
            assert_eq!(offsets, &[7]);
            segment.0
        });
        segments.collect()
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
