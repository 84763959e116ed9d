//! Keeps tables on one master, and spreads them when that pays (`docs/design/placement.md`).
//!
//! A *kept* table is one whose placement is one master, or one that lies together with others. The
//! leader checks these rules in order, and acts on the first that applies:
//!
//! ```text
//!  spreading.rs    a table that is spreading gives the next master its part
//!  sizes.rs        kept tables that are too large begin to spread
//!  gathering.rs    a kept table that is split is gathered
//!  levelling.rs    a master with more than its share of kept tables gives whole ones away
//!  saturation.rs   the busiest kept tables of a saturated master begin to spread
//! ```
//!
//! # Invariants
//! 1. Balancing by bytes neither counts nor moves kept tables, so it ends, and undoes no gathering.
//! 2. A move of these rules that fails has a backoff of its own, during which other moves run.
//! 3. A table spreads by size also while balancing is off. Otherwise it could use only one master's
//!    memory, although nobody has asked for that.

mod gathering;
mod kept;
mod levelling;
mod saturation;
mod sizes;
mod spreading;
#[cfg(test)]
mod tests;

use std::time::Duration;

use paxos::Slot;
use ramkeep_wire::moves::{MAX_MOVED_RANGES, MoveReport};
use ramkeep_wire::placement::{Placement, SpreadCause};
use ramkeep_wire::{Micros, MoveId, ProtocolVersion, ServerId, TableId};

use self::kept::KeptTables;
use self::saturation::Saturation;
use self::sizes::{SizeRules, is_tight};
use self::spreading::SpreadPlan;
use super::by_bytes::MasterFill;
use crate::command::{Command, Principal};
use crate::core::growth::smallest_backup;
use crate::core::view::LeaderView;
use crate::limits::MOVE_BACKOFF;
use crate::state::State;

/// The leader's state for the placement of tables.
#[derive(Debug, Default)]
pub(in crate::core) struct TablePlacer {
    pub(in crate::core) kept: KeptTables,
    pub(super) saturation: Saturation,
    plan: SpreadPlan,
    /// The source and the target of the move that was proposed last.
    proposed: Option<(ServerId, ServerId)>,
    /// Why that move has failed.
    failure: Option<String>,
    /// The failed moves in a row.
    failures: u32,
    /// No move is proposed before this time.
    retry_at: Micros,
    backoff: Duration,
}

impl TablePlacer {
    /// The next step of the tables that are spreading. It needs no sizes, so it can follow a move at
    /// once, while clients fill the source.
    pub(super) fn continue_spread(
        &mut self,
        now: Micros,
        state: &State,
        fills: &[MasterFill],
    ) -> Option<Command> {
        self.plan = SpreadPlan::of(state, self.kept.spreading(), fills);
        let is_free = state.moves().open().next().is_none();
        let next_move = self.plan.next_move(self.failures).filter(|_| is_free);
        self.plan.end().or_else(|| self.paced(now, next_move?))
    }

    /// Whether moves are about to take parts of a table from this master. After repeated failures they may
    /// never come, so its clients must not wait for them.
    pub(in crate::core) fn is_spreading_from(&self, master: ServerId) -> bool {
        self.failures <= 1 && self.plan.has_source(master)
    }

    /// The command that spreads kept tables for their size.
    pub(super) fn spread_by_size(
        &self,
        state: &State,
        fills: &[MasterFill],
        backup_bytes: Option<u64>,
    ) -> Option<Command> {
        let (tables, cause) =
            SizeRules { kept: &self.kept, state, fills, backup_bytes }.tables_to_spread()?;
        begin_spread(state, tables, cause)
    }

    /// The command that spreads kept tables for their load.
    pub(super) fn spread_by_load(&mut self, state: &State) -> Option<Command> {
        let tables = self.saturation.take_tables_to_spread(&state.eligible_masters(), &self.kept);
        begin_spread(state, tables, SpreadCause::Load)
    }

    /// The next move that gathers kept tables.
    pub(super) fn gathering_move(&self, state: &State, fills: &[MasterFill]) -> Option<Command> {
        gathering::next_move(&self.kept, state, fills)
    }

    /// The next move that gathers or levels kept tables.
    pub(super) fn wanted_move(&self, state: &State, fills: &[MasterFill]) -> Option<Command> {
        self.gathering_move(state, fills).or_else(|| levelling::next_move(&self.kept, state, fills))
    }

    /// Whether these rules want no move, by sizes that are all known.
    pub(super) fn is_at_rest(&self, view: &LeaderView<'_>, fills: &[MasterFill]) -> bool {
        let state = view.state;
        let sizes =
            SizeRules { kept: &self.kept, state, fills, backup_bytes: smallest_backup(view) };
        !self.plan.has_work()
            && self.kept.unweighed().is_none()
            && sizes.tables_to_spread().is_none()
            && self.wanted_move(state, fills).is_none()
    }

    /// Passes a command on, unless it is a move and the last one is undecided or has failed lately.
    pub(super) fn paced(&mut self, now: Micros, command: Command) -> Option<Command> {
        if let Command::BeginMove { from, to, .. } = command {
            if now < self.retry_at {
                return None;
            }
            // The proposal may be refused.
            self.retry_at = now + MOVE_BACKOFF.min;
            self.proposed = Some((from, to));
        }
        Some(command)
    }

    /// Why a table that is spreading waits.
    pub(super) fn obstacle(&self) -> Option<String> {
        let lack = self.plan.lacks_room.then_some("no master has room for a move: add a server");
        let why = self.failure.as_deref().filter(|_| self.plan.has_work()).or(lack)?;
        Some(format!("a table has yet to spread, because {why}"))
    }

    /// Indexes the placements of a `state` that has the decision `slot`.
    pub(super) fn follow(&mut self, state: &State, slot: Slot) {
        self.kept.follow(state, slot);
        // A recovery may wait for long, and nothing moves meanwhile. No client must be slowed for that.
        if !self.kept.is_any_spreading() || state.tables().lost().next().is_some() {
            self.plan = SpreadPlan::default();
        }
    }

    /// Ends the backoff, so that the failures of other tables do not hold up a new spread.
    pub(super) fn retry_at_once(&mut self) {
        if self.proposed.is_none() {
            self.retry_at = Micros(0);
        }
    }

    fn reset_backoff(&mut self) {
        self.failure = None;
        self.failures = 0;
        self.retry_at = Micros(0);
        self.backoff = Duration::ZERO;
    }

    /// Forgets the sizes and loads, which a move has changed. Returns whether that move was for these rules.
    pub(super) fn move_closed(&mut self, now: Micros, report: Option<&MoveReport>) -> bool {
        self.kept.forget_sizes();
        self.saturation = Saturation::default();
        let proposed = self.proposed.take();
        let Some(report) =
            report.filter(|report| proposed == Some((report.what.from, report.what.to)))
        else {
            return false;
        };
        if let Some(why) = &report.why {
            self.failure = Some(format!("move {} was aborted: {why}", report.what.id));
            self.failures = self.failures.saturating_add(1);
            self.backoff = MOVE_BACKOFF.after(self.backoff);
            self.retry_at = now + self.backoff;
        } else {
            self.reset_backoff();
        }
        true
    }
}

/// The command that creates a table.
pub(in crate::core) fn creation(view: &LeaderView<'_>, name: String, by: Principal) -> Command {
    let masters = view.state.eligible_masters();
    let mut reports = masters.iter().filter_map(|master| view.detector.heartbeat(*master)?.master);
    let have_room = reports.all(|stats| !is_tight(stats.room, stats.live + stats.room));
    if view.state.cluster_version() >= ProtocolVersion::V17 && have_room {
        Command::CreateOnOneMaster { name, by }
    } else {
        Command::CreateTable { name, by }
    }
}

/// The command for `table together` or `table spread`.
pub(in crate::core) fn on_request(
    state: &State,
    name: String,
    is_together: bool,
    by: Principal,
) -> Command {
    if is_together || state.cluster_version() < ProtocolVersion::V17 {
        Command::SetTogether { name, is_together, by }
    } else {
        Command::SpreadTable { name, by }
    }
}

/// The command that keeps these rules from undoing an operator's move.
pub(in crate::core) fn after_manual_move(state: &State, id: MoveId) -> Option<Command> {
    let ranges = &state.moves().open().find(|open| open.id == id)?.ranges;
    let mut tables = Vec::from_iter(ranges.iter().map(|range| range.table));
    tables.retain(|table| {
        matches!(
            state.placements().of(*table),
            Some(Placement::OneMaster | Placement::Spreading(_))
        )
    });
    let placement = Placement::Spread(SpreadCause::Moved);
    (!tables.is_empty()).then_some(Command::SetPlacement { tables, placement })
}

fn begin_spread(state: &State, mut tables: Vec<TableId>, cause: SpreadCause) -> Option<Command> {
    tables.truncate(MAX_MOVED_RANGES);
    let name = state.table(*tables.first()?)?.table.name.clone();
    let others = tables.len() - 1;
    tracing::info!(table = name, others, why = cause.explanation(), "a table spreads");
    Some(if state.cluster_version() >= ProtocolVersion::V17 {
        Command::SetPlacement { tables, placement: Placement::Spreading(cause) }
    } else {
        Command::SetTogether { name, is_together: false, by: Principal::default() }
    })
}
