//! Relocates one batch of a source's entries, and decides which of them are live.
//!
//! The cleaner first parses the entries and prefetches their buckets of the index, without the writer's lock.
//! Under the lock, it copies the live entries into the survivor, and points the index at the copies.
//!
//! ```text
//!  entry        is live while
//!  object       the index points at this very entry
//!  tombstone    the segment of the removed object, its *victim*, is in the log
//!  completion   its client may still retry the call, and would need this saved result
//! ```
//!
//! An object that overwrote another also acts as the old version's tombstone: its field `replaces` names the
//! victim. Say that version 5 of `x` replaced version 4, which lies in segment 1:
//!
//! ```text
//!  version 5 is   segment 1       the survivor gets
//!  live           is in the log   the entry as it is
//!  live           has left        the object without `replaces`
//!  dead           is in the log   a tombstone for version 4
//!  dead           has left        nothing
//! ```
//!
//! # Invariants
//! 1. The cleaner checks an object and copies it under one hold of the writer's lock. So a survivor never
//!    gets an object that a client has just overwritten or removed (rule `relocate-only-live-entries`).
//! 2. A tombstone or completion is relocated only if a recovery may need it. Its tablet must be served or
//!    replayed here. It must also lie after the tablet's *takeover position*: the end of the log when this
//!    master began to receive the tablet.

use ramkeep_wire::entry::{self, Entry, NewEntry, OPTIONAL_LEN, Object, object_in_memory};
use ramkeep_wire::{ClientId, KeyHash, KeyHasher, LogPosition, RpcId, SegmentId, Spot, TableId};

use crate::index::Reference;
use crate::log::{CleanableSegment, OpenSegment};
use crate::state::{Tablets, due_time_of_entry, without_expiry};
use crate::store::engine::{Store, Writer};

/// Entries relocated under one hold of the writer's lock.
pub(super) const ENTRIES: usize = 64;
/// A batch is closed when its entries have this many bytes.
pub(super) const BYTES: usize = 64 << 10;

/// An entry that may still be live.
#[derive(Clone, Copy, Debug)]
struct LiveEntry {
    at: usize,
    len: usize,
    hash: KeyHash,
    spot: Spot,
    what: LiveKind,
}

#[derive(Clone, Copy, Debug)]
enum LiveKind {
    /// An object, and the segment of the previous version, for which it acts as a tombstone.
    Object(Option<SegmentId>),
    Tombstone(TableId, SegmentId),
    Completion(TableId, ClientId, RpcId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RelocationProgress {
    /// The batch is done.
    All,
    /// The survivor is full.
    Full,
    /// There is no memory for a survivor.
    NoSurvivor,
}

/// A batch of a source's entries. It is reused to save allocations.
#[derive(Debug, Default)]
pub(super) struct RelocationBatch {
    candidates: Vec<LiveEntry>,
    /// How many candidates are done.
    done: usize,
    /// The offset in the source at which the next batch begins.
    next: usize,
}

impl RelocationBatch {
    /// Offset of the first entry after this batch.
    pub(super) fn next(&self) -> usize {
        self.next
    }

    /// Collects candidates, starting at offset `first`.
    pub(super) fn collect(&mut self, store: &Store, contents: &[u8], first: usize) {
        let mut at = first;
        self.candidates.clear();
        while at < contents.len() && at - first < BYTES && self.candidates.len() < ENTRIES {
            let read = entry::read_unchecked(&contents[at..]);
            let (entry, len) = read.expect("all of it was verified before its first entry moves");
            if let Some((hash, what)) = classify(store.hasher(), &entry) {
                let spot = entry.spot(hash);
                store.index().prefetch(spot);
                let candidate = LiveEntry { at, len, hash, spot, what };
                self.candidates.push(candidate);
            }
            at += len;
        }
        // The address of an overflow bucket is stored in the first bucket. So this second round of prefetches
        // comes after the loop, when the first buckets have reached the cache.
        let index = store.index();
        self.candidates.iter().for_each(|candidate| index.prefetch_overflow(candidate.spot));
        self.done = 0;
        self.next = at;
    }

    /// Relocates the candidates that are still live.
    pub(super) fn relocate(
        &mut self,
        writer: &mut Writer,
        tablets: &Tablets,
        source: &CleanableSegment,
        contents: &[u8],
        survivor: &mut Option<OpenSegment>,
    ) -> RelocationProgress {
        for candidate in &self.candidates[self.done..] {
            let entry = &contents[candidate.at..candidate.at + candidate.len];
            if let Some(entry) = candidate.entry_to_relocate(writer, tablets, source, entry) {
                // A survivor opens only for a live entry, so none is ever empty.
                if survivor.is_none() {
                    let segments = writer.segments_for_survivor();
                    *survivor = writer.log_mut().open_survivor(segments);
                }
                let Some(survivor) = survivor else {
                    return RelocationProgress::NoSurvivor;
                };
                let len = entry.encoded_len();
                if len > survivor.left() {
                    return RelocationProgress::Full;
                }
                candidate.copy_to(writer, source, &entry, survivor);
            }
            self.done += 1;
        }
        RelocationProgress::All
    }
}

/// The key hash and kind of an entry; `None` for kinds that are never relocated.
#[inline(always)]
fn classify(hasher: &KeyHasher, entry: &Entry<'_>) -> Option<(KeyHash, LiveKind)> {
    let what = match entry {
        Entry::Object(object) => LiveKind::Object(object.replaces),
        Entry::Tombstone(dead) => LiveKind::Tombstone(dead.table, dead.segment),
        Entry::Completion(call) => LiveKind::Completion(call.table, call.client, call.rpc),
        Entry::SafeVersion(_) | Entry::SegmentHeader(_) | Entry::Digest(_) | Entry::Active(_) => {
            return None;
        }
    };
    let (_, hash) = entry.table_and_hash(hasher)?;
    Some((hash, what))
}

impl LiveEntry {
    /// The entry to write to the survivor, if any. The module's header has the cases.
    #[inline]
    fn entry_to_relocate<'e>(
        &self,
        writer: &Writer,
        tablets: &Tablets,
        source: &CleanableSegment,
        entry: &'e [u8],
    ) -> Option<NewEntry<'e>> {
        let after_takeover = |table: TableId| {
            let table = table.base();
            let owned = tablets.tablet_of(table, self.hash);
            let takeover = owned.map(|tablet| tablet.takeover);
            let takeover = takeover.or_else(|| writer.replays().replayed_since(table, self.hash));
            // A segment is shorter than 16 MiB.
            let position = LogPosition::new(source.id, self.at as u32);
            planted::hook!(RELOCATE_OVER_TAKEOVER => return true);
            // A recovery ignores entries from before the takeover position, which are left from an earlier
            // ownership of the tablet. A copy in a survivor could lie after that position, and a recovery
            // would then apply it.
            takeover.is_some_and(|takeover| position >= takeover)
        };
        let kills = |table, victim| {
            planted::hook!(DROP_LIVE_TOMBSTONES => return false);
            writer.log().outlives(victim) && after_takeover(table)
        };
        let counts = match self.what {
            LiveKind::Object(replaces) => {
                // An entry has no flag that marks it as dead. An object is live exactly if the index points
                // at this entry.
                let is_shown = writer.index().has(self.spot, Reference::new(source.slot, self.at));
                planted::hook!(RELOCATE_THE_DEAD => let is_shown = true);
                planted::hook!(SHOW_COPIES_UNASKED => let is_shown = true);
                if let Some(victim) = replaces {
                    let object = object_in_memory(entry).expect("it was parsed as an object");
                    return match (is_shown, kills(object.table, victim)) {
                        (true, true) => Some(NewEntry::Verbatim(entry)),
                        (true, false) => {
                            Some(NewEntry::Object(Object { replaces: None, ..object }))
                        }
                        // The object is dead, but the version that it replaced is still in the log
                        // and must stay dead.
                        (false, true) => object.tombstone().map(NewEntry::Tombstone),
                        (false, false) => None,
                    };
                }
                is_shown
            }
            LiveKind::Tombstone(table, victim) => kills(table, victim),
            LiveKind::Completion(table, client, rpc) => {
                planted::hook!(DROP_LIVE_COMPLETIONS => return None);
                writer.completions().has(client, rpc) && after_takeover(table)
            }
        };
        counts.then_some(NewEntry::Verbatim(entry))
    }

    /// Copies an entry into the survivor and points the index to the copy.
    #[inline]
    fn copy_to(
        &self,
        writer: &mut Writer,
        source: &CleanableSegment,
        entry: &NewEntry<'_>,
        survivor: &mut OpenSegment,
    ) {
        let len = entry.encoded_len();
        let copy = *entry;
        planted::hook!(CLEANER_FORGETS_EXPIRY => let copy = without_expiry(copy));
        let copy = writer.append_to_survivor(survivor, copy, len);
        let slot = survivor.slot();
        // Bytes that act as a tombstone stay live while the dead object is in the log.
        let (victim, takes) = match (self.what, entry) {
            (LiveKind::Tombstone(_, victim), _) => (Some(victim), len),
            (LiveKind::Object(_), NewEntry::Tombstone(dead)) => (Some(dead.segment), len),
            (LiveKind::Object(victim), NewEntry::Verbatim(_)) => (victim, OPTIONAL_LEN),
            (LiveKind::Object(_) | LiveKind::Completion(..), _) => (None, 0),
        };
        if let Some(victim) = victim.and_then(|victim| writer.log().slot_of(victim)) {
            writer.log_mut().usage.add_tombstone(slot, victim, takes);
        }
        let replaces = match self.what {
            LiveKind::Object(replaces) if !matches!(entry, NewEntry::Tombstone(_)) => replaces,
            LiveKind::Completion(_, client, rpc) => {
                return writer.completion_relocated(client, rpc, slot);
            }
            LiveKind::Object(_) | LiveKind::Tombstone(..) => return,
        };
        // The copy must count as durable before the index leads readers to it.
        writer.log().relocated(survivor);
        let lasting = self.len - usize::from(replaces.is_some()) * OPTIONAL_LEN;
        writer.object_relocated(self.spot, Reference::new(source.slot, self.at), copy, lasting);
        // Deadlines are tracked by their place in the log, which has changed.
        if let Some(due) = due_time_of_entry(entry) {
            writer.deadlines.record_copy(survivor.id, copy, due);
        }
    }
}
