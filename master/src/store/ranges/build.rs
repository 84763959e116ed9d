//! Builds sorted indexes by a walk through the hash index, a few buckets at a time.

use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;
use ramkeep_memory::Guard;
use ramkeep_wire::data::Status;
use ramkeep_wire::{Spot, TableId};

use crate::index::Reference;
use crate::state::{RefusedOp, SortedIndex, build_headroom, work};
use crate::store::engine::{Store, Writer, evict_index};

/// Buckets of the hash index that are walked under one hold of the writer's lock.
const BUCKETS: usize = 32;

/// Continues a build at the spot `from`. Fails if it must wait for the cleaner or a repair.
fn continue_build(
    writer: &mut Writer,
    store: &Store,
    guard: &Guard,
    table: TableId,
    mut from: Spot,
) -> Result<(), RefusedOp> {
    let has_room = writer.room(0) >= build_headroom(writer.account());
    if has_room && writer.log().client_segment_count() > writer.client_segment_limit() {
        return Err(RefusedOp(Status::RetryLater));
    }
    let budget = writer.slice_budget();
    let mut bucket = Vec::new();
    let mut objects = Vec::new();
    for _ in 0..BUCKETS {
        let spots = store.index().bucket_at(from, &mut bucket);
        objects.clear();
        for &reference in &bucket {
            store.entries(guard).prefetch(reference);
        }
        for &reference in &bucket {
            let spot = spot_in(writer, store, guard, table, reference, &spots)?;
            objects.extend(spot.filter(|spot| *spot >= from).map(|spot| (spot, reference)));
        }
        if !has_room && !objects.is_empty() {
            let is_built_here = |of, index: &SortedIndex| of == table && index.cursor().is_some();
            let largest = writer.indexes.largest(is_built_here);
            evict_index(writer, table, largest.expect("one is being built").1);
            return Ok(());
        }
        objects.sort_unstable();
        for (done, same_spot) in objects.chunk_by(|left, right| left.0 == right.0).enumerate() {
            if done > 0 && writer.has_spent(budget) {
                writer.indexes.walked(table, Some(same_spot[0].0));
                return Ok(());
            }
            for &(spot, reference) in same_spot {
                writer.verify(guard, reference)?;
                if let Some(object) = store.entries(guard).object(reference) {
                    let work = writer.indexes.add_walked(&object, spot);
                    writer.charge(work);
                }
            }
        }
        let next = spots.end().next();
        writer.indexes.walked(table, next);
        match next {
            Some(next) if !writer.has_spent(budget) => from = next,
            _ => break,
        }
    }
    Ok(())
}

/// The spot of an object of `table` in the bucket with these `spots`. `None` for other objects.
fn spot_in(
    writer: &mut Writer,
    store: &Store,
    guard: &Guard,
    table: TableId,
    reference: Reference,
    spots: &RangeInclusive<Spot>,
) -> Result<Option<Spot>, RefusedOp> {
    let entries = store.entries(guard);
    let object = entries.object(reference);
    if object.is_some_and(|object| object.table != table) {
        return Ok(None);
    }
    writer.charge(object.map_or(0, |object| work::of_lookup(object.key)));
    let spot = object.map(|object| entries.hash(&object).spot());
    // A corrupt key no longer hashes to its bucket.
    let spot = spot.filter(|spot| spots.contains(spot));
    if spot.is_none() {
        writer.verify(guard, reference)?;
    }
    Ok(spot)
}

impl Store {
    /// Does one step of building or freeing an index. Returns whether it made progress.
    pub fn build_indexes(&self) -> bool {
        if !self.builds.load(Ordering::Acquire) {
            return false;
        }
        let guard = self.pin();
        let mut writer = self.writer();
        let has_worked = if writer.indexes.free_unused() {
            true
        } else if let Some((table, spot)) = writer.indexes.unbuilt() {
            continue_build(&mut writer, self, &guard, table, spot).is_ok()
        } else {
            self.builds.store(false, Ordering::Release);
            false
        };
        MutexGuard::unlock_fair(writer);
        has_worked
    }
}
