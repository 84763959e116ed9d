//! Removes overdue objects: those that an operation meets, and the rest in rounds through the
//! index (`docs/design/expiry.md`).
//!
//! # Invariants
//! 1. An object is absent only when its tombstone is in the log (SAFETY 35). The clock only tells
//!    the owner when to append that tombstone.
//! 2. Only objects of owned tablets expire, and only while the master accepts mutations. A
//!    locked key waits for its decision.

mod deadlines;

use parking_lot::MutexGuard;
use ramkeep_memory::Guard;
use ramkeep_wire::WallTime;
use ramkeep_wire::data::Status;

use super::Store;
use super::answer::RefusedOp;
use super::entries::Entries;
use super::tablets::{Owned, Tablets};
use super::work;
use super::writer::{CurrentObject, Writer};
use crate::index::Reference;
use crate::mutants;

pub use deadlines::WallClock;
pub(super) use deadlines::{Deadlines, kept_unless};

/// Buckets of the index that a round looks at under one hold of the writer's lock.
const EXPIRY_BUCKETS: usize = 64;
/// A step that removes this many objects is worth another one at once.
const MANY_OVERDUE: u64 = EXPIRY_BUCKETS as u64 / 2;

/// How a step of a round went.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiryStep {
    /// Objects that were removed. Their tombstones are to be replicated.
    pub removed: u64,
    /// The next step should follow without a pause.
    pub hurries: bool,
}

impl Store {
    /// Whether an object may be overdue.
    #[must_use]
    pub fn has_overdue(&self, now: WallTime) -> bool {
        self.writer().deadlines.is_due(now)
    }

    /// Removes some overdue objects. Does nothing before the earliest deadline.
    pub fn remove_overdue(&self, now: WallTime) -> ExpiryStep {
        let mut writer = self.writer();
        let may_append = self.write_refusal().is_none() && !mutants::EXPIRE_UNLOGGED.is_planted();
        if !may_append || !writer.deadlines.is_due(now) {
            return ExpiryStep::default();
        }
        let guard = self.pin();
        let tablets = self.tablets();
        let entries = self.entries(&guard);
        let before = writer.account.objects;
        let mut bucket = Vec::new();
        let mut is_stuck = false;
        let budget = writer.budget();
        'buckets: for _ in 0..EXPIRY_BUCKETS {
            let spots = self.index().bucket_at(writer.deadlines.cursor(), &mut bucket);
            bucket.iter().for_each(|one| entries.prefetch(*one));
            for &one in &bucket {
                let objects = writer.account.objects;
                is_stuck |= writer.visit(&guard, entries, &tablets, one, now).is_err();
                // The next step begins with this bucket, which has an object less.
                if writer.account.objects < objects && writer.has_spent(budget) {
                    break 'buckets;
                }
            }
            let next = spots.end().next();
            let live = writer.account.live;
            writer.deadlines.advance(next, now, live);
            if is_stuck || next.is_none() || writer.has_spent(budget) {
                break;
            }
        }
        let removed = before - writer.account.objects;
        let are_many = removed >= MANY_OVERDUE || (removed > 0 && writer.has_spent(budget));
        let hurries = !is_stuck && (writer.deadlines.is_urgent || are_many);
        MutexGuard::unlock_fair(writer);
        ExpiryStep { removed, hurries }
    }
}

impl Writer {
    /// The object of a key, after copying it if it is adopted, and removing it if it is overdue.
    #[inline]
    pub(super) fn living(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
        wall: WallClock<'_>,
    ) -> Result<Option<CurrentObject>, RefusedOp> {
        self.claim_key(guard, owned)?;
        match self.current(guard, owned) {
            Some(old) if old.expiry.is_some_and(|deadline| deadline <= wall.now()) => {
                if self.transactions.records.is_locked(owned.place())
                    && !mutants::LOCKED_KEY_EXPIRES.is_planted()
                {
                    return Err(RefusedOp(Status::RetryLater));
                }
                self.verify(guard, old.reference)?;
                let _ = self.remove_object(None, owned, &old)?;
                self.deadlines.freed += old.len as u64;
                self.quotas.update(owned.table(), |counts| counts.expired += 1);
                Ok(None)
            }
            current => Ok(current),
        }
    }

    /// Removes an object that a read or scan found overdue without the lock, if it still is.
    #[cold]
    pub(super) fn expire_for_reader(
        &mut self,
        store: &Store,
        guard: &Guard,
        owned: Owned<'_>,
        wall: WallClock<'_>,
    ) -> Result<(), RefusedOp> {
        let tablets = store.tablets();
        let table = owned.table();
        let hash = owned.hash();
        if tablets.owned_at(table, owned.key(), hash).is_none() {
            return Err(RefusedOp(tablets.refusal(table, hash).status));
        }
        if store.write_refusal().is_some() {
            return Err(RefusedOp(Status::RetryLater));
        }
        self.living(guard, owned, wall).map(drop)
    }

    /// Removes an object that a round has reached, or notes its deadline for the next round.
    fn visit(
        &mut self,
        guard: &Guard,
        entries: Entries<'_>,
        tablets: &Tablets,
        reference: Reference,
        now: WallTime,
    ) -> Result<(), RefusedOp> {
        let found = entries.object(reference);
        let Some((object, deadline)) = found.and_then(|one| Some((one, one.expiry?))) else {
            return Ok(());
        };
        if deadline > now {
            self.deadlines.note(Some(deadline));
            return Ok(());
        }
        self.charge(work::of_look(object.key));
        if let Some(owned) = tablets.owned(object.table, object.key) {
            let removed = self.living(guard, owned, WallClock(&|| now));
            removed.inspect_err(|_| self.deadlines.note(Some(deadline)))?;
        } else {
            self.deadlines.note_unowned(deadline);
        }
        Ok(())
    }
}
