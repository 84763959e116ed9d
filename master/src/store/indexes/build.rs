//! Makes and drops indexes. The new ones of a table are filled by one walk through the hash index,
//! while writes keep them up to date.
//!
//! # Invariants
//! 1. A build never takes the last memory of clients. One that does not fit leaves nothing behind.

use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;
use ramkeep_memory::Guard;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::Object;
use ramkeep_wire::indexes::Indexes;
use ramkeep_wire::{Spot, TableId};

use super::sort_key::SortKeys;
use super::{BuildState, SortedIndex, SortedIndexes, SortedSet};
use crate::index::Reference;
use crate::store::answer::RefusedOp;
use crate::store::{Store, Writer, work};

/// Buckets of the hash index that are walked under one hold of the writer's lock.
const BUCKETS: usize = 32;

impl BuildState {
    /// The state of an empty index whose table `has_objects` here, or has none.
    pub(super) fn new(has_objects: bool) -> Self {
        match has_objects {
            true => Self::Walking(Spot(0)),
            false => Self::Built,
        }
    }
}

impl SortedIndex {
    /// Where its walk goes on, if it is being built.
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
    /// Makes the indexes that are new among `wanted`, and drops all others.
    pub(in crate::store) fn define(
        &mut self,
        wanted: &Indexes,
        has_objects: impl Fn(TableId) -> bool,
    ) {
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

    /// The first table whose indexes are being built, and the spot of the one that is furthest behind.
    pub(in crate::store) fn unbuilt(&self) -> Option<(TableId, Spot)> {
        self.tables.iter().find_map(|(table, all)| {
            Some((*table, all.iter().filter_map(SortedIndex::cursor).min()?))
        })
    }

    /// Adds an object to the indexes that lack its spot. Returns the work that this took.
    pub(in crate::store) fn add_walked(&mut self, object: &Object<'_>, spot: Spot) -> u64 {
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

    /// The walk of a table has passed all spots below `next`; `None`: all spots.
    pub(in crate::store) fn walked(&mut self, table: TableId, next: Option<Spot>) {
        for index in self.tables.get_mut(&table).into_iter().flatten() {
            if let Some(cursor) = index.cursor() {
                let next = next.map(|next| next.max(cursor));
                index.state = next.map_or(BuildState::Built, BuildState::Walking);
            }
        }
    }
}

impl Store {
    /// Makes the indexes that are new among `wanted`, and drops all others.
    pub fn set_indexes(&self, wanted: &Indexes) {
        let writer = &mut *self.writer();
        writer.indexes.define(wanted, |table| writer.quotas.used(table) > 0);
        self.builds.store(true, Ordering::Release);
    }

    /// Begins the builds again for which there is room. Returns whether any work is left.
    pub fn review_indexes(&self) -> bool {
        let writer = &mut *self.writer();
        if writer.resume_builds() || writer.indexes.unused_bytes > 0 {
            self.builds.store(true, Ordering::Release);
        }
        self.builds.load(Ordering::Acquire)
    }

    /// Builds or frees a little of an index. Returns whether it did.
    pub fn build_indexes(&self) -> bool {
        if !self.builds.load(Ordering::Acquire) {
            return false;
        }
        let guard = self.pin();
        let mut writer = self.writer();
        let has_worked = if writer.indexes.free_unused() {
            true
        } else if let Some((table, spot)) = writer.indexes.unbuilt() {
            writer.build(self, &guard, table, spot).is_ok()
        } else {
            self.builds.store(false, Ordering::Release);
            false
        };
        MutexGuard::unlock_fair(writer);
        has_worked
    }
}

impl Writer {
    /// Walks on from a spot. Fails if it waits for the cleaner or for a repair.
    fn build(
        &mut self,
        store: &Store,
        guard: &Guard,
        table: TableId,
        mut from: Spot,
    ) -> Result<(), RefusedOp> {
        let has_room = self.room(0) >= self.spared();
        if has_room && self.log.clients_segments() > self.segments_of_clients() {
            return Err(RefusedOp(Status::RetryLater));
        }
        let budget = self.budget();
        let mut bucket = Vec::new();
        let mut objects = Vec::new();
        for _ in 0..BUCKETS {
            let spots = store.index().bucket_at(from, &mut bucket);
            objects.clear();
            for &reference in &bucket {
                store.entries(guard).prefetch(reference);
            }
            for &reference in &bucket {
                let spot = self.spot_in(store, guard, table, reference, &spots)?;
                objects.extend(spot.filter(|spot| *spot >= from).map(|spot| (spot, reference)));
            }
            if !has_room && !objects.is_empty() {
                let is_built_here =
                    |of, index: &SortedIndex| of == table && index.cursor().is_some();
                let largest = self.indexes.largest(is_built_here);
                self.give_way(table, largest.expect("one is being built").1);
                return Ok(());
            }
            objects.sort_unstable();
            for (done, same_spot) in objects.chunk_by(|one, next| one.0 == next.0).enumerate() {
                if done > 0 && self.has_spent(budget) {
                    self.indexes.walked(table, Some(same_spot[0].0));
                    return Ok(());
                }
                for &(spot, reference) in same_spot {
                    self.verify(guard, reference)?;
                    if let Some(object) = store.entries(guard).object(reference) {
                        self.charged += self.indexes.add_walked(&object, spot);
                    }
                }
            }
            let next = spots.end().next();
            self.indexes.walked(table, next);
            match next {
                Some(next) if !self.has_spent(budget) => from = next,
                _ => break,
            }
        }
        Ok(())
    }

    /// The spot of an object of `table` in the bucket with these `spots`. `None` for other objects.
    fn spot_in(
        &mut self,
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
        self.charge(object.map_or(0, |object| work::of_look(object.key)));
        let spot = object.map(|object| entries.hash(&object).spot());
        // A corrupt key no longer hashes to its place in the index.
        let spot = spot.filter(|spot| spots.contains(spot));
        if spot.is_none() {
            self.verify(guard, reference)?;
        }
        Ok(spot)
    }
}
