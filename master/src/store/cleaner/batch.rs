//! One batch of the cleaner. Entries are first parsed, and their buckets prefetched, without the
//! writer's lock. Under the lock, the live ones are copied and updated in the index.
//!
//! # Invariants
//! 1. No copy of an object that lost the race against a writer is in a survivor (SAFETY 32).
//! 2. A tombstone or completion is relocated only if a recovery may need it. Its tablet must be
//!    served or replayed here, and it must follow the takeover. A tombstone lives while its object
//!    is in the log, a completion while its client may retry.

use ramkeep_wire::entry::{self, Entry, NewEntry, OPTIONAL_LEN, Object, object_in_memory};
use ramkeep_wire::{ClientId, KeyHash, KeyHasher, LogPosition, RpcId, SegmentId, TableId};

use crate::index::{IndexWriter, Reference};
use crate::mutants;
use crate::store::log::{CleanableSegment, OpenSegment};
use crate::store::tablets::Tablets;
use crate::store::writer::Writer;
use crate::store::{Store, expiry};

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
    what: LiveKind,
}

#[derive(Clone, Copy, Debug)]
enum LiveKind {
    /// An object, and the segment of the previous version, for which it acts as a tombstone.
    Object(Option<SegmentId>),
    Tombstone(TableId, SegmentId),
    Completion(TableId, ClientId, RpcId),
}

/// How far a batch came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RelocationProgress {
    /// The batch is done.
    All,
    /// The survivor is full.
    Full,
    /// There is no memory for a survivor.
    NoSurvivor,
}

/// Entries of a source. Kept to save allocations.
#[derive(Debug, Default)]
pub(super) struct RelocationBatch {
    candidates: Vec<LiveEntry>,
    /// How many candidates are done.
    done: usize,
    /// The batch covers the offsets `first..next`.
    first: usize,
    next: usize,
}

impl RelocationBatch {
    /// Where the entries after this batch begin.
    pub(super) fn next(&self) -> usize {
        self.next
    }

    /// Bytes of the source that the batch covers.
    pub(super) fn bytes(&self) -> u64 {
        (self.next - self.first) as u64
    }

    /// Collects candidates, starting at offset `first`.
    pub(super) fn collect(&mut self, store: &Store, contents: &[u8], first: usize) {
        let mut at = first;
        self.candidates.clear();
        while at < contents.len() && at - first < BYTES && self.candidates.len() < ENTRIES {
            let read = entry::read_again(&contents[at..]);
            let (entry, len) = read.expect("all of it was verified before its first entry moves");
            if let Some((hash, what)) = place(store.hasher(), &entry) {
                store.index().prefetch(hash);
                let candidate = LiveEntry { at, len, hash, what };
                self.candidates.push(candidate);
            }
            at += len;
        }
        let index = store.index();
        let hashes = self.candidates.iter().map(|one| one.hash);
        hashes.for_each(|hash| index.prefetch_overflow(hash));
        self.done = 0;
        self.first = first;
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
        for one in &self.candidates[self.done..] {
            let entry = &contents[one.at..one.at + one.len];
            if let Some(entry) = writer.entry_to_relocate(tablets, source, one, entry) {
                if survivor.is_none() {
                    let segments = writer.segments_of_cleaner();
                    *survivor = writer.log.open_survivor(segments);
                }
                let Some(survivor) = survivor else {
                    return RelocationProgress::NoSurvivor;
                };
                let len = entry.encoded_len();
                if len > survivor.left() {
                    return RelocationProgress::Full;
                }
                writer.relocate(source, one, &entry, survivor);
            }
            self.done += 1;
        }
        RelocationProgress::All
    }
}

/// The key hash and kind of an entry; `None` for kinds that are never relocated.
#[inline(always)]
fn place(hasher: &KeyHasher, entry: &Entry<'_>) -> Option<(KeyHash, LiveKind)> {
    let what = match entry {
        Entry::Object(object) => LiveKind::Object(object.replaces),
        Entry::Tombstone(dead) => LiveKind::Tombstone(dead.table, dead.segment),
        Entry::Completion(one) => LiveKind::Completion(one.table, one.client, one.rpc),
        Entry::SafeVersion(_) | Entry::SegmentHeader(_) | Entry::Digest(_) | Entry::Active(_) => {
            return None;
        }
    };
    let (_, hash) = entry.place(hasher)?;
    Some((hash, what))
}

impl CleanableSegment {
    /// Whether the index points to this entry.
    #[inline]
    fn is_indexed(&self, index: &IndexWriter, one: &LiveEntry) -> bool {
        index.has(one.hash, Reference::new(self.slot, one.at))
    }
}

impl Writer {
    /// The entry to write to the survivor, if any. An object that also acts as a tombstone keeps
    /// only the roles that are still needed.
    #[inline]
    fn entry_to_relocate<'e>(
        &self,
        tablets: &Tablets,
        source: &CleanableSegment,
        one: &LiveEntry,
        entry: &'e [u8],
    ) -> Option<NewEntry<'e>> {
        let after_takeover = |table: TableId| {
            let table = table.base();
            let owned = tablets.tablet_of(table, one.hash);
            let takeover = owned.map(|tablet| tablet.takeover);
            let takeover = takeover.or_else(|| self.replayed_since(table, one.hash));
            // A segment is shorter than 16 MiB.
            let position = LogPosition::new(source.id, one.at as u32);
            takeover.is_some_and(|takeover| position >= takeover)
                || mutants::RELOCATE_OVER_TAKEOVER.is_planted()
        };
        let kills = |table, victim| {
            self.log.outlives(victim)
                && after_takeover(table)
                && !mutants::DROP_LIVE_TOMBSTONES.is_planted()
        };
        let counts = match one.what {
            LiveKind::Object(replaces) => {
                let is_shown = source.is_indexed(&self.index, one)
                    || mutants::RELOCATE_THE_DEAD.is_planted()
                    || mutants::SHOW_COPIES_UNASKED.is_planted();
                if let Some(victim) = replaces {
                    let object = object_in_memory(entry).expect("it was parsed as an object");
                    return match (is_shown, kills(object.table, victim)) {
                        (true, true) => Some(NewEntry::Verbatim(entry)),
                        (true, false) => {
                            Some(NewEntry::Object(Object { replaces: None, ..object }))
                        }
                        (false, true) => object.tombstone().map(NewEntry::Tombstone),
                        (false, false) => None,
                    };
                }
                is_shown
            }
            LiveKind::Tombstone(table, victim) => kills(table, victim),
            LiveKind::Completion(table, client, rpc) => {
                self.completions.has(client, rpc)
                    && after_takeover(table)
                    && !mutants::DROP_LIVE_COMPLETIONS.is_planted()
            }
        };
        counts.then_some(NewEntry::Verbatim(entry))
    }

    /// Copies an entry into the survivor and points the index to the copy.
    #[inline]
    fn relocate(
        &mut self,
        source: &CleanableSegment,
        one: &LiveEntry,
        entry: &NewEntry<'_>,
        survivor: &mut OpenSegment,
    ) {
        let len = entry.encoded_len();
        self.account.cleaning.relocated += len as u64;
        let copy = expiry::kept_unless(mutants::CLEANER_FORGETS_EXPIRY, *entry);
        let place = survivor.append(&[copy], len);
        self.log.took(survivor.id);
        let slot = survivor.slot();
        // Bytes that act as a tombstone stay live while the dead object is in the log.
        let (victim, takes) = match (one.what, entry) {
            (LiveKind::Tombstone(_, victim), _) => (Some(victim), len),
            (LiveKind::Object(_), NewEntry::Tombstone(dead)) => (Some(dead.segment), len),
            (LiveKind::Object(victim), NewEntry::Verbatim(_)) => (victim, OPTIONAL_LEN),
            (LiveKind::Object(_) | LiveKind::Completion(..), _) => (None, 0),
        };
        if let Some(victim) = victim.and_then(|victim| self.log.slot_of(victim)) {
            self.log.usage_mut().add_tombstone(slot, victim, takes);
        }
        let replaces = match one.what {
            LiveKind::Object(replaces) if !matches!(entry, NewEntry::Tombstone(_)) => replaces,
            LiveKind::Completion(_, client, rpc) => {
                return self.completions.relocated(client, rpc, slot);
            }
            LiveKind::Object(_) | LiveKind::Tombstone(..) => return,
        };
        self.log.relocated(survivor);
        let mut old = Reference::new(source.slot, one.at);
        let new = Reference::new(slot, place as usize);
        if mutants::SHOW_COPIES_UNASKED.is_planted() {
            let shown = self.index.index().lookup(one.hash, |_| true);
            old = shown.unwrap_or(old);
        }
        if self.index.replace(one.hash, old, new) {
            let lasting = one.len - usize::from(replaces.is_some()) * OPTIONAL_LEN;
            let usage = self.log.usage_mut();
            usage.remove_object(source.slot, lasting);
            usage.add_object(slot, lasting);
        }
    }
}
