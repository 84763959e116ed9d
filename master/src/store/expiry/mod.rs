//! Removes overdue objects: lazily on access, and actively where the log has some that are due
//! (`docs/design/expiry.md`).
//!
//! # Invariants
//! 1. An object is absent only when its tombstone is in the log (SAFETY 35). The clock only tells
//!    the owner when to append that tombstone.
//! 2. Only objects of owned tablets expire, and only while the master accepts mutations. A
//!    locked key waits for its decision.

mod deadlines;
mod due_hashes;
mod due_ranges;
mod search;

use ramkeep_memory::Guard;
use ramkeep_wire::WallTime;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::{NewEntry, Object, object_in_memory};

use super::answer::RefusedOp;
use super::tablets::Owned;
use super::{Store, Writer};

pub use deadlines::WallClock;
pub(super) use deadlines::{Deadlines, without_expiry_if};
pub(super) use search::remove_some;

/// The outcome of one step of expiry or eviction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiryStep {
    /// Number of removed objects. Their tombstones need replication.
    pub removed: u64,
    /// The next step should follow without a pause.
    pub is_urgent: bool,
    /// Even an urgent step may wait while clients send requests, because they add little to this work.
    pub may_pause: bool,
}

/// When the search should first visit an object: at the deadline of its first field, or else at its own.
#[inline]
pub(super) fn due_time(object: &Object<'_>) -> Option<WallTime> {
    due_hashes::due_time(object).or(object.expiry)
}

/// Like [`due_time`], for the object in an entry.
#[inline]
pub(super) fn due_time_of_entry(entry: &NewEntry<'_>) -> Option<WallTime> {
    match entry {
        NewEntry::Object(object) => due_time(object),
        NewEntry::Verbatim(bytes) => due_time(&object_in_memory(bytes)?),
        _ => None,
    }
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
