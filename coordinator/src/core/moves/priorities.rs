//! Chooses what the planner does next, or finds the reason why a move that is due must wait.
//!
//! The first row that has any work goes ahead:
//!
//! ```text
//!  1. evacuation.rs   An overfull standby gives adopted data away, because that data lacks a copy.
//!  2. layout/         Spreading tables give each master a part, because they may be filling their own master.
//!  3. evacuation.rs   Draining masters give their tablets away.
//!  4. layout/         Nearly full masters are relieved, split kept tables are gathered on one master, and all
//!                     masters get their shares.
//! ```
//!
//! Rows 1 to 3 also run while balancing is off. Rows 3 and 4 wait while any standby has an adoption. Row 4
//! also waits for a master that has not reported its tables' sizes, and its evening out waits for a missing
//! server (`absence.rs`).
//!
//! # Invariants
//! 1. Whenever a move is due and does not begin, operators can see the reason.
//! 2. Rounds of spreads alternate with rounds of other moves, unless a spreading table is being filled. So a
//!    stream of new tables that spread does not starve a drain.

use ramkeep_wire::placement::Placement;
use ramkeep_wire::{ServerId, TableId};

use super::absence::{AWAITS_SERVER, ServerAbsence};
use super::evacuation::{self, WantedMove};
use super::fills::Fills;
use super::layout::{LayoutPlan, MoveGoal, PlannedMove};
use super::rounds::MoveRounds;
use crate::core::view::LeaderView;

/// What the leader does when no move is open.
#[derive(Debug)]
pub(super) enum NextWork {
    /// Propose a new placement for these tables: they begin or end their spread.
    Place(Vec<TableId>, Placement),
    /// Ask the sources which ranges they offer.
    Evacuate(Vec<WantedMove>),
    /// Propose these moves, as far as they share no master.
    Move(Vec<PlannedMove>),
    /// A move is due, but cannot begin for this reason.
    Wait(String),
    Nothing,
}

/// The kinds of moves that may begin at present.
#[derive(Debug)]
pub(super) struct Priorities {
    evacuations: Vec<WantedMove>,
    /// Whether a standby is overfull. Only its evacuation may then begin.
    is_overfull: bool,
    was_last_round_spread: bool,
    /// The least urgent goal for which moves may begin. `Even` allows all moves, and `Spread` only spreads.
    pub(super) last_goal: MoveGoal,
    /// Why balancing or a drain is held back, although the operator has asked for it.
    hold: Option<String>,
}

impl Priorities {
    pub(super) fn of(
        view: &LeaderView<'_>,
        fills: &Fills,
        absence: &ServerAbsence,
        rounds: &MoveRounds,
    ) -> Self {
        let state = view.state;
        let is_overfull = view.standbys.overfull().is_some();
        let spreads_only = |hold, evacuations| Self {
            evacuations,
            is_overfull,
            was_last_round_spread: rounds.was_last_spread,
            last_goal: MoveGoal::Spread,
            hold,
        };
        let evacuations = match evacuation::next_moves(view, fills) {
            Ok(wanted) => wanted,
            Err(why) => return spreads_only(Some(why), Vec::new()),
        };
        if evacuations.is_empty() && !state.moves().is_balancing() {
            spreads_only(None, evacuations)
        } else if let Some((by, _)) = state.adoptions().next().filter(|_| !is_overfull) {
            spreads_only(
                Some(format!("server {by} is copying the data of a crashed master")),
                Vec::new(),
            )
        } else if !evacuations.is_empty() {
            spreads_only(None, evacuations)
        } else if let Some(server) = view.sizes.silent_owner() {
            let why = format!("server {server} has not reported the sizes of its tables yet");
            spreads_only(Some(why), evacuations)
        } else if absence.delays_balancing(view, fills) {
            Self {
                last_goal: MoveGoal::Gather,
                ..spreads_only(Some(AWAITS_SERVER.to_owned()), evacuations)
            }
        } else {
            let avoided = fills.avoided.map(|server| {
                format!(
                    "server {server} keeps failing, so balancing gives it no tablets: when it is \
                     repaired, run `ramkeep balance now`"
                )
            });
            Self { last_goal: MoveGoal::Even, ..spreads_only(avoided, evacuations) }
        }
    }

    /// Chooses between the evacuations and the moves of the `plan`. `backoff` returns the reason if a source
    /// must wait after a failed move.
    pub(super) fn next_work(
        self,
        mut plan: LayoutPlan,
        backoff: impl Fn(ServerId) -> Option<String>,
    ) -> NextWork {
        // `last_goal` is `Gather` only while balancing waits for a missing server. Do not report that wait if
        // the remaining masters are even anyway.
        let hold = self.hold.filter(|_| self.last_goal != MoveGoal::Gather || !plan.is_at_rest());
        if self.is_overfull {
            plan = LayoutPlan::default();
        } else if let Some((tables, placement)) = plan.placed {
            return NextWork::Place(tables, placement);
        }
        plan.moves.retain(|it| it.goal <= self.last_goal);
        let failed = plan.moves.iter().find_map(|it| Some((it.goal, backoff(it.from)?)));
        plan.moves.retain(|it| backoff(it.from).is_none());
        let mut evacuations = self.evacuations;
        let failed_evacuation = evacuations.iter().find_map(|it| backoff(it.from));
        evacuations.retain(|it| backoff(it.from).is_none());
        let others_wait =
            !evacuations.is_empty() || plan.moves.iter().any(|it| it.goal != MoveGoal::Spread);
        // Invariant 2: after a round of spreads, the other moves get a turn.
        if self.was_last_round_spread && others_wait && !plan.is_spread_urgent {
            plan.moves.retain(|it| it.goal != MoveGoal::Spread);
        }
        if !plan.moves.is_empty() {
            return NextWork::Move(plan.moves);
        } else if !evacuations.is_empty() {
            return NextWork::Evacuate(evacuations);
        }
        let unplanned = plan.waits.range(..=self.last_goal).next();
        let of_layout = failed.or(unplanned.map(|(goal, why)| (*goal, (*why).to_owned())));
        let of_layout = of_layout.map(|(goal, why)| match goal {
            MoveGoal::Spread => format!("{why} (a table is waiting to spread)"),
            _ => why,
        });
        let reasons = Vec::from_iter([failed_evacuation, of_layout, hold].into_iter().flatten());
        if reasons.is_empty() { NextWork::Nothing } else { NextWork::Wait(reasons.join("; ")) }
    }
}
