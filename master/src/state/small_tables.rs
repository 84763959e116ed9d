//! The spots of the objects of small tables, so that their scans skip the rest of the hash index.
//!
//! # Invariants
//! 1. A table's list has the spots of all its objects in the index, or the table has no list.
//! 2. A table that has lost its list gets a new one only after it was empty.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use ramkeep_wire::{Spot, TableId};

use crate::state::changes::{ChangeObserver, KeyChange};

/// Maximum objects of a small table on one master.
pub const MAX_SMALL_TABLE: usize = 16_384;
/// Maximum objects in all lists. They take about 3 MiB, outside the memory budget.
const MAX_LISTED: usize = 8 * MAX_SMALL_TABLE;

/// The tables that have objects in the index.
#[derive(Debug, Default)]
pub(crate) struct SmallTables {
    tables: BTreeMap<TableId, TableSpots>,
    listed: usize,
}

#[derive(Debug)]
struct TableSpots {
    objects: usize,
    /// The number of objects at each spot.
    list: Option<BTreeMap<Spot, u32>>,
}

impl ChangeObserver for SmallTables {
    #[inline(always)]
    fn key_changed(&mut self, change: &KeyChange<'_>) {
        // Clients cannot scan locks and commit records.
        if change.table.is_shadow() {
            return;
        }
        if change.old.is_none() {
            self.added(change.table, change.hash.spot());
        } else if change.new.is_none() {
            self.removed(change.table, change.hash.spot());
        }
    }
}

impl SmallTables {
    /// Records that a key has entered the index.
    fn added(&mut self, table: TableId, spot: Spot) {
        let new = || TableSpots { objects: 0, list: Some(BTreeMap::new()) };
        let spots = self.tables.entry(table).or_insert_with(new);
        if let Some(list) = &mut spots.list {
            if spots.objects < MAX_SMALL_TABLE && self.listed < MAX_LISTED {
                *list.entry(spot).or_default() += 1;
                self.listed += 1;
            } else {
                spots.list = None;
                self.listed -= spots.objects;
            }
        }
        spots.objects += 1;
    }

    /// Records that a key has left the index.
    fn removed(&mut self, table: TableId, spot: Spot) {
        let Some(spots) = self.tables.get_mut(&table) else { return };
        if let Some(list) = &mut spots.list {
            let Entry::Occupied(mut count) = list.entry(spot) else { return };
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
            self.listed -= 1;
        }
        spots.objects -= 1;
        if spots.objects == 0 {
            self.tables.remove(&table);
        }
    }

    /// The next `count` occupied spots of a table, beginning at `from`. `None` if it has no list.
    pub(crate) fn next_spots(
        &self,
        table: TableId,
        from: Spot,
        count: usize,
    ) -> Option<OccupiedSpots> {
        let spots = match self.tables.get(&table) {
            Some(known) => {
                known.list.as_ref()?.range(from..).map(|(spot, _)| *spot).take(count).collect()
            }
            None => Vec::new(),
        };
        Some(OccupiedSpots { are_all: spots.len() < count, spots })
    }
}

/// A section of a table's list. The default knows nothing, and skips no spot.
#[derive(Debug, Default)]
pub(crate) struct OccupiedSpots {
    spots: Vec<Spot>,
    /// Whether the section reaches the end of the list.
    are_all: bool,
}

impl OccupiedSpots {
    /// The first spot after `done` that may have an object of the table.
    pub(crate) fn after(&self, done: Spot) -> Option<Spot> {
        let next = self.spots.get(self.spots.partition_point(|spot| *spot <= done));
        next.copied().or_else(|| done.next().filter(|_| !self.are_all))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: TableId = TableId(1);

    #[test]
    fn a_spot_stays_until_its_last_object_is_removed() {
        let mut small = SmallTables::default();
        [5, 5, 9].into_iter().for_each(|spot| small.added(TABLE, Spot(spot)));
        for next in [5, 9] {
            small.removed(TABLE, Spot(5));
            assert_eq!(
                small.next_spots(TABLE, Spot(0), 8).unwrap().after(Spot(0)),
                Some(Spot(next))
            );
        }
    }

    #[test]
    fn nothing_is_skipped_beyond_a_section_unless_the_list_ends_there() {
        let mut small = SmallTables::default();
        [5, 9].into_iter().for_each(|spot| small.added(TABLE, Spot(spot)));
        assert_eq!(small.next_spots(TABLE, Spot(0), 1).unwrap().after(Spot(6)), Some(Spot(7)));
        assert_eq!(small.next_spots(TABLE, Spot(0), 3).unwrap().after(Spot(9)), None);
    }

    #[test]
    fn a_table_that_outgrew_its_list_has_none_until_it_is_empty() {
        let mut small = SmallTables::default();
        let spots = (0..=MAX_SMALL_TABLE as u64).map(Spot);
        spots.clone().for_each(|spot| small.added(TABLE, spot));
        for spot in spots {
            assert!(small.next_spots(TABLE, Spot(0), 1).is_none());
            small.removed(TABLE, spot);
        }
        assert!(small.tables.is_empty() && small.listed == 0);
    }

    #[test]
    fn all_lists_together_are_bounded() {
        let mut small = SmallTables::default();
        for spot in 0..2 * MAX_LISTED as u64 {
            small.added(TableId(spot as u32 % 100), Spot(spot));
        }
        let lists = small.tables.values().flat_map(|spots| &spots.list);
        assert_eq!(lists.map(BTreeMap::len).sum::<usize>(), small.listed);
        assert!((MAX_LISTED / 2..=MAX_LISTED).contains(&small.listed));
    }
}
