//! The sorted indexes of adopted segments. The standby has built them while it followed their master.
//!
//! # Invariants
//! 1. A built one has the sort key of each adopted object that is not in the log. A range reads it
//!    together with the master's own index, or waits for the end of the copying (SAFETY 97).
//! 2. It may have further sort keys. A range checks each against its object, and removes the others.

use ramkeep_wire::TableId;
use ramkeep_wire::data::Status;
use ramkeep_wire::indexes::SortedBy;

use super::{BuildState, SortedIndex, SortedSet};
use crate::mutants;
use crate::store::Writer;
use crate::store::answer::RefusedOp;

impl Writer {
    /// The sort keys of a table's adopted objects, if it has any. Fails unless they are complete.
    pub(super) fn adopted_set(
        &self,
        table: TableId,
        by: &SortedBy,
    ) -> Result<Option<&SortedSet>, RefusedOp> {
        let is_read = self.has_adopted(table) && !mutants::RANGE_SKIPS_ADOPTED.is_planted();
        let Some(adoption) = self.adoptions.active.as_ref().filter(|_| is_read) else {
            return Ok(None);
        };
        let is_complete = |index: &SortedIndex| {
            index.state == BuildState::Built || mutants::RANGE_OF_UNSORTED_ADOPTED.is_planted()
        };
        let mut all = adoption.replicas.sorted.tables.get(&table).into_iter().flatten();
        let index = all.find(|index| index.by == *by && is_complete(index));
        Ok(Some(&index.ok_or(RefusedOp(Status::RetryLater))?.set))
    }

    /// Whether the ranges of some index wait until the adopted objects are copied.
    pub(in crate::store) fn ranges_await_copies(&self) -> bool {
        self.indexes.tables.iter().any(|(table, all)| {
            all.iter().any(|index| self.adopted_set(*table, &index.by).is_err())
        })
    }

    /// Removes a sort key that no object has, so that no further range meets it.
    pub(super) fn forget_adopted_sort_key(
        &mut self,
        table: TableId,
        by: &SortedBy,
        sort_key: &[u8],
    ) {
        if let Some(adoption) = &mut self.adoptions.active {
            let sorted = &mut adoption.replicas.sorted;
            let all = sorted.tables.get_mut(&table).into_iter().flatten();
            for index in all.filter(|index| index.by == *by) {
                index.change(&mut sorted.bytes, |set| set.remove(sort_key));
            }
        }
    }
}
