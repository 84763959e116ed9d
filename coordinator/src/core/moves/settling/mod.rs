//! Makes balancing converge, whatever the sizes of objects.
//!
//! A source estimates a range by its width. Large objects defeat that: a move then takes too much,
//! or nothing. The balancer then raises its tolerance, the *slack*, so that it does not oscillate.
//!
//! # Invariants
//! 1. While the slack and the data stay the same, no master gives and then takes, and only
//!    [`MAX_EMPTY_MOVES`] moves take next to nothing. So the moves end.
//! 2. The slack narrows only when the data or the masters change.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::ServerId;

use super::by_bytes::{MasterFill, Shares, WantedMove};
use crate::mutants;

/// A move is *empty* if it takes less than `1 / EMPTY_MOVE_DIVISOR` of the requested bytes.
const EMPTY_MOVE_DIVISOR: u64 = 8;
/// Number of empty moves after which the slack widens.
const MAX_EMPTY_MOVES: u32 = 4;

/// A master's live bytes.
#[derive(Clone, Copy, Debug)]
struct LiveBytes {
    /// The value at the last check.
    seen: u64,
    /// The value that is expected from the leader's moves alone.
    expected: u64,
}

/// The history of moves since the data last changed.
#[derive(Debug, Default)]
pub(super) struct Settling {
    /// How often the slack has widened.
    widenings: u32,
    /// The masters that stay.
    masters: BTreeMap<ServerId, LiveBytes>,
    /// The sources of moves since the slack has changed.
    sources: BTreeSet<ServerId>,
    empty_moves: u32,
    /// The moves since the last check, each with the bytes below which it is empty.
    begun: Vec<(WantedMove, u64)>,
}

impl Settling {
    /// The shares of the masters, with the present slack.
    pub(super) fn shares<'a>(&self, fills: &'a [MasterFill], segment_size: u32) -> Shares<'a> {
        Shares::of(fills, segment_size).widened(self.widenings)
    }

    /// Takes the masters' reports, and returns the shares by which the next move is chosen.
    pub(super) fn observe<'a>(&mut self, fills: &'a [MasterFill], segment_size: u32) -> Shares<'a> {
        let usual = Shares::of(fills, segment_size);
        for (wanted, min_bytes) in std::mem::take(&mut self.begun) {
            self.record_move(&usual, wanted, min_bytes);
        }
        self.adapt_slack(&usual);
        let next = self.shares(fills, segment_size).next_move(true);
        // If a master that has just given is to take, a move has overshot.
        let is_reversal = |next: WantedMove| self.is_reversal(next);
        if next.ok().flatten().is_some_and(is_reversal) || self.empty_moves >= MAX_EMPTY_MOVES {
            self.set_widenings(self.widenings + 1);
        }
        self.shares(fills, segment_size)
    }

    /// The moves that may begin together with `first`, which is among them.
    pub(super) fn round_with(&self, shares: &Shares<'_>, first: WantedMove) -> Vec<WantedMove> {
        let mut round = shares.round_with(first);
        round.retain(|wanted| *wanted == first || !self.is_reversal(*wanted));
        round
    }

    fn is_reversal(&self, next: WantedMove) -> bool {
        self.masters.contains_key(&next.from) && self.sources.contains(&next.to)
    }

    /// Records the start of a move. A move by load should take few bytes, so it is never empty.
    pub(super) fn begin(&mut self, wanted: WantedMove, is_for_load: bool) {
        let min_bytes = if is_for_load { 0 } else { wanted.bytes.div_ceil(EMPTY_MOVE_DIVISOR) };
        self.begun.push((wanted, min_bytes));
    }

    /// Forgets the move of this source, which was refused or aborted.
    pub(super) fn cancel(&mut self, source: ServerId) {
        self.begun.retain(|(wanted, _)| wanted.from != source);
    }

    /// Records how many bytes a move took. A drain ends by itself, and counts as a change of data.
    fn record_move(&mut self, shares: &Shares<'_>, wanted: WantedMove, min_bytes: u64) {
        let WantedMove { from, to, .. } = wanted;
        let growth = |server| {
            let now = shares.staying().find(|fill| fill.server == server)?;
            Some(i128::from(now.stats.live) - i128::from(self.masters.get(&server)?.seen))
        };
        let (Some(of_source), Some(of_target)) = (growth(from), growth(to)) else {
            return;
        };
        // Writes that reach both masters alike cancel out.
        let moved = u64::try_from((of_target - of_source) / 2).unwrap_or(0);
        self.masters
            .entry(from)
            .and_modify(|live| live.expected = live.expected.saturating_sub(moved));
        self.masters
            .entry(to)
            .and_modify(|live| live.expected = live.expected.saturating_add(moved));
        self.sources.insert(from);
        self.empty_moves += u32::from(moved < min_bytes);
    }

    /// Resets the slack if the set of masters has changed, or narrows it one step if the data has.
    fn adapt_slack(&mut self, usual: &Shares<'_>) {
        let are_same = usual.staying().map(|fill| &fill.server).eq(self.masters.keys());
        let has_changed = |fill: &MasterFill| {
            let known = self.masters.get(&fill.server);
            known.is_none_or(|known| known.expected.abs_diff(fill.stats.live) > usual.slack(fill))
        };
        if !are_same {
            self.set_widenings(0);
            self.masters.clear();
        } else if usual.staying().any(has_changed) {
            self.set_widenings(self.widenings.saturating_sub(1));
            self.masters.clear();
        }
        for fill in usual.staying() {
            let seen = fill.stats.live;
            let expected = seen;
            let known = self.masters.entry(fill.server);
            known.or_insert(LiveBytes { seen, expected }).seen = seen;
        }
    }

    fn set_widenings(&mut self, widenings: u32) {
        if !mutants::SLACK_NEVER_WIDENS.is_planted() {
            self.widenings = widenings;
        }
        self.sources.clear();
        self.empty_moves = 0;
    }
}

#[cfg(test)]
mod tests;
