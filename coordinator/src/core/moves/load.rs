//! Counts the operations of masters and tables, and relieves masters that are too busy. `layout/homes.rs` evens
//! out load by moving whole kept tables. This file handles the two cases in which that does not help.
//!
//! **A hot master** serves far more operations on spread tables than the other masters. Say that three masters
//! serve 60,000, 20,000 and 10,000 operations per second. The first is at twice the mean of 30,000. The third can
//! take 20,000 more before it reaches the mean. So the leader asks the first for a range that gets a third of
//! its operations, and moves that *hot range* to the third.
//!
//! **A saturated master** has no time left because of its kept tables, while the other masters have time. Its
//! busiest tables then spread. A rate of operations cannot show saturation, because an operation costs ten times
//! as much alone as in a batch. So masters report the time that their workers spend on requests. A master that
//! is busy but not saturated keeps its tables, because a spread splits every batch and is never undone.
//!
//! In each *count*, every master reports its total of operations, how busy it is, and a sample of its latest
//! operations. The sample tells how the operations divide among the tables.
//!
//! # Invariants
//! 1. The planner acts on a load only if it has lasted for [`LASTING_COUNTS`] counts.
//! 2. The move of a hot range takes neither the source below the mean, nor the target above it.
//!
//! # Limits
//! - Balancing counts operations, and ignores their size.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ramkeep_wire::placement::{MasterLoad, TableSamples};
use ramkeep_wire::{Micros, ServerId, TableId};

use super::evacuation::WantedMove;
use super::fills::{Fills, MasterFill};
use super::thresholds::{
    HOT_PERCENT, HOT_RANGE_DIVISOR, HOT_RATE, LASTING_COUNTS, MAX_OTHERS_BUSY_PERCENT,
    MIN_LOAD_PERCENT, OWN_LOAD_PERCENT, SATURATED_PERCENT, STALE_COUNTS,
};

#[derive(Debug)]
struct MasterCount {
    at: Micros,
    load: MasterLoad,
    /// Operations per second since the previous count.
    rate: Option<u64>,
    /// The number of counts in a row in which the master was saturated.
    saturated: usize,
}

impl MasterCount {
    /// The operations per second that this many of the master's samples stand for.
    fn rate_of(&self, samples: u64) -> Option<u64> {
        Some(self.rate?.saturating_mul(samples) / self.load.samples(|_| true).max(1))
    }
}

/// The leader's counts of operations.
#[derive(Debug, Default)]
pub(in crate::core) struct Traffic {
    /// The masters' counts since the last move.
    counts: BTreeMap<ServerId, MasterCount>,
    next_count: Micros,
    /// The busiest master, and the number of counts in a row in which it was hot.
    hottest: Option<(ServerId, usize)>,
    /// The rates of the busy tables at the last counts, the newest first. A move does not clear them, because
    /// a table's load does not depend on its master.
    tables: VecDeque<BTreeMap<TableId, u64>>,
}

impl Traffic {
    /// Returns whether the next count is due. If so, it first derives the tables' rates from the previous
    /// count.
    pub(super) fn begin_count(&mut self, now: Micros, interval: Duration) -> bool {
        if now < self.next_count {
            return false;
        }
        self.next_count = now + interval;
        self.counts.retain(|_, count| now.since(count.at) < interval * STALE_COUNTS);
        if !self.counts.is_empty() && self.counts.values().all(|count| count.rate.is_some()) {
            let mut rates = BTreeMap::<TableId, u64>::new();
            for count in self.counts.values().filter(|count| count.rate > Some(0)) {
                for of in &count.load.tables {
                    let rate = rates.entry(of.table).or_default();
                    *rate = rate.saturating_add(count.rate_of(of.samples.into()).unwrap_or(0));
                }
            }
            self.tables.push_front(rates);
            self.tables.truncate(LASTING_COUNTS);
        }
        true
    }

    pub(in crate::core) fn counted(&mut self, now: Micros, server: ServerId, load: MasterLoad) {
        let last = self.counts.get(&server);
        let rate = last.and_then(|last| {
            let served = load.operations.saturating_sub(last.load.operations);
            served.saturating_mul(1_000_000).checked_div(now.0.saturating_sub(last.at.0))
        });
        // A master without new operations is not saturated. Its worker is busy as a backup, and its samples
        // are old.
        let is_saturated = load.busy_percent >= SATURATED_PERCENT && rate != Some(0);
        let saturated = if is_saturated { last.map_or(0, |last| last.saturated) + 1 } else { 0 };
        self.counts.insert(server, MasterCount { at: now, load, rate, saturated });
    }

    /// Forgets the masters' counts, because their tablets have changed.
    pub(super) fn forget_masters(&mut self) {
        self.counts.clear();
        self.hottest = None;
    }

    /// The masters' rates that are not stale, given the `interval` between counts.
    pub(super) fn rates(&self, now: Micros, interval: Duration) -> Vec<(ServerId, u64)> {
        let fresh =
            self.counts.iter().filter(|(_, count)| now.since(count.at) < interval * STALE_COUNTS);
        fresh.filter_map(|(server, count)| Some((*server, count.rate?))).collect()
    }

    /// The lowest rate of a table in the last [`LASTING_COUNTS`] counts, in operations per second.
    pub(super) fn lasting_rate(&self, table: TableId) -> u64 {
        let at = |count: usize| self.tables.get(count).and_then(|rates| rates.get(&table)).copied();
        (0..LASTING_COUNTS).try_fold(u64::MAX, |min, count| Some(min.min(at(count)?))).unwrap_or(0)
    }

    pub(super) fn is_any_table_busy(&self) -> bool {
        self.tables.iter().any(|rates| !rates.is_empty())
    }

    pub(super) fn hot_master(&self) -> Option<ServerId> {
        self.hottest.filter(|(_, counts)| *counts >= LASTING_COUNTS).map(|(server, _)| server)
    }

    /// The move that relieves a hot master, and the thousandths of the master's operations that the range may
    /// get. Call it exactly once per count, because it also counts how long the master has been hot.
    pub(super) fn hot_move(
        &mut self,
        fills: &Fills,
        min_bytes: u64,
        is_kept: impl Fn(TableId) -> bool,
    ) -> Option<(WantedMove, u16)> {
        let last = self.hottest.take();
        let spread_rate = |master: &MasterFill| {
            let count = self.counts.get(&master.server)?;
            count.rate?.checked_sub(count.rate_of(count.load.samples(&is_kept))?)
        };
        // Without the rates of all masters the mean would be wrong.
        let rated = fills.staying().map(|master| Some((spread_rate(master)?, master)));
        let rated: Vec<_> = rated.collect::<Option<_>>()?;
        let all: u128 = rated.iter().map(|(rate, _)| u128::from(*rate)).sum();
        let mean = all.checked_div(rated.len() as u128)? as u64;
        let &(max_rate, source) = rated.iter().max_by_key(|(rate, _)| *rate)?;
        let &(min_rate, target) = rated.iter().min_by_key(|(rate, _)| *rate)?;
        if max_rate < HOT_RATE || max_rate / HOT_PERCENT < mean / 100 {
            return None;
        }
        let counts = last.filter(|(server, _)| *server == source.server).map_or(0, |last| last.1);
        self.hottest = Some((source.server, counts + 1));
        let all_of_source = self.counts.get(&source.server)?.rate?;
        let per_mille =
            u128::from((max_rate - mean).min(mean - min_rate)) * 1_000 / u128::from(all_of_source);
        let bytes = (source.taken / HOT_RANGE_DIVISOR).max(min_bytes).min(target.move_budget());
        let wanted = WantedMove { from: source.server, to: target.server, bytes };
        self.hot_master().map(|_| (wanted, per_mille as u16))
    }

    /// The kept tables that should spread, because they saturate their masters.
    pub(super) fn saturating_tables(
        &self,
        fills: &Fills,
        is_kept: impl Fn(TableId) -> bool,
    ) -> Vec<TableId> {
        let counts = Vec::from_iter(fills.staying().filter_map(|it| self.counts.get(&it.server)));
        let busy = |count: &MasterCount| usize::from(count.load.busy_percent);
        let all_busy: usize = counts.iter().copied().map(busy).sum();
        let others = counts.len().saturating_sub(1);
        let saturated = counts.iter().filter(|count| {
            let have_others_time =
                others > 0 && all_busy - busy(count) <= others * MAX_OTHERS_BUSY_PERCENT;
            count.saturated >= LASTING_COUNTS && have_others_time
        });
        let own_percent = if fills.absent.is_empty() { 0 } else { OWN_LOAD_PERCENT };
        saturated.flat_map(|count| busiest_tables(&count.load, own_percent, &is_kept)).collect()
    }
}

/// Chooses the kept tables of a saturated master that should spread: the busiest first, until they cover half
/// of the master's operations. Each must have at least `own_percent` of the operations.
///
/// A table is left out if one of its keys gets more than half of the master's operations, because that key
/// would saturate its next master too.
fn busiest_tables(
    load: &MasterLoad,
    own_percent: u64,
    is_kept: impl Fn(TableId) -> bool,
) -> Vec<TableId> {
    let all = load.samples(|_| true);
    let may_spread = |of: &&TableSamples| {
        is_kept(of.table)
            && u64::from(of.of_hottest_key) <= all / 2
            && u64::from(of.samples) >= all * own_percent / 100
    };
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
    if taken < all * MIN_LOAD_PERCENT / 100 { Vec::new() } else { tables }
}

#[cfg(test)]
mod tests {
    use super::super::fills::tests::{fills, master};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn three_masters() -> Fills {
        fills([0, 1, 2].map(|id| master(id, 1 << 30, 100 << 20)))
    }

    fn samples(table: u32, samples: u16, of_hottest_key: u16) -> TableSamples {
        TableSamples { table: TableId(table), samples, of_hottest_key }
    }

    /// Plays one count for each entry of `seconds`, which has the three masters' rates. Returns what `look`
    /// sees after each count. Master `n` has only table `n`.
    fn after_each_second<T>(seconds: &[[u64; 3]], look: impl Fn(&mut Traffic) -> T) -> Vec<T> {
        let mut traffic = Traffic::default();
        let mut served = [0; 3];
        let after = |(second, rates): (u64, &[u64; 3])| {
            let now = Micros(second * 1_000_000);
            for (id, rate) in rates.iter().enumerate() {
                served[id] += rate;
                let tables = vec![samples(id as u32, 100, 1)];
                let load = MasterLoad { operations: served[id], busy_percent: 0, tables };
                traffic.counted(now, ServerId(id as u64), load);
            }
            assert!(traffic.begin_count(now, SECOND));
            look(&mut traffic)
        };
        (0..).zip(seconds).map(after).collect()
    }

    fn moves(seconds: &[[u64; 3]]) -> Vec<Option<(u64, u64, u16)>> {
        after_each_second(seconds, |traffic| {
            let (wanted, per_mille) = traffic.hot_move(&three_masters(), 0, |_| false)?;
            assert_eq!(wanted.bytes, 5 << 19, "half of the tolerance");
            Some((wanted.from.0, wanted.to.0, per_mille))
        })
    }

    #[test]
    fn a_master_that_stays_hot_gives_the_coldest_what_that_one_lacks() {
        let made = moves(&[[20_000, 90_000, 10_000]; 6]);
        assert_eq!(made, [None, None, None, None, None, Some((1, 2, 333))]);
    }

    #[test]
    fn nothing_moves_for_little_load_a_small_difference_or_a_peak_that_wanders() {
        let wanders = [[90_000, 0, 0], [0, 90_000, 0]].repeat(6);
        for seconds in [&[[9_000, 0, 0]; 12], &[[56_000, 32_000, 32_000]; 12], &wanders[..]] {
            assert_eq!(moves(seconds), [None; 12]);
        }
    }

    #[test]
    fn a_table_has_the_rate_that_it_has_kept_up() {
        let seconds = [0, 500, 900, 700, 800, 600, 650, 0].map(|rate| [rate, 1, 1]);
        let rates = after_each_second(&seconds, |traffic| traffic.lasting_rate(TableId(0)));
        assert_eq!(rates, [0, 0, 0, 0, 0, 500, 600, 0]);
    }

    #[test]
    fn a_table_spreads_by_load_only_if_that_can_help_and_the_load_is_its_own() {
        let spreading = |counts: usize, busy: [u8; 3], tables: &[TableSamples], absent: &[u64]| {
            let mut traffic = Traffic::default();
            for second in 1..=counts as u64 {
                for (id, busy_percent) in (0..).zip(busy) {
                    let load =
                        MasterLoad { operations: second, busy_percent, tables: tables.into() };
                    traffic.counted(Micros(second * 1_000_000), ServerId(id), load);
                }
            }
            let fills = Fills { absent: absent.into(), ..three_masters() };
            traffic.saturating_tables(&fills, |_| true).len()
        };
        let one = [samples(1, 1_000, 80)];
        let two = [samples(1, 500, 80), samples(2, 500, 80)];
        assert_eq!(spreading(LASTING_COUNTS, [97, 20, 20], &one, &[]), 1);
        assert_eq!(spreading(LASTING_COUNTS - 1, [97, 20, 20], &one, &[]), 0, "a peak");
        assert_eq!(spreading(LASTING_COUNTS, [80, 20, 20], &one, &[]), 0, "the master has time");
        assert_eq!(spreading(LASTING_COUNTS, [97, 70, 70], &one, &[]), 0, "the others have none");
        let hot_key = [samples(1, 1_000, 900)];
        assert_eq!(spreading(LASTING_COUNTS, [97, 20, 20], &hot_key, &[]), 0);
        assert_eq!(spreading(LASTING_COUNTS, [97, 20, 20], &two, &[]), 1);
        assert_eq!(spreading(LASTING_COUNTS, [97, 20, 20], &two, &[1]), 0, "one is a guest");
        assert_eq!(spreading(LASTING_COUNTS, [97, 20, 20], &one, &[1]), 1);
    }
}
