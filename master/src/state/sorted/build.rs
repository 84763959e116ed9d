//! Creates and drops indexes. One walk through the hash index fills a table's new indexes, while
//! writes keep them up to date.
//!
//! # Invariants
//! 1. A build leaves headroom for clients. A build that does not fit frees all its memory.

use ramkeep_wire::entry::Object;
use ramkeep_wire::indexes::Indexes;
use ramkeep_wire::{Spot, TableId};

use super::set::SortedSet;
use super::sort_key::SortKeys;
use super::{BuildState, SortedIndex, SortedIndexes};
use crate::state::work;

impl BuildState {
    /// The initial state of an index. It needs a build only if its table `has_objects` here.
    pub(crate) fn new(has_objects: bool) -> Self {
        if has_objects { Self::Walking(Spot(0)) } else { Self::Built }
    }
}

impl SortedIndex {
    /// The build's cursor, if the index is being built.
    pub(crate) fn cursor(&self) -> Option<Spot> {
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
