//! The write, and how every mutation writes the next version of a key.
//!
//! # Invariants
//! 1. A version of a key is never used twice: an overwrite takes the next, and a new key takes the
//!    safe version. A restore brings its own version, which `restore.rs` checks.
//! 2. Clients cannot add a key to an index chain that is crowded with collisions. Overwrites,
//!    removals, relocation and replay still work there.

use ramkeep_memory::Guard;
use ramkeep_wire::data::{Item, RejectRules, Status};
use ramkeep_wire::entry::{NewEntry, Object};
use ramkeep_wire::limits::{MAX_KEY, MAX_VALUE, MIN_KEY};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{KeyHash, TableId, Version, WallTime};

use super::{Mutation, MutationResult};
use crate::mutants;
use crate::store::answer::RefusedOp;
use crate::store::log::FrameBudget;
use crate::store::{MutationAnswer, Owned, Writer};

/// What a mutation gives an object. See [`Object`] for the fields.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ObjectContent<'v> {
    pub(super) value: &'v [u8],
    pub(super) counter: bool,
    pub(super) expiry: Option<WallTime>,
    /// `None`: the key's next version.
    pub(super) version: Option<Version>,
}

/// Sets the key's value and deadline.
#[inline]
pub(super) fn run(
    writer: &mut Writer,
    mutation: &Mutation<'_>,
    item: &Item<'_>,
    expiry: Option<WallTime>,
) -> MutationResult {
    let content = ObjectContent {
        value: item.value,
        counter: item.attributes.counter,
        expiry,
        version: None,
    };
    writer.put_unless_rejected(mutation, content)
}

/// Sets the key's value, and copies the deadline of the object that it replaces.
pub(super) fn run_keeping_ttl(
    writer: &mut Writer,
    mutation: &Mutation<'_>,
    item: &Item<'_>,
) -> MutationResult {
    let expiring = mutation.current.filter(|old| old.expiry.is_some());
    if let Some(old) = expiring {
        writer.verify(mutation.guard, old.reference)?;
    }
    run(writer, mutation, item, expiring.and_then(|old| old.expiry))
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
        let mutation = Mutation::untracked(self, guard, owned, rules);
        let content = ObjectContent {
            value,
            ..ObjectContent::default()
        };
        let written = self.put_unless_rejected(&mutation, content);
        written.unwrap_or_else(MutationAnswer::from)
    }

    /// Checks the lengths and the rules, then writes.
    #[inline]
    pub(super) fn put_unless_rejected(
        &mut self,
        mutation: &Mutation<'_>,
        content: ObjectContent<'_>,
    ) -> MutationResult {
        let key_len = mutation.owned.key().len();
        if !(MIN_KEY..=MAX_KEY).contains(&key_len) || content.value.len() > MAX_VALUE {
            return Err(RefusedOp(Status::TooLarge));
        }
        match mutation.rejection(self) {
            Some(rejection) => Ok(rejection),
            None => self.put(mutation, content, None),
        }
    }

    /// Writes a key's next version with the call's completion, which includes an increment's `sum`.
    #[inline]
    pub(super) fn put(
        &mut self,
        mutation: &Mutation<'_>,
        content: ObjectContent<'_>,
        sum: Option<i64>,
    ) -> MutationResult {
        let &Mutation {
            call,
            guard,
            owned,
            current,
            ..
        } = mutation;
        let value = content.value;
        let grows = current.is_none_or(|old| value.len() > old.value_len);
        if let FrameBudget::Full { recovering, .. } = self.log.frames
            && grows
        {
            return Err(RefusedOp(match recovering {
                true => Status::RetryLater,
                false => Status::OutOfMemory,
            }));
        }
        let had = current.map_or(0, |old| owned.key().len() + old.value_len);
        let more = (owned.key().len() + value.len()).saturating_sub(had);
        if more > 0
            && !self
                .quotas
                .allow(owned.table(), more, self.replays.ranges())
        {
            return Err(self.over_quota(owned.table()));
        }
        if current.is_none() && self.index.is_crowded(owned.hash()) {
            return Err(RefusedOp(Status::Crowded));
        }
        let next = current.map_or_else(|| self.first_version(), |old| old.version.next());
        let version = content.version.unwrap_or(next);
        if current.is_some_and(|old| old.version == version) {
            return Err(RefusedOp(Status::Overflow));
        }
        let object = NewEntry::Object(Object {
            table: owned.table(),
            version,
            expiry: content.expiry,
            counter: content.counter,
            replaces: current.map(|old| self.log.segment_of(old.reference)),
            key: owned.key(),
            value,
        });
        let completion = call.map(|call| call.completion(owned, version, sum));
        let end = self.append_object(guard, owned, object, value.len(), current, completion)?;
        self.deadlines.note(content.expiry);
        Ok(MutationAnswer {
            counter: sum,
            ..MutationAnswer::appended(version, self.appended(end))
        })
    }

    /// The refusal by a quota. It is temporary while objects of an abandoned replay still count.
    #[cold]
    fn over_quota(&self, table: TableId) -> RefusedOp {
        let (first, last) = (KeyHash(0), KeyHash(u64::MAX));
        RefusedOp(
            match self.sweep.is_pending(&TabletGrant { table, first, last }) {
                true => Status::RetryLater,
                false => Status::QuotaExceeded,
            },
        )
    }

    fn first_version(&self) -> Version {
        if mutants::REUSE_VERSION.is_planted() {
            Version(1)
        } else {
            self.log.safe_version()
        }
    }
}
