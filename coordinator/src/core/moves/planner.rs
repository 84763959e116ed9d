//! Checks at intervals where the tables lie, begins the moves that are due, and says why one waits.
//!
//! ```text
//!  sizes.rs, load.rs, fills.rs   what the masters report
//!  layout/                       where the tables should lie, and the moves to there
//!  priorities.rs                 which of those and of the evacuations come first
//!  rounds.rs                     their way through the coordinators
//! ```
//!
//! # Invariants
//! 1. A round is planned with reports from after the last one. Only a spread does not wait for those,
//!    because it races with the table's writers.
//! 2. The masters are *even* only if the plan has no move, and none waits.
//! 3. A slow check is followed by a pause. If checks took longer than their interval, each request would
//!    otherwise begin one. A closed move, a new placement or fast growth ends the pause, as a spread cannot wait.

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
    /// The last decision that it knows.
    applied: Slot,
    /// Whether all masters had reported their room and their tables since the last move.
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
    /// When the last check began, until a later input tells how long it took.
    check_began: Option<Micros>,
    /// The list version at the last check.
    list: ListVersion,
    /// The decision, the revision of the sizes and the masters for which the last plan had nothing to do.
    rests_at: Option<(Slot, u64, Fills)>,
    /// The plan of the last check, which reports show.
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
    /// Whether this master's writers should wait for the moves that are due from it. After repeated failures those
    /// moves may never come, so nobody waits for them.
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

    /// Notes an input. The first one after a check bounds the time that the check took. If that is more than
    /// half of the interval, the next check waits as long again.
    pub(in crate::core) fn note_input(&mut self, now: Micros, heartbeat_interval: Duration) {
        let Some(began) = self.check_began.take_if(|began| *began < now) else {
            return;
        };
        let took = now.since(began);
        if took > heartbeat_interval * PLAN_HEARTBEATS / 2 {
            self.next_check = self.next_check.max(now + took.min(MAX_PLAN_PAUSE));
        }
    }

    /// Checks the layout, and begins the next moves. The sizes must be refreshed.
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
        // A new server may be just what a failed move has lacked.
        if std::mem::replace(&mut self.list, state.list_version()) != self.list {
            self.rounds.forget_failures_and_history();
        }
        self.absence.observe(view);
        self.departed.observe(view.now, &all_capacities(state));
        view.sizes.request(view, effects);
        self.last_plan = None;
        let Ok(fills) = self.fills(view) else {
            // A recovery may wait for long, and nothing moves meanwhile. No client must be slowed for that.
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

    /// The plan for the present layout. An idle cluster costs no walk through its tables.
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
        // No planned move begins while a standby lacks memory, and that may last.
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

    /// Counts the masters' operations if that is due, and acts on the last counts.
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
        // This check goes on with a spread, and asks for the sizes that the next round needs.
        self.next_check = view.now;
        self.traffic.forget_masters();
        if let Some(report) = view.state.moves().reports().find(|report| report.what.id == id) {
            self.rounds.move_closed(view, report);
        }
    }

    /// Follows a decided command. If that may begin or end a spread, which races with the table's
    /// writers, the next check comes at once.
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

    /// Records the `growth` of a master's tables. If that is fast, the next check is due at once, because all
    /// that they take meanwhile may have to move. Returns whether it is.
    pub(in crate::core) fn weighed(&mut self, now: Micros, growth: u64) -> bool {
        if growth >= URGENT_GROWTH_BYTES {
            self.next_check = now;
        }
        growth >= URGENT_GROWTH_BYTES
    }

    /// The report for operators. The sizes must be refreshed.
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
        // A plan walks through all tables, so reports share that of the last check. But an operator who has just
        // changed something must not be told that the masters are still even.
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
