//! Begins the planner's moves, and follows them to their ends. Moves begin in *rounds*. No two moves of a round
//! share a master, and the next round begins when all have ended. A move passes through these methods:
//!
//! ```text
//!  begin_moves           The leader proposes a move whose ranges the plan has chosen.
//!    or request_offers   The leader asks a source to choose the ranges,
//!       and offered      and proposes the move when the source has answered.
//!  decided               The coordinators have accepted or refused the move. `mod.rs` drives an accepted move.
//!  move_closed           The move has ended. The planner awaits new reports from its source and its target.
//!  record_fresh_report   A master has reported its memory again, so the next round can rely on the figures.
//! ```

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::coordinator::Refused;
use ramkeep_wire::moves::MoveReport;
use ramkeep_wire::order::{OrderCommand, TabletGrant};
use ramkeep_wire::{Micros, ServerId};

use super::evacuation::WantedMove;
use super::fills::Fills;
use super::layout::{MoveGoal, MoveHistory, PlannedMove};
use super::retries::MoveRetries;
use super::thresholds::MOVE_BACKOFF;
use crate::command::{Command, CommandOutcome};
use crate::core::effects::{LeaderEffect, Origin};
use crate::core::view::LeaderView;
use crate::limits::MAX_OPEN_MOVES;
use crate::state::{MOVE_WHOLE, State, check_ranges};

/// The present round, and the failures and the move history of earlier rounds.
#[derive(Debug, Default)]
pub(in crate::core) struct MoveRounds {
    /// The target and the kind of each move, by its source.
    moves: BTreeMap<ServerId, (ServerId, MoveKind)>,
    /// The sources whose moves wait for an offer or a decision, each with a timeout, because either may be
    /// lost.
    beginning: BTreeMap<ServerId, Micros>,
    /// The sources and targets of closed moves that have sent no heartbeat since. Their last reports are
    /// outdated.
    awaited: BTreeSet<ServerId>,
    split: SplitPolicy,
    /// Whether the last round consisted of spreads.
    pub(super) was_last_spread: bool,
    pub(super) retries: MoveRetries,
    /// Moves of hot ranges have their own backoff. They may keep failing for long, for example if one key is
    /// hot, and that must not delay the source's other moves.
    pub(super) hot_retries: MoveRetries,
    pub(super) history: MoveHistory,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MoveKind {
    Evacuation,
    Layout(MoveGoal),
    HotRange,
}

/// Where the source of an evacuation may cut its data for the next offer. A cut adds a tablet to the map.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SplitPolicy {
    #[default]
    Anywhere,
    /// Offer only whole tablets. The last move was refused, because it would have made too many tablets.
    BetweenTablets,
    /// No whole tablet was small enough for the target's share. A drain then moves all tablets at once, so
    /// that it can finish.
    Nowhere,
}

impl MoveRounds {
    /// Whether no move is open, and none waits for an offer or a decision.
    pub(super) fn is_free(&self, view: &LeaderView<'_>) -> bool {
        view.state.moves().open().next().is_none()
            && self.beginning.values().all(|until| *until <= view.now)
    }

    /// Whether `fills` is up to date: no move is under way, and every master has reported since its last
    /// move.
    pub(super) fn is_fresh(&self, view: &LeaderView<'_>, fills: &Fills) -> bool {
        self.is_free(view)
            && fills.masters.iter().all(|master| !self.awaited.contains(&master.server))
    }

    /// Forgets the failed moves and the move history. Call it when servers or placements have changed.
    pub(super) fn forget_failures_and_history(&mut self) {
        self.retries = MoveRetries::default();
        self.hot_retries = MoveRetries::default();
        self.history = MoveHistory::default();
    }

    fn retries_of(&mut self, kind: Option<MoveKind>) -> &mut MoveRetries {
        if kind == Some(MoveKind::HotRange) { &mut self.hot_retries } else { &mut self.retries }
    }

    fn add(&mut self, now: Micros, from: ServerId, to: ServerId, kind: MoveKind) {
        self.beginning.retain(|_, until| now < *until);
        self.moves.retain(|source, _| self.beginning.contains_key(source));
        self.moves.insert(from, (to, kind));
        self.was_last_spread = kind == MoveKind::Layout(MoveGoal::Spread);
        self.beginning.insert(from, now + MOVE_BACKOFF.min);
    }

    /// Proposes a round. `moves` has the most urgent move first, and a move is skipped if its source or
    /// target is already in the round.
    pub(super) fn begin_moves(
        &mut self,
        view: &LeaderView<'_>,
        moves: Vec<PlannedMove>,
        effects: &mut Vec<LeaderEffect>,
    ) {
        // A round has only spreads, or no spread. Otherwise a spread's next step could wait for a long move
        // of another kind.
        let spreads = moves[0].goal == MoveGoal::Spread;
        let mut busy = BTreeSet::new();
        for PlannedMove { goal, from, to, mut ranges } in moves {
            let may_join = busy.len() < 2 * MAX_OPEN_MOVES && spreads == (goal == MoveGoal::Spread);
            if may_join && !busy.contains(&from) && !busy.contains(&to) {
                busy.extend([from, to]);
                self.retries.narrow(from, &mut ranges, |range| !view.state.is_kept(range.table));
                self.add(view.now, from, to, MoveKind::Layout(goal));
                effects.push(LeaderEffect::Propose(
                    Command::BeginMove { ranges, from, to },
                    Origin::PlannedMove,
                ));
            }
        }
    }

    /// Asks the source of each evacuation to offer ranges of the wanted size.
    pub(super) fn request_offers(
        &mut self,
        view: &LeaderView<'_>,
        moves: &[WantedMove],
        effects: &mut Vec<LeaderEffect>,
    ) {
        let may_split = self.split == SplitPolicy::Anywhere;
        // After a refusal for too many tablets, try only one move.
        let count = if may_split { moves.len() } else { 1 };
        for &WantedMove { from, to, bytes } in &moves[..count] {
            let bytes = match (self.split, view.standbys.overfull()) {
                // The size of an offer is an estimate, so the last move may not have fitted its target. Ask
                // for less after each failure, because the same request would fail again.
                (SplitPolicy::Anywhere, Some(_)) => self.retries.halved(from, bytes),
                (SplitPolicy::Nowhere, None) => u64::MAX,
                _ => bytes,
            };
            self.add(view.now, from, to, MoveKind::Evacuation);
            effects.push(LeaderEffect::Order(from, OrderCommand::Offer { bytes, may_split }));
        }
    }

    /// Returns the order that asks a hot master for a range with at most `per_mille` thousandths of its
    /// operations.
    pub(super) fn request_hot_range(
        &mut self,
        now: Micros,
        wanted: WantedMove,
        per_mille: u16,
    ) -> LeaderEffect {
        self.add(now, wanted.from, wanted.to, MoveKind::HotRange);
        LeaderEffect::Order(wanted.from, OrderCommand::OfferHot { per_mille, bytes: wanted.bytes })
    }

    /// Handles the ranges that a source offers. Returns the proposal to move them. If no range can move, the
    /// source backs off as after a failed move.
    pub(in crate::core) fn offered(
        &mut self,
        now: Micros,
        state: &State,
        from: ServerId,
        mut ranges: Vec<TabletGrant>,
    ) -> Option<LeaderEffect> {
        let &(to, kind) = self.moves.get(&from).filter(|_| self.beginning.contains_key(&from))?;
        let is_empty = ranges.is_empty();
        ranges.retain(|range| state.table(range.table).is_some_and(|record| record.is_normal()));
        if kind == MoveKind::HotRange {
            ranges.retain(|range| {
                !state.is_kept(range.table) && !self.history.would_return(to, range)
            });
        }
        if check_ranges(&ranges).is_ok() {
            return Some(LeaderEffect::Propose(
                Command::BeginMove { ranges, from, to },
                Origin::PlannedMove,
            ));
        }
        let why = if kind == MoveKind::HotRange {
            format!(
                "the high load of server {from} is caused by one key, or by more data than can move: \
                 distribute the requests over more keys"
            )
        } else if is_empty {
            self.split = match self.split {
                SplitPolicy::BetweenTablets => SplitPolicy::Nowhere,
                SplitPolicy::Anywhere | SplitPolicy::Nowhere => SplitPolicy::Anywhere,
            };
            format!(
                "server {from} has found no range of the right size to move: wait for the retry"
            )
        } else {
            format!(
                "the tables of server {from} are being created or dropped: wait until that has finished"
            )
        };
        self.beginning.remove(&from);
        self.retries_of(Some(kind)).record(now, from, why);
        None
    }

    /// Handles the outcome of a move that the planner proposed.
    pub(in crate::core) fn decided(
        &mut self,
        now: Micros,
        state: &State,
        command: &Command,
        outcome: &CommandOutcome,
    ) {
        let Command::BeginMove { from, ranges, .. } = command else { return };
        self.beginning.remove(from);
        let kind = self.moves.get(from).map(|(_, kind)| *kind);
        let may_have_split = kind == Some(MoveKind::Evacuation)
            && std::mem::take(&mut self.split) == SplitPolicy::Anywhere;
        match outcome {
            Err(Refused::Limit(what)) if may_have_split && what.ends_with(MOVE_WHOLE) => {
                self.split = SplitPolicy::BetweenTablets;
            }
            Err(why) if !has_dropped_table(state, ranges) => {
                self.retries_of(kind).record(now, *from, why.to_string());
            }
            _ => {}
        }
    }

    /// Handles a closed move, whether the planner or an operator began it.
    pub(super) fn move_closed(
        &mut self,
        view: &LeaderView<'_>,
        MoveReport { what, why, .. }: &MoveReport,
    ) {
        self.awaited.extend([what.from, what.to]);
        self.awaited.retain(|master| view.state.live_server(*master).is_ok());
        let kind = self.moves.remove(&what.from).filter(|(to, _)| *to == what.to).map(|it| it.1);
        match (why, kind) {
            (Some(_), _) if has_dropped_table(view.state, &what.ranges) => return,
            (Some(why), _) => {
                let why = format!("move {} was aborted: {why}", what.id);
                return self.retries_of(kind).record(view.now, what.from, why);
            }
            // Record no history for manual moves, evacuations or spreads: those ranges may return.
            (None, None | Some(MoveKind::Evacuation | MoveKind::Layout(MoveGoal::Spread))) => {}
            (None, Some(kind)) => {
                let sized =
                    what.ranges.iter().filter_map(|it| Some((*it, view.sizes.of(it.table)?)));
                sized.for_each(|(range, size)| {
                    self.history.record(what.from, range, size, kind == MoveKind::HotRange);
                });
            }
        }
        self.retries_of(kind).forget(what.from);
    }

    /// Records that a server has sent a heartbeat since its last move.
    pub(in crate::core) fn record_fresh_report(&mut self, server: ServerId) {
        self.awaited.remove(&server);
    }
}

/// Whether a table of these ranges has been dropped. That explains a move's failure, so the source needs no
/// backoff.
fn has_dropped_table(state: &State, ranges: &[TabletGrant]) -> bool {
    ranges.iter().any(|range| state.table(range.table).is_none_or(|it| it.dropping.is_some()))
}
