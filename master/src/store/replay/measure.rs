//! Measures a replay before its first append. The live data may fit in memory even if the whole log
//! does not.
//!
//! # Invariants
//! 1. After admission only the winning version of each key is appended, once. So the replay uses no
//!    more than was measured.
//! 2. Keys are compared by keyed 128-bit hashes. Clients cannot craft collisions, because the hash
//!    uses the crashed master's secret certificate key.

use std::num::NonZeroU32;

use ramkeep_wire::LogPosition;
use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::entry::{self, Entry, object_len, tombstone_len};
use ramkeep_wire::limits::MIN_KEY;
use ramkeep_wire::order::{Estimate, LastReport};
use ramkeep_wire::segment::VerifiedSegment;

use super::winners::{ChosenObjects, Winner, Winners};
use super::{Replay, ReplayError, calls};
use crate::index;
use crate::store::room::{self, Need};
use crate::store::{Store, Writer};

/// A replay skips measuring only if `1 / KEPT_FREE` of the memory stays free for clients.
const KEPT_FREE: u64 = 8;
/// A drain leaves only this part, because its data cannot stay where it is.
const KEPT_FREE_BY_DRAIN: u64 = 32;

/// No object's entry is shorter.
const SHORTEST_OBJECT: u64 = object_len(MIN_KEY, 0) as u64;
const _: () = assert!(3 * tombstone_len(MIN_KEY) <= 4 * object_len(MIN_KEY, 0));

impl Need {
    /// The most that `bytes` bytes of a log need. A report of its master lowers that.
    fn at_worst(bytes: u64, last: Option<LastReport>) -> Self {
        let more = |reported: u64| reported.saturating_add(reported / KEPT_FREE);
        let most = LastReport { reserved: u64::MAX, objects: u64::MAX, unused: u64::MAX };
        let last = last.map_or(most, |last| LastReport {
            reserved: more(last.reserved),
            objects: more(last.objects),
            unused: more(last.unused),
        });
        // A tombstone is at most by a third longer than its object's entry.
        let tombstones = last.reserved.min(bytes / 3);
        let objects = last.objects.min(bytes / SHORTEST_OBJECT);
        Self {
            bytes: bytes + tombstones,
            ends: last.unused.min(bytes),
            beside: index::bytes_for(objects),
            ..Self::default()
        }
    }
}

impl Replay {
    /// Admits the replay of a log of `bytes` bytes without measuring, if the worst case fits with a
    /// margin. No index gives way for a worst case.
    pub(crate) fn admit_all(
        &mut self,
        store: &Store,
        bytes: u64,
        last: Option<LastReport>,
    ) -> Result<(), ReplayError> {
        let need = Need::at_worst(bytes, last);
        let mut writer = store.writer();
        let kept = writer.account.budget() / KEPT_FREE;
        writer.check_room(self.id, need, kept, Writer::room_for_replays)?;
        writer.admit(self.id, need)
    }

    /// Admits the replay of the `bytes` bytes of a log that a takeover does not adopt.
    pub(super) fn admit_tail(
        &mut self,
        writer: &mut Writer,
        bytes: u64,
        last: Option<LastReport>,
    ) -> Result<(), ReplayError> {
        writer.admit(self.id, Need::at_worst(bytes, last))
    }

    /// Admits a move of `bytes` bytes of entries, if they fit with a margin. Sorted indexes give way
    /// only to a drain: the data of any other move can stay where it is.
    pub(crate) fn admit_move(
        &mut self,
        store: &Store,
        bytes: u64,
        objects: LastReport,
        is_drain: bool,
    ) -> Result<(), ReplayError> {
        let need = Need::at_worst(bytes, Some(objects));
        let mut writer = store.writer();
        let part = if is_drain { KEPT_FREE_BY_DRAIN } else { KEPT_FREE };
        let kept = writer.account.budget() / part;
        let room = match is_drain {
            true => Writer::room_for_data,
            false => Writer::room_for_replays,
        };
        writer.check_room(self.id, need, kept, room)?;
        writer.admit(self.id, need)
    }

    /// Admits the replay by the leader's estimate. If that is too low, the replay may run out of
    /// memory, and later tries measure (SAFETY 64).
    pub(crate) fn admit_estimate(
        &mut self,
        store: &Store,
        estimate: Estimate,
        last: Option<LastReport>,
    ) -> Result<(), ReplayError> {
        let mut writer = store.writer();
        // More fits nowhere, and sums of needs must not overflow.
        let bytes = estimate.bytes.min(writer.account.budget());
        let beside = index::bytes_for(estimate.objects).min(bytes);
        let part = |last: LastReport| {
            let all = u128::from(last.unused) * u128::from(estimate.objects);
            u64::try_from(all / u128::from(last.objects.max(1))).unwrap_or(u64::MAX)
        };
        let need = Need {
            bytes: bytes - beside,
            ends: last.map_or(0, part).min(bytes),
            beside,
            ..Need::default()
        };
        writer.admit(self.id, need)
    }

    /// Measures a segment for [`Self::admit`]. Segments may come in any order, and more than once.
    pub(crate) fn measure(&mut self, key: &CertificateKey, segment: &VerifiedSegment<'_>) {
        let winners = self.winners.get_or_insert_with(|| Winners::new(*key));
        for (at, entry) in segment.entries() {
            let at_position = LogPosition::new(segment.claim().segment, segment.origin(at));
            let found = match &entry {
                Entry::Object(object) => {
                    let len = entry::entry_len(&segment.contents()[at..]).unwrap_or(0);
                    let takes = room::stays(object.key.len(), len);
                    // No entry is as long as a segment, and none is empty.
                    let takes = u32::try_from(takes).ok().and_then(NonZeroU32::new);
                    (object.table, object.key, object.version, takes)
                }
                Entry::Tombstone(dead) => (dead.table, dead.key, dead.version, None),
                Entry::Completion(completion) => {
                    calls::note(&mut self.calls, &self.scope, completion, at_position);
                    continue;
                }
                Entry::SafeVersion(_)
                | Entry::SegmentHeader(_)
                | Entry::Digest(_)
                | Entry::Active(_) => continue,
            };
            let (table, key, version, takes) = found;
            let place = entry.place(self.scope.tablets.hasher());
            let counts =
                place.and_then(|(table, hash)| self.scope.counts(table, hash, at_position));
            if counts == Some(true) {
                let key = winners.key.fingerprint(table, key);
                let found = Winner { version, at: at_position, takes };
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
        self.expect(store, self.chosen.as_ref().map_or(0, ChosenObjects::count));
        Ok(Some(need))
    }
}
