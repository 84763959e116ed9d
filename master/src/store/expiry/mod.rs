//! Removes overdue objects: lazily on access, and actively in rounds through the index
//! (`docs/design/expiry.md`).
//!
//! # Invariants
//! 1. An object is absent only when its tombstone is in the log (SAFETY 35). The clock only tells
//!    the owner when to append that tombstone.
//! 2. Only objects of owned tablets expire, and only while the master accepts mutations. A
//!    locked key waits for its decision.

mod deadlines;
mod due_hashes;

use ramkeep_memory::Guard;
use ramkeep_wire::WallTime;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::Object;

use super::answer::RefusedOp;
use super::entries::Entries;
use super::tablets::{Owned, Tablets};
use super::{Store, Writer, work};
use crate::index::Reference;

pub use deadlines::WallClock;
pub(super) use deadlines::{Deadlines, without_expiry_if};
pub(super) use due_hashes::due_time_of_entry;

/// Buckets of the index that a round scans under one hold of the writer's lock.
const EXPIRY_BUCKETS: usize = 64;
/// Number of removals in one step from which the next step follows at once.
const MANY_OVERDUE: u64 = EXPIRY_BUCKETS as u64 / 2;

/// The outcome of one step of expiry or eviction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiryStep {
    /// Number of removed objects. Their tombstones need replication.
    pub removed: u64,
    /// The next step should follow without a pause.
    pub is_urgent: bool,
}

/// Removes the overdue objects of the next buckets of the index.
pub(super) fn continue_round(writer: &mut Writer, store: &Store, now: WallTime) -> ExpiryStep {
    let guard = store.pin();
    let tablets = store.tablets();
    let entries = store.entries(&guard);
    let before = writer.account().objects;
    let mut bucket = Vec::new();
    let mut is_stuck = false;
    let budget = writer.slice_budget();
    'buckets: for _ in 0..EXPIRY_BUCKETS {
        let spots = store.index().bucket_at(writer.deadlines_mut().cursor(), &mut bucket);
        bucket.iter().for_each(|reference| entries.prefetch(*reference));
        for &reference in &bucket {
            let objects = writer.account().objects;
            is_stuck |= visit(writer, &guard, entries, &tablets, reference, now).is_err();
            // The next step rescans this bucket. It has one object less, so the round advances.
            if writer.account().objects < objects && writer.has_spent(budget) {
                break 'buckets;
            }
        }
        let next = spots.end().next();
        let live = writer.account().live;
        writer.deadlines_mut().advance(next, now, live);
        if is_stuck || next.is_none() || writer.has_spent(budget) {
            break;
        }
    }
    let removed = before - writer.account().objects;
    let are_many = removed >= MANY_OVERDUE || (removed > 0 && writer.has_spent(budget));
    let is_urgent = !is_stuck && (writer.deadlines_mut().is_urgent || are_many);
    ExpiryStep { removed, is_urgent }
}

/// Removes an object that a read or scan found overdue without the lock, if it still is.
#[cold]
pub(super) fn expire_for_reader(
    writer: &mut Writer,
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
    writer.live_object(guard, owned, wall).map(drop)
}

/// Removes an object if it is overdue, or records its deadline for the next round.
fn visit(
    writer: &mut Writer,
    guard: &Guard,
    entries: Entries<'_>,
    tablets: &Tablets,
    reference: Reference,
    now: WallTime,
) -> Result<(), RefusedOp> {
    let Some(object) = entries.object(reference) else {
        return Ok(());
    };
    visit_fields(writer, tablets, &object, now);
    let Some(deadline) = object.expiry else {
        return Ok(());
    };
    if deadline > now {
        writer.deadlines_mut().record(Some(deadline));
        return Ok(());
    }
    writer.charge(work::of_lookup(object.key));
    if let Some(owned) = tablets.owned(object.table, object.key) {
        let removed = writer.live_object(guard, owned, WallClock(&|| now));
        removed.inspect_err(|_| writer.deadlines_mut().record(Some(deadline)))?;
    } else {
        writer.deadlines_mut().record_unowned(deadline);
    }
    Ok(())
}

/// Lists a hash if it stores overdue fields, or records when it will.
fn visit_fields(writer: &mut Writer, tablets: &Tablets, object: &Object<'_>, now: WallTime) {
    let Some(due) = due_hashes::due_time(object) else { return };
    if due > now {
        return writer.deadlines_mut().record(Some(due));
    }
    writer.charge(work::of_lookup(object.key));
    match tablets.owned(object.table, object.key) {
        Some(_) => writer.deadlines_mut().record_due_hash(object.table, object.key, now),
        None => writer.deadlines_mut().record_unowned(due),
    }
}
