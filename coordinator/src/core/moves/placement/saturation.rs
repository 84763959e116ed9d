//! Finds the kept tables that make their master the bottleneck, while other masters have time.
//!
//! A rate of operations cannot tell that, because a single request costs ten times as much as one in
//! a batch. So masters report the time that their workers spend on requests.
//!
//! Spreading splits every batch, which costs all servers more work, and it is not undone. So a master
//! that is merely busy keeps its tables, and so does one that is saturated only for a moment.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ramkeep_wire::placement::{MasterLoad, TableSamples};
use ramkeep_wire::{ServerId, TableId};

use super::kept::KeptTables;

/// A master is *saturated* if a worker spends this much of its time on requests.
const SATURATED_PERCENT: u8 = 90;
/// The reports in a row in which it must be.
pub(super) const SATURATED_REPORTS: u32 = 5;
/// The other masters have time if they are on average no busier than this.
const SPARE_PERCENT: usize = 50;
/// Tables spread only if together they have `1 / MIN_LOAD_DIVISOR` of their master's operations.
const MIN_LOAD_DIVISOR: u64 = 4;

#[derive(Debug, Default)]
struct LoadHistory {
    last: MasterLoad,
    saturated_reports: u32,
}

/// The masters' loads since the last move.
#[derive(Debug, Default)]
pub(in crate::core::moves) struct Saturation(BTreeMap<ServerId, LoadHistory>);

impl Saturation {
    pub(in crate::core::moves) fn record(&mut self, server: ServerId, load: MasterLoad) {
        let history = self.0.entry(server).or_default();
        // Without new operations the samples are old, and the worker is busy as a backup.
        let is_saturated =
            load.busy_percent >= SATURATED_PERCENT && load.operations > history.last.operations;
        history.saturated_reports =
            if is_saturated { history.saturated_reports.saturating_add(1) } else { 0 };
        history.last = load;
    }

    /// The tables that should spread among `masters`. If there are any, the history starts anew.
    pub(super) fn take_tables_to_spread(
        &mut self,
        masters: &[ServerId],
        kept: &KeptTables,
    ) -> Vec<TableId> {
        self.0.retain(|server, _| masters.binary_search(server).is_ok());
        let busy = |history: &LoadHistory| usize::from(history.last.busy_percent);
        let all_busy: usize = self.0.values().map(busy).sum();
        let others = self.0.len().saturating_sub(1);
        let mut tables = Vec::new();
        for (server, history) in &self.0 {
            let have_others_time = others > 0 && all_busy - busy(history) <= others * SPARE_PERCENT;
            if history.saturated_reports >= SATURATED_REPORTS && have_others_time {
                tables.extend(busiest_tables(&history.last, |table| kept.is_on(*server, table)));
            }
        }
        if !tables.is_empty() {
            self.0.clear();
        }
        tables
    }
}

/// The busiest kept tables, up to half of a master's operations. A table whose load is mostly on one
/// key is left out, because that key would saturate its next master too.
fn busiest_tables(load: &MasterLoad, is_kept: impl Fn(TableId) -> bool) -> Vec<TableId> {
    let all = load.samples(|_| true);
    let may_spread =
        |of: &&TableSamples| is_kept(of.table) && u64::from(of.of_hottest_key) <= all / 2;
    let mut candidates = Vec::from_iter(load.tables.iter().filter(may_spread));
    candidates.sort_unstable_by_key(|of| (Reverse(of.samples), of.table));
    let mut tables = Vec::new();
    let mut taken = 0;
    for candidate in candidates {
        if taken < all / 2 {
            taken += u64::from(candidate.samples);
            tables.push(candidate.table);
        }
    }
    if taken < all / MIN_LOAD_DIVISOR { Vec::new() } else { tables }
}
