//! Chooses the next move that relieves a master with far more operations than the others.
//!
//! Say that three masters serve 60,000, 20,000 and 10,000 operations a second. The first is at twice
//! the mean of 30,000. The third can take 20,000 before it reaches the mean, so the first is asked
//! for ranges with a third of its operations.
//!
//! # Invariants
//! 1. Such a move leaves the masters even by bytes, so no move by bytes undoes it.
//! 2. It takes neither master across the mean load, so no range goes back.
//!
//! # Limits
//! - Balancing counts operations, and ignores their size.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::{Micros, ServerId};

use super::by_bytes::{MasterFill, Shares, WantedMove};

/// Minimum operations per second of a *hot* master.
const HOT_RATE: u64 = 10_000;
/// Minimum rate of a hot master, in percent of the mean.
const HOT_PERCENT: u64 = 150;
/// Number of consecutive counts in which a hot master must reach both thresholds.
const HOT_COUNTS: u32 = 5;
/// Number of count intervals after which a rate is no longer reported.
const STALE_COUNTS: u32 = 3;

#[derive(Clone, Copy, Debug)]
struct MasterCount {
    at: Micros,
    operations: u64,
    /// Operations per second since the previous count.
    rate: Option<u64>,
    /// The thousandths of these that are in tables which stay on one master. No range of those moves.
    kept_per_mille: u64,
}

/// The masters' operations since the last move.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    counts: BTreeMap<ServerId, MasterCount>,
    next_count: Micros,
    /// The hottest master, and in how many counts in a row it was too far above the mean.
    hottest: Option<(ServerId, u32)>,
}

impl Traffic {
    /// Whether the next count is due; if so, schedules another. A single master is never counted.
    pub(super) fn is_count_due(
        &mut self,
        now: Micros,
        interval: Duration,
        shares: &Shares<'_>,
    ) -> bool {
        let is_due = self.next_count <= now && shares.staying().nth(1).is_some();
        if is_due {
            self.next_count = now + interval;
            self.counts.retain(|_, count| now.since(count.at) < interval * STALE_COUNTS);
        }
        is_due
    }

    pub(super) fn counted(
        &mut self,
        now: Micros,
        server: ServerId,
        operations: u64,
        kept_per_mille: u64,
    ) {
        let rate = self.counts.get(&server).and_then(|last| {
            let served = operations.saturating_sub(last.operations);
            served.saturating_mul(1_000_000).checked_div(now.0.saturating_sub(last.at.0))
        });
        self.counts.insert(server, MasterCount { at: now, operations, rate, kept_per_mille });
    }

    /// The rates that are not stale, given the `interval` between counts.
    pub(super) fn rates(&self, now: Micros, interval: Duration) -> Vec<(ServerId, u64)> {
        let fresh =
            self.counts.iter().filter(|(_, count)| now.since(count.at) < interval * STALE_COUNTS);
        fresh.filter_map(|(server, count)| Some((*server, count.rate?))).collect()
    }

    fn movable_rate(&self, server: ServerId) -> Option<u64> {
        let count = self.counts.get(&server)?;
        Some(count.rate?.saturating_mul(1_000 - count.kept_per_mille) / 1_000)
    }

    pub(super) fn has_hot_master(&self) -> bool {
        self.hottest.is_some_and(|(_, counts)| counts >= HOT_COUNTS)
    }

    /// The next move, with the thousandths of its source's operations that it may take. Call it once
    /// for each count.
    pub(super) fn next_move(&mut self, shares: &Shares<'_>) -> Option<(WantedMove, u16)> {
        let last = self.hottest.take();
        let rate = |master: &MasterFill| self.movable_rate(master.server);
        let rated: Option<Vec<_>> =
            shares.staying().map(|master| Some((rate(master)?, master))).collect();
        // Without the rates of all masters the mean would be wrong.
        let rated = rated?;
        let all: u128 = rated.iter().map(|(rate, _)| u128::from(*rate)).sum();
        let mean = all.checked_div(rated.len() as u128)? as u64;
        let &(max_rate, source) = rated.iter().max_by_key(|(rate, _)| *rate)?;
        let &(min_rate, target) = rated.iter().min_by_key(|(rate, _)| *rate)?;
        if max_rate < HOT_RATE || max_rate / HOT_PERCENT < mean / 100 {
            return None;
        }
        let counts = last.filter(|(server, _)| *server == source.server).map_or(0, |last| last.1);
        self.hottest = Some((source.server, counts.saturating_add(1)));
        let all_of_source = self.counts.get(&source.server)?.rate?;
        let per_mille =
            u128::from((max_rate - mean).min(mean - min_rate)) * 1_000 / u128::from(all_of_source);
        self.has_hot_master().then(|| (shares.largest_even_move(source, target), per_mille as u16))
    }
}

#[cfg(test)]
mod tests {
    use super::super::by_bytes::tests::{master, shares};
    use super::*;

    /// The move after each second with these rates, of three masters that hold 100 MiB each.
    fn moves(seconds: &[[u64; 3]]) -> Vec<Option<(u64, u64, u16)>> {
        let fills = [0, 1, 2].map(|id| master(id, 1 << 30, 100 << 20));
        let mut traffic = Traffic::default();
        let mut served = [0; 3];
        let after = |(second, rates): (u64, &[u64; 3])| {
            for (id, rate) in rates.iter().enumerate() {
                served[id] += rate;
                traffic.counted(Micros(second * 1_000_000), ServerId(id as u64), served[id], 0);
            }
            let (wanted, per_mille) = traffic.next_move(&shares(&fills))?;
            assert_eq!(wanted.bytes, 5 << 19, "half of the slack");
            Some((wanted.from.0, wanted.to.0, per_mille))
        };
        (0..).zip(seconds).map(after).collect()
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
}
