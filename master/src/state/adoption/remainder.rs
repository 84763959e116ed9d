//! Estimates the adopted data that is not in this master's log yet. The estimate begins with the last
//! report of the crashed master.

use std::collections::BTreeMap;

use ramkeep_wire::TableId;
use ramkeep_wire::coordinator::MasterStats;
use ramkeep_wire::data::TableCounts;
use ramkeep_wire::order::{LostTablet, TabletGrant};
use ramkeep_wire::standby::DataSize;

use crate::index;
use crate::state::memory::MemoryNeed;
use crate::state::tablets::{Tablets, width};

/// The data that is left to copy.
#[derive(Clone, Debug, Default)]
pub(crate) struct Remainder {
    /// The table counts that the crashed master last reported.
    reported: BTreeMap<TableId, TableCounts>,
    /// Bytes of keys and values, by table.
    tables: BTreeMap<TableId, u64>,
    /// Bytes of entries.
    live: u64,
    objects: u64,
    /// Bytes reserved for longer tombstones, and bytes that may be unused at segment ends.
    reserved: u64,
    unused: u64,
    /// Bytes of their sort keys.
    sorted: u64,
}

impl Remainder {
    /// All of a master's data.
    pub(crate) fn whole(size: &DataSize) -> Self {
        Self {
            reported: size.tables.iter().copied().collect(),
            tables: size.tables.iter().map(|(table, counts)| (*table, counts.bytes)).collect(),
            live: size.live,
            objects: size.objects.objects,
            reserved: size.objects.reserved,
            unused: size.objects.unused,
            sorted: size.sorted,
        }
    }

    /// Estimates the data in the `adopted` subset of `all` tablets of a master.
    pub(crate) fn new(size: &DataSize, all: &[LostTablet], adopted: &Tablets) -> Self {
        let had = hashes_by_table(all.iter().map(|tablet| tablet.range));
        let has = hashes_by_table(adopted.iter().map(|tablet| tablet.range));
        let mut remainder = Self::whole(size);
        for (table, _) in &size.tables {
            let hashes = |of: &BTreeMap<TableId, u128>| of.get(table).copied().unwrap_or(0);
            remainder.keep_part(*table, hashes(&has), hashes(&had));
        }
        remainder
    }

    /// Scales a table's estimate down to `kept` of its `all` key hashes, assuming that the data is spread
    /// evenly over the hashes. Returns the bytes of keys and values by which the estimate has fallen.
    pub(super) fn keep_part(&mut self, table: TableId, kept: u128, all: u128) -> u64 {
        if kept >= all && kept > 0 {
            return 0;
        }
        let payload = self.payload().max(1);
        let bytes = self.tables.entry(table).or_default();
        let gone = *bytes - (u128::from(*bytes) * kept / all.max(1)) as u64;
        *bytes -= gone;
        let Self { live, objects, reserved, unused, sorted, .. } = self;
        for figure in [live, objects, reserved, unused, sorted] {
            *figure -= (u128::from(*figure) * u128::from(gone) / u128::from(payload)) as u64;
        }
        gone
    }

    /// Subtracts a copied object with `payload` bytes of key and value in an entry of `entry`
    /// bytes. Returns the payload bytes by which the estimate has fallen.
    pub(crate) fn copied(&mut self, table: TableId, payload: usize, entry: usize) -> u64 {
        self.live = self.live.saturating_sub(entry as u64);
        self.sorted -= self.sorted / self.objects.max(1);
        self.objects = self.objects.saturating_sub(1);
        let Some(bytes) = self.tables.get_mut(&table) else {
            return 0;
        };
        let gone = (payload as u64).min(*bytes);
        *bytes -= gone;
        gone
    }

    /// The bytes of keys and values, by table.
    pub(super) fn tables(&self) -> impl Iterator<Item = (TableId, u64)> {
        self.tables.iter().map(|(table, bytes)| (*table, *bytes))
    }

    /// Estimates a table's remaining keys and expiring keys from its remaining bytes. The other counts are
    /// zero.
    pub(crate) fn keys_of(&self, table: TableId) -> TableCounts {
        TableCounts { parts: 0, ..self.objects_of(table) }
    }

    /// Like [`Self::keys_of`], but also estimates the parts of large values.
    pub(crate) fn objects_of(&self, table: TableId) -> TableCounts {
        let all = self.reported.get(&table).copied().unwrap_or_default();
        let left = u128::from(self.tables.get(&table).copied().unwrap_or(0));
        let part = |count: u64| (u128::from(count) * left / u128::from(all.bytes.max(1))) as u64;
        let [keys, expiring, parts] = [all.keys, all.expiring, all.parts].map(part);
        TableCounts { keys, expiring, parts, ..TableCounts::default() }
    }

    pub(super) fn live(&self) -> u64 {
        self.live
    }

    pub(crate) fn objects(&self) -> u64 {
        self.objects
    }

    pub(crate) fn sorted(&self) -> u64 {
        self.sorted
    }

    fn payload(&self) -> u64 {
        self.tables.values().fold(0, |sum, bytes| sum.saturating_add(*bytes))
    }

    /// The memory that the copies need. Their keys are in two indexes until all are copied.
    pub(crate) fn need(&self) -> MemoryNeed {
        // Clamp, so that sums cannot overflow. A larger need would not fit anyway.
        let bounded = |bytes: u64| bytes.min(u64::MAX >> 8);
        MemoryNeed {
            bytes: bounded(self.live.saturating_add(self.reserved)),
            ends: bounded(self.unused),
            off_log: bounded(index::bytes_for(self.objects)) * 2,
            ..MemoryNeed::default()
        }
    }

    /// Adds the remaining data to the master's statistics, as if it were copied already.
    pub(crate) fn add_to(&self, stats: &mut MasterStats) {
        stats.live = stats.live.saturating_add(self.live);
        stats.objects = stats.objects.saturating_add(self.objects);
        stats.payload = stats.payload.saturating_add(self.payload());
        stats.index = stats.index.saturating_add(index::bytes_for(self.objects));
    }
}

fn hashes_by_table(ranges: impl Iterator<Item = TabletGrant>) -> BTreeMap<TableId, u128> {
    let mut tables = BTreeMap::new();
    for range in ranges.filter(|range| range.first <= range.last) {
        *tables.entry(range.table).or_default() += width(&range);
    }
    tables
}
