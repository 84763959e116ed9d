//! The writer: the one place where log, index and account change, together.
//!
//! # Invariants
//! 1. An object is in the log before the index shows it; a tombstone before the index forgets.
//! 2. A removal raises the safe version above what it removed.
//! 3. What a call changes stands in one entry group with its completion.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_memory::Guard;
use ramkeep_wire::coordinator::MasterStats;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::{NewEntry, OPTIONAL_LEN, Tombstone, tombstone_len};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{
    KeyHash, KeyHasher, LogPosition, Micros, SegmentId, TableId, Version, WallTime,
};

use super::account::{self, Account};
use super::answer::{RefusedOp, Shown};
use super::cleaner::WriteRate;
use super::completions::{Completions, Fresh};
use super::deadlines::Deadlines;
use super::durability::Durable;
use super::entries::{Entries, LocatedObject};
use super::indexes::SortedIndexes;
use super::log::{AppendError, Appended, Log, MAX_GROUP_ENTRIES};
use super::need::Need;
use super::outflow_state::Outflow;
use super::quotas::Quotas;
use super::removals::Removals;
use super::replay::{ReplayId, Replays};
use super::shedding::Shedding;
use super::sweep_state::Sweep;
use super::tablets::Owned;
use super::transactions::Transactions;
use super::work::CountedHashes;
use crate::index::{IndexWriter, Reference};
use crate::mutants;

/// The state that the writer's lock protects.
#[derive(Debug)]
pub struct Writer {
    pub(super) log: Log,
    pub(super) index: IndexWriter,
    pub(super) hasher: KeyHasher,
    pub(super) account: Account,
    pub(super) quotas: Quotas,
    pub(super) sweep: Sweep,
    pub(super) removals: Removals,
    pub(super) deadlines: Deadlines,
    /// See [`Writer::charge`].
    pub(super) charged: u64,
    pub(super) replays: Replays,
    pub(super) completions: Completions,
    pub(super) outflow: Option<Box<Outflow>>,
    /// The tables of which ranges have moved away.
    pub(super) released: BTreeSet<TableId>,
    /// The ranges that have moved away, or whose replay was abandoned. The log may have stale
    /// entries of them.
    pub(super) discarded: BTreeSet<TabletGrant>,
    pub(crate) shedding: Shedding,
    pub(super) write_rate: WriteRate,
    pub(super) transactions: Transactions,
    pub(super) indexes: SortedIndexes,
}

/// An object on its way into the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Appending<'a> {
    pub(super) entry: NewEntry<'a>,
    pub(super) value_len: usize,
    /// Whether it needs no room, because its memory is held otherwise.
    pub(super) is_paid: bool,
}

/// The existing object of a key that is being mutated.
#[derive(Clone, Copy, Debug)]
pub(super) struct CurrentObject {
    table: TableId,
    pub(super) reference: Reference,
    pub(super) version: Version,
    /// See [`Object::lasting_len`](ramkeep_wire::entry::Object::lasting_len).
    pub(super) len: usize,
    pub(super) value_len: usize,
    pub(super) expiry: Option<WallTime>,
    /// See [`Object::replaces`](ramkeep_wire::entry::Object::replaces).
    replaces: Option<SegmentId>,
    pub(super) end: u32,
}

impl CurrentObject {
    #[inline]
    pub(super) fn of(found: &LocatedObject<'_>) -> Self {
        let object = &found.object;
        Self {
            table: object.table,
            reference: found.reference,
            version: object.version,
            len: object.lasting_len(),
            value_len: object.value.len(),
            expiry: object.expiry,
            replaces: object.replaces,
            end: found.end(),
        }
    }
}

impl Writer {
    /// The log.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// The log, for replication to move its durable position on.
    pub fn log_mut(&mut self) -> &mut Log {
        &mut self.log
    }

    /// What this master reports of its memory.
    #[must_use]
    pub fn stats(&self) -> MasterStats {
        let index = self.index_bytes();
        let segments = self.log.segment_count();
        MasterStats {
            memory: self.account.budget(),
            used: segments as u64 * self.log.segment_size() as u64 + index + self.account.kept,
            live: self.account.live,
            reserved: self.account.reserved,
            index,
            objects: self.account.objects,
            payload: self.account.payload,
            segments: segments as u32,
            under_replicated: 0,
            room: self.room_for_data(0),
            unused: self.log.unused_ends(self.account.live),
            tombstones: self.log.usage().all_tombstones(),
            results: self.completions.bytes(),
            rotten: self.log.rotten().len() as u32,
            cleaning: self.account.cleaning,
        }
    }

    /// Times that a mutation was told to wait for the cleaner.
    pub(crate) fn waits(&self) -> u64 {
        self.account.cleaning.waits
    }

    #[inline]
    pub(super) fn current(&self, guard: &Guard, owned: Owned<'_>) -> Option<CurrentObject> {
        let entries = Entries::new(&self.hasher, self.log.memory(), guard);
        entries.find(self.index.index(), owned).map(|found| CurrentObject::of(&found))
    }

    /// Appends an object with its completion, and updates the index.
    /// Adds a tombstone for `current`, unless the object's entry acts as one.
    #[inline]
    pub(super) fn append_object(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
        new: Appending<'_>,
        current: Option<CurrentObject>,
        completion: Option<NewEntry<'_>>,
    ) -> Result<LogPosition, RefusedOp> {
        let object = new.entry;
        let key_len = owned.key().len();
        let value_len = new.value_len;
        let replaces = matches!(object, NewEntry::Object(object) if object.replaces.is_some());
        let len = object.encoded_len() - usize::from(replaces) * OPTIONAL_LEN;
        let frees = current.map_or(0, |old| account::stays(key_len, old.len));
        // The object is last in its group, so the whole group is durable when the object is.
        let mut group = [object; MAX_GROUP_ENTRIES];
        let mut first = group.len() - 1;
        if let Some(old) = current.filter(|_| !replaces) {
            first -= 1;
            group[first] = self.tombstone(owned, &old);
        }
        if let Some(completion) = completion {
            first -= 1;
            group[first] = completion;
        }
        let takes = u64::from(!new.is_paid) * account::stays(key_len, len);
        let appended = self.append(&group[first..], takes, frees)?;
        let reference = appended.last;
        self.log.usage_mut().add_object(reference.slot(), len);
        match current {
            None => {
                let entries = Entries::new(&self.hasher, self.log.memory(), guard);
                let hashes = CountedHashes::new(entries);
                let inserted = self.index.insert(owned.hash(), reference, &hashes);
                inserted.expect("the index has the buckets that the budget can pay for");
                self.charged += hashes.work();
                self.report_corruption();
            }
            Some(old) => {
                let replaced = self.index.replace(owned.hash(), old.reference, reference);
                assert!(replaced, "the index lost the object that was found in it");
                let takes = match replaces {
                    true => OPTIONAL_LEN,
                    false => tombstone_len(key_len),
                };
                self.account_removal(owned, &old, reference, takes);
            }
        }
        self.account.added(key_len, value_len, len);
        if let Some(outflow) = &mut self.outflow {
            outflow.changed(owned, Version(0));
        }
        let had = current.map_or(0, |old| key_len + old.value_len);
        if had != key_len + value_len {
            self.quotas.changed(owned.table(), had, key_len + value_len);
        }
        let old = current.map(|old| old.reference);
        self.follow(owned.table(), old, Some(reference));
        Ok(appended.end)
    }

    /// Updates the locks or the sorted indexes: the index had `old` for a key, and has `new`.
    #[inline]
    fn follow(&mut self, table: TableId, old: Option<Reference>, new: Option<Reference>) {
        if table.is_shadow() || self.indexes.covers(table) {
            self.follow_objects(table, [old, new]);
        }
    }

    #[inline(never)]
    fn follow_objects(&mut self, table: TableId, both: [Option<Reference>; 2]) {
        let guard = self.log.memory().pin();
        let entries = Entries::new(&self.hasher, self.log.memory(), &guard);
        let [old, new] = both.map(|one| entries.object(one?));
        if !table.is_shadow() {
            self.charged += self.indexes.changed(table, old.as_ref(), new.as_ref());
            return;
        }
        let records = &mut self.transactions.records;
        let quotas = &mut self.quotas;
        old.iter().for_each(|old| records.removed(old, quotas));
        new.iter().for_each(|new| records.added(new, quotas));
    }

    /// Bytes of the hash index and of the sorted indexes.
    #[inline]
    pub(super) fn index_bytes(&self) -> u64 {
        self.index.index().bytes() + self.indexes.bytes() + self.indexes.unused_bytes()
    }

    /// Requests the repair of a corrupt entry that blocks the index from growing or shrinking.
    #[inline]
    pub(super) fn report_corruption(&mut self) {
        if let Some(rotten) = self.index.take_rotten() {
            self.log.set_rotten(self.log.segment_of(rotten));
        }
    }

    /// Appends the tombstone of an object with the completion of the call, and takes the object out
    /// of the index.
    #[inline]
    pub(super) fn remove_object(
        &mut self,
        call: Option<Fresh>,
        owned: Owned<'_>,
        old: &CurrentObject,
    ) -> Result<Shown, RefusedOp> {
        if mutants::LOSE_TOMBSTONE.is_planted() {
            self.discard_object(owned.hash(), owned.key().len(), old);
            return Ok(self.appended(self.log.appended_position()));
        }
        let end = self.bury(call, owned, old)?;
        self.removals.note(owned, old.version);
        self.transactions.absences.removed(owned.hash());
        Ok(self.appended(end))
    }

    /// What the removal of an object has in common with that of a record. Returns where it ends.
    #[inline]
    pub(super) fn bury(
        &mut self,
        call: Option<Fresh>,
        owned: Owned<'_>,
        old: &CurrentObject,
    ) -> Result<LogPosition, RefusedOp> {
        let appended = self.append_tombstone(call, owned, old)?;
        self.log.raise_safe_version(old.version.next());
        if let Some(outflow) = &mut self.outflow {
            outflow.changed(owned, old.version);
        }
        // No client can miss a record.
        if !owned.table().is_shadow() {
            self.log.durability().removed(appended.end);
        }
        self.unlink_object(owned, old, appended.last);
        Ok(appended.end)
    }

    /// Appends the tombstone of an object, with the completion of the call if there is one.
    pub(super) fn append_tombstone(
        &mut self,
        call: Option<Fresh>,
        owned: Owned<'_>,
        old: &CurrentObject,
    ) -> Result<Appended, RefusedOp> {
        let tombstone = self.tombstone(owned, old);
        let completion = call.map(|call| call.completion(owned, old.version, None));
        let group = [completion.unwrap_or(tombstone), tombstone];
        let takes = u64::from(mutants::REMOVAL_NEEDS_ROOM.is_planted()) * old.len as u64;
        self.append(&group[usize::from(completion.is_none())..], takes, 0)
    }

    /// Takes an object, whose tombstone is in the log, out of index and account.
    #[inline]
    pub(super) fn unlink_object(
        &mut self,
        owned: Owned<'_>,
        old: &CurrentObject,
        tombstone_at: Reference,
    ) {
        let removed = self.index.remove(owned.hash(), old.reference);
        assert!(removed, "the index lost the object that was found in it");
        let key_len = owned.key().len();
        self.account_removal(owned, old, tombstone_at, tombstone_len(key_len));
        self.quotas.changed(old.table, key_len + old.value_len, 0);
        self.follow(old.table, Some(old.reference), None);
    }

    /// Accounts for an object that has left the index. Its tombstone is at `tombstone_at` and has
    /// `takes` live bytes. The dead entry still acts as the tombstone of its own previous version.
    #[inline]
    fn account_removal(
        &mut self,
        owned: Owned<'_>,
        old: &CurrentObject,
        tombstone_at: Reference,
        takes: usize,
    ) {
        let key_len = owned.key().len();
        let slot = old.reference.slot();
        let before = old.replaces.and_then(|segment| self.log.slot_of(segment));
        let usage = self.log.usage_mut();
        usage.remove_object(slot, old.len);
        usage.add_tombstone(tombstone_at.slot(), slot, takes);
        if let Some(victim) = before {
            usage.add_tombstone(slot, victim, tombstone_len(key_len) - OPTIONAL_LEN);
        }
        self.account.removed(key_len, old.value_len, old.len);
    }

    /// Takes an object out of index and account without a tombstone. The log keeps its entry.
    pub(super) fn discard_object(&mut self, hash: KeyHash, key_len: usize, old: &CurrentObject) {
        let removed = self.index.remove(hash, old.reference);
        assert!(removed, "the index lost the object that was found in it");
        let usage = self.log.usage_mut();
        usage.remove_object(old.reference.slot(), old.len);
        self.account.removed(key_len, old.value_len, old.len);
        self.quotas.changed(old.table, key_len + old.value_len, 0);
        self.follow(old.table, Some(old.reference), None);
    }

    fn tombstone<'k>(&self, owned: Owned<'k>, old: &CurrentObject) -> NewEntry<'k> {
        NewEntry::Tombstone(Tombstone {
            table: owned.table(),
            version: old.version,
            segment: self.log.segment_of(old.reference),
            key: owned.key(),
        })
    }

    /// Appends a group that adds `takes` bytes of live data and frees `gives` bytes.
    #[inline]
    pub(super) fn append(
        &mut self,
        group: &[NewEntry<'_>],
        takes: u64,
        gives: u64,
    ) -> Result<Appended, RefusedOp> {
        if takes > gives && takes - gives > self.room(takes) {
            return Err(self.no_memory());
        }
        let segments = self.segments_of_clients();
        let clients = self.log.clients_segments();
        let filling = self.log.segment_count() - clients;
        let appended = match clients > segments {
            true => Err(AppendError::Full),
            false => self.log.append(group, segments + filling),
        };
        let work = &mut self.account.cleaning;
        match &appended {
            Ok(appended) => work.written += appended.len as u64,
            Err(AppendError::Full) => work.waits += 1,
            Err(_) => {}
        }
        appended.map_err(refusal)
    }

    /// The refusal when live data fills the log. It is temporary while a sweep or a move is freeing
    /// memory.
    #[cold]
    pub(super) fn no_memory(&mut self) -> RefusedOp {
        let comes_back = self.sweep.gives_back() || self.shedding.waits();
        self.account.cleaning.waits += u64::from(comes_back);
        RefusedOp(match comes_back {
            true => Status::RetryLater,
            false => Status::OutOfMemory,
        })
    }

    /// Log bytes left for objects, if the next object has `next` bytes.
    pub(super) fn room(&self, next: u64) -> u64 {
        self.room_beside(self.indexes.bytes(), next)
    }

    /// The same if all sorted indexes give way.
    pub(super) fn room_for_data(&self, next: u64) -> u64 {
        let stay = mutants::INDEXES_BEFORE_DATA.is_planted();
        self.room_beside(u64::from(stay) * self.indexes.bytes(), next)
    }

    #[inline]
    fn room_beside(&self, sorted: u64, next: u64) -> u64 {
        let indexes = self.index.index().bytes() + sorted;
        let room = self.account.room(&self.log, indexes, next);
        room.saturating_sub(self.completions.bytes_beyond())
    }

    /// Whether the live data fits beside the state of replays and the reservations of other
    /// replays. If so, the cleaner can make room.
    pub(super) fn fits_alive(&self, replay: ReplayId) -> bool {
        let mut account = self.account;
        account.promised = self.promised_but(Some(replay));
        let room = account.room(&self.log, self.index.index().bytes(), 0);
        room > self.completions.bytes_beyond() || self.sweep.gives_back()
    }

    /// Bytes that may be unused at the ends of segments when the log has its maximum size.
    pub(super) fn unused_ends(&self) -> u64 {
        let usage = self.log.usage();
        usage.waste(self.segments(), &Need::default(), 0)
    }

    /// Whether the log has too many segments, even without those about to leave.
    pub(super) fn is_over_budget(&self) -> bool {
        let (leaving, _) = self.log.waiting_sources();
        self.log.segment_count() > self.segments() + leaving
    }

    /// Drops cleaned segments from the digest, and frees them once that is durable.
    pub(super) fn drop_cleaned(&mut self) {
        let segments = self.segments_of_cleaner();
        self.log.free_omitted();
        self.log.commit(segments);
        self.log.free_omitted();
    }

    /// Lets time pass for the writers that wait for a move.
    pub(crate) fn watch_shedding(&mut self, now: Micros, patience: Duration) {
        self.shedding.handle_tick(now, patience, self.outflow.is_some());
    }

    /// Opens a new head early, unless the log is rolling over or lacks a segment for clients.
    pub fn close_head(&mut self) {
        // As for an append, the survivor that is being filled is the cleaner's.
        let filling = match mutants::HEAD_WAITS_FOR_SURVIVOR.is_planted() {
            true => 0,
            false => self.log.segment_count() - self.log.clients_segments(),
        };
        let _ = self.log.roll(0, self.segments_of_clients() + filling);
    }

    /// Segments that the log may have.
    pub(super) fn segments(&self) -> usize {
        let beside = self.index_bytes() + self.account.kept;
        self.account.segments(&self.log, beside)
    }

    /// The cleaner's limit on segments. It ignores the memory that replays keep, because replays
    /// hold that memory while they wait for the cleaner.
    pub(super) fn segments_of_cleaner(&self) -> usize {
        self.account.segments(&self.log, self.index_bytes())
    }

    /// The limit on segments for clients and replays. Reservations outside the log count as used.
    pub(super) fn segments_of_clients(&self) -> usize {
        let account = &self.account;
        let beside = self.index_bytes() + account.kept + account.promised.beside;
        let segments = account.segments(&self.log, beside);
        let kept = match mutants::FILL_THE_RESERVE.is_planted() {
            true => 0,
            false => account::CLEANERS,
        };
        let segments = segments.saturating_sub(kept);
        self.log.frames.limit(segments)
    }

    /// Notes whether backups are short of frames, which stops the log's growth. `recovers`: a
    /// running recovery will free frames soon.
    pub fn follow_frames(&mut self, are_short: bool, recovers: bool) {
        let are_short = are_short && !mutants::GROW_WITHOUT_FRAMES.is_planted();
        let segments = self.log.clients_segments();
        self.log.frames.update(are_short, recovers, segments);
    }

    /// When a mutation that ends at `end` may be acknowledged.
    #[inline]
    pub(super) fn appended(&self, end: LogPosition) -> Shown {
        if mutants::ACK_EARLY.is_planted() {
            return Ok(Durable::planted());
        }
        self.log.durability().reached(end).ok_or(end)
    }
}

#[cold]
fn refusal(error: AppendError) -> RefusedOp {
    RefusedOp(match error {
        // The account has accepted the group, so the cleaner or the backups will make room.
        AppendError::Full | AppendError::Rolling => Status::RetryLater,
        AppendError::TooLarge => Status::TooLarge,
    })
}
