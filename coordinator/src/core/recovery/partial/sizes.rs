//! Estimates the memory that each table of a crashed master needs.
//!
//! The masters' reports give most sizes. But a leader that was elected after the crash knows nothing of a table
//! that lay on the crashed master alone. Such tables form a *group*, of which only an upper bound is known. A
//! master that refuses a group has measured it, and the group is then halved. So a few large tables are found
//! among many small ones in few replays. Say that a master has room for 30 MiB, and that `c` is large:
//!
//! ```text
//!  probe   a b c d   refused with 100 MiB
//!  probe   a b       replayed
//!  probe   c d       refused with 98 MiB
//!  probe   c         refused with 97 MiB, which is its size from now on
//!  probe   d         replayed
//! ```
//!
//! # Invariants
//! 1. After a refusal, the sizes of the refused tablets add up to at least what was measured.
//! 2. A recovery has at most [`MAX_GROUPS`] groups in all.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::TableId;
use ramkeep_wire::order::TabletGrant;

/// Maximum number of groups, and so of probes. It is enough to find two large tables among the most tables
/// that a cluster can have. After that, the tables of a refused group count as equally large.
const MAX_GROUPS: u32 = 64;
/// If a measurement exceeds the estimate by this factor, it is unknown which of its tables is to blame.
const MAX_ERROR: f64 = 2.0;

#[derive(Clone, Copy, Debug, Default)]
struct TableEstimate {
    bytes_per_hash: f64,
    /// Set if only the sum over the tables of this group means anything, as an upper bound.
    group: Option<u32>,
}

/// The sizes of a crashed master's tables.
#[derive(Clone, Debug, Default)]
pub(in crate::core::recovery) struct LostSizes {
    tables: BTreeMap<TableId, TableEstimate>,
    /// The number of the last group.
    groups: u32,
}

impl LostSizes {
    /// Divides the `total` bytes of `ranges` among their tables, by the `reported` bytes for each key hash.
    pub(super) fn new(
        ranges: &[TabletGrant],
        reported: impl Fn(TableId) -> Option<f64>,
        total: u64,
    ) -> Self {
        let estimate = |range: &TabletGrant| {
            let unknown = TableEstimate { bytes_per_hash: 0.0, group: Some(0) };
            let known = |bytes_per_hash| TableEstimate { bytes_per_hash, group: None };
            (range.table, reported(range.table).map_or(unknown, known))
        };
        let mut sizes = Self { tables: ranges.iter().map(estimate).collect(), groups: 0 };
        // Reports include sorted indexes, and a recovery of everything needs no room for those.
        let factor = total as f64 / sizes.sum(ranges.iter().copied());
        if factor < 1.0 {
            sizes.tables.values_mut().for_each(|table| table.bytes_per_hash *= factor);
        }
        sizes.correct(ranges, total);
        sizes
    }

    pub(super) fn bytes_per_hash(&self, table: TableId) -> f64 {
        self.tables.get(&table).map_or(0.0, |table| table.bytes_per_hash)
    }

    /// The table's group, if its own size is unknown.
    pub(super) fn group(&self, table: TableId) -> Option<u32> {
        self.tables.get(&table)?.group
    }

    /// The bytes of these ranges. Each group counts with its upper bound.
    pub(in crate::core::recovery) fn bytes(
        &self,
        ranges: impl Iterator<Item = TabletGrant>,
    ) -> u64 {
        self.sum(ranges).round() as u64
    }

    fn sum(&self, ranges: impl Iterator<Item = TabletGrant>) -> f64 {
        ranges.map(|range| self.bytes_per_hash(range.table) * hashes(&range)).sum()
    }

    /// Records that `ranges` were found to take `bytes` together.
    pub(in crate::core::recovery) fn correct(&mut self, ranges: &[TabletGrant], bytes: u64) {
        let bytes = bytes as f64;
        let tables = BTreeSet::from_iter(ranges.iter().map(|range| range.table));
        let (grouped, known): (Vec<TabletGrant>, Vec<TabletGrant>) =
            ranges.iter().partition(|range| self.group(range.table).is_some());
        let expected = self.sum(known.iter().copied());
        if !grouped.is_empty() {
            // If the group was measured beside other tables, it may fit by itself, and is not halved yet.
            self.regroup(&grouped, (bytes - expected).max(0.0), known.is_empty());
        } else if bytes > MAX_ERROR * expected {
            self.regroup(ranges, bytes, true);
        } else if bytes > expected {
            for table in tables {
                self.tables.entry(table).or_default().bytes_per_hash *= bytes / expected;
            }
        }
    }

    /// Makes new groups of the tables of `ranges`, which take `bytes` together.
    fn regroup(&mut self, ranges: &[TabletGrant], bytes: f64, is_measured_alone: bool) {
        let mut widths: BTreeMap<TableId, f64> = BTreeMap::new();
        for range in ranges {
            *widths.entry(range.table).or_default() += hashes(range);
        }
        let tables = Vec::from_iter(widths);
        let width = |tables: &[(TableId, f64)]| tables.iter().map(|(_, width)| width).sum::<f64>();
        let count = if is_measured_alone { 2 } else { 1 };
        let is_final = (is_measured_alone && tables.len() == 1) || self.groups + count > MAX_GROUPS;
        let count = if is_final { 1 } else { count };
        for members in tables.chunks(tables.len().div_ceil(count as usize).max(1)) {
            self.groups += u32::from(!is_final);
            // Either half may have all the bytes.
            let bytes_per_hash = bytes / width(members);
            let estimate =
                TableEstimate { bytes_per_hash, group: (!is_final).then_some(self.groups) };
            self.tables.extend(members.iter().map(|(table, _)| (*table, estimate)));
        }
    }
}

/// The number of key hashes in a range.
pub(super) fn hashes(range: &TabletGrant) -> f64 {
    (range.last.0 - range.first.0) as f64 + 1.0
}
