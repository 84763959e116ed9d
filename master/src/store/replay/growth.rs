//! Grows the index for a replay before its first entry. Splitting buckets in one run is far cheaper
//! than splitting them between inserts, when they are full.
//!
//! # Invariants
//! 1. The index grows only by memory that is reserved for the replay and that the log does not use.

use parking_lot::MutexGuard;

use super::Replay;
use crate::state::ReplayError;
use crate::store::engine::Store;

/// Buckets split under one hold of the writer's lock.
const SPLITS: usize = 256;

/// The outcome of one step of index growth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IndexGrowth {
    /// There is more to do.
    Worked,
    /// The cleaner must free memory first.
    Waits,
    /// The index is large enough.
    Done,
}

impl Replay {
    /// Sets the estimated number of objects that the admitted replay will add.
    pub(crate) fn expect(&mut self, store: &Store, objects: u64) {
        self.expected = store.index().len().saturating_add(objects);
    }

    /// Does a step of growing the index for the expected objects.
    pub(crate) fn grow_index(&mut self, store: &Store) -> Result<IndexGrowth, ReplayError> {
        if !store.index().is_small_for(self.expected) {
            return Ok(IndexGrowth::Done);
        }
        store.index().populate_buckets(2 * SPLITS as u64);
        let guard = store.pin();
        let mut writer = store.writer();
        writer.replays().phase(self.id)?;
        if writer.indexes.free_unused() {
            MutexGuard::unlock_fair(writer);
            return Ok(IndexGrowth::Worked);
        }
        if writer.log().client_segment_count() > writer.client_segment_limit() {
            return Ok(IndexGrowth::Waits);
        }
        let may_grow = writer.grow_index(&guard, self.id, self.expected, SPLITS);
        MutexGuard::unlock_fair(writer);
        if !may_grow {
            self.expected = 0;
        }
        Ok(IndexGrowth::Worked)
    }
}
