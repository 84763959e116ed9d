//! Brings balancing to rest, whatever the sizes of objects.
//!
//! A source estimates a range by its width. Large objects defeat that: a move then takes too much,
//! or nothing. So the slack widens until the moves that are possible fit into it.
//!
//! # Invariants
//! 1. While the slack and the data stay the same, no master gives and then takes, and only
//!    [`MAX_EMPTY_MOVES`] moves take next to nothing. So the moves end.
//! 2. The slack narrows only when the data or the masters change.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::ServerId;

use super::by_bytes::{MasterFill, Shares, WantedMove};
use crate::mutants;

/// A move is *empty* if it takes less than this part of what was wanted.
const EMPTY_MOVE: u64 = 8;
/// So many empty moves widen the slack.
const MAX_EMPTY_MOVES: u32 = 4;

/// A master's live bytes.
#[derive(Clone, Copy, Debug)]
struct LiveBytes {
    /// At the last look.
    seen: u64,
    /// What they would be if only the leader's moves had changed them.
    expected: u64,
}

/// What the moves since the last change of the data have shown.
#[derive(Debug, Default)]
pub(super) struct Settling {
    /// How often the slack has widened.
    widenings: u32,
    /// The masters that stay.
    masters: BTreeMap<ServerId, LiveBytes>,
    /// The sources of moves since the slack has changed.
    sources: BTreeSet<ServerId>,
    empty_moves: u32,
    /// The moves since the last look, each with the bytes below which it is empty.
    begun: Vec<(WantedMove, u64)>,
}

impl Settling {
    /// The shares of the masters, with the present slack.
    pub(super) fn shares<'a>(&self, fills: &'a [MasterFill], segment_size: u32) -> Shares<'a> {
        Shares::of(fills, segment_size).widened(self.widenings)
    }

    /// Takes the masters' reports, and returns the shares by which the next move is chosen.
    pub(super) fn look<'a>(&mut self, fills: &'a [MasterFill], segment_size: u32) -> Shares<'a> {
        let usual = Shares::of(fills, segment_size);
        for (wanted, least) in std::mem::take(&mut self.begun) {
            self.judge_move(&usual, wanted, least);
        }
        self.follow_data(&usual);
        let next = self.shares(fills, segment_size).next_move(true);
        let goes_back = |next: WantedMove| self.goes_back(next);
        if next.ok().flatten().is_some_and(goes_back) || self.empty_moves >= MAX_EMPTY_MOVES {
            self.set_widenings(self.widenings + 1);
        }
        self.shares(fills, segment_size)
    }

    /// The moves that may begin together with `first`, which is among them.
    pub(super) fn round_with(&self, shares: &Shares<'_>, first: WantedMove) -> Vec<WantedMove> {
        let mut round = shares.round_with(first);
        round.retain(|one| *one == first || !self.goes_back(*one));
        round
    }

    fn goes_back(&self, next: WantedMove) -> bool {
        self.masters.contains_key(&next.from) && self.sources.contains(&next.to)
    }

    /// The leader begins a move. One for load is meant to take few bytes.
    pub(super) fn begin(&mut self, wanted: WantedMove, is_for_load: bool) {
        let least = match is_for_load {
            true => 0,
            false => wanted.bytes.div_ceil(EMPTY_MOVE),
        };
        self.begun.push((wanted, least));
    }

    /// The move of this source was refused or aborted.
    pub(super) fn cancel(&mut self, source: ServerId) {
        self.begun.retain(|(wanted, _)| wanted.from != source);
    }

    /// Notes what a move has taken. A drain ends by itself, and is a change of the data.
    fn judge_move(&mut self, shares: &Shares<'_>, wanted: WantedMove, least: u64) {
        let WantedMove { from, to, .. } = wanted;
        let growth = |server| {
            let now = shares.staying().find(|one| one.server == server)?;
            Some(i128::from(now.stats.live) - i128::from(self.masters.get(&server)?.seen))
        };
        let (Some(of_source), Some(of_target)) = (growth(from), growth(to)) else {
            return;
        };
        // Writes that reach both masters alike cancel out.
        let moved = u64::try_from((of_target - of_source) / 2).unwrap_or(0);
        self.masters
            .entry(from)
            .and_modify(|one| one.expected = one.expected.saturating_sub(moved));
        self.masters.entry(to).and_modify(|one| one.expected = one.expected.saturating_add(moved));
        self.sources.insert(from);
        self.empty_moves += u32::from(moved < least);
    }

    /// Starts afresh with other masters, and narrows the slack by one step if the data has changed.
    fn follow_data(&mut self, usual: &Shares<'_>) {
        let are_same = usual.staying().map(|one| &one.server).eq(self.masters.keys());
        let has_changed = |one: &MasterFill| {
            let known = self.masters.get(&one.server);
            known.is_none_or(|known| known.expected.abs_diff(one.stats.live) > usual.slack(one))
        };
        if !are_same {
            self.set_widenings(0);
            self.masters.clear();
        } else if usual.staying().any(has_changed) {
            self.set_widenings(self.widenings.saturating_sub(1));
            self.masters.clear();
        }
        for one in usual.staying() {
            let seen = one.stats.live;
            let expected = seen;
            let known = self.masters.entry(one.server);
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
