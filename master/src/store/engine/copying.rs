//! Finds adopted objects, copies them into the log, and removes them.
//!
//! # Invariants
//! 1. Nothing can be appended to an adopted segment, and none is cleaned. So a key whose adopted object
//!    dies gets a tombstone that names `SegmentId::ADOPTED`, which stays until the adoption ends
//!    (rule `keep-adopted-tombstones`).
//! 2. An operation that meets a damaged entry waits until another replica has been fetched.

use ramkeep_memory::Guard;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::{NewEntry, Object};
use ramkeep_wire::{Spot, TableId};

use super::objects::PendingObject;
use super::{Store, Writer};
use crate::state::{AdoptedObject, Owned, RefusedOp, ReplayError, charged_len};

const RETRY_LATER: RefusedOp = RefusedOp(Status::RetryLater);
/// While adopted data does not fit, scans leave `1 / SCAN_HEADROOM_DIVISOR` of the memory free.
const SCAN_HEADROOM_DIVISOR: u64 = 8;

/// The object of a key, if it is only in the adopted segments.
pub(crate) fn uncopied(
    writer: &mut Writer,
    guard: &Guard,
    owned: Owned<'_>,
) -> Result<Option<AdoptedObject>, RefusedOp> {
    // An object in the log is a copy of the adopted one, or newer.
    if !writer.adoptions.is_active() || writer.current(guard, owned).is_some() {
        return Ok(None);
    }
    let found = writer.adoptions.object_of(owned)?;
    writer.charge(found.as_ref().map_or(0, |adopted| adopted.entry().len() as u64));
    Ok(found)
}

/// The objects that are only in the adopted segments, from the spot `at` to the end of its bucket.
/// Returns that end too; `None` if nothing is adopted.
pub(crate) fn uncopied_at(
    writer: &mut Writer,
    guard: &Guard,
    at: Spot,
) -> Result<Option<(Vec<AdoptedObject>, Spot)>, RefusedOp> {
    let mut found = writer.adoptions.objects_at(at)?;
    if let Some((objects, _)) = &mut found {
        writer.charge(objects.iter().map(|adopted| adopted.entry().len() as u64).sum());
        objects.retain(|adopted| {
            let object = adopted.object();
            writer.current(guard, Owned::of_object(&object, adopted.hash)).is_none()
        });
    }
    Ok(found)
}

/// Copies a key's adopted object into the log, unless that has happened. With `is_forced` it skips
/// the check for free space, as a commit must (rule `commit-cannot-be-refused`).
#[cold]
pub(crate) fn copy_if_adopted(
    writer: &mut Writer,
    guard: &Guard,
    owned: Owned<'_>,
    is_forced: bool,
) -> Result<(), RefusedOp> {
    match uncopied(writer, guard, owned)? {
        // Moves will make room.
        Some(found) => copy_adopted(writer, guard, &found, is_forced).or(Err(RETRY_LATER)),
        None => Ok(()),
    }
}

/// Appends an adopted object whose key has none in the log.
pub(crate) fn copy_adopted(
    writer: &mut Writer,
    guard: &Guard,
    adopted: &AdoptedObject,
    is_forced: bool,
) -> Result<(), RefusedOp> {
    let entry = adopted.entry();
    let object = adopted.object();
    let owned = Owned::of_object(&object, adopted.hash);
    let takes = charged_len(object.key.len(), entry.len());
    let copy = without_replaces(entry, object);
    let append = |writer: &mut Writer| {
        if !is_forced && takes > writer.room_for_replays(takes) {
            return Err(RefusedOp(Status::OutOfMemory));
        }
        let new = PendingObject::copy_of(&object, copy);
        writer.append_object(guard, owned, new, None, None).map(|_| true)
    };
    match writer.adoptions.active.as_ref().and_then(|adoption| adoption.reservation) {
        Some(reservation) => writer.spend(reservation, takes, append)?,
        None => _ = append(writer)?,
    }
    writer.count_copy(&object, adopted.hash);
    // The append has put the sort keys into the master's own indexes.
    if let Some(adoption) = &mut writer.adoptions.active
        && adoption.replicas.sorted.covers(object.table)
    {
        let work = adoption.replicas.sorted.changed(object.table, Some(&object), None);
        writer.charge(work);
    }
    Ok(())
}

/// Whether a scan must wait for moves, because its copies would use the writers' headroom.
fn keeps_room_from_scans(writer: &Writer) -> bool {
    writer.adoptions.has_excess()
        && writer.room(0) < writer.account().budget() / SCAN_HEADROOM_DIVISOR
}

/// Ends the replay of a failover. Releases the freed segments, and copies the locks and commit
/// records, which only the log's own index tracks (rules `adopt-only-last-digest` and
/// `include-adopted-segments`). Returns false if the caller must call again.
pub(crate) fn settle_adoption(writer: &mut Writer, guard: &Guard) -> Result<bool, ReplayError> {
    let adoption = writer.adoptions.active.as_mut().ok_or(ReplayError::Ended)?;
    let slots = &mut adoption.replicas.slots;
    let gone = slots.iter().filter(|(_, held)| !adoption.segments.contains(&held.id));
    for slot in Vec::from_iter(gone.map(|(slot, _)| slot)) {
        slots.release(slot);
    }
    let budget = writer.budget();
    while let Some(adoption) = &writer.adoptions.active
        && let Some(&reference) = adoption.replicas.records.first()
    {
        planted::hook!(ADOPT_FORGETS_RECORDS => break);
        let record = adoption.replicas.slots.entry(reference).or(Err(ReplayError::Damaged))?;
        if let Some(record) = record {
            let record =
                AdoptedObject::of(record.copy, &writer.hasher()).ok_or(ReplayError::Damaged)?;
            let object = record.object();
            let is_wanted = adoption.covers(object.table, record.hash)
                && writer.current(guard, Owned::of_object(&object, record.hash)).is_none();
            match is_wanted.then(|| copy_adopted(writer, guard, &record, false)) {
                Some(Err(RETRY_LATER)) => return Ok(false),
                Some(Err(_)) => return Err(ReplayError::OutOfMemory),
                Some(Ok(())) | None => {}
            }
        }
        // A record leaves the list only after its copy, so a call that had to wait resumes with it.
        if let Some(adoption) = &mut writer.adoptions.active {
            adoption.replicas.records.remove(&reference);
        }
        if writer.has_spent(budget) {
            return Ok(false);
        }
    }
    // Only once: a new head may take a segment of the cleaner, which a waiting replay needs.
    let segments = writer.cleaner_segment_limit();
    let is_named = writer.adoptions.active.as_ref().ok_or(ReplayError::Ended)?.is_named
        || writer.log_mut().append_digest(segments).is_some();
    writer.adoptions.active.as_mut().ok_or(ReplayError::Ended)?.is_named = is_named;
    Ok(is_named)
}

/// Copies the adopted objects of a table from the spot `at` on, for a scan. Returns the last spot
/// whose objects are all in the log, and the work that this took.
#[cold]
pub(crate) fn copy_for_scan(
    store: &Store,
    guard: &Guard,
    table: TableId,
    at: Spot,
) -> Result<(Spot, u64), RefusedOp> {
    let writer = &mut *store.writer();
    let before = writer.work();
    let is_adopted = writer.adoptions.has_table(table);
    planted::hook!(SCAN_SKIPS_ADOPTED => let is_adopted = false);
    let found = if is_adopted { uncopied_at(writer, guard, at)? } else { None };
    let Some((objects, end)) = found else {
        return Ok((Spot(u64::MAX), 0));
    };
    // Nothing in a frozen range may change, and a scan of it is refused anyway.
    let tablets = store.tablets();
    let is_served = |adopted: &AdoptedObject| tablets.owned_at(table, &[], adopted.hash).is_some();
    for adopted in
        objects.iter().filter(|adopted| adopted.object().table == table && is_served(adopted))
    {
        if store.write_refusal().is_some() || keeps_room_from_scans(writer) {
            return Err(RETRY_LATER);
        }
        copy_adopted(writer, guard, adopted, false).or(Err(RETRY_LATER))?;
    }
    Ok((end, writer.work() - before))
}

/// The copy of an `object` from another log. The version that it replaced there is not in this log.
#[inline]
pub(crate) fn without_replaces<'a>(entry: &'a [u8], object: Object<'a>) -> NewEntry<'a> {
    match object.replaces {
        None => NewEntry::Verbatim(entry),
        Some(_) => NewEntry::Object(Object { replaces: None, ..object }),
    }
}
