//! A disk under a [`MemoryStore`](crate::MemoryStore), for the simulator and for tests.
//!
//! # Invariants
//! 1. A sync makes durable what was written before it began, and only once it has ended.
//! 2. After a power failure each sector that is not synced has its durable bytes, those of the
//!    running sync, or its newest ones. Sectors do not tear, and keep no order among themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::store::Area;

const SECTOR: usize = 512;

type Sector = (Area, usize);

/// The difference between a store's bytes and those on its disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimulatedDisk {
    /// The durable bytes of the sectors that are not synced.
    durable: BTreeMap<Sector, Vec<u8>>,
    /// The sectors that the running sync writes.
    syncing: BTreeMap<Sector, Vec<u8>>,
    /// The sectors that were written since it began.
    dirty: BTreeSet<Sector>,
}

pub(crate) fn range_of(sector: usize) -> Range<usize> {
    sector * SECTOR..(sector + 1) * SECTOR
}

impl SimulatedDisk {
    /// Marks `range` of an area as dirty before a write. `bytes` are the area's old contents.
    pub(crate) fn writing(&mut self, area: Area, range: Range<usize>, bytes: &[u8]) {
        for sector in range.start / SECTOR..range.end.div_ceil(SECTOR) {
            let old = || bytes[range_of(sector)].to_vec();
            self.durable.entry((area, sector)).or_insert_with(old);
            self.dirty.insert((area, sector));
        }
    }

    /// Returns the number of bytes that the sync writes.
    pub(crate) fn begin_sync<'a>(&mut self, bytes: impl Fn(Area) -> &'a [u8]) -> usize {
        for (area, sector) in std::mem::take(&mut self.dirty) {
            let now = bytes(area)[range_of(sector)].to_vec();
            self.syncing.insert((area, sector), now);
        }
        self.syncing.len() * SECTOR
    }

    pub(crate) fn finish_sync(&mut self) {
        for (sector, bytes) in std::mem::take(&mut self.syncing) {
            if self.dirty.contains(&sector) {
                self.durable.insert(sector, bytes);
            } else {
                self.durable.remove(&sector);
            }
        }
    }

    /// As on ext4, no later sync writes these sectors unless they are written again.
    pub(crate) fn fail_sync(&mut self) {
        self.syncing.clear();
    }

    /// Syncs one area at once.
    pub(crate) fn sync_area(&mut self, area: Area) {
        self.durable.retain(|sector, _| sector.0 != area);
        self.syncing.retain(|sector, _| sector.0 != area);
        self.dirty.retain(|sector| sector.0 != area);
    }

    /// Returns the sectors to revert, with their bytes. `is_written` decides each unsynced write.
    pub(crate) fn lose_power(
        &mut self,
        mut is_written: impl FnMut() -> bool,
    ) -> Vec<(Sector, Vec<u8>)> {
        let Self { durable, mut syncing, .. } = std::mem::take(self);
        let back = durable.into_iter().filter_map(|(sector, old)| {
            let between = syncing.remove(&sector).filter(|_| is_written());
            (!is_written()).then(|| (sector, between.unwrap_or(old)))
        });
        back.collect()
    }
}
