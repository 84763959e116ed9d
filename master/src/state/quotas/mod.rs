//! Quotas: the objects and bytes that each table has on this master, and the bytes that it may have.
//!
//! # Invariants
//! 1. Every object in the index is counted, also in a table without a quota. So a new quota
//!    applies at once. A lock counts with the bytes that its commit will add.
//! 2. A master that serves a whole table has its whole quota. Otherwise it has an [`Allowance`].
//! 3. Only a client's mutation that adds bytes is refused. Replay and cleaning ignore quotas.
//! 4. Transactions that shrink a table as a whole take it at most [`QUOTA_OVERDRAFT`] above its share,
//!    or above its use if that was higher.

mod allowance;
mod overdraft;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ramkeep_wire::access::Access;
use ramkeep_wire::data::TableCounts;
use ramkeep_wire::limits::COMMIT_WINDOW_BYTES;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::quota::{QuotaClaim, QuotaHolding};
use ramkeep_wire::{Micros, ServerId, TableId};

use crate::state::changes::{ChangeObserver, KeyChange};
use crate::state::marks::CountedObject;
use crate::state::tablets::{Tablets, width};
use allowance::{ALL_HASHES, Allowance, fraction};

pub(crate) use allowance::WriteId;
pub(crate) use overdraft::Overdraft;

/// Maximum overdraft of a share. All growth of a commit of one window may fall on one master.
const QUOTA_OVERDRAFT: u64 = COMMIT_WINDOW_BYTES as u64;

/// The usage and quotas of this master's tables.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    /// The counts of the tables for which they are not zero.
    counts: BTreeMap<TableId, TableCounts>,
    /// The bytes among these counts that lie in ranges that are replayed or swept.
    unserved: BTreeMap<TableId, u64>,
    shares: BTreeMap<TableId, QuotaShare>,
    /// The allowances of the tables with a quota that other masters serve too.
    allowances: BTreeMap<TableId, Allowance>,
    /// Whether an allowance may want a survey. The store reads it without the writer's lock.
    is_survey_due: Arc<AtomicBool>,
    /// Whether an allowance may have waiting writes.
    has_waiting: bool,
    /// The growth that was refused last.
    refused_bytes: u64,
    /// The time of the last tick.
    now: Micros,
}

#[derive(Clone, Copy, Debug)]
struct QuotaShare {
    /// The bytes that the whole table may have.
    quota: u64,
    /// How many of the 2^64 key hashes this master owns.
    hashes: u128,
    overdraft: Overdraft,
}

impl CountedObject {
    /// Applies `step` to each count that the object is in, with the object's amount.
    #[inline]
    fn count(self, counts: &mut TableCounts, step: impl Fn(u64, u64) -> u64) {
        counts.bytes = step(counts.bytes, self.bytes as u64);
        if self.is_part {
            counts.parts = step(counts.parts, 1);
            counts.part_bytes = step(counts.part_bytes, self.bytes as u64);
        } else {
            counts.keys = step(counts.keys, 1);
            counts.expiring = step(counts.expiring, self.expires.into());
        }
    }
}

impl ChangeObserver for Quotas {
    #[inline(always)]
    fn key_changed(&mut self, change: &KeyChange<'_>) {
        // Most overwrites keep the size, and so skip the lookup of the table.
        if change.counted_before() != change.counted_after() {
            self.replaced(change.table, change.counted_before(), change.counted_after());
        }
    }
}

impl Quotas {
    pub(crate) fn new(is_survey_due: Arc<AtomicBool>) -> Self {
        Self { is_survey_due, ..Self::default() }
    }

    /// Computes the shares again, after quotas have changed or tablets have come or gone.
    pub(crate) fn divide(&mut self, access: &Access, tablets: &Tablets) {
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
        self.allowances.retain(|table, allowance| {
            let (Some(old), Some(new)) = (before.get(table), self.shares.get(table)) else {
                return false;
            };
            if old.hashes != new.hashes {
                allowance.revoke();
            }
            old.quota == new.quota && new.hashes < ALL_HASHES
        });
        self.add_allowances();
    }

    /// Whether a table may grow by `bytes`. Without an allowance, the objects of `unowned` ranges,
    /// which are replayed or swept, are counted. So these ranges add to the share.
    #[inline]
    pub(crate) fn allow(
        &mut self,
        table: TableId,
        bytes: usize,
        unowned: impl Iterator<Item = TabletGrant>,
    ) -> bool {
        let Some(share) = self.shares.get(&table) else {
            return true;
        };
        self.refused_bytes = bytes as u64;
        let served = self.served(table);
        if let Some(allowance) = self.allowances.get_mut(&table) {
            let fits = allowance.admit(served, bytes as u64);
            if allowance.is_due() {
                self.is_survey_due.store(true, Ordering::Relaxed);
            }
            return fits;
        }
        let wanted = self.used(table) + bytes as u64;
        let fits = |more: u128| {
            u128::from(wanted) << u64::BITS <= u128::from(share.quota) * (share.hashes + more)
        };
        fits(0)
            || fits(unowned.filter(|range| range.table == table).map(|range| width(&range)).sum())
    }

    /// The most bytes that [`Quotas::allow`] can let a table have, if it has a quota.
    pub(crate) fn share(
        &self,
        table: TableId,
        unowned: impl Iterator<Item = TabletGrant>,
    ) -> Option<u64> {
        let share = self.shares.get(&table)?;
        if self.has_allowance(table) {
            return Some(share.quota);
        }
        let more: u128 =
            unowned.filter(|range| range.table == table).map(|range| width(&range)).sum();
        Some((u128::from(share.quota).saturating_mul(share.hashes + more) >> u64::BITS) as u64)
    }

    /// Whether a table may grow by `bytes` beyond its share, for a transaction that shrinks it.
    #[cold]
    pub(crate) fn overdraw(&mut self, table: TableId, bytes: usize) -> bool {
        let used = self.used(table);
        let share = self.shares.get_mut(&table);
        share.is_none_or(|share| share.overdraft.take(used, bytes as u64, QUOTA_OVERDRAFT))
    }

    /// The bytes of a table's keys and values.
    #[inline]
    pub(crate) fn used(&self, table: TableId) -> u64 {
        self.counts.get(&table).map_or(0, |counts| counts.bytes)
    }

    /// These bytes without those of ranges that are replayed or swept.
    #[inline]
    pub(crate) fn served(&self, table: TableId) -> u64 {
        self.used(table).saturating_sub(self.unserved.get(&table).copied().unwrap_or(0))
    }

    /// Changes the bytes of a table's unserved ranges by the difference between `had` and `have`.
    #[inline]
    pub(crate) fn unserved_changed(&mut self, table: TableId, had: u64, have: u64) {
        if had != have && !table.is_shadow() {
            let bytes = self.unserved.entry(table).or_default();
            *bytes = (*bytes + have).saturating_sub(had);
        }
    }

    /// Estimates the bytes of ranges that leave. `tablets` still has them.
    pub(crate) fn release(&mut self, ranges: &[TabletGrant], tablets: &Tablets) {
        for ranges in ranges.chunk_by(|range, next| range.table == next.table) {
            let table = ranges[0].table;
            let served = tablets.iter().filter(|tablet| tablet.range.table == table);
            let hashes: u128 = served.map(|tablet| width(&tablet.range)).sum();
            let leaving = ranges.iter().map(width).sum::<u128>().min(hashes);
            self.unserved_changed(table, 0, fraction(self.served(table), leaving, hashes));
        }
    }

    /// Keeps `part / whole` of a table's unserved bytes, because the other ranges are served or gone.
    pub(crate) fn keep_unserved(&mut self, table: TableId, part: u128, whole: u128) {
        if let Some(bytes) = self.unserved.remove(&table).filter(|_| part > 0) {
            self.unserved.insert(table, fraction(bytes, part.min(whole), whole));
        }
    }

    pub(crate) fn tables_with_unserved_bytes(&self) -> Vec<TableId> {
        self.unserved.keys().copied().collect()
    }

    pub(crate) fn all_used(&self) -> impl Iterator<Item = (TableId, TableCounts)> {
        let all = self.counts.iter().map(|(table, counts)| (*table, *counts));
        all.filter(|(_, counts)| counts.bytes > 0)
    }

    pub(crate) fn counts(&self, table: TableId) -> TableCounts {
        self.counts.get(&table).copied().unwrap_or_default()
    }

    /// Changes a table's reservation from `had` to `have` bytes.
    pub(crate) fn changed(&mut self, table: TableId, had: usize, have: usize) {
        self.update(table, |counts| {
            counts.bytes = counts.bytes.saturating_sub(had as u64) + have as u64;
        });
    }

    /// Updates the counts after `new` has replaced a key's `old` object.
    #[inline]
    fn replaced(&mut self, table: TableId, old: Option<CountedObject>, new: Option<CountedObject>) {
        self.update(table, |counts| {
            // Corrupt memory can make an object look longer than it was.
            old.iter().for_each(|old| old.count(counts, u64::saturating_sub));
            new.iter().for_each(|new| new.count(counts, u64::wrapping_add));
        });
    }

    /// Forgets the history of a table that is dropped. The sweep takes care of its objects.
    pub(crate) fn drop_table(&mut self, table: TableId) {
        self.update(table, |counts| *counts = TableCounts { expired: 0, evicted: 0, ..*counts });
    }

    #[inline]
    pub(crate) fn update(&mut self, table: TableId, change: impl FnOnce(&mut TableCounts)) {
        if table.is_shadow() {
            return;
        }
        let counts = self.counts.entry(table).or_default();
        change(counts);
        if counts.bytes == 0 && counts.expired == 0 && counts.evicted == 0 {
            self.counts.remove(&table);
        }
    }
}

/// The allowances and their surveys.
impl Quotas {
    fn add_allowances(&mut self) {
        let is_shared = |(_, share): &(_, &QuotaShare)| share.hashes < ALL_HASHES;
        for (table, share) in self.shares.iter().filter(is_shared) {
            let new = Allowance::new(share.quota, self.used(*table), self.now);
            self.allowances.entry(*table).or_insert(new);
        }
        self.publish_due();
    }

    fn publish_due(&self) {
        let is_due = self.allowances.values().any(Allowance::is_due);
        self.is_survey_due.store(is_due, Ordering::Relaxed);
    }

    /// A table's allowance, and the bytes that count against it.
    fn allowance(&mut self, table: TableId) -> Option<(&mut Allowance, u64)> {
        let served = self.served(table);
        Some((self.allowances.get_mut(&table)?, served))
    }

    pub(crate) fn has_allowance(&self, table: TableId) -> bool {
        self.allowances.contains_key(&table)
    }

    /// Whether the write that [`Quotas::allow`] has just refused should retry after a survey.
    #[cold]
    pub(crate) fn awaits_survey(&mut self, table: TableId, write: WriteId) -> bool {
        let bytes = self.refused_bytes;
        let Some((allowance, own)) = self.allowance(table) else { return false };
        let is_full = allowance.is_full_for(write, own, bytes);
        self.has_waiting = true;
        !is_full
    }

    /// As [`Allowance::evict_elsewhere`].
    #[cold]
    pub(crate) fn evict_elsewhere(&mut self, table: TableId, write: WriteId) -> bool {
        self.allowance(table).is_some_and(|(allowance, _)| allowance.evict_elsewhere(write))
    }

    /// Forgets a write that has its result.
    #[inline]
    pub(crate) fn end_wait(&mut self, table: TableId, write: WriteId) {
        if self.has_waiting
            && let Some(allowance) = self.allowances.get_mut(&table)
        {
            allowance.end_wait(write);
        }
    }

    /// As [`Allowance::excess`], if the table has an allowance.
    pub(crate) fn excess(&self, table: TableId, headroom: u64) -> Option<u64> {
        Some(self.allowances.get(&table)?.excess(self.served(table), headroom))
    }

    /// Advances the time. `headroom` gives the divisor of a table that can evict.
    pub(crate) fn handle_tick(
        &mut self,
        now: Micros,
        headroom: impl Fn(TableId, &TableCounts) -> Option<u64>,
    ) {
        self.now = now;
        let mut allowances = std::mem::take(&mut self.allowances);
        for (&table, allowance) in &mut allowances {
            allowance.handle_tick(now, self.served(table), headroom(table, &self.counts(table)));
        }
        self.allowances = allowances;
        self.has_waiting = self.allowances.values().any(Allowance::has_waiting);
        self.publish_due();
    }

    /// The claims of the allowances that want a survey.
    pub(crate) fn begin_survey(&mut self) -> Vec<QuotaClaim> {
        let mut allowances = std::mem::take(&mut self.allowances);
        let due = allowances.iter_mut().filter(|(_, allowance)| allowance.is_due());
        let claims = due
            .map(|(&table, allowance)| allowance.begin_survey(table, self.served(table)))
            .collect();
        self.allowances = allowances;
        self.publish_due();
        claims
    }

    /// As [`Allowance::answer`], if the table has an allowance.
    pub(crate) fn answer_survey(
        &mut self,
        me: ServerId,
        from: ServerId,
        asked: &QuotaClaim,
    ) -> Option<u64> {
        let (allowance, own) = self.allowance(asked.table)?;
        Some(allowance.answer(me, from, asked, own))
    }

    /// As [`Allowance::end_survey`].
    pub(crate) fn end_survey(
        &mut self,
        table: TableId,
        own: &QuotaHolding,
        answers: &[(ServerId, QuotaHolding)],
    ) {
        let Some(allowance) = self.allowances.get_mut(&table) else { return };
        // Transactions also overdraw while a survey is open. The new allowance repays that.
        if allowance.end_survey(own, answers) {
            self.shares.entry(table).and_modify(|share| share.overdraft = Overdraft::default());
        }
        if allowance.is_due() {
            self.is_survey_due.store(true, Ordering::Relaxed);
        }
    }
}
