//! The sorted indexes of adopted segments. The standby has built them while it followed their master.
//!
//! # Invariants
//! 1. A fully built index has the sort key of each adopted object that is not in the log. A range query reads
//!    it together with the master's own index. If the index was not complete at the crash, the query waits
//!    until the copying ends (rule `include-adopted-segments`).
//! 2. The index may have stale sort keys. A range query checks each sort key against its object, and removes
//!    the stale ones.

use ramkeep_wire::TableId;
use ramkeep_wire::data::Status;
use ramkeep_wire::indexes::SortedBy;

use super::Adoptions;
use crate::state::answer::RefusedOp;
use crate::state::sorted::{BuildState, SortedIndex, SortedIndexes, SortedSet};

impl Adoptions {
    /// Whether the range queries on some sorted index must wait until the adopted objects are copied.
    pub(crate) fn ranges_await_copies(&self, own: &SortedIndexes) -> bool {
        own.tables.iter().any(|(table, all)| {
            all.iter().any(|index| adopted_set(self, *table, &index.by).is_err())
        })
    }
}

/// The sort keys of a table's adopted objects, if it has any. Fails unless they are complete.
pub(crate) fn adopted_set<'a>(
    adoptions: &'a Adoptions,
    table: TableId,
    by: &SortedBy,
) -> Result<Option<&'a SortedSet>, RefusedOp> {
    let is_read = adoptions.has_table(table);
    planted::hook!(RANGE_SKIPS_ADOPTED => let is_read = false);
    let Some(adoption) = adoptions.active.as_ref().filter(|_| is_read) else {
        return Ok(None);
    };
    let is_complete = |index: &SortedIndex| {
        planted::hook!(RANGE_OF_UNSORTED_ADOPTED => return true);
        index.state == BuildState::Built
    };
    let mut all = adoption.replicas.sorted.tables.get(&table).into_iter().flatten();
    let index = all.find(|index| index.by == *by && is_complete(index));
    Ok(Some(&index.ok_or(RefusedOp(Status::RetryLater))?.set))
}

/// Removes a stale sort key, so that later ranges do not visit it.
pub(crate) fn forget_adopted_sort_key(
    adoptions: &mut Adoptions,
    table: TableId,
    by: &SortedBy,
    sort_key: &[u8],
) {
    if let Some(adoption) = &mut adoptions.active {
        let sorted = &mut adoption.replicas.sorted;
        let all = sorted.tables.get_mut(&table).into_iter().flatten();
        for index in all.filter(|index| index.by == *by) {
            index.change(&mut sorted.bytes, |set| set.remove(sort_key));
        }
    }
}
