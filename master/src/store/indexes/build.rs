//! Makes and drops indexes. A new one is filled by a walk through the hash index, while writes keep
//! it up to date.
//!
//! # Invariants
//! 1. A build never takes the last memory of clients. One that does not fit leaves nothing behind.

use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;
use ramkeep_memory::Guard;
use ramkeep_wire::indexes::Indexes;
use ramkeep_wire::report::IndexReport;
use ramkeep_wire::{Spot, TableId};

use super::sort_key::sort_key;
use super::{BuildState, SortedIndex, SortedIndexes, SortedSet};
use crate::store::{Store, Writer};

/// Buckets of the hash index that are walked under one hold of the writer's lock.
const BUCKETS: usize = 32;
/// Leaves of an unused set that are freed under one hold.
const LEAVES: usize = 1_024;
/// A build leaves one in so many bytes of the memory to clients. After it has failed, it begins again
/// when as much more is free.
const SPARED_PART: u64 = 32;

impl SortedIndexes {
    /// The first index that is being built: its table, its place there, and its next spot.
    fn unbuilt(&self) -> Option<(TableId, usize, Spot)> {
        self.tables.iter().find_map(|(table, all)| {
            (all.iter().enumerate()).find_map(|(at, index)| match index.state {
                BuildState::Walking(spot) => Some((*table, at, spot)),
                BuildState::Built | BuildState::NoRoom(_) => None,
            })
        })
    }
}

impl Store {
    /// Makes the indexes that are new among `wanted`, and drops all others.
    pub fn set_indexes(&self, wanted: &Indexes) {
        let writer = &mut *self.writer();
        let mut known = std::mem::take(&mut writer.indexes.tables);
        for (table, name, by) in wanted.iter() {
            let known = known.entry(table).or_default();
            let is_it = |index: &mut SortedIndex| index.name == name && index.by == *by;
            let index = known.extract_if(.., is_it).next();
            let index = index.unwrap_or_else(|| SortedIndex {
                name: name.to_owned(),
                by: by.clone(),
                set: SortedSet::default(),
                state: match writer.quotas.used(table) {
                    0 => BuildState::Built,
                    _ => BuildState::Walking(Spot(0)),
                },
            });
            writer.indexes.tables.entry(table).or_default().push(index);
        }
        let dropped = known.into_values().flatten().map(|index| index.set);
        writer.indexes.unused.extend(dropped);
        self.builds.store(true, Ordering::Release);
    }

    /// What this master reports of its sorted indexes.
    #[must_use]
    pub fn index_report(&self) -> IndexReport {
        let indexes = &self.writer().indexes;
        let mut waiting = Vec::new();
        for (table, all) in &indexes.tables {
            let lacking = (all.iter()).filter(|one| matches!(one.state, BuildState::NoRoom(_)));
            waiting.extend(lacking.map(|index| (*table, index.name.clone())));
        }
        let bytes = indexes.bytes;
        IndexReport { bytes, waiting }
    }

    /// Begins the builds again for which there is room. Returns whether any work is left.
    pub fn review_indexes(&self) -> bool {
        let writer = &mut *self.writer();
        let room = (!writer.indexes.tables.is_empty()).then(|| writer.room(0));
        for index in writer.indexes.tables.values_mut().flatten() {
            if matches!(index.state, BuildState::NoRoom(needed) if Some(needed) <= room) {
                index.state = BuildState::Walking(Spot(0));
                self.builds.store(true, Ordering::Release);
            }
        }
        self.builds.load(Ordering::Acquire)
    }

    /// Builds or frees a little of an index. Returns whether it did.
    pub fn build_indexes(&self) -> bool {
        if !self.builds.load(Ordering::Acquire) {
            return false;
        }
        let (guard, mut writer) = (self.pin(), self.writer());
        let indexes = &mut writer.indexes;
        let has_worked = if let Some(mut set) = indexes.unused.pop() {
            indexes.bytes -= set.bytes();
            set.free(LEAVES);
            indexes.bytes += set.bytes();
            indexes.unused.extend((set.bytes() > 0).then_some(set));
            true
        } else if let Some(unbuilt) = indexes.unbuilt() {
            writer.build(self, &guard, unbuilt)
        } else {
            self.builds.store(false, Ordering::Release);
            false
        };
        MutexGuard::unlock_fair(writer);
        has_worked
    }
}

impl Writer {
    /// Walks on. Returns false if it waits for the cleaner or for a repair.
    fn build(&mut self, store: &Store, guard: &Guard, unbuilt: (TableId, usize, Spot)) -> bool {
        let (table, at, spot) = unbuilt;
        let (room, spared) = (self.room(0), self.account.budget() / SPARED_PART);
        if room >= spared && self.log.clients_segments() > self.segments_of_clients() {
            return false;
        }
        let (entries, mut bucket, mut next) = (store.entries(guard), Vec::new(), Some(spot));
        let mut objects = Vec::new();
        for _ in 0..BUCKETS {
            let Some(spot) = next else { break };
            let spots = store.index().bucket_at(spot, &mut bucket);
            bucket.iter().for_each(|one| entries.prefetch(*one));
            objects.extend_from_slice(&bucket);
            next = spots.end().next();
        }
        let is_wanted = |one: &_| entries.object(*one).is_none_or(|one| one.table == table);
        objects.retain(is_wanted);
        if objects.iter().any(|one| self.verify(guard, *one).is_err()) {
            return false;
        }
        let SortedIndexes {
            tables,
            unused,
            bytes,
        } = &mut self.indexes;
        let index = &mut tables.get_mut(&table).expect("it was just found")[at];
        if room < spared && !objects.is_empty() {
            let name = &index.name;
            tracing::warn!(%table, name, "no memory for an index: add a server, or drop the index");
            index.state = BuildState::NoRoom(room + index.set.bytes() + spared);
            unused.push(std::mem::take(&mut index.set));
            return true;
        }
        for object in objects.iter().filter_map(|one| entries.object(*one)) {
            if let Some(sort_key) = sort_key(&index.by, object.key, object.value) {
                index.change(bytes, |set| set.insert(&sort_key));
            }
        }
        index.state = next.map_or(BuildState::Built, BuildState::Walking);
        true
    }
}
