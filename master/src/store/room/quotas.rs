//! Quotas: the bytes of keys and values that each table has on this master, and may have.
//!
//! # Invariants
//! 1. Every object in the index is counted, also in a table without a quota. So a new quota
//!    applies at once. A lock counts with the bytes that its commit will add.
//! 2. A master's share of a quota is its share of the table's key hashes. Masters never ask each
//!    other.
//! 3. Only a client's mutation that adds bytes is refused. Replay and cleaning do not ask.
//! 4. Transactions that shrink a table as a whole take it at most [`QUOTA_OVERDRAFT`] above its share,
//!    or above its use if that was higher.

use std::collections::BTreeMap;

use ramkeep_wire::TableId;
use ramkeep_wire::access::Access;
use ramkeep_wire::limits::COMMIT_WINDOW_BYTES;
use ramkeep_wire::order::TabletGrant;

use super::overdraft::Overdraft;
use crate::store::tablets::Tablets;

/// All the growth of a commit of one window may fall to one master.
const QUOTA_OVERDRAFT: u64 = COMMIT_WINDOW_BYTES as u64;

/// The use and the quotas of this master's tables.
#[derive(Debug, Default)]
pub(in crate::store) struct Quotas {
    /// Bytes of live keys and values, for the tables that have any.
    used: BTreeMap<TableId, u64>,
    shares: BTreeMap<TableId, QuotaShare>,
}

#[derive(Clone, Copy, Debug)]
struct QuotaShare {
    /// The bytes that the whole table may have.
    quota: u64,
    /// How many of the 2^64 key hashes this master owns.
    hashes: u128,
    overdraft: Overdraft,
}

impl Quotas {
    /// Computes the shares again, after quotas have changed or tablets have come or gone.
    pub(in crate::store) fn divide(&mut self, access: &Access, tablets: &Tablets) {
        let before = std::mem::take(&mut self.shares);
        for range in tablets.iter().map(|tablet| &tablet.range) {
            if let Some(quota) = access.quota(range.table) {
                let same = before.get(&range.table).filter(|old| old.quota == quota);
                let share = self.shares.entry(range.table).or_insert(QuotaShare {
                    quota,
                    hashes: 0,
                    overdraft: same.map(|old| old.overdraft).unwrap_or_default(),
                });
                share.hashes += width(range);
            }
        }
    }

    /// Whether a table may grow by `bytes`. The objects of `unowned` ranges, which are replayed
    /// or swept, are counted. So these ranges add to the share.
    #[inline]
    pub(in crate::store) fn allow(
        &self,
        table: TableId,
        bytes: usize,
        unowned: impl Iterator<Item = TabletGrant>,
    ) -> bool {
        let Some(share) = self.shares.get(&table) else {
            return true;
        };
        let wanted = self.used(table) + bytes as u64;
        let fits = |more: u128| {
            u128::from(wanted) << u64::BITS <= u128::from(share.quota) * (share.hashes + more)
        };
        fits(0) || fits(unowned.filter(|one| one.table == table).map(|one| width(&one)).sum())
    }

    /// Whether a table may grow by `bytes` beyond its share, for a transaction that shrinks it.
    #[cold]
    pub(in crate::store) fn overdraw(&mut self, table: TableId, bytes: usize) -> bool {
        let used = self.used(table);
        let share = self.shares.get_mut(&table);
        share.is_none_or(|share| share.overdraft.take(used, bytes as u64, QUOTA_OVERDRAFT))
    }

    /// The bytes of a table's keys and values.
    #[inline]
    pub(in crate::store) fn used(&self, table: TableId) -> u64 {
        self.used.get(&table).copied().unwrap_or(0)
    }

    pub(in crate::store) fn all_used(&self) -> impl Iterator<Item = (TableId, u64)> {
        self.used.iter().map(|(table, bytes)| (*table, *bytes))
    }

    /// Counts an object whose key and value `had` some bytes and `have` others; 0 for no object.
    #[inline]
    pub(in crate::store) fn changed(&mut self, table: TableId, had: usize, have: usize) {
        if table.is_shadow() {
            return;
        }
        let used = self.used.entry(table).or_default();
        // Corrupt memory can make an object look longer than it was.
        *used = used.saturating_sub(had as u64) + have as u64;
        if *used == 0 {
            self.used.remove(&table);
        }
    }
}

/// The number of hashes in a range.
pub(in crate::store) fn width(range: &TabletGrant) -> u128 {
    u128::from(range.last.0 - range.first.0) + 1
}
