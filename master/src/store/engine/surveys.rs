//! The store's part in the surveys by which masters divide quotas (`state/quotas/allowance.rs`).

use std::sync::atomic::Ordering;

use ramkeep_wire::quota::{QuotaClaim, QuotaHolding};
use ramkeep_wire::{Micros, ServerId, TableId};

use super::{Store, Writer};
use crate::state::{whole, width};

impl Store {
    /// Advances the time of the allowances. Call it on each tick.
    pub fn tick_quotas(&self, now: Micros) {
        let writer = &mut *self.writer();
        writer.forget_unserved_bytes();
        let Writer { quotas, evictor, .. } = writer;
        quotas.handle_tick(now, |table, counts| evictor.quota_headroom(table, counts));
    }

    /// Whether [`Store::begin_quota_survey`] may have a claim. It takes no lock.
    #[inline]
    pub fn is_quota_survey_due(&self) -> bool {
        self.is_survey_due.load(Ordering::Relaxed)
    }

    /// Opens a survey. Send the claims to all other masters, and pass their answers to
    /// [`Store::end_quota_survey`] before the next survey begins.
    #[must_use]
    pub fn begin_quota_survey(&self) -> Vec<QuotaClaim> {
        self.writer().quotas.begin_survey()
    }

    /// Answers the survey of another master.
    #[must_use]
    pub fn answer_quota_survey(&self, from: ServerId, claims: &[QuotaClaim]) -> Vec<QuotaHolding> {
        let writer = &mut *self.writer();
        writer.forget_unserved_bytes();
        let me = writer.log.config().master;
        let answer = |asked: &QuotaClaim| {
            let holding = self.holding(writer, asked.table);
            let claim = writer.quotas.answer_survey(me, from, asked);
            QuotaHolding { claim: claim.unwrap_or(holding.bytes), ..holding }
        };
        claims.iter().map(answer).collect()
    }

    /// Ends a survey with the answer of each master, which is empty if it was lost.
    pub fn end_quota_survey(
        &self,
        claims: &[QuotaClaim],
        answers: &[(ServerId, Vec<QuotaHolding>)],
    ) {
        let writer = &mut *self.writer();
        writer.forget_unserved_bytes();
        for (at, claim) in claims.iter().enumerate() {
            let own = self.holding(writer, claim.table);
            let others = answers.iter().filter_map(|(master, all)| Some((*master, *all.get(at)?)));
            writer.quotas.end_survey(claim.table, &own, &Vec::from_iter(others));
        }
    }

    /// This master's part of a table, without a claim.
    fn holding(&self, writer: &Writer, table: TableId) -> QuotaHolding {
        let all = whole(&table);
        let (served, _) = self.tablets().divide(table, &vec![(all.first, all.last)]);
        let hashes: u128 =
            served.iter().map(|(first, last)| u128::from(last.0 - first.0) + 1).sum();
        // The objects of a failover count as served from the start of its replay.
        let is_taking_over = writer.adoptions.has_table(table)
            && writer.replays.ranges().any(|range| range.table == table);
        let counts = writer.quotas.counts(table);
        QuotaHolding {
            bytes: if hashes == 0 { 0 } else { writer.quotas.served(table) },
            claim: 0,
            hashes: u64::try_from(hashes).unwrap_or(u64::MAX),
            is_exact: hashes == 0 || !(is_taking_over || writer.sweep.is_pending(&all)),
            can_evict: hashes > 0 && writer.evictor.quota_headroom(table, &counts).is_some(),
        }
    }
}

impl Writer {
    /// Runs a change of an object in a range that is replayed or swept. Its table may have the same
    /// object on the master that serves the range, so surveys must not count it here.
    #[inline]
    pub(crate) fn change_unserved<T>(
        &mut self,
        table: TableId,
        change: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let had = self.account.payload;
        let result = change(self);
        self.quotas.unserved_changed(table, had, self.account.payload);
        result
    }

    /// The number of a table's hashes that are replayed or swept.
    pub(super) fn unserved_hashes(&self, table: TableId) -> u128 {
        self.unserved_ranges().filter(|range| range.table == table).map(|range| width(&range)).sum()
    }

    /// Drops what is left of the estimates for ranges that are swept by now.
    fn forget_unserved_bytes(&mut self) {
        for table in self.quotas.tables_with_unserved_bytes() {
            if self.unserved_hashes(table) == 0 {
                self.quotas.keep_unserved(table, 0, 1);
            }
        }
    }
}
