//! The ranges that wait to be swept out of the index.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{KeyHash, Spot, TableId};

use crate::index::Reference;
use crate::store::tablets::overlap;

/// The ranges to sweep, and a cursor that cycles through the index.
#[derive(Debug, Default)]
pub(in crate::store) struct Sweep {
    /// Disjoint ranges: (table, last hash) to (first hash, spot where its sweep began). A range is
    /// done when the cursor returns to that spot.
    pub(super) ranges: BTreeMap<(TableId, KeyHash), (KeyHash, Spot)>,
    /// The spots at which a range may be done. Other buckets need no look at all ranges.
    pub(super) ends: BTreeSet<Spot>,
    /// The cursor.
    pub(super) at: Spot,
    /// The first bucket with a corrupt object since the sweep last made progress.
    pub(super) first_waiting: Option<Spot>,
    /// All that is left waits for memory to be repaired.
    pub(super) waits: bool,
    /// Kept to save allocations.
    pub(super) bucket: Vec<Reference>,
}

impl Sweep {
    pub(in crate::store) fn add(&mut self, mut range: TabletGrant) {
        // Merge with overlapping ranges, whose sweep starts over.
        while let Some(other) = self.overlapping(&range) {
            self.ranges.remove(&(other.table, other.last));
            range.first = range.first.min(other.first);
            range.last = range.last.max(other.last);
        }
        let TabletGrant { table, first, last } = range;
        self.ranges.insert((table, last), (first, self.at));
        self.ends.insert(self.at);
        self.first_waiting = None;
    }

    fn overlapping(&self, range: &TabletGrant) -> Option<TabletGrant> {
        let mut after = self.ranges.range((range.table, range.first)..);
        let (&(table, last), &(first, _)) = after.next()?;
        let next = TabletGrant { table, first, last };
        overlap(&next, range).then_some(next)
    }

    /// The ranges that are still to be swept.
    pub(in crate::store) fn pending(&self) -> impl Iterator<Item = TabletGrant> {
        let ranges = self.ranges.iter();
        ranges.map(|(&(table, last), &(first, _))| TabletGrant { table, first, last })
    }

    /// Whether something in this range is still to be swept.
    pub(in crate::store) fn is_pending(&self, range: &TabletGrant) -> bool {
        self.overlapping(range).is_some()
    }

    /// Whether some memory is about to be given back.
    pub(in crate::store) fn gives_back(&self) -> bool {
        !self.ranges.is_empty() && !self.waits
    }
}
