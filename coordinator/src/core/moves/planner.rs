//! The planner's loop: checks at intervals where the tables lie, begins the moves that are due, and tells
//! operators why a move waits. `mod.rs` defines the terms.
//!
//! ```text
//!  inputs    fills.rs        how large and how full each master is
//!            sizes.rs        how large each table is, and whether it grows
//!            load.rs         how busy the masters and the tables are
//!            departed.rs     which drained masters are expected back
//!  plan      layout/         where the tables should lie, and the moves that take them there
//!            evacuation.rs   the moves that empty a draining master or relieve an overfull standby
//!  choice    priorities.rs   which of these moves come first
//!            absence.rs      whether balancing waits for a missing server
//!            retries.rs      which sources wait after a failed move
//!  action    rounds.rs       proposes the moves, and follows them to their ends
//!            placement.rs    builds the commands by which a table begins or ends its spread
//!  if idle   load.rs         relieves a master that is too busy
//!            merging.rs      merges neighbouring tablets
//! ```
//!
//! `handback.rs` works apart from this loop. It returns a standby's adopted tablets to a restarted server.
//!
//! # Invariants
//! 1. A round of moves begins only when the masters of the previous round have reported their memory again.
//!    Only a spread does not wait for these reports, because it races with the table's writers.
//! 2. The masters are reported as *even* only if the plan has no move, and no move waits.
//! 3. A slow check is followed by a pause. Otherwise, if checks took longer than their interval, every request
//!    to the leader would start another check. A closed move, a changed placement or fast growth ends the pause,
//!    because a spread cannot wait.

use std::collections::BTreeSet;
use std::time::Duration;

use paxos::Slot;
use ramkeep_wire::moves::{Balancing, MoveReport, MovesReport};
use ramkeep_wire::order::OrderCommand;
use ramkeep_wire::placement::{Placement, SpreadCause};
use ramkeep_wire::{ListVersion, Micros, MoveId, ServerId, TableId};

use super::absence::ServerAbsence;
use super::departed::DepartedMasters;
use super::fills::{Fills, all_capacities};
use super::layout::{KeptBurden, Layout, LayoutPlan, MoveGoal};
use super::load::Traffic;
use super::merging::MergeRound;
use super::placement;
use super::priorities::{NextWork, Priorities};
use super::rounds::MoveRounds;
use super::sizes::Growth;
use super::thresholds::{COUNT_HEARTBEATS, MAX_PLAN_PAUSE, PLAN_HEARTBEATS, URGENT_GROWTH_BYTES};
use crate::command::Command;
use crate::core::effects::{LeaderEffect, Origin};
use crate::core::view::LeaderView;

/// A plan, and what it was made from.
#[derive(Clone, Debug)]
struct DatedPlan {
    plan: LayoutPlan,
    /// The last decided command that the leader had applied when it made the plan.
    applied: Slot,
    /// Whether all masters had reported their tables, and also their memory since their last move.
    is_informed: bool,
}

impl DatedPlan {
    fn new(plan: LayoutPlan, view: &LeaderView<'_>, is_fresh: bool) -> Self {
        let is_informed = is_fresh && view.sizes.silent_owner().is_none();
        Self { plan, applied: view.applied, is_informed }
    }
}

/// The leader's state between two checks of the layout.
#[derive(Debug, Default)]
pub(in crate::core) struct Planner {
    next_check: Micros,
    /// When the last check began. [`Self::note_input`] takes this value to measure the check.
    check_began: Option<Micros>,
    /// The version of the server list at the last check.
    list: ListVersion,
    /// The inputs of the last plan, if that plan had nothing to do: the last applied command, the revision of
    /// the sizes, and the masters. While these stay the same, no new plan is needed.
    rests_at: Option<(Slot, u64, Fills)>,
    /// The plan of the last check. Reports for operators reuse it.
    last_plan: Option<DatedPlan>,
    /// The masters that have kept tables.
    keepers: BTreeSet<ServerId>,
    /// The [pressed](LayoutPlan::pressed) masters of the last plan.
    pressed: BTreeSet<ServerId>,
    absence: ServerAbsence,
    departed: DepartedMasters,
    merging: MergeRound,
    pub(in crate::core) rounds: MoveRounds,
    pub(in crate::core) traffic: Traffic,
}

impl Planner {
    /// Whether this master's writers should wait for the moves that are due from it. After two failed moves
    /// in a row this is false, because the moves may never succeed.
    pub(in crate::core) fn is_pressed(&self, master: ServerId) -> bool {
        self.pressed.contains(&master) && self.rounds.retries.failures(master) <= 1
    }

    pub(in crate::core) fn has_kept_tables(&self, master: ServerId) -> bool {
        self.keepers.contains(&master)
    }

    /// When the next check is due.
    pub(in crate::core) fn due(&self) -> Micros {
        self.next_check
    }

    /// Pauses after a slow check. Call it at every input of the leader.
    ///
    /// The core has no clock, so the time of the next input is the only measure of how long a check took. If
    /// the check took more than half of its interval, the planner pauses for as long as the check took.
    pub(in crate::core) fn note_input(&mut self, now: Micros, heartbeat_interval: Duration) {
        let Some(began) = self.check_began.take_if(|began| *began < now) else {
            return;
        };
        let took = now.since(began);
        if took > heartbeat_interval * PLAN_HEARTBEATS / 2 {
            self.next_check = self.next_check.max(now + took.min(MAX_PLAN_PAUSE));
        }
    }

    /// Makes a plan, and begins the next moves. The caller must have refreshed `view.sizes`.
    pub(in crate::core) fn check(
        &mut self,
        view: &LeaderView<'_>,
        effects: &mut Vec<LeaderEffect>,
    ) {
        let state = view.state;
        self.next_check = view.now + state.heartbeat_interval() * PLAN_HEARTBEATS;
        self.check_began = Some(view.now);
        if view.needs_default_balancing() {
            return effects.push(LeaderEffect::Propose(Command::BalanceByDefault, Origin::Own));
        }
        // The servers have changed. A failed move may succeed with a new server, and ranges may have to
        // return to a master that has given them away.
        if std::mem::replace(&mut self.list, state.list_version()) != self.list {
            self.rounds.forget_failures_and_history();
        }
        self.absence.observe(view);
        self.departed.observe(view.now, &all_capacities(state));
        view.sizes.request(view, effects);
        self.last_plan = None;
        let Ok(fills) = self.fills(view) else {
            // Nothing can move, for example during a recovery, which may take long. So no master should slow
            // its writers down for a move.
            return self.pressed.clear();
        };
        let priorities = Priorities::of(view, &fills, &self.absence, &self.rounds);
        let last_goal = priorities.last_goal;
        let plan = self.plan_unless_resting(view, &fills, last_goal);
        let is_fresh = self.rounds.is_fresh(view, &fills);
        self.last_plan = Some(DatedPlan::new(plan.clone(), view, is_fresh));
        let may_move = self.rounds.is_free(view);
        match priorities.next_work(plan, |source| self.rounds.retries.backoff(view.now, source)) {
            NextWork::Place(tables, placement) => {
                let command = placement::change(state, tables, placement);
                effects.extend(command.map(|it| LeaderEffect::Propose(it, Origin::Own)));
            }
            NextWork::Evacuate(moves) if may_move && is_fresh => {
                self.rounds.request_offers(view, &moves, effects);
            }
            NextWork::Move(moves)
                if may_move && (is_fresh || moves[0].goal == MoveGoal::Spread) =>
            {
                self.rounds.begin_moves(view, moves, effects);
            }
            // No move can begin, and nothing holds balancing back. Only then does the planner merge tablets
            // and look at the load. `Balancing::Once` ends as soon as no move waits.
            work @ (NextWork::Nothing | NextWork::Wait(_))
                if is_fresh && last_goal == MoveGoal::Even =>
            {
                self.merging.request(view.now, state, effects);
                match (state.moves().balancing(), work) {
                    (Some(Balancing::Once), NextWork::Wait(_)) => {}
                    (Some(Balancing::Once), _) => {
                        effects.push(LeaderEffect::Propose(Command::Balanced, Origin::Own));
                    }
                    _ => self.follow_load(view, &fills, effects),
                }
            }
            _ => {}
        }
    }

    fn fills(&self, view: &LeaderView<'_>) -> Result<Fills, String> {
        let mut fills = Fills::of(view)?;
        fills.absent.extend(self.departed.capacities());
        Ok(fills)
    }

    fn layout<'a>(
        &'a self,
        view: &LeaderView<'a>,
        fills: &'a Fills,
        last_goal: MoveGoal,
    ) -> Layout<'a> {
        Layout::of(view, fills, &self.rounds, &self.traffic, last_goal)
    }

    /// Makes a plan, unless the last plan had nothing to do and its inputs are unchanged. So the leader of an
    /// idle cluster does not walk through all tables at each check.
    fn plan_unless_resting(
        &mut self,
        view: &LeaderView<'_>,
        fills: &Fills,
        last_goal: MoveGoal,
    ) -> LayoutPlan {
        let inputs = Some((view.applied, view.sizes.revision(), fills.clone()));
        if self.rests_at == inputs && !self.traffic.is_any_table_busy() {
            return LayoutPlan::default();
        }
        self.expire_history(view);
        let layout = self.layout(view, fills, last_goal);
        let plan = layout.plan();
        let is_calm = layout.tables.iter().all(|table| table.size.growth(view.now) == Growth::None);
        let kept = layout.tables.iter().filter(|table| table.is_kept());
        self.keepers = kept.flat_map(|table| table.tablets).map(|tablet| tablet.owner).collect();
        // While a standby is overfull, only its evacuation runs, and that may take long. So writers must not
        // wait for the moves of this plan.
        let may_move = view.standbys.overfull().is_none();
        self.pressed = if may_move { plan.pressed.clone() } else { BTreeSet::new() };
        let rests = plan.is_at_rest() && is_calm && self.rounds.is_fresh(view, fills);
        self.rests_at = inputs.filter(|_| rests);
        plan
    }

    fn expire_history(&mut self, view: &LeaderView<'_>) {
        let is_kept = |table: TableId| view.state.is_kept(table);
        let mut kept = KeptBurden::default();
        let tables = view.state.tables().iter().map(|record| record.table.table);
        for table in tables.filter(|table| is_kept(*table)) {
            let bytes = view.sizes.of(table).and_then(|size| size.bytes).unwrap_or(0);
            kept.add(bytes, self.traffic.lasting_rate(table));
        }
        self.rounds.history.follow_kept(kept, is_kept);
        self.rounds.history.expire(|table| view.sizes.of(table));
    }

    /// If a count is due, acts on the masters' last counts of operations, and asks for new counts. The kept
    /// tables of a saturated master spread, and a hot master gives a range away (`load.rs`).
    fn follow_load(
        &mut self,
        view: &LeaderView<'_>,
        fills: &Fills,
        effects: &mut Vec<LeaderEffect>,
    ) {
        let state = view.state;
        let interval = state.heartbeat_interval() * COUNT_HEARTBEATS;
        if fills.staying().nth(1).is_none() || !self.traffic.begin_count(view.now, interval) {
            return;
        }
        let saturating = self.traffic.saturating_tables(fills, |table| state.is_kept(table));
        if let Some(command) =
            placement::change(state, saturating, Placement::Spreading(SpreadCause::Load))
        {
            self.traffic.forget_masters();
            return effects.push(LeaderEffect::Propose(command, Origin::Own));
        }
        let min_bytes = u64::from(state.segment_size()) / 2;
        if let Some((wanted, per_mille)) =
            self.traffic.hot_move(fills, min_bytes, |it| state.is_kept(it))
            && self.rounds.hot_retries.backoff(view.now, wanted.from).is_none()
        {
            effects.push(self.rounds.request_hot_range(view.now, wanted, per_mille));
        }
        for master in fills.staying() {
            effects.push(LeaderEffect::Order(master.server, OrderCommand::ReportLoad));
        }
    }

    /// Handles a closed move, whether the planner or an operator began it.
    pub(in crate::core) fn move_closed(&mut self, view: &LeaderView<'_>, id: MoveId) {
        // Check at once, to continue a spread and to ask for the sizes that the next round needs.
        self.next_check = view.now;
        self.traffic.forget_masters();
        if let Some(report) = view.state.moves().reports().find(|report| report.what.id == id) {
            self.rounds.move_closed(view, report);
        }
    }

    /// Reacts to a decided command. If the command may begin or end a spread, the next check is due at once,
    /// because a spread races with the table's writers.
    pub(in crate::core) fn applied(&mut self, now: Micros, command: &Command) {
        match command {
            Command::SetBalancing(Balancing::Once) => self.absence.end_delay(),
            Command::SpreadTable { .. }
            | Command::SetTogether { .. }
            | Command::SetPlacement { .. }
            | Command::SetEviction { .. } => {
                self.rounds.forget_failures_and_history();
                self.next_check = now;
            }
            _ => {}
        }
    }

    /// Takes the bytes by which a master's fast-growing tables have grown since its previous report. If the
    /// `growth` is large, the next check is due at once, because all data that arrives before a spread may
    /// have to move. Returns whether the check is due.
    pub(in crate::core) fn weighed(&mut self, now: Micros, growth: u64) -> bool {
        if growth >= URGENT_GROWTH_BYTES {
            self.next_check = now;
        }
        growth >= URGENT_GROWTH_BYTES
    }

    /// The report for operators. The caller must have refreshed `view.sizes`.
    pub(in crate::core) fn report(
        &self,
        view: &LeaderView<'_>,
        moves: Vec<MoveReport>,
        drain_obstacle: Option<String>,
    ) -> MovesReport {
        let decided = view.state.moves();
        let wants_moves = decided.is_balancing() || !decided.draining().is_empty();
        let (is_even, obstacle) = match self.fills(view) {
            _ if decided.open().next().is_some() => (false, None),
            Ok(fills) => self.verdict(view, &fills),
            Err(why) => (false, wants_moves.then_some(why)),
        };
        let obstacles = Vec::from_iter(obstacle.into_iter().chain(drain_obstacle));
        let default = if view.needs_default_balancing() { Balancing::On } else { Balancing::Off };
        MovesReport {
            moves,
            draining: decided.draining().iter().copied().collect(),
            balancing: decided.balancing().unwrap_or(default),
            is_even,
            rates: self.traffic.rates(view.now, view.state.heartbeat_interval() * COUNT_HEARTBEATS),
            obstacle: (!obstacles.is_empty()).then(|| obstacles.join("; ")),
        }
    }

    /// Whether the masters are even, and why a move that is due does not begin.
    fn verdict(&self, view: &LeaderView<'_>, fills: &Fills) -> (bool, Option<String>) {
        let priorities = Priorities::of(view, fills, &self.absence, &self.rounds);
        // A plan walks through all tables, so reports reuse the plan of the last check. But if a command was
        // decided since then, plan again: an operator who has just changed something must not be told that
        // the masters are still even.
        let last = self.last_plan.as_ref().filter(|last| last.applied == view.applied);
        let DatedPlan { plan, is_informed, .. } = last.cloned().unwrap_or_else(|| {
            let plan = self.layout(view, fills, priorities.last_goal).plan();
            DatedPlan::new(plan, view, self.rounds.is_fresh(view, fills))
        });
        let is_placed = plan.is_at_rest() && is_informed && view.state.adoptions().next().is_none();
        let stays_hot = || self.rounds.hot_retries.why(self.traffic.hot_master()?);
        match priorities.next_work(plan, |source| self.rounds.retries.why(source)) {
            NextWork::Nothing => (is_placed, stays_hot()),
            NextWork::Wait(why) => (false, Some(why)),
            NextWork::Place(..) | NextWork::Evacuate(_) | NextWork::Move(_) => (false, None),
        }
    }
}
