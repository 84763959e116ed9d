//! The write, and how every mutation writes the next version of a key.
//!
//! # Invariants
//! 1. A version of a key is never used twice: an overwrite takes the next, and a new key takes the
//!    safe version. A restore brings its own version, which `restore.rs` checks.
//! 2. Clients cannot add a key to an index chain that is crowded with collisions. Overwrites,
//!    removals, relocation and replay still work there. The key hash's secret is no protection
//!    against chosen collisions, because clients need it for routing.

use ramkeep_wire::Version;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::{NewEntry, Object};
use ramkeep_wire::limits::{MAX_KEY, MAX_VALUE, MIN_KEY, VERSION_STEP};
use ramkeep_wire::transaction::Shrinks;

use super::{Mutation, MutationResult, ObjectContent};
use crate::log::{FrameBudget, Log};
use crate::state::{ChangeSource, MutationAnswer, RefusedOp};
use crate::store::engine::{PendingObject, admit_value};

impl Mutation<'_> {
    /// Checks the lengths and the rules, then sets the key's value and deadline.
    #[inline]
    pub(crate) fn write(&mut self, content: ObjectContent<'_>) -> MutationResult {
        let key_len = self.owned.key().len();
        if !(MIN_KEY..=MAX_KEY).contains(&key_len) || content.value.len() > MAX_VALUE {
            return Err(RefusedOp(Status::TooLarge));
        }
        if self.is_rejected() {
            Ok(self.unchanged(Status::Rejected))
        } else {
            self.put(content, None)
        }
    }

    /// Sets the key's value, and copies the deadline of the object that it replaces.
    pub(super) fn write_keeping_ttl(&mut self, content: ObjectContent<'_>) -> MutationResult {
        let expiry = self.current.and_then(|old| old.expiry);
        // The old deadline is about to get a new checksum, which would hide a flipped bit.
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

    /// Checks a new value against all limits except log space. Returns the bytes that it adds to
    /// the table. With `shrinks.memory`, the caller also checks frames and a new key's sort keys.
    #[inline]
    pub(super) fn admit(&mut self, value: &[u8], shrinks: Shrinks) -> Result<usize, RefusedOp> {
        let Self { owned, current, .. } = *self;
        let writer = &mut *self.writer;
        let table = owned.table();
        let grows = current.is_none_or(|old| value.len() > old.value_len);
        if let FrameBudget::Full { recovering, .. } = writer.log().frames
            && grows
            && !shrinks.memory
        {
            return Err(RefusedOp(if recovering {
                Status::RetryLater
            } else {
                Status::OutOfMemory
            }));
        }
        let had = current.map_or(0, |old| owned.key().len() + old.value_len);
        let more = (owned.key().len() + value.len()).saturating_sub(had);
        if more > 0 {
            writer.admit_to_quota(table, more, shrinks.table)?;
        }
        if current.is_none() && writer.index().is_crowded(owned.spot()) {
            return Err(RefusedOp(Status::Crowded));
        }
        if writer.indexes.covers(table) && !(shrinks.memory && current.is_none()) {
            let old = current.map(|old| old.reference);
            admit_value(writer, self.guard, owned, old, value)?;
        }
        Ok(more)
    }

    /// Writes an admitted value. If its memory `is_reserved`, skips the check for free space.
    #[inline]
    pub(crate) fn append(
        &mut self,
        content: ObjectContent<'_>,
        sum: Option<i64>,
        is_reserved: bool,
    ) -> MutationResult {
        let Self { owned, current, .. } = *self;
        let writer = &mut *self.writer;
        let table = owned.table();
        let value = content.value;
        assert!(value.len() <= MAX_VALUE, "no replay could read the object");
        if content.version.is_none() {
            writer.use_reserved_versions(table);
        }
        let next = current.map_or_else(
            || first_version(writer.log()),
            |old| version_after(writer.log(), old.version),
        );
        let version = content.version.unwrap_or(next);
        // Versions stop at their maximum, and none may be used twice.
        if current.is_some_and(|old| old.version == version) {
            return Err(RefusedOp(Status::Overflow));
        }
        let object = Object {
            table,
            version,
            expiry: content.expiry,
            counter: content.counter,
            replaces: current.map(|old| writer.log().segment_of(old.reference)),
            key: owned.key(),
            value,
        };
        let entry = match content.value_sum {
            Some(value_sum) => NewEntry::SummedObject(object, value_sum),
            None => NewEntry::Object(object),
        };
        let completion = self.call.map(|call| call.completion(owned, version, sum));
        let new = PendingObject {
            entry,
            value_len: value.len(),
            expiry: content.expiry,
            is_reserved,
            source: ChangeSource::Operation,
        };
        let end = writer.append_object(self.guard, owned, new, current, completion)?;
        Ok(MutationAnswer {
            counter: sum,
            ..MutationAnswer::appended(version, writer.ack_visibility(end))
        })
    }
}

/// The version that follows `old`. It skips those that a lost write may have had (rule `reuse-no-lost-version`).
#[inline]
fn version_after(log: &Log, old: Version) -> Version {
    let safe = log.safe_version().0;
    planted::hook!(REUSE_LOST_VERSION => return old.next());
    old.next().max(Version(safe - safe % VERSION_STEP))
}

fn first_version(log: &Log) -> Version {
    planted::hook!(REUSE_VERSION => return Version(1));
    log.safe_version()
}
