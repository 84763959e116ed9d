//! One batch of a replay. Entries are parsed and prefetched without the writer's lock, then looked
//! up and appended under it.
//!
//! A batch that must wait, for example for a new head, later resumes where it stopped. Starting it again
//! could cause a livelock, because the replay does not remember the tombstones of transactions' locks and
//! commit records. Each try would append and remove those records again, and a batch that needs two heads
//! would never end.

use parking_lot::MutexGuard;
use ramkeep_memory::Guard;
use ramkeep_wire::entry::{self, Entry, NewEntry, Object, object_in_memory};
use ramkeep_wire::segment::VerifiedSegment;
use ramkeep_wire::{KeyHash, LogPosition, SegmentId, TableId, Version};

use super::tombstones::Tombstones;
use super::{Replay, calls};
use crate::state::{
    ChangeSource, DAMAGED, Owned, RefusedOp, ReplayError, ReplayPhase, charged_len, retry_or_fail,
    without_expiry,
};
use crate::store::engine::{PendingObject, Store, Writer, make_room, without_replaces};

/// Entries applied under one hold of the writer's lock.
const BATCH_ENTRIES: usize = 128;
/// Prefetch distance for buckets, in entries. Objects are prefetched at half this distance, so
/// cache misses overlap with the work on other entries.
const PREFETCH_DISTANCE: usize = 16;
/// A batch is closed when its entries have this many bytes.
const BATCH_BYTES: usize = 64 << 10;

/// The entries that are being applied.
#[derive(Debug, Default)]
pub(super) struct ReplayBatch {
    /// The segment and the offset from which they were collected, until all are applied.
    pub(super) start: Option<(SegmentId, usize)>,
    /// The offset of the next batch.
    pub(super) end: usize,
    entries: Vec<WantedEntry>,
    /// The index in `entries` at which applying objects resumes.
    next_object: usize,
    /// The index in `entries` at which applying tombstones resumes.
    next_tombstone: usize,
}

#[derive(Clone, Copy, Debug)]
struct WantedEntry {
    offset: u32,
    len: u32,
    hash: KeyHash,
    is_object: bool,
    /// Whether this is a tombstone that need not be remembered, because no other segment has its object.
    is_last: bool,
}

/// The outcome of applying a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchProgress {
    Applied,
    /// The batch has used up the work that is allowed under one hold of the writer's lock.
    Unfinished,
    /// The batch must wait for backups or the cleaner.
    Waits,
}

impl Replay {
    /// Collects the next batch from `offset` on, and records completions.
    pub(super) fn collect(&mut self, store: &Store, segment: &VerifiedSegment<'_>, offset: usize) {
        let scope = &self.scope;
        let chosen = self.chosen.as_ref();
        let id = segment.claim().segment;
        let contents = segment.contents();
        let batch = &mut self.batch;
        batch.entries.clear();
        batch.start = Some((id, offset));
        batch.end = contents.len();
        batch.next_object = 0;
        batch.next_tombstone = 0;
        let chosen = chosen.map(|chosen| chosen.of(id));
        let mut bytes = 0;
        for (at, entry) in segment.entries_from(offset) {
            if batch.entries.len() >= BATCH_ENTRIES || bytes >= BATCH_BYTES {
                batch.end = at;
                return;
            }
            // A transaction's lock or commit record is written only once. If its tombstone names this same
            // segment, no other segment has the record.
            let is_last = matches!(&entry, Entry::Tombstone(dead)
                if dead.table.is_shadow() && dead.segment == id);
            let removed = match &entry {
                Entry::Object(_) => None,
                Entry::Tombstone(dead) => Some(dead.version),
                Entry::Completion(completion) => {
                    let position = LogPosition::new(id, segment.origin(at));
                    calls::record(&mut self.calls, scope, completion, position);
                    continue;
                }
                Entry::SafeVersion(version) => {
                    self.safe = self.safe.max(*version);
                    continue;
                }
                Entry::SegmentHeader(_) | Entry::Digest(_) | Entry::Active(_) => continue,
            };
            let location = entry.table_and_hash(scope.tablets.hasher());
            let (table, hash) = location.expect("objects and tombstones have keys");
            let position = LogPosition::new(id, segment.origin(at));
            let Some(counts) = scope.counts(table, hash, position) else {
                continue;
            };
            if let Some(version) = removed {
                self.safe = self.safe.max(version.next());
                if matches!(&entry, Entry::Tombstone(dead) if !dead.table.is_shadow()) {
                    self.removals.record_table(table, version);
                }
            }
            planted::hook!(REPLAY_IGNORES_TAKEOVER => let counts = true);
            if !counts {
                continue;
            }
            if chosen.is_some_and(|chosen| !chosen.has(segment.origin(at))) {
                continue;
            }
            if batch.entries.len() < PREFETCH_DISTANCE {
                store.index().prefetch(entry.spot(hash));
            }
            let len = entry::entry_len(&contents[at..]).unwrap_or(0);
            bytes += len;
            batch.entries.push(WantedEntry {
                offset: at as u32,
                len: len as u32,
                hash,
                is_object: removed.is_none(),
                is_last,
            });
        }
    }

    /// Applies the batch, as far as one hold of the writer's lock allows.
    pub(super) fn apply(
        &mut self,
        store: &Store,
        contents: &[u8],
    ) -> Result<BatchProgress, ReplayError> {
        if self.batch.entries.is_empty() {
            return Ok(BatchProgress::Applied);
        }
        let guard = store.pin();
        let mut writer = store.writer();
        if !matches!(writer.replays().phase(self.id)?, ReplayPhase::Replaying(_)) {
            return Err(ReplayError::Ended);
        }
        if writer.indexes.free_unused() {
            MutexGuard::unlock_fair(writer);
            return Ok(BatchProgress::Unfinished);
        }
        let outcome = self.apply_under(store, &guard, &mut writer, contents);
        let kept = self.tombstones.bytes() + self.calls.len() as u64 * calls::CALL_BYTES;
        let grows = writer.set_kept(self.id, kept);
        // New sort keys or remembered tombstones may have taken memory that is reserved for replays. If so,
        // evict sorted indexes to get it back.
        make_room(&mut writer, 1, 0);
        // Over budget, wait for the cleaner before the next batch.
        let waits_for_cleaner = kept > 0 && writer.is_over_budget();
        // The replay may be waiting for a sweep that frees less than expected. So check on every wait that
        // the live data still fits.
        let remembers = self.tombstones.bytes() > 0;
        let may_wait = remembers && (waits_for_cleaner || outcome.is_err());
        let fits = !(grows || may_wait) || writer.live_data_fits(self.id);
        MutexGuard::unlock_fair(writer);
        match outcome {
            // Waiting would deadlock: the cleaner needs the memory that this replay keeps.
            _ if !fits => Err(ReplayError::OutOfMemory),
            Ok(_) if waits_for_cleaner => Ok(BatchProgress::Waits),
            Ok(progress) => Ok(progress),
            Err(refused) => retry_or_fail(refused).map(|()| BatchProgress::Waits),
        }
    }

    /// Applies objects before tombstones. The tombstone of an overwritten object then finds the
    /// newer version and need not be remembered.
    fn apply_under(
        &mut self,
        store: &Store,
        guard: &Guard,
        writer: &mut Writer,
        contents: &[u8],
    ) -> Result<BatchProgress, RefusedOp> {
        let budget = writer.budget();
        let tablets = &self.scope.tablets;
        let tombstones = &mut self.tombstones;
        let bytes =
            |wanted: &WantedEntry| &contents[wanted.offset as usize..][..wanted.len as usize];
        let owned = |table: TableId, key, hash| {
            tablets
                .owned_entry(table, key, hash)
                .expect("only entries of the tablets were collected")
        };
        let index = store.index();
        let entries = store.entries(guard);
        let batch = &mut self.batch;
        for (at, wanted) in batch.entries.iter().enumerate().skip(batch.next_object) {
            if let Some(later) = batch.entries.get(at + PREFETCH_DISTANCE) {
                index.prefetch(later.hash.spot());
            }
            if let Some(later) = batch.entries.get(at + PREFETCH_DISTANCE / 2) {
                entries.prefetch_likely(index, later.hash.spot());
            }
            if !wanted.is_object {
                continue;
            }
            if writer.has_spent(budget) {
                return Ok(BatchProgress::Unfinished);
            }
            let entry = bytes(wanted);
            let object = object_in_memory(entry).expect("it was parsed as an object");
            let owned = owned(object.table, object.key, wanted.hash);
            let takes = charged_len(object.key.len(), entry.len());
            let entry = without_replaces(entry, object);
            writer.spend(self.id, takes, |writer| {
                writer.change_unserved(object.table, |writer| {
                    replay_object(writer, guard, owned, entry, &object, tombstones)
                })
            })?;
            batch.next_object = at + 1;
        }
        let unapplied = batch.entries.iter().enumerate().skip(batch.next_tombstone);
        for (at, wanted) in unapplied.filter(|(_, wanted)| !wanted.is_object) {
            if writer.has_spent(budget) {
                return Ok(BatchProgress::Unfinished);
            }
            let Ok((Entry::Tombstone(dead), _)) = entry::read_unchecked(bytes(wanted)) else {
                unreachable!("a batch has only objects and tombstones");
            };
            let owned = owned(dead.table, dead.key, wanted.hash);
            let replay = |writer: &mut Writer| replay_tombstone(writer, guard, owned, dead.version);
            if writer.change_unserved(dead.table, replay)? && !wanted.is_last {
                tombstones.remember(owned, dead.version);
            }
            batch.next_tombstone = at + 1;
        }
        Ok(BatchProgress::Applied)
    }
}

/// Appends the object unless a known object or tombstone supersedes it. Returns whether it did.
#[inline]
fn replay_object(
    writer: &mut Writer,
    guard: &Guard,
    owned: Owned<'_>,
    entry: NewEntry<'_>,
    object: &Object<'_>,
    tombstones: &mut Tombstones,
) -> Result<bool, RefusedOp> {
    let version = object.version;
    let dead = tombstones.of(owned);
    if dead.is_some_and(|dead| dead >= version) {
        return Ok(false);
    }
    let current = writer.current(guard, owned);
    if current.is_some_and(|current| current.version >= version) {
        return Ok(false);
    }
    let is_adopting = writer.adoptions.is_active();
    if is_adopting && writer.adoptions.outdates(owned, version)? {
        return Ok(false);
    }
    planted::hook!(REPLAY_FORGETS_EXPIRY => let entry = without_expiry(entry));
    // The room is checked here, because a replay may also use the memory that clients must leave free.
    let key_len = object.key.len();
    let takes = charged_len(key_len, entry.encoded_len());
    let frees = current.map_or(0, |old| charged_len(key_len, old.len));
    if takes > frees + writer.room_for_replays(takes) {
        return Err(writer.no_memory_for_replay());
    }
    writer.append_object(guard, owned, PendingObject::copy_of(object, entry), current, None)?;
    if is_adopting && current.is_none() {
        writer.count_copy(object, owned.hash());
    }
    if dead.is_some() {
        tombstones.forget(owned);
    }
    Ok(true)
}

/// Applies a tombstone. Returns whether it may also cover an object that is replayed later.
fn replay_tombstone(
    writer: &mut Writer,
    guard: &Guard,
    owned: Owned<'_>,
    version: Version,
) -> Result<bool, RefusedOp> {
    planted::hook!(REPLAY_FORGETS_TOMBSTONES => return Ok(false));
    match writer.current(guard, owned) {
        Some(newer) if newer.version > version => return Ok(false),
        Some(dead) => {
            planted::hook!(REPLAY_LEAVES_NO_TOMBSTONE => { _ = writer.remove_unlogged(owned, &dead); return Ok(true) });
            let appended = match writer.append_tombstone(None, owned, &dead) {
                // A client would wait for the repair of a damaged adopted replica. A failover fails instead,
                // because that wait might never end (see `DAMAGED`).
                Err(_) if writer.adoptions.victim(owned, dead.version).is_err() => Err(DAMAGED),
                appended => appended,
            }?;
            writer.unlink_object(owned, &dead, appended.last, ChangeSource::Transfer);
        }
        None => {}
    }
    Ok(true)
}
