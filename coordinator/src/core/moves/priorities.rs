//! Chooses the leader's next work for the layout, or the reason why there is none.
//!
//! The first of these that has any work goes ahead:
//!
//! ```text
//!  evacuation.rs   a standby gives away adopted data that does not fit, because that data lacks a copy
//!  layout/         tables begin to spread and give each master a part, because they may be filling one
//!  evacuation.rs   draining masters give away their tablets
//!  layout/         full masters are relieved, kept tables are gathered, and all get their shares
//! ```
//!
//! # Invariants
//! 1. Whenever a move is due and does not begin, there is a reason for operators.
//! 2. Spreads take turns with the other moves, unless their tables are being filled. So a stream of new
//!    tables that spread holds up no drain.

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
    Place(Vec<TableId>, Placement),
    Evacuate(Vec<WantedMove>),
    Move(Vec<PlannedMove>),
    Wait(String),
    Nothing,
}

/// The kinds of moves that may begin at present.
#[derive(Debug)]
pub(super) struct Priorities {
    evacuations: Vec<WantedMove>,
    is_overfull: bool,
    was_last_round_spread: bool,
    /// The least urgent goal of the layout that is pursued.
    pub(super) last_goal: MoveGoal,
    /// Why other moves do not begin, although the settings ask for them.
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
                format!("server {server} keeps failing, and gets no tablets; `ramkeep balance now` ends that")
            });
            Self { last_goal: MoveGoal::Even, ..spreads_only(avoided, evacuations) }
        }
    }

    /// Chooses among the evacuations and a `plan`. `backoff` says why a source must wait.
    pub(super) fn next_work(
        self,
        mut plan: LayoutPlan,
        backoff: impl Fn(ServerId) -> Option<String>,
    ) -> NextWork {
        // A missing server is no reason to wait if the others are even.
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
            MoveGoal::Spread => format!("a table has yet to spread, because {why}"),
            _ => why,
        });
        let reasons = Vec::from_iter([failed_evacuation, of_layout, hold].into_iter().flatten());
        if reasons.is_empty() { NextWork::Nothing } else { NextWork::Wait(reasons.join("; ")) }
    }
}
