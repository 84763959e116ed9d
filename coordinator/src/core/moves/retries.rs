//! The backoff after failed moves. Each source has its own backoff, so a move that keeps failing does not delay
//! the moves of other sources.

use std::collections::BTreeMap;

use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{Micros, ServerId};

use super::thresholds::{MAX_HALVINGS, MOVE_BACKOFF};

#[derive(Debug)]
struct Failure {
    why: String,
    /// The failures in a row.
    count: u32,
    until: Micros,
}

/// The sources whose last move has failed.
#[derive(Debug, Default)]
pub(super) struct MoveRetries(BTreeMap<ServerId, Failure>);

impl MoveRetries {
    pub(super) fn record(&mut self, now: Micros, source: ServerId, why: String) {
        // A failure from long ago says nothing about this move.
        self.0.retain(|_, failure| now < failure.until + MOVE_BACKOFF.max);
        let count = self.failures(source);
        let until = now + MOVE_BACKOFF.delay(count);
        self.0.insert(source, Failure { why, count: count.saturating_add(1), until });
    }

    pub(super) fn forget(&mut self, source: ServerId) {
        self.0.remove(&source);
    }

    pub(super) fn failures(&self, source: ServerId) -> u32 {
        self.0.get(&source).map_or(0, |failure| failure.count)
    }

    /// The reason for the source's last failure, if the source must still wait because of it.
    pub(super) fn backoff(&self, now: Micros, source: ServerId) -> Option<String> {
        self.0.get(&source).filter(|it| now < it.until).map(|failure| failure.why.clone())
    }

    /// The reason for the source's last failure, even if its backoff has ended.
    pub(super) fn why(&self, source: ServerId) -> Option<String> {
        self.0.get(&source).map(|failure| failure.why.clone())
    }

    /// The bytes to ask a source for, halved for each failure.
    pub(super) fn halved(&self, source: ServerId, bytes: u64) -> u64 {
        bytes >> self.failures(source).min(MAX_HALVINGS + 1)
    }

    /// Reduces a move to one range if the source's last move has failed, because that move may have been too
    /// large, or one table may have caused the failure. Each retry tries another range. From the second
    /// failure on, each failure also halves the range, if the range `may_be_cut`.
    pub(super) fn narrow(
        &self,
        source: ServerId,
        ranges: &mut Vec<TabletGrant>,
        may_be_cut: impl Fn(&TabletGrant) -> bool,
    ) {
        let Some(repeats) = self.failures(source).checked_sub(1) else { return };
        let mut range = ranges[(repeats as usize + 1) % ranges.len()];
        if may_be_cut(&range) {
            let halvings = repeats.min(MAX_HALVINGS);
            range.first.0 = range.last.0 - ((range.last.0 - range.first.0) >> halvings);
        }
        *ranges = vec![range];
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::{KeyHash, TableId};

    use super::*;

    #[test]
    fn after_failed_moves_tables_take_turns_with_smaller_parts() {
        let source = ServerId(1);
        let range =
            |table| TabletGrant { table: TableId(table), first: KeyHash(0), last: KeyHash(63) };
        let mut retries = MoveRetries::default();
        let mut tried = Vec::new();
        for _ in 0..4 {
            let mut ranges = vec![range(1), range(2)];
            retries.narrow(source, &mut ranges, |_| true);
            tried.push(Vec::from_iter(ranges.iter().map(|it| (it.table.0, it.first.0))));
            retries.record(Micros(0), source, String::new());
            assert!(retries.backoff(Micros(0), source).is_some());
            assert!(retries.backoff(Micros(0), ServerId(2)).is_none());
        }
        assert_eq!(tried, [vec![(1, 0), (2, 0)], vec![(2, 0)], vec![(1, 32)], vec![(2, 48)]]);
    }
}
