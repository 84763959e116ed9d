//! Measures a replay before its first append. The live data may fit in memory even if the whole log
//! does not.
//!
//! # Invariants
//! 1. After admission only the winning version of each key is appended, once. So the replay uses no
//!    more than was measured.
//! 2. Keys are compared by keyed 128-bit hashes. Clients cannot craft collisions, because the hash
//!    uses the crashed master's secret certificate key.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::entry::{self, Entry, object_len, tombstone_len};
use ramkeep_wire::limits::MIN_KEY;
use ramkeep_wire::order::LastReport;
use ramkeep_wire::segment::VerifiedSegment;
use ramkeep_wire::{LogPosition, SegmentId, Version};

use super::{Replay, ReplayError, calls};
use crate::index;
use crate::store::Store;
use crate::store::account::{self, Need};
use crate::store::log::SizeClasses;

/// A replay skips measuring only if `1 / KEPT_FREE` of the memory stays free for clients.
const KEPT_FREE: u64 = 8;

/// No object's entry is shorter.
const SHORTEST_OBJECT: u64 = object_len(MIN_KEY, 0) as u64;
const _: () = assert!(3 * tombstone_len(MIN_KEY) <= 4 * object_len(MIN_KEY, 0));

/// The newest entry seen for a key.
#[derive(Clone, Copy, Debug)]
struct Winner {
    version: Version,
    /// The position in the crashed master's log.
    at: LogPosition,
    /// Log bytes charged for the object; `None` for a tombstone.
    takes: Option<NonZeroU32>,
}

/// The newest entry of each key.
#[derive(Debug)]
pub(super) struct Winners {
    key: CertificateKey,
    keys: BTreeMap<u128, Winner>,
    /// Duplicates of objects: a survivor and its source may both be in the log. The replay accepts
    /// either, since only one may be available later.
    copies: Vec<(u128, Winner)>,
}

impl Winners {
    fn new(key: CertificateKey) -> Self {
        Self {
            key,
            keys: BTreeMap::new(),
            copies: Vec::new(),
        }
    }

    fn note(&mut self, key: u128, found: Winner) {
        let known = self.keys.entry(key).or_insert(found);
        let is_same = found.version == known.version;
        if found.version > known.version || (is_same && found.takes.is_none()) {
            *known = found;
        } else if is_same && known.takes.is_some() && found.at != known.at {
            self.copies.push((key, found));
        }
    }

    /// The positions of all winning objects.
    fn chosen(&self) -> Chosen {
        let wins = |(key, copy): &&(u128, Winner)| {
            let known = self.keys.get(key);
            known.is_some_and(|known| known.version == copy.version && known.takes.is_some())
        };
        let copies = self.copies.iter().filter(wins).map(|(_, copy)| copy);
        let objects = self.keys.values().chain(copies);
        let mut chosen = Chosen::default();
        for object in objects.filter(|one| one.takes.is_some()) {
            let offsets = chosen.0.entry(object.at.segment()).or_default();
            offsets.push(object.at.offset());
        }
        for offsets in chosen.0.values_mut() {
            offsets.sort_unstable();
            offsets.dedup();
        }
        chosen
    }

    fn need(&self, calls: u64, scale: SizeClasses) -> Need {
        // Completions go into the log's free margin, as they did on the crashed master.
        let mut need = Need {
            beside: calls * calls::CALL_BYTES,
            ..Need::default()
        };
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
        need.beside += index::bytes_for(objects);
        need
    }
}

/// The sorted offsets of the objects to replay, by segment.
#[derive(Debug, Default)]
pub(super) struct Chosen(BTreeMap<SegmentId, Vec<u32>>);

impl Chosen {
    /// The chosen offsets in a segment, from `offset` on.
    pub(super) fn of(&self, segment: SegmentId, offset: usize) -> ChosenOf<'_> {
        let all = self.0.get(&segment).map_or(&[][..], Vec::as_slice);
        let passed = all.partition_point(|at| (*at as usize) < offset);
        ChosenOf(&all[passed..])
    }
}

/// The remaining chosen offsets of one segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChosenOf<'a>(&'a [u32]);

impl ChosenOf<'_> {
    /// Whether the object at `offset` is chosen. Offsets must ascend from call to call.
    #[inline]
    pub(super) fn has(&mut self, offset: usize) -> bool {
        let passed = self.0.iter().take_while(|at| (**at as usize) < offset);
        self.0 = &self.0[passed.count()..];
        self.0.first().is_some_and(|at| *at as usize == offset)
    }
}

impl Replay {
    /// Admits the replay of a log of `bytes` bytes without measuring, if the worst case fits with a
    /// margin. The crashed master's last report lowers the worst case.
    pub(crate) fn admit_all(
        &mut self,
        store: &Store,
        bytes: u64,
        last: Option<LastReport>,
    ) -> Result<(), ReplayError> {
        let more = |reported: u64| reported.saturating_add(reported / KEPT_FREE);
        let most = LastReport {
            reserved: u64::MAX,
            objects: u64::MAX,
            unused: u64::MAX,
        };
        let last = last.map_or(most, |last| LastReport {
            reserved: more(last.reserved),
            objects: more(last.objects),
            unused: more(last.unused),
        });
        // A tombstone is at most by a third longer than its object's entry.
        let tombstones = last.reserved.min(bytes / 3);
        let objects = last.objects.min(bytes / SHORTEST_OBJECT);
        let all = Need {
            bytes: bytes + tombstones,
            ends: last.unused.min(bytes),
            beside: index::bytes_for(objects),
            ..Need::default()
        };
        let mut writer = store.writer();
        let kept = writer.stats().memory / KEPT_FREE;
        let bytes = all.bytes + kept;
        writer.admit(self.id, Need { bytes, ..all })?;
        writer.admit(self.id, all)
    }

    /// Measures a segment for [`Self::admit`]. Segments may come in any order, and more than once.
    pub(crate) fn measure(&mut self, key: &CertificateKey, segment: &VerifiedSegment<'_>) {
        let winners = self.winners.get_or_insert_with(|| Winners::new(*key));
        for (at, entry) in segment.entries() {
            // A segment is shorter than 16 MiB.
            let at_position = LogPosition::new(segment.claim().segment, at as u32);
            if let Entry::Completion(completion) = &entry {
                calls::note(&mut self.calls, &self.tablets, completion, at_position);
            }
            let found = match &entry {
                Entry::Object(object) => {
                    let len = entry::entry_len(&segment.contents()[at..]).unwrap_or(0);
                    let takes = account::stays(object.key.len(), len);
                    // No entry is as long as a segment, and none is empty.
                    let takes = u32::try_from(takes).ok().and_then(NonZeroU32::new);
                    (object.table, object.key, object.version, takes)
                }
                Entry::Tombstone(dead) => (dead.table, dead.key, dead.version, None),
                _ => continue,
            };
            let (table, key, version, takes) = found;
            let place = entry.place(self.tablets.hasher());
            let tablet = place.and_then(|(table, hash)| self.tablets.tablet_of(table, hash));
            if tablet.is_some_and(|tablet| at_position >= tablet.takeover) {
                let key = winners.key.fingerprint(table, key);
                let found = Winner {
                    version,
                    at: at_position,
                    takes,
                };
                winners.note(key, found);
            }
        }
    }

    /// Admits the measured replay before its first append. Returns `None` if it must wait for the
    /// memory of dropped tables.
    ///
    /// # Errors
    /// [`ReplayError::NoRoom`] or [`ReplayError::Ended`].
    pub(crate) fn admit(&mut self, store: &Store) -> Result<Option<Need>, ReplayError> {
        let calls = self.calls.len() as u64;
        let mut writer = store.writer();
        let scale = writer.log.usage().scale();
        let winners = self.winners.as_ref();
        let need = winners.map(|winners| winners.need(calls, scale));
        let need = need.unwrap_or_default();
        match writer.admit(self.id, need) {
            Err(ReplayError::NoRoom { .. }) if writer.sweep.gives_back() => return Ok(None),
            admitted => admitted?,
        }
        drop(writer);
        self.chosen = self.winners.take().map(|winners| winners.chosen());
        Ok(Some(need))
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
        found.iter().for_each(|(key, one)| winners.note(*key, *one));
        let chosen = winners.chosen();
        let segments = chosen.0.iter().map(|(segment, offsets)| {
            assert_eq!(offsets, &[7]);
            segment.0
        });
        segments.collect()
    }

    #[test]
    fn every_copy_of_what_wins_is_chosen_wherever_it_was_found_first() {
        let (survivor, source) = ((1, at(9, 5, 100)), (1, at(3, 5, 100)));
        assert_eq!(chosen(&[survivor, source, survivor, source]), [3, 9]);
        assert_eq!(chosen(&[source, survivor]), [3, 9]);
        let (older, newer) = ((1, at(2, 4, 100)), (1, at(4, 6, 100)));
        assert_eq!(chosen(&[older, survivor, source, newer]), [4]);
        let removed = (1, at(5, 5, 0));
        assert_eq!(chosen(&[survivor, removed, source]), []);
        assert_eq!(chosen(&[removed, survivor, source, (2, older.1)]), [2]);
    }
}
