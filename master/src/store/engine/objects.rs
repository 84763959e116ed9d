//! The write path: the one place where log, index and account change, together.
//!
//! Nothing in the log is changed in place, because readers take no lock and backups only get appends.
//! So an overwrite appends a new entry, and then points the index at it. The old entry stays until its
//! segment is cleaned, and a recovery may replay it. The log must therefore also record that it is dead.
//!
//! Say that call 7 of a client overwrites `x`, whose version 4 lies in segment 1:
//!
//! ```text
//!  segment 1   ... | x, version 4 | ...
//!  head        ... | completion of call 7 | x, version 5, replaces one in segment 1 |
//!  index       x --------------------------^
//! ```
//!
//! The *completion* lets a resent call 7 get its result without running again, also after a crash. The
//! field `replaces` saves a separate tombstone. A removal appends a tombstone instead of an object.
//! The *account* sums up the live bytes, and decides whether a new object fits in memory.
//!
//! # Invariants
//! 1. An object or tombstone is in the log before the index reflects it.
//! 2. A removal raises the safe version above the removed version.
//! 3. A call's effect and its completion are in one entry group.
//! 4. Every object that enters or leaves the index is reported to [`observers::notify`].

use ramkeep_memory::Guard;
use ramkeep_wire::data::{DepartureCause, Status};
use ramkeep_wire::entry::{self, NewEntry, OPTIONAL_LEN, Object, Tombstone, tombstone_len};
use ramkeep_wire::limits::MAX_WORK;
use ramkeep_wire::{LogPosition, SegmentId, TableId, Version, WallTime};

use super::copying::copy_if_adopted;
use super::{Writer, observers};
use crate::index::{IndexWriter, Reference};
use crate::log::{AppendError, Appended, Durable, MAX_GROUP_ENTRIES, Visibility};
use crate::state::{
    ChangeSource, CountedSpots, Entries, Fresh, LocatedObject, ObjectMarks, OldObject, Owned,
    RefusedOp, WallClock, WrittenObject, cause_of_expiry, charged_len, due_time_of_entry,
};

/// A commit in one phase must fit in one segment, and takes at most `1 / COMMIT_DIVISOR` of it. If the commit
/// does not fit in the head, the log rolls over, so this also bounds the bytes that stay unused in the old
/// head.
const COMMIT_DIVISOR: usize = 4;

/// An object that is about to be appended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingObject<'a> {
    pub(crate) entry: NewEntry<'a>,
    pub(crate) value_len: usize,
    pub(crate) expiry: Option<WallTime>,
    /// Whether the caller has secured the memory, so that the check for free space is skipped.
    pub(crate) is_reserved: bool,
    pub(crate) source: ChangeSource,
}

impl<'a> PendingObject<'a> {
    /// A copy of `object`, whose memory the caller has secured.
    #[inline]
    pub(crate) fn copy_of(object: &Object<'_>, entry: NewEntry<'a>) -> Self {
        Self {
            entry,
            value_len: object.value.len(),
            expiry: object.expiry,
            is_reserved: true,
            source: ChangeSource::Transfer,
        }
    }
}

/// The existing object of a key that is being mutated.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CurrentObject {
    table: TableId,
    pub(crate) reference: Reference,
    pub(crate) version: Version,
    /// Bytes of its entry without the field `replaces`.
    pub(crate) len: usize,
    pub(crate) value_len: usize,
    pub(crate) expiry: Option<WallTime>,
    marks: ObjectMarks,
    /// The segment of the previous version, if this entry acts as that version's tombstone.
    replaces: Option<SegmentId>,
    pub(crate) end: u32,
}

impl CurrentObject {
    #[inline]
    pub(crate) fn of(found: &LocatedObject<'_>) -> Self {
        let object = &found.object;
        Self {
            table: object.table,
            reference: found.reference,
            version: object.version,
            len: object.lasting_len(),
            value_len: object.value.len(),
            expiry: object.expiry,
            marks: ObjectMarks::of(object),
            replaces: object.replaces,
            end: found.end(),
        }
    }

    #[inline(always)]
    fn for_observers(&self, key_len: usize) -> OldObject {
        let counted = self.marks.counted(key_len + self.value_len, self.expiry.is_some());
        OldObject { reference: self.reference, version: self.version, counted, marks: self.marks }
    }
}

impl Writer {
    #[inline]
    pub(crate) fn current(&self, guard: &Guard, owned: Owned<'_>) -> Option<CurrentObject> {
        self.entries(guard).find(self.index.index(), owned).map(|found| CurrentObject::of(&found))
    }

    /// The object that a mutation of this key must work on. An adopted object is first copied into the log.
    /// An object past its deadline is removed, and the result is then `None`.
    #[inline]
    pub(crate) fn live_object(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
        wall: WallClock<'_>,
    ) -> Result<Option<CurrentObject>, RefusedOp> {
        // Mutations check their conditions and versions only against this master's own index. So an adopted
        // object must be copied there first.
        if self.adoptions.is_active() {
            copy_if_adopted(self, guard, owned, false)?;
        }
        match self.current(guard, owned) {
            Some(old) if old.expiry.is_some_and(|deadline| deadline <= wall.now()) => {
                // A locked object must not expire. The transaction that holds the lock has validated this
                // version, and may have committed already.
                let is_locked = self.transactions.records.is_locked(owned.location());
                planted::hook!(LOCKED_KEY_EXPIRES => let is_locked = false);
                if is_locked {
                    return Err(RefusedOp(Status::RetryLater));
                }
                self.departures.admit(owned.table())?;
                // A flipped bit in the deadline must not remove the object.
                self.verify(guard, old.reference)?;
                let _ = self.remove_object(None, owned, &old)?;
                self.deadlines.count_expired(old.len);
                if self.departures.has_subscriber(owned.table()) {
                    let object = self.entries(guard).object(old.reference);
                    let cause = cause_of_expiry(object.map_or(&[], |object| object.value));
                    self.departures.record(owned, cause, self.log.appended_position());
                }
                self.quotas.update(owned.table(), |counts| counts.expired += 1);
                Ok(None)
            }
            current => Ok(current),
        }
    }

    /// Appends an object with its completion, and updates the index.
    /// Adds a tombstone for `current`, unless the object's entry acts as one.
    #[inline]
    pub(crate) fn append_object(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
        new: PendingObject<'_>,
        current: Option<CurrentObject>,
        completion: Option<NewEntry<'_>>,
    ) -> Result<LogPosition, RefusedOp> {
        let object = new.entry;
        let key_len = owned.key().len();
        let value_len = new.value_len;
        let replaces = object.object().is_some_and(|object| object.replaces.is_some());
        // The account counts the field `replaces` as tombstone bytes, and not as a part of the object. The
        // cleaner drops the field once the old version's segment has left the log.
        let len = object.encoded_len() - usize::from(replaces) * OPTIONAL_LEN;
        let frees = current.map_or(0, |old| charged_len(key_len, old.len));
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
        let takes = u64::from(!new.is_reserved) * charged_len(key_len, len);
        // Only the append can refuse. It comes first, so that a refusal leaves nothing to undo.
        let appended = self.append(&group[first..], takes, frees)?;
        let reference = appended.last;
        self.log.usage.add_object(reference.slot(), len);
        match current {
            None => {
                // An insert may split buckets, and some splits read the keys of other entries.
                let entries = Entries::new(&self.hasher, self.log.memory(), guard);
                let spots = CountedSpots::new(entries);
                let inserted = self.index.insert(owned.spot(), reference, &spots);
                inserted.expect("the index has the buckets that the budget can pay for");
                self.charged += spots.work();
                self.report_corruption();
            }
            Some(old) => {
                let replaced = self.index.replace(owned.spot(), old.reference, reference);
                assert!(replaced, "the index lost the object that was found in it");
                let takes = if replaces { OPTIONAL_LEN } else { tombstone_len(key_len) };
                self.account_removal(owned, &old, reference, takes);
            }
        }
        self.account.added(key_len, value_len, len);
        if let Some(due) = due_time_of_entry(&object) {
            self.deadlines.record(appended.end.segment(), reference, due);
        }
        let marks = current.map_or_else(|| ObjectMarks::of_new_key(owned.key()), |old| old.marks);
        let counted = marks.counted(key_len + value_len, new.expiry.is_some());
        let written = WrittenObject { reference, entry: &object, counted };
        let old = current.map(|old| old.for_observers(key_len));
        observers::notify(
            self,
            owned.table(),
            owned.hash(),
            Some(owned),
            new.source,
            old,
            Some(written),
        );
        Ok(appended.end)
    }

    pub(crate) fn has_valid_checksum(&mut self, guard: &Guard, at: Reference) -> bool {
        let bytes = self.log.memory().tail(guard, at.slot(), at.offset());
        let len = bytes.and_then(|bytes| entry::verify(bytes).ok());
        self.charge(len.unwrap_or(0) as u64);
        len.is_some()
    }

    /// Verifies an entry's checksum. If the entry is corrupt, requests a repair from a backup, and refuses
    /// the operation with `RetryLater`. Otherwise a flipped bit could remove an object, or be copied under a
    /// new, valid checksum. An entry that cannot be repaired is used as it is.
    pub(crate) fn verify(&mut self, guard: &Guard, at: Reference) -> Result<(), RefusedOp> {
        if !self.has_valid_checksum(guard, at) && self.mark_corrupt(at) {
            return Err(RefusedOp(Status::RetryLater));
        }
        Ok(())
    }

    /// Requests the repair of an entry's segment. Returns whether a repair can be expected.
    pub(crate) fn mark_corrupt(&mut self, at: Reference) -> bool {
        self.log.mark_corrupt(self.log.segment_of(at))
    }

    /// Requests the repair of a corrupt entry that blocks the index from growing or shrinking.
    #[inline]
    fn report_corruption(&mut self) {
        if let Some(corrupt) = self.index.take_corrupt() {
            self.mark_corrupt(corrupt);
        }
    }

    /// Appends the tombstone of an object with the completion of the call, and takes the object out
    /// of the index.
    #[inline]
    pub(crate) fn remove_object(
        &mut self,
        call: Option<Fresh>,
        owned: Owned<'_>,
        old: &CurrentObject,
    ) -> Result<Visibility, RefusedOp> {
        planted::hook!(LOSE_TOMBSTONE => return Ok(self.remove_unlogged(owned, old)));
        let end = self.tombstone_and_unlink(call, owned, old)?;
        self.removals.record(owned, old.version);
        self.transactions.absences.removed(owned.hash(), end);
        Ok(self.ack_visibility(end))
    }

    /// Removes an object, and counts it as evicted.
    pub(crate) fn evict_object(
        &mut self,
        owned: Owned<'_>,
        old: &CurrentObject,
    ) -> Result<(), RefusedOp> {
        self.departures.admit(owned.table())?;
        planted::hook!(EVICT_UNLOGGED => { _ = self.remove_unlogged(owned, old); return Ok(()) });
        _ = self.remove_object(None, owned, old)?;
        self.quotas.update(owned.table(), |counts| counts.evicted += 1);
        self.departures.record(owned, DepartureCause::Evicted, self.log.appended_position());
        Ok(())
    }

    /// Removes an object or a transaction record. Returns the end of its tombstone.
    #[inline]
    pub(crate) fn tombstone_and_unlink(
        &mut self,
        call: Option<Fresh>,
        owned: Owned<'_>,
        old: &CurrentObject,
    ) -> Result<LogPosition, RefusedOp> {
        let appended = self.append_tombstone(call, owned, old)?;
        // The index forgets the key and its version. If a client writes the key again, it starts at the safe
        // version. So the safe version must exceed the removed version, or a version could repeat.
        self.log.raise_safe_version(old.version.next());
        // A shadow table holds the locks and commit records of transactions. Clients cannot read it, so no
        // miss needs to wait for this removal.
        if !owned.table().is_shadow() {
            self.log.durability().removed(appended.end);
        }
        self.unlink_object(owned, old, appended.last, ChangeSource::Operation);
        Ok(appended.end)
    }

    /// Appends the tombstone of an object, with the completion of the call if there is one.
    pub(crate) fn append_tombstone(
        &mut self,
        call: Option<Fresh>,
        owned: Owned<'_>,
        old: &CurrentObject,
    ) -> Result<Appended, RefusedOp> {
        let tombstone = self.tombstone(owned, old);
        let completion = call.map(|call| call.completion(owned, old.version, None));
        if self.adoptions.is_active()
            && let Some(victim) = self.adoptions.victim(owned, old.version)?
        {
            return self.append_with_adopted_tombstone(owned, completion, tombstone, victim);
        }
        let tombstone = NewEntry::Tombstone(tombstone);
        let group = [completion.unwrap_or(tombstone), tombstone];
        let group = &group[usize::from(completion.is_none())..];
        planted::hook!(REMOVAL_NEEDS_ROOM => return self.append(group, old.len as u64, 0));
        self.append(group, 0, 0)
    }

    /// Takes an object, whose tombstone is in the log, out of index and account.
    #[inline]
    pub(crate) fn unlink_object(
        &mut self,
        owned: Owned<'_>,
        old: &CurrentObject,
        tombstone_at: Reference,
        source: ChangeSource,
    ) {
        let removed = self.index.remove(owned.spot(), old.reference);
        assert!(removed, "the index lost the object that was found in it");
        let key_len = owned.key().len();
        self.account_removal(owned, old, tombstone_at, tombstone_len(key_len));
        let removed = Some(old.for_observers(key_len));
        observers::notify(self, old.table, owned.hash(), Some(owned), source, removed, None);
    }

    /// Updates the live bytes after the object `old` has left the index. Its tombstone is at `tombstone_at`,
    /// and has `takes` live bytes.
    ///
    /// If `old` had replaced an earlier version whose segment is still in the log, the cleaner will have to
    /// write a tombstone for that version. So the bytes of that tombstone stay live in `old`'s segment.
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
        let usage = &mut self.log.usage;
        usage.remove_object(slot, old.len);
        usage.add_tombstone(tombstone_at.slot(), slot, takes);
        if let Some(victim) = before {
            usage.add_tombstone(slot, victim, tombstone_len(key_len) - OPTIONAL_LEN);
        }
        self.account.removed(key_len, old.value_len, old.len);
    }

    /// Takes an object out of index and account without a tombstone. The log keeps its entry.
    pub(crate) fn discard_object(&mut self, owned: Owned<'_>, old: &CurrentObject) {
        let key_len = owned.key().len();
        let removed = self.index.remove(owned.spot(), old.reference);
        assert!(removed, "the index lost the object that was found in it");
        let usage = &mut self.log.usage;
        usage.remove_object(old.reference.slot(), old.len);
        self.account.removed(key_len, old.value_len, old.len);
        let removed = Some(old.for_observers(key_len));
        observers::notify(
            self,
            old.table,
            owned.hash(),
            None,
            ChangeSource::Transfer,
            removed,
            None,
        );
    }

    /// Removes an object without a tombstone. This is a deliberate bug, which only planted faults call.
    pub(crate) fn remove_unlogged(&mut self, owned: Owned<'_>, old: &CurrentObject) -> Visibility {
        self.discard_object(owned, old);
        self.ack_visibility(self.log.appended_position())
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
    pub(crate) fn append(
        &mut self,
        group: &[NewEntry<'_>],
        takes: u64,
        gives: u64,
    ) -> Result<Appended, RefusedOp> {
        // Only growth needs free memory, so a full master still takes overwrites and removals.
        if takes > gives && takes - gives > self.room(takes) {
            return Err(self.no_memory());
        }
        let segments = self.segments_for_append(group.iter().map(NewEntry::encoded_len).sum());
        // A growing index lowers the limit on segments, so the log can be above it. Writers then wait for the
        // cleaner even if the head has space.
        let appended = if self.log.segment_count() > segments && !self.is_head_reserved {
            Err(AppendError::Full)
        } else {
            self.log.append(group, segments)
        };
        let work = &mut self.account.cleaning;
        match &appended {
            Ok(appended) => work.written += appended.len as u64,
            Err(AppendError::Full) => work.waits += 1,
            Err(_) => {}
        }
        appended.map_err(refusal)
    }

    /// Makes sure that the head has space for a one-phase commit of `len` bytes, and rolls over if necessary.
    ///
    /// If the previous roll over has not finished, the client retries. After any other failure, the client
    /// commits in two phases. Those append their entries one by one, so they may succeed without a new
    /// segment.
    pub(crate) fn reserve_in_head(&mut self, len: usize) -> Result<(), RefusedOp> {
        let segments = self.segments_for_append(len);
        let is_full = self.log.segment_count() > segments;
        let made = if is_full || len > self.log.segment_size() / COMMIT_DIVISOR {
            Err(AppendError::Full)
        } else if len > self.log.left_in_head() {
            self.log.roll(len, segments)
        } else {
            Ok(())
        };
        made.map_err(|error| match error {
            AppendError::Rolling => RefusedOp(Status::RetryLater),
            _ => RefusedOp(Status::NeedsTwoPhases),
        })
    }

    /// Runs the appends for which [`Self::reserve_in_head`] has made room. They succeed even if the
    /// growing index lowers the limit on segments.
    pub(crate) fn with_reserved_head<T>(&mut self, append: impl FnOnce(&mut Self) -> T) -> T {
        self.is_head_reserved = true;
        let result = append(self);
        self.is_head_reserved = false;
        result
    }

    /// Opens a new head early, unless the log is rolling over or lacks a segment for clients.
    pub fn close_head(&mut self) {
        let mut segments = self.segments_for_append(0);
        planted::hook!(HEAD_WAITS_FOR_SURVIVOR => segments = self.client_segment_limit());
        let _ = self.log.roll(0, segments);
    }

    /// When a mutation that ends at `end` may be acknowledged.
    #[inline]
    pub(crate) fn ack_visibility(&self, end: LogPosition) -> Visibility {
        planted::hook!(ACK_EARLY => return Visibility::Now(Durable::planted()));
        self.log.durability().visibility(end)
    }

    /// Runs `step`, a split or merge of buckets, up to `steps` times, or until the budget of work is spent.
    /// Returns false if `step` has returned false.
    pub(super) fn resize_index(
        &mut self,
        guard: &Guard,
        steps: usize,
        step: impl Fn(&mut IndexWriter, &CountedSpots<'_>) -> bool,
    ) -> bool {
        let spots = CountedSpots::new(Entries::new(&self.hasher, self.log.memory(), guard));
        let mut steps = (0..steps).take_while(|_| spots.work() < MAX_WORK);
        let has_more = steps.all(|_| step(&mut self.index, &spots));
        self.charged += spots.work();
        self.report_corruption();
        has_more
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
