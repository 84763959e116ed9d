//! Begins the planner's moves in *rounds*, in which no two share a master, and follows them to their ends.
//!
//! ```text
//!  begin_moves, or request_offers and offered   the leader proposes the moves
//!  decided                                      the coordinators have agreed, and they run
//!  move_closed                                  both masters of each are awaited
//!  record_fresh_report                          they have reported their new room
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

/// The present round, and what earlier ones have left.
#[derive(Debug, Default)]
pub(in crate::core) struct MoveRounds {
    /// The target and the kind of each move, by its source.
    moves: BTreeMap<ServerId, (ServerId, MoveKind)>,
    /// The sources whose moves wait for an offer or a decision, and until when. Either may be lost.
    beginning: BTreeMap<ServerId, Micros>,
    /// The masters of the last moves that have not reported since their end.
    awaited: BTreeSet<ServerId>,
    split: SplitPolicy,
    /// Whether the last round has spread tables.
    pub(super) was_last_spread: bool,
    pub(super) retries: MoveRetries,
    /// A master may stay hot for long, which must not delay its other moves.
    pub(super) hot_retries: MoveRetries,
    pub(super) history: MoveHistory,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MoveKind {
    Evacuation,
    Layout(MoveGoal),
    HotRange,
}

/// Where the next offer of an evacuation may split a master's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SplitPolicy {
    #[default]
    Anywhere,
    /// The last move was refused for too many tablets.
    BetweenTablets,
    /// No whole tablet was small enough either. A drain then moves all tablets, so that it ends.
    Nowhere,
}

impl MoveRounds {
    /// Whether no move is open, or about to be.
    pub(super) fn is_free(&self, view: &LeaderView<'_>) -> bool {
        view.state.moves().open().next().is_none()
            && self.beginning.values().all(|until| *until <= view.now)
    }

    /// Whether all these reports are also from after the last move.
    pub(super) fn is_fresh(&self, view: &LeaderView<'_>, fills: &Fills) -> bool {
        self.is_free(view)
            && fills.masters.iter().all(|master| !self.awaited.contains(&master.server))
    }

    /// Forgets the failures and the trails, because servers or placements have changed.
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

    /// Proposes the most urgent of these moves that share no master.
    pub(super) fn begin_moves(
        &mut self,
        view: &LeaderView<'_>,
        moves: Vec<PlannedMove>,
        effects: &mut Vec<LeaderEffect>,
    ) {
        // The next step of a spread must not wait for a longer move.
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

    /// Asks the sources of evacuations for their ranges.
    pub(super) fn request_offers(
        &mut self,
        view: &LeaderView<'_>,
        moves: &[WantedMove],
        effects: &mut Vec<LeaderEffect>,
    ) {
        let may_split = self.split == SplitPolicy::Anywhere;
        // After a refusal, only one move is attempted.
        let count = if may_split { moves.len() } else { 1 };
        for &WantedMove { from, to, bytes } in &moves[..count] {
            let bytes = match (self.split, view.standbys.overfull()) {
                // An offer is an estimate, and may not have fitted. The same request would fail for good.
                (SplitPolicy::Anywhere, Some(_)) => self.retries.halved(from, bytes),
                (SplitPolicy::Nowhere, None) => u64::MAX,
                _ => bytes,
            };
            self.add(view.now, from, to, MoveKind::Evacuation);
            effects.push(LeaderEffect::Order(from, OrderCommand::Offer { bytes, may_split }));
        }
    }

    /// The order that asks a hot master for a range with `per_mille` of its operations.
    pub(super) fn request_hot_range(
        &mut self,
        now: Micros,
        wanted: WantedMove,
        per_mille: u16,
    ) -> LeaderEffect {
        self.add(now, wanted.from, wanted.to, MoveKind::HotRange);
        LeaderEffect::Order(wanted.from, OrderCommand::OfferHot { per_mille, bytes: wanted.bytes })
    }

    /// Handles the ranges that a master offers. Returns the proposal of their move.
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
        let lack = if kind == MoveKind::HotRange {
            "is hot, but by one key or by more data than can leave it"
        } else if is_empty {
            self.split = match self.split {
                SplitPolicy::BetweenTablets => SplitPolicy::Nowhere,
                SplitPolicy::Anywhere | SplitPolicy::Nowhere => SplitPolicy::Anywhere,
            };
            "has no tablet of a fitting size"
        } else {
            "has only tables that are being created or dropped"
        };
        self.beginning.remove(&from);
        self.retries_of(Some(kind)).record(now, from, format!("server {from} {lack}"));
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
            // What these have moved may well belong where it was.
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

/// Whether a move has failed only because a table is gone. The next one can then begin at once.
fn has_dropped_table(state: &State, ranges: &[TabletGrant]) -> bool {
    ranges.iter().any(|range| state.table(range.table).is_none_or(|it| it.dropping.is_some()))
}
