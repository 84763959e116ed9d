//! *Admits* a replay: reserves its memory before its first append, so that it does not fail halfway.
//!
//! A recovery tries three ways, from the cheapest to the most exact:
//!
//! 1. [`Replay::admit_all`] reserves enough for the whole log, as if no entry were dead.
//! 2. [`Replay::admit_estimate`] reserves the leader's estimate of the live data.
//! 3. [`Replay::measure`] reads the whole log an extra time, to find the newest version of each key.
//!    [`Replay::admit`] then reserves exactly the memory for those objects.
//!
//! So a log of 900 MiB with 400 MiB of live data can be replayed into 500 MiB of free memory.
//!
//! # Invariants
//! 1. After measuring, only the newest version of each key is appended, once. So the replay uses no more
//!    memory than was measured.
//! 2. Keys are compared by keyed 128-bit hashes. Clients cannot craft collisions, because the hash
//!    uses the crashed master's secret certificate key.

use std::num::NonZeroU32;

use ramkeep_wire::LogPosition;
use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::entry::{self, Entry, object_len, tombstone_len};
use ramkeep_wire::limits::MIN_KEY;
use ramkeep_wire::limits::MOVE_RESERVE;
use ramkeep_wire::order::{Estimate, LastReport};
use ramkeep_wire::segment::VerifiedSegment;

use super::winners::{Winner, Winners};
use super::{Replay, calls};
use crate::index;
use crate::state::{MemoryNeed, ReplayError, charged_len};
use crate::store::engine::{Store, Writer};

/// A replay skips measuring only if `1 / HEADROOM_DIVISOR` of the memory stays free for clients.
const HEADROOM_DIVISOR: u64 = 8;
/// A drain leaves less headroom, because its data cannot stay where it is.
const DRAIN_HEADROOM_DIVISOR: u64 = 32;

/// Minimum length of an object's entry.
const MIN_OBJECT_LEN: u64 = object_len(MIN_KEY, 0) as u64;
const _: () = assert!(3 * tombstone_len(MIN_KEY) <= 4 * object_len(MIN_KEY, 0));

impl MemoryNeed {
    /// The worst-case need for `bytes` bytes of a log. Its master's last report tightens the bound.
    pub(super) fn worst_case(bytes: u64, last: Option<LastReport>) -> Self {
        let more = |reported: u64| reported.saturating_add(reported / HEADROOM_DIVISOR);
        let limit = LastReport { reserved: u64::MAX, objects: u64::MAX, unused: u64::MAX };
        let last = last.map_or(limit, |last| LastReport {
            reserved: more(last.reserved),
            objects: more(last.objects),
            unused: more(last.unused),
        });
        // An object is charged at least the length of its future tombstone, which is at most a third longer
        // than the object's entry.
        let tombstones = last.reserved.min(bytes / 3);
        let objects = last.objects.min(bytes / MIN_OBJECT_LEN);
        Self {
            bytes: bytes + tombstones,
            ends: last.unused.min(bytes),
            off_log: index::bytes_for(objects),
            ..Self::default()
        }
    }
}

impl Replay {
    /// Admits the replay of a log of `bytes` bytes without measuring, if the worst case fits with headroom
    /// for clients. No sorted index is evicted for this, because the real need is probably smaller.
    pub(crate) fn admit_all(
        &mut self,
        store: &Store,
        bytes: u64,
        last: Option<LastReport>,
    ) -> Result<(), ReplayError> {
        let need = MemoryNeed::worst_case(bytes, last);
        let mut writer = store.writer();
        let kept = writer.account().budget() / HEADROOM_DIVISOR;
        writer.check_room(self.id, need, kept, Writer::room_for_replays)?;
        writer.admit(self.id, need)
    }

    /// Admits a move of `bytes` bytes of entries, if they fit with a margin. Only a drain evicts
    /// sorted indexes, because the data of any other move can stay where it is.
    pub(crate) fn admit_move(
        &mut self,
        store: &Store,
        bytes: u64,
        objects: LastReport,
        is_drain: bool,
    ) -> Result<(), ReplayError> {
        let need = MemoryNeed::worst_case(bytes, Some(objects));
        let mut writer = store.writer();
        let part = if is_drain { DRAIN_HEADROOM_DIVISOR } else { MOVE_RESERVE };
        let kept = writer.account().budget() / part;
        let room = if is_drain { Writer::room_for_data } else { Writer::room_for_replays };
        writer.check_room(self.id, need, kept, room)?;
        writer.admit(self.id, need)
    }

    /// Admits the replay by the leader's estimate. If that is too low, the replay may run out of
    /// memory, and later attempts measure (rule `estimate-only-first-attempts`).
    pub(crate) fn admit_estimate(
        &mut self,
        store: &Store,
        estimate: Estimate,
        last: Option<LastReport>,
    ) -> Result<(), ReplayError> {
        let mut writer = store.writer();
        // Clamp, so that sums cannot overflow. A larger need would not fit anyway.
        let bytes = estimate.bytes.min(writer.account().budget());
        let off_log = index::bytes_for(estimate.objects).min(bytes);
        let part = |last: LastReport| {
            let all = u128::from(last.unused) * u128::from(estimate.objects);
            u64::try_from(all / u128::from(last.objects.max(1))).unwrap_or(u64::MAX)
        };
        let need = MemoryNeed {
            bytes: bytes - off_log,
            ends: last.map_or(0, part).min(bytes),
            off_log,
            ..MemoryNeed::default()
        };
        writer.admit(self.id, need)
    }

    /// Measures a segment for [`Self::admit`]. Segments may come in any order, and more than once.
    pub(crate) fn measure(
        &mut self,
        store: &Store,
        key: &CertificateKey,
        segment: &VerifiedSegment<'_>,
    ) {
        let winners = self.winners.get_or_insert_with(|| Winners::new(*key));
        for (at, entry) in segment.entries() {
            let at_position = LogPosition::new(segment.claim().segment, segment.origin(at));
            let found = match &entry {
                Entry::Object(object) => {
                    let len = entry::entry_len(&segment.contents()[at..]).unwrap_or(0);
                    let takes = charged_len(object.key.len(), len);
                    // No entry is as long as a segment, and none is empty.
                    let takes = u32::try_from(takes).ok().and_then(NonZeroU32::new);
                    (object.table, object.key, object.version, takes)
                }
                Entry::Tombstone(dead) => (dead.table, dead.key, dead.version, None),
                Entry::Completion(completion) => {
                    calls::record(&mut self.calls, &self.scope, completion, at_position);
                    continue;
                }
                Entry::SafeVersion(_)
                | Entry::SegmentHeader(_)
                | Entry::Digest(_)
                | Entry::Active(_) => continue,
            };
            let (table, key, version, takes) = found;
            let location = entry.table_and_hash(self.scope.tablets.hasher());
            let counts =
                location.and_then(|(table, hash)| self.scope.counts(table, hash, at_position));
            if counts == Some(true) {
                let key = winners.key.fingerprint(table, key);
                let found = Winner { version, at: at_position, takes };
                winners.record(key, found);
            }
        }
        let max_bytes = store.writer().set_measuring(self.id, winners.bytes());
        winners.shrink_to(max_bytes);
    }

    /// Ends a pass in which every segment was measured. Returns whether they must all be measured again,
    /// because the keys have not fitted in memory.
    pub(crate) fn end_measuring_pass(&mut self, store: &Store) -> bool {
        let scale = store.writer().log().usage.scale();
        let must_repeat = self.winners.as_mut().is_some_and(|winners| winners.end_pass(scale));
        store.writer().set_measuring(self.id, 0);
        must_repeat
    }

    /// Whether the replay was admitted after measuring.
    pub(crate) fn is_measured(&self) -> bool {
        self.chosen.is_some()
    }

    /// Admits the measured replay before its first append. Returns `None` if it must wait for the
    /// memory of dropped tables.
    ///
    /// # Errors
    /// [`ReplayError::NoRoom`] or [`ReplayError::Ended`].
    pub(crate) fn admit(&mut self, store: &Store) -> Result<Option<MemoryNeed>, ReplayError> {
        let calls = self.calls.len() as u64;
        let mut writer = store.writer();
        let need = self.winners.as_ref().map(|winners| winners.need(calls)).unwrap_or_default();
        match writer.admit(self.id, need) {
            Err(ReplayError::NoRoom { .. }) if writer.is_sweeping() => return Ok(None),
            admitted => admitted?,
        }
        drop(writer);
        self.chosen = self.winners.take().map(|winners| winners.chosen);
        self.expect(store, self.chosen.as_ref().map_or(0, |chosen| chosen.count));
        Ok(Some(need))
    }
}
