//! The writer: the one place where log, index and account change, together.
//!
//! # Invariants
//! 1. An object is in the log before the index shows it; a tombstone before the index forgets.
//! 2. A removal raises the safe version above what it removed.
//! 3. What a call changes stands in one entry group with its completion.
//! 4. Every object that enters or leaves the index passes through [`Writer::announce`].

use ramkeep_memory::Guard;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::{self, NewEntry, OPTIONAL_LEN, Tombstone, tombstone_len};
use ramkeep_wire::redis_keys::is_part;
use ramkeep_wire::{KeyHash, KeyHasher, LogPosition, SegmentId, TableId, Version, WallTime};

use super::answer::{RefusedOp, Shown};
use super::calls::{Completions, Fresh};
use super::cleaner::Following;
use super::durability::Durable;
use super::entries::{Entries, LocatedObject};
use super::eviction::Evictor;
use super::expiry::Deadlines;
use super::indexes::SortedIndexes;
use super::log::{AppendError, Appended, Log, MAX_GROUP_ENTRIES};
use super::moves::Departures;
use super::removals::Removals;
use super::replay::Replays;
use super::room::{self, Account, CountedObject, Quotas, WriteRate};
use super::standby::Adoptions;
use super::sweep::Sweep;
use super::tablets::Owned;
use super::transactions::Transactions;
use super::waits::ParkedWaits;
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
    pub(super) evictor: Evictor,
    pub(super) waits: ParkedWaits,
    /// All work so far other than appending to the log.
    pub(super) charged: u64,
    pub(super) replays: Replays,
    pub(super) adoptions: Adoptions,
    pub(super) completions: Completions,
    pub(crate) moves: Departures,
    pub(super) write_rate: WriteRate,
    /// `None` unless the RAM follows the data.
    pub(super) following: Option<Following>,
    pub(super) transactions: Transactions,
    pub(super) indexes: SortedIndexes,
}

/// An object on its way into the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Appending<'a> {
    pub(super) entry: NewEntry<'a>,
    pub(super) value_len: usize,
    /// Whether it needs none of the clients' room, because its caller has found the memory.
    pub(super) is_paid: bool,
}

/// The existing object of a key that is being mutated.
#[derive(Clone, Copy, Debug)]
pub(super) struct CurrentObject {
    table: TableId,
    pub(super) reference: Reference,
    pub(super) version: Version,
    /// Bytes of its entry without the field `replaces`.
    pub(super) len: usize,
    pub(super) value_len: usize,
    pub(super) expiry: Option<WallTime>,
    is_part: bool,
    /// The segment of the previous version, if this entry acts as that version's tombstone.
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
            is_part: is_part(object.key),
            replaces: object.replaces,
            end: found.end(),
        }
    }
}

/// What has happened to a key in the index.
#[derive(Clone, Copy, Debug)]
enum KeyChange<'a> {
    /// It has a new object at `reference`.
    Written {
        owned: Owned<'a>,
        old: Option<&'a CurrentObject>,
        reference: Reference,
        new: CountedObject,
    },
    /// Its object has a tombstone in the log.
    Removed { owned: Owned<'a>, old: &'a CurrentObject },
    /// Its object has left without a tombstone. The key is not served here, so no move sends it.
    Discarded { key_len: usize, old: &'a CurrentObject },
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
        let frees = current.map_or(0, |old| room::stays(key_len, old.len));
        // The object is last in its group, so the whole group is durable when the object is.
        let mut group = [object; MAX_GROUP_ENTRIES];
        let mut first = group.len() - 1;
        if let Some(old) = current.filter(|_| !replaces) {
            first -= 1;
            group[first] = NewEntry::Tombstone(self.tombstone(owned, &old));
        }
        if let Some(completion) = completion {
            first -= 1;
            group[first] = completion;
        }
        let takes = u64::from(!new.is_paid) * room::stays(key_len, len);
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
        let is_part = current.map_or_else(|| is_part(owned.key()), |old| old.is_part);
        let new = CountedObject { bytes: key_len + value_len, is_part, expires: expires(&object) };
        self.announce(KeyChange::Written { owned, old: current.as_ref(), reference, new });
        Ok(appended.end)
    }

    /// Tells the move, the quotas, eviction, waits, locks and sorted indexes of a change in the index.
    /// Each caller has one kind of change, so inlining removes the matches.
    #[inline(always)]
    fn announce(&mut self, change: KeyChange<'_>) {
        if let Some(outflow) = &mut self.moves.outflow {
            match change {
                KeyChange::Written { owned, .. } => outflow.changed(owned, Version(0)),
                KeyChange::Removed { owned, old } => outflow.changed(owned, old.version),
                KeyChange::Discarded { .. } => {}
            }
        }
        let (table, key_len, old) = match change {
            KeyChange::Written { owned, old, .. } => (owned.table(), owned.key().len(), old),
            KeyChange::Removed { owned, old } => (old.table, owned.key().len(), Some(old)),
            KeyChange::Discarded { key_len, old } => (old.table, key_len, Some(old)),
        };
        let before = old.map(|old| CountedObject {
            bytes: key_len + old.value_len,
            is_part: old.is_part,
            expires: old.expiry.is_some(),
        });
        let (new, after) = match change {
            KeyChange::Written { reference, new, .. } => (Some(reference), Some(new)),
            KeyChange::Removed { .. } | KeyChange::Discarded { .. } => (None, None),
        };
        if before != after {
            self.quotas.replaced(table, before, after);
        }
        if let KeyChange::Written { owned, .. } | KeyChange::Removed { owned, .. } = change
            && self.evictor.is_on()
        {
            self.evictor.follow(owned, before, after);
            old.iter().for_each(|old| self.note_orphan(table, old.reference, new));
        }
        if let KeyChange::Written { owned, .. } | KeyChange::Removed { owned, .. } = change
            && !self.waits.is_empty()
            && (new.is_some() || !mutants::WAIT_MISSES_REMOVAL.is_planted())
        {
            self.waits.changed(table, owned.hash());
        }
        if table.is_shadow() || self.indexes.covers(table) {
            self.follow_objects(table, old.map(|old| old.reference), new);
        }
    }

    /// Updates the locks or the sorted indexes: the index had `old` for a key, and has `new`.
    #[inline(never)]
    fn follow_objects(&mut self, table: TableId, old: Option<Reference>, new: Option<Reference>) {
        let guard = self.log.memory().pin();
        let entries = Entries::new(&self.hasher, self.log.memory(), &guard);
        let old = old.and_then(|old| entries.object(old));
        let new = new.and_then(|new| entries.object(new));
        if !table.is_shadow() {
            self.charged += self.indexes.changed(table, old.as_ref(), new.as_ref());
            return;
        }
        let records = &mut self.transactions.records;
        let quotas = &mut self.quotas;
        old.iter().for_each(|old| records.removed(old, quotas));
        new.iter().for_each(|new| records.added(new, quotas));
    }

    /// Whether an entry fits its checksum.
    pub(super) fn is_sound(&mut self, guard: &Guard, at: Reference) -> bool {
        let bytes = self.log.memory().tail(guard, at.slot(), at.offset());
        let len = bytes.and_then(|bytes| entry::verify(bytes).ok());
        self.charge(len.unwrap_or(0) as u64);
        len.is_some()
    }

    /// Refuses while a corrupt entry waits for its repair. A flipped bit must not remove an object,
    /// nor get a new checksum. An entry that can't be repaired is used as it is.
    pub(super) fn verify(&mut self, guard: &Guard, at: Reference) -> Result<(), RefusedOp> {
        if !self.is_sound(guard, at) && self.log.set_rotten(self.log.segment_of(at)) {
            return Err(RefusedOp(Status::RetryLater));
        }
        Ok(())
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
        self.transactions.absences.removed(owned.hash(), end);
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
        if self.adoptions.active.is_some()
            && let Some(victim) = self.adopted_victim(owned, old.version)?
        {
            return self.append_with_adopted_tombstone(owned, completion, tombstone, victim);
        }
        let tombstone = NewEntry::Tombstone(tombstone);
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
        self.announce(KeyChange::Removed { owned, old });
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
        self.announce(KeyChange::Discarded { key_len, old });
    }

    fn tombstone<'k>(&self, owned: Owned<'k>, old: &CurrentObject) -> Tombstone<'k> {
        Tombstone {
            table: owned.table(),
            version: old.version,
            segment: self.log.segment_of(old.reference),
            key: owned.key(),
        }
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

    /// Drops cleaned segments from the digest, and frees them once that is durable.
    pub(super) fn drop_cleaned(&mut self) {
        let segments = self.segments_of_cleaner();
        self.log.free_omitted();
        self.log.commit(segments);
        self.log.free_omitted();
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

    /// When a mutation that ends at `end` may be acknowledged.
    #[inline]
    pub(super) fn appended(&self, end: LogPosition) -> Shown {
        if mutants::ACK_EARLY.is_planted() {
            return Ok(Durable::planted());
        }
        self.log.durability().reached(end).ok_or(end)
    }
}

/// Whether the object in an entry has a deadline.
#[inline]
fn expires(entry: &NewEntry<'_>) -> bool {
    match entry {
        NewEntry::Object(object) => object.expiry.is_some(),
        NewEntry::Verbatim(bytes) => {
            entry::object_in_memory(bytes).is_some_and(|one| one.expiry.is_some())
        }
        _ => false,
    }
}

#[cold]
fn refusal(error: AppendError) -> RefusedOp {
    RefusedOp(match error {
        // The account has accepted the group, so the cleaner or the backups will make room.
        AppendError::Full | AppendError::Rolling => Status::RetryLater,
        AppendError::TooLarge => Status::TooLarge,
        AppendError::DigestTooLong => Status::OutOfMemory,
    })
}
