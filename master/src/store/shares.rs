//! Estimates what ranges of key hashes hold. The hash spreads a table's keys evenly.

use std::collections::BTreeMap;

use ramkeep_wire::moves::MAX_MOVED_RANGES;
use ramkeep_wire::order::{LastReport, TabletGrant};
use ramkeep_wire::{KeyHash, TableId};

use super::Store;
use super::quotas::width;

/// No tablet is split for less than `1 / WORTH_A_SPLIT` of an offer.
const WORTH_A_SPLIT: u64 = 8;

impl Store {
    /// For each table, the part of this master's objects that one owned hash has.
    fn densities(&self) -> BTreeMap<TableId, f64> {
        let mut tables = BTreeMap::new();
        for tablet in self.tablets().iter() {
            *tables.entry(tablet.range.table).or_default() += width(&tablet.range) as f64;
        }
        let writer = self.writer();
        let all = writer.account.payload.max(1) as f64;
        for (table, hashes) in &mut tables {
            *hashes = writer.quotas.used(*table) as f64 / all / *hashes;
        }
        tables
    }

    /// The bytes of the entries in these owned ranges, and what they need besides.
    pub(crate) fn estimate(&self, ranges: &[TabletGrant]) -> (u64, LastReport) {
        let (densities, stats) = (self.densities(), self.stats());
        let share_of = |one: &TabletGrant| Some(densities.get(&one.table)? * width(one) as f64);
        let share: f64 = ranges.iter().filter_map(share_of).sum();
        let part = |whole: u64| (whole as f64 * share) as u64;
        let objects = LastReport {
            reserved: part(stats.reserved),
            objects: part(stats.objects),
            unused: part(stats.unused),
        };
        (part(stats.live), objects)
    }

    /// Ranges with about `bytes` of entries: whole tablets, the largest first, and then the end of one
    /// more. Empty tablets are among them only if all is asked for.
    pub(crate) fn offer(&self, bytes: u64, may_split: bool) -> Vec<TabletGrant> {
        let (densities, live) = (self.densities(), self.stats().live as f64);
        let sized = |range: TabletGrant| {
            let density = densities.get(&range.table).copied().unwrap_or_default();
            ((density * width(&range) as f64 * live) as u64, range)
        };
        let mut tablets = Vec::from_iter(self.tablets().iter().map(|one| sized(one.range)));
        tablets.sort_unstable();
        let (mut offered, mut left, mut too_large) = (Vec::new(), bytes, None);
        for (size, range) in tablets.into_iter().rev() {
            if size > left {
                too_large = Some((size, range));
            } else if (size > 0 || bytes == u64::MAX) && offered.len() + 1 < MAX_MOVED_RANGES {
                left -= size;
                offered.push(range);
            }
        }
        if let Some((size, range)) = too_large
            && may_split
            && left > bytes / WORTH_A_SPLIT
        {
            let hashes = (width(&range) - 1) * u128::from(left.min(size)) / u128::from(size);
            let first = KeyHash(range.last.0 - hashes as u64);
            offered.push(TabletGrant { first, ..range });
        }
        offered
    }
}
