//! The write, and how every mutation writes the next version of a key.
//!
//! # Invariants
//! 1. A version of a key is never used twice: an overwrite takes the next, and a new key takes the
//!    safe version. A restore brings its own version, which `restore.rs` checks.
//! 2. Clients cannot add a key to an index chain that is crowded with collisions. Overwrites,
//!    removals, relocation and replay still work there.

use ramkeep_memory::Guard;
use ramkeep_wire::data::{RejectRules, Status};
use ramkeep_wire::entry::{NewEntry, Object};
use ramkeep_wire::limits::{MAX_KEY, MAX_VALUE, MIN_KEY};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::transaction::Shrinks;
use ramkeep_wire::{KeyHash, TableId, Version};

use super::{Mutation, MutationResult, ObjectContent};
use crate::mutants;
use crate::store::answer::RefusedOp;
use crate::store::log::FrameBudget;
use crate::store::replay::LOST_VERSIONS;
use crate::store::writer::Appending;
use crate::store::{MutationAnswer, Owned, Writer};

impl Mutation<'_> {
    /// Checks the lengths and the rules, then sets the key's value and deadline.
    #[inline]
    pub(super) fn write(&mut self, content: ObjectContent<'_>) -> MutationResult {
        let key_len = self.owned.key().len();
        if !(MIN_KEY..=MAX_KEY).contains(&key_len) || content.value.len() > MAX_VALUE {
            return Err(RefusedOp(Status::TooLarge));
        }
        match self.is_rejected() {
            true => Ok(self.unchanged(Status::Rejected)),
            false => self.put(content, None),
        }
    }

    /// Sets the key's value, and copies the deadline of the object that it replaces.
    pub(super) fn write_keeping_ttl(&mut self, content: ObjectContent<'_>) -> MutationResult {
        let expiry = self.current.and_then(|old| old.expiry);
        if let (Some(old), Some(_)) = (self.current, expiry) {
            self.writer.verify(self.guard, old.reference)?;
        }
        self.write(ObjectContent { expiry, ..content })
    }

    /// Writes the key's next version with the call's completion, which has an increment's `sum`.
    #[inline]
    pub(super) fn put(&mut self, content: ObjectContent<'_>, sum: Option<i64>) -> MutationResult {
        self.admit(content.value, Shrinks::default())?;
        self.append(content, sum, false)
    }

    /// Refuses a new value for the key, except for the room of its entry. Returns the bytes that it
    /// adds to the table. With `shrinks.memory`, the caller judges frames and a new key's sort keys too.
    #[inline]
    pub(super) fn admit(&mut self, value: &[u8], shrinks: Shrinks) -> Result<usize, RefusedOp> {
        let writer = &mut *self.writer;
        let owned = self.owned;
        let current = self.current;
        let table = owned.table();
        let grows = current.is_none_or(|old| value.len() > old.value_len);
        if let FrameBudget::Full { recovering, .. } = writer.log.frames
            && grows
            && !shrinks.memory
        {
            return Err(RefusedOp(match recovering {
                true => Status::RetryLater,
                false => Status::OutOfMemory,
            }));
        }
        let had = current.map_or(0, |old| owned.key().len() + old.value_len);
        let more = (owned.key().len() + value.len()).saturating_sub(had);
        if more > 0
            && !writer.quotas.allow(
                table,
                more,
                writer.replays.ranges().copied().chain(writer.sweep.pending()),
            )
            && !(shrinks.table && writer.quotas.overdraw(table, more))
        {
            return Err(writer.over_quota(table));
        }
        if current.is_none() && writer.index.is_crowded(owned.hash()) {
            // The key's own records have its hash, and go soon.
            return Err(RefusedOp(match writer.transactions.records.has_any(owned.place()) {
                true => Status::RetryLater,
                false => Status::Crowded,
            }));
        }
        if writer.indexes.covers(table) && !(shrinks.memory && current.is_none()) {
            let old = current.map(|old| old.reference);
            writer.admit_to_indexes(self.guard, owned, old, value)?;
        }
        Ok(more)
    }

    /// Writes a value that was admitted. If it `is_paid`, it needs none of the clients' room.
    #[inline]
    pub(super) fn append(
        &mut self,
        content: ObjectContent<'_>,
        sum: Option<i64>,
        is_paid: bool,
    ) -> MutationResult {
        let writer = &mut *self.writer;
        let owned = self.owned;
        let current = self.current;
        let table = owned.table();
        let value = content.value;
        assert!(value.len() <= MAX_VALUE, "no replay could read the object");
        let next =
            current.map_or_else(|| writer.first_version(), |old| writer.version_after(old.version));
        let version = content.version.unwrap_or(next);
        if current.is_some_and(|old| old.version == version) {
            return Err(RefusedOp(Status::Overflow));
        }
        let entry = NewEntry::Object(Object {
            table,
            version,
            expiry: content.expiry,
            counter: content.counter,
            replaces: current.map(|old| writer.log.segment_of(old.reference)),
            key: owned.key(),
            value,
        });
        let completion = self.call.map(|call| call.completion(owned, version, sum));
        let new = Appending { entry, value_len: value.len(), is_paid };
        let end = writer.append_object(self.guard, owned, new, current, completion)?;
        writer.deadlines.note(content.expiry);
        Ok(MutationAnswer {
            counter: sum,
            ..MutationAnswer::appended(version, writer.appended(end))
        })
    }
}

impl Writer {
    /// Sets a key's value, unless `rules` refuse. Runs without exactly-once tracking or expiry.
    #[inline]
    pub fn write(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
        value: &[u8],
        rules: RejectRules,
    ) -> MutationAnswer {
        let content = ObjectContent { value, ..ObjectContent::default() };
        let written = Mutation::untracked(self, guard, owned, rules).write(content);
        written.unwrap_or_else(MutationAnswer::from)
    }

    /// Writes what a key's lock holds. Its prepare was admitted.
    pub(in crate::store) fn put_locked(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
        content: ObjectContent<'_>,
    ) -> Result<MutationAnswer, RefusedOp> {
        let mut mutation = Mutation::untracked(self, guard, owned, RejectRules::default());
        let is_paid = !mutants::COMMIT_NEEDS_ROOM.is_planted();
        mutation.append(content, None, is_paid)
    }

    /// The refusal by a quota. It is temporary while objects of an abandoned replay still count.
    #[cold]
    fn over_quota(&self, table: TableId) -> RefusedOp {
        let first = KeyHash(0);
        let last = KeyHash(u64::MAX);
        RefusedOp(match self.sweep.is_pending(&TabletGrant { table, first, last }) {
            true => Status::RetryLater,
            false => Status::QuotaExceeded,
        })
    }

    /// The version that follows `old`. It skips those that a lost write may have had (SAFETY 49).
    #[inline]
    fn version_after(&self, old: Version) -> Version {
        let safe = self.log.safe_version().0;
        match mutants::REUSE_LOST_VERSION.is_planted() {
            true => old.next(),
            false => old.next().max(Version(safe - safe % LOST_VERSIONS)),
        }
    }

    fn first_version(&self) -> Version {
        if mutants::REUSE_VERSION.is_planted() { Version(1) } else { self.log.safe_version() }
    }
}
