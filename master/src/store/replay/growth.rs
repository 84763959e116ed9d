//! Grows the index for a replay before its first entry. Splitting buckets in one run is far cheaper
//! than splitting them between inserts, when they are full.
//!
//! # Invariants
//! 1. The index grows only by memory that is reserved for the replay and that the log does not use.

use parking_lot::MutexGuard;
use ramkeep_wire::limits::MAX_WORK;

use super::{Replay, ReplayError};
use crate::store::Store;
use crate::store::work::CountedHashes;

/// Buckets split under one hold of the writer's lock.
const SPLITS: usize = 256;

/// How a step of growth went.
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
    /// The admitted replay will add about so many objects.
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
        writer.replay_phase(self.id)?;
        if writer.indexes.free_unused() {
            MutexGuard::unlock_fair(writer);
            return Ok(IndexGrowth::Worked);
        }
        if writer.log.clients_segments() > writer.segments_of_clients() {
            return Ok(IndexGrowth::Waits);
        }
        let before = store.index().bytes();
        let hashes = CountedHashes::new(store.entries(&guard));
        let mut splits = (0..SPLITS).take_while(|_| hashes.work() < MAX_WORK);
        let is_open = splits.all(|_| writer.index.grow_for(self.expected, 1, &hashes));
        writer.charge(hashes.work());
        writer.report_corruption();
        let grown = store.index().bytes().saturating_sub(before);
        let is_paid = writer.spend_beside(self.id, grown);
        MutexGuard::unlock_fair(writer);
        if !(is_open && is_paid) {
            self.expected = 0;
        }
        Ok(IndexGrowth::Worked)
    }
}
