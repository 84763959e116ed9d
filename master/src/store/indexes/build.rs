//! Creates and drops indexes. One walk through the hash index fills a table's new indexes, while
//! writes keep them up to date.
//!
//! # Invariants
//! 1. A build leaves headroom for clients. A build that does not fit frees all its memory.

use std::ops::RangeInclusive;

use ramkeep_memory::Guard;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::Object;
use ramkeep_wire::indexes::Indexes;
use ramkeep_wire::{Spot, TableId};

use super::room::{evict_index, headroom};
use super::sort_key::SortKeys;
use super::{BuildState, SortedIndex, SortedIndexes, SortedSet};
use crate::index::Reference;
use crate::store::answer::RefusedOp;
use crate::store::{Store, Writer, work};

/// Buckets of the hash index that are walked under one hold of the writer's lock.
const BUCKETS: usize = 32;

impl BuildState {
    /// The initial state of an index. It needs a build only if its table `has_objects` here.
    pub(super) fn new(has_objects: bool) -> Self {
        match has_objects {
            true => Self::Walking(Spot(0)),
            false => Self::Built,
        }
    }
}

impl SortedIndex {
    /// The build's cursor, if the index is being built.
    fn cursor(&self) -> Option<Spot> {
        match self.state {
            BuildState::Walking(spot) => Some(spot),
            BuildState::Built | BuildState::NoRoom(_) => None,
        }
    }

    /// Whether its walk has yet to pass this spot.
    fn lacks(&self, spot: Spot) -> bool {
        self.cursor().is_some_and(|cursor| cursor <= spot)
    }
}

impl SortedIndexes {
    /// Creates the new indexes in `wanted`, and drops those that it lacks.
    pub(crate) fn define(&mut self, wanted: &Indexes, has_objects: impl Fn(TableId) -> bool) {
        let mut known = std::mem::take(&mut self.tables);
        for (table, name, by) in wanted.iter() {
            let known = known.entry(table).or_default();
            let is_it = |index: &mut SortedIndex| index.name == name && index.by == *by;
            let index = known.extract_if(.., is_it).next();
            let index = index.unwrap_or_else(|| SortedIndex {
                name: name.to_owned(),
                by: by.clone(),
                set: SortedSet::default(),
                state: BuildState::new(has_objects(table)),
            });
            self.tables.entry(table).or_default().push(index);
        }
        for dropped in known.into_values().flatten() {
            self.discard(dropped.set);
        }
    }

    /// The first table with a build in progress, and the lowest cursor of its builds.
    pub(crate) fn unbuilt(&self) -> Option<(TableId, Spot)> {
        self.tables.iter().find_map(|(table, all)| {
            Some((*table, all.iter().filter_map(SortedIndex::cursor).min()?))
        })
    }

    /// Adds an object to the indexes that lack its spot. Returns the work that this took.
    pub(crate) fn add_walked(&mut self, object: &Object<'_>, spot: Spot) -> u64 {
        let Some(all) = self.tables.get_mut(&object.table) else {
            return 0;
        };
        let lacking = all.iter().filter(|index| index.lacks(spot));
        let found = SortKeys::of(lacking.map(|index| &index.by), object.key, object.value);
        let mut done = found.parsed;
        let lacking = all.iter_mut().filter(|index| index.lacks(spot));
        for (index, sort_key) in lacking.zip(&found.keys) {
            if let Some(sort_key) = sort_key {
                index.change(&mut self.bytes, |set| set.insert(sort_key));
                done += work::of_index_change(sort_key);
            }
        }
        done
    }

    /// Advances the build cursors of a table to `next`. `None` completes the builds.
    pub(crate) fn walked(&mut self, table: TableId, next: Option<Spot>) {
        for index in self.tables.get_mut(&table).into_iter().flatten() {
            if let Some(cursor) = index.cursor() {
                let next = next.map(|next| next.max(cursor));
                index.state = next.map_or(BuildState::Built, BuildState::Walking);
            }
        }
    }
}

/// Continues a build at the spot `from`. Fails if it must wait for the cleaner or a repair.
pub(in crate::store) fn continue_build(
    writer: &mut Writer,
    store: &Store,
    guard: &Guard,
    table: TableId,
    mut from: Spot,
) -> Result<(), RefusedOp> {
    let has_room = writer.room(0) >= headroom(writer);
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
            let largest = writer.indexes().largest(is_built_here);
            evict_index(writer, table, largest.expect("one is being built").1);
            return Ok(());
        }
        objects.sort_unstable();
        for (done, same_spot) in objects.chunk_by(|left, right| left.0 == right.0).enumerate() {
            if done > 0 && writer.has_spent(budget) {
                writer.indexes_mut().walked(table, Some(same_spot[0].0));
                return Ok(());
            }
            for &(spot, reference) in same_spot {
                writer.verify(guard, reference)?;
                if let Some(object) = store.entries(guard).object(reference) {
                    let work = writer.indexes_mut().add_walked(&object, spot);
                    writer.charge(work);
                }
            }
        }
        let next = spots.end().next();
        writer.indexes_mut().walked(table, next);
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
