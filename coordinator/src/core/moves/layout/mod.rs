//! Computes where the tables should lie, and the moves that take them there (`docs/design/placement.md`).
//! `../mod.rs` defines the terms, and `../thresholds.rs` has an example.
//!
//! [`Layout::plan`] is a pure function of the tables' sizes and loads, the masters' memory, and the move history.
//! It takes three steps:
//!
//! ```text
//!  parts.rs      plans the moves that give each master its share of each spread table
//!  homes.rs      chooses the master of each kept table
//!  outgrown.rs   finds the kept tables that must spread
//! ```
//!
//! The shares of spread tables ignore the kept tables, and the choice of a kept table's master ignores how the
//! spread tables are shared. So the first two steps do not undo each other's moves.
//!
//! # Invariants
//! 1. A move is planned only for a difference beyond a tolerance. So the present layout wins ties, and the
//!    moves come to an end.
//! 2. Balancing returns no range to a master from which it has moved that range, until the table's history is
//!    forgotten (`history.rs`). So the moves also end if a range holds far more or fewer bytes than its width
//!    suggests.
//! 3. The time for a plan is about linear in the number of tablets and masters.

mod history;
mod homes;
mod outgrown;
mod parts;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::coordinator::Tablet;
use ramkeep_wire::moves::MAX_MOVED_RANGES;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::placement::{Placement, SpreadCause};
use ramkeep_wire::{Micros, ServerId, TableId};

pub(super) use self::history::{KeptBurden, MoveHistory};
use super::fills::Fills;
use super::load::Traffic;
use super::rounds::MoveRounds;
use super::sizes::{Growth, TableSize};
use crate::core::growth::smallest_backup;
use crate::core::moves::thresholds::MIN_TOLERANCE_BYTES;
use crate::core::view::LeaderView;
use crate::limits::RESERVED_TABLETS;
use crate::state::TableRecord;

/// The reason, for operators, why a move that fits no target waits.
const NO_ROOM: &str = "no master has room for a move: add a server";

/// A table as the planner sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlannedTable<'a> {
    pub(super) id: TableId,
    /// `None` if the table was created as a spread table.
    pub(super) placement: Option<Placement>,
    /// Whether the table belongs on the same master as the other tables that are kept together.
    pub(super) is_together: bool,
    /// Whether an operator has run `table together` for it. Unlike `is_together`, this stays true while
    /// balancing is off.
    pub(super) has_together_mark: bool,
    /// If the table has an eviction policy: its quota in bytes, or `u64::MAX` without a quota.
    pub(super) cache_limit: Option<u64>,
    pub(super) tablets: &'a [Tablet],
    /// Whether all its tablets are served. Otherwise none of them can move.
    pub(super) is_served: bool,
    pub(super) size: &'a TableSize,
    /// The operations per second that the table has sustained lately.
    pub(super) rate: u64,
}

impl PlannedTable<'_> {
    pub(super) fn is_kept(&self) -> bool {
        self.is_together || self.placement == Some(Placement::OneMaster)
    }

    /// The table's size. A table that has not been reported yet counts as empty.
    fn bytes(&self) -> u64 {
        self.size.bytes.unwrap_or(0)
    }

    /// Estimates the bytes in `width` key hashes, assuming that the data is distributed evenly over the
    /// hashes.
    fn bytes_in(&self, width: u128) -> u64 {
        ((u128::from(self.bytes()) * width) >> u64::BITS) as u64
    }
}

/// Why ranges move. The most urgent goal comes first, and compares as the lowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MoveGoal {
    /// A table that is spreading gives a master its first part.
    Spread,
    /// A master that is nearly full gives parts of spread tables away.
    Relieve,
    /// A kept table that lies on several masters, for example after a recovery, returns to one master.
    Gather,
    /// The masters get their shares.
    Even,
}

/// Ranges that should go from one master to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlannedMove {
    pub(super) goal: MoveGoal,
    pub(super) from: ServerId,
    pub(super) to: ServerId,
    pub(super) ranges: Vec<TabletGrant>,
}

/// The difference between where the tables lie and where they should.
#[derive(Clone, Debug, Default)]
pub(super) struct LayoutPlan {
    /// Tables that begin or end their spread, and their new placement. The leader proposes this before any
    /// move, because the new placement makes `moves` outdated.
    pub(super) placed: Option<(Vec<TableId>, Placement)>,
    /// The most urgent move comes first. Moves may share a master, so not all of them can begin together.
    pub(super) moves: Vec<PlannedMove>,
    /// Why a move with this goal is due, but not planned.
    pub(super) waits: BTreeMap<MoveGoal, &'static str>,
    /// Whether clients are filling a table that is spreading. Its moves then do not take turns with other
    /// moves.
    pub(super) is_spread_urgent: bool,
    /// The masters that writers could fill before their moves get a turn: the sources of a spread, and the
    /// sources that are too full to have a move budget themselves. Such a master slows inserts down, and lets
    /// writers wait for memory instead of refusing them (`core/growth.rs`).
    pub(super) pressed: BTreeSet<ServerId>,
}

impl LayoutPlan {
    /// Whether all tables lie where they should.
    pub(super) fn is_at_rest(&self) -> bool {
        self.placed.is_none() && self.moves.is_empty() && self.waits.is_empty()
    }
}

/// A plan under construction. Ranges of several tables with the same goal, source and target form one move,
/// because each move has to walk through its source's whole index.
#[derive(Debug, Default)]
struct PlanDraft {
    /// The ranges and the bytes of each move, by goal, source and target.
    moves: BTreeMap<(MoveGoal, ServerId, ServerId), (Vec<TabletGrant>, u64)>,
    waits: BTreeMap<MoveGoal, &'static str>,
    /// The tables whose spread is complete: every master has a part, or the table cannot be cut any further.
    spread: Vec<(TableId, SpreadCause)>,
}

impl PlanDraft {
    /// The bytes that the draft has already assigned to this move.
    fn bytes_of(&self, key: (MoveGoal, ServerId, ServerId)) -> u64 {
        self.moves.get(&key).map_or(0, |(_, bytes)| *bytes)
    }

    /// Adds ranges to a move, unless the move would exceed [`MAX_MOVED_RANGES`]. A later plan finds the
    /// ranges that are left out.
    fn add(&mut self, key: (MoveGoal, ServerId, ServerId), ranges: &[TabletGrant], bytes: u64) {
        let (all, sum) = self.moves.entry(key).or_default();
        if all.is_empty() || all.len() + ranges.len() <= MAX_MOVED_RANGES {
            all.extend(ranges.iter().take(MAX_MOVED_RANGES));
            *sum = sum.saturating_add(bytes);
        }
    }

    /// Whether this master is the source of a move whose goal is `last_goal` or more urgent.
    fn has_source(&self, master: ServerId, last_goal: MoveGoal) -> bool {
        self.moves.keys().any(|(goal, from, _)| *from == master && *goal <= last_goal)
    }
}

/// All inputs of a plan.
#[derive(Debug)]
pub(super) struct Layout<'a> {
    pub(super) now: Micros,
    pub(super) fills: &'a Fills,
    pub(super) tables: Vec<PlannedTable<'a>>,
    pub(super) history: &'a MoveHistory,
    /// Whether `fills` is up to date: no move is under way, and every master has reported since its last
    /// move.
    pub(super) is_fresh: bool,
    /// The least urgent goal for which the leader begins moves at present.
    pub(super) last_goal: MoveGoal,
    /// The tablets that moves may add to the map.
    pub(super) spare_tablets: usize,
    pub(super) segment_size: u32,
    /// The bytes of the smallest backup's frames, if logs have copies.
    pub(super) backup_bytes: Option<u64>,
}

impl<'a> Layout<'a> {
    pub(super) fn of(
        view: &LeaderView<'a>,
        fills: &'a Fills,
        rounds: &'a MoveRounds,
        traffic: &Traffic,
        last_goal: MoveGoal,
    ) -> Self {
        let state = view.state;
        let access = state.access();
        let together = BTreeSet::from_iter(state.tables_together().map(|mapped| mapped.table));
        let planned = |record: &'a TableRecord| {
            let id = record.table.table;
            let evicts = !access.eviction(id).is_none();
            Some(PlannedTable {
                id,
                placement: state.placements().of(id),
                is_together: together.contains(&id),
                has_together_mark: state.has_together_mark(id),
                cache_limit: evicts.then(|| access.quota(id).unwrap_or(u64::MAX)),
                tablets: &record.table.tablets,
                is_served: record.is_normal(),
                size: view.sizes.of(id).filter(|_| record.dropping.is_none())?,
                rate: traffic.lasting_rate(id),
            })
        };
        Self {
            now: view.now,
            fills,
            tables: state.tables().iter().filter_map(planned).collect(),
            history: &rounds.history,
            is_fresh: rounds.is_fresh(view, fills),
            last_goal,
            spare_tablets: state.tables().spare_tablets().saturating_sub(RESERVED_TABLETS),
            segment_size: state.segment_size(),
            backup_bytes: smallest_backup(view),
        }
    }

    pub(super) fn plan(&self) -> LayoutPlan {
        let mut draft = PlanDraft::default();
        let uncut = parts::share_out(self, &mut draft);
        homes::share_out(self, &uncut, &mut draft);
        let ended = draft.spread.first().map(|&(_, cause)| {
            let alike = draft.spread.iter().filter(|(_, other)| *other == cause);
            (alike.map(|(table, _)| *table).collect(), Placement::Spread(cause))
        });
        let placed = ended.or_else(|| {
            let (tables, cause) = outgrown::tables_to_spread(self, &draft)?;
            Some((tables, Placement::Spreading(cause)))
        });
        let planned = |((goal, from, to), (ranges, _))| PlannedMove { goal, from, to, ranges };
        let mut moves = Vec::from_iter(draft.moves.into_iter().map(planned));
        // Within a goal, the fullest source goes first. It is the first to refuse writes, and other moves may
        // need it as their target.
        moves.sort_by_key(|it| {
            (it.goal, self.index_of(it.from).map(|at| self.fills.masters[at].free))
        });
        let is_spread_urgent = self.tables.iter().any(|table| {
            matches!(table.placement, Some(Placement::Spreading(_)))
                && self.growth(table) > Growth::None
                && table.bytes() > self.min_tolerance()
        });
        let pressed = moves.iter().filter(|it| self.is_pressing(it)).map(|it| it.from).collect();
        LayoutPlan { placed, moves, waits: draft.waits, is_spread_urgent, pressed }
    }

    /// Whether this move makes its source [pressed](LayoutPlan::pressed). A move beyond `last_goal` does not,
    /// because the leader will not begin it.
    fn is_pressing(&self, planned: &PlannedMove) -> bool {
        let source = self.index_of(planned.from).map(|at| &self.fills.masters[at]);
        let is_too_full_for_moves = source.is_some_and(|source| source.move_budget() == 0);
        planned.goal == MoveGoal::Spread
            || (planned.goal <= self.last_goal && is_too_full_for_moves)
    }

    /// Where a master is in `fills.masters`.
    fn index_of(&self, server: ServerId) -> Option<usize> {
        self.fills.masters.binary_search_by_key(&server, |master| master.server).ok()
    }

    /// The smallest tolerance in bytes: the difference between masters that a few large objects can cause.
    fn min_tolerance(&self) -> u64 {
        MIN_TOLERANCE_BYTES.min(self.segment_size.into()).max(1)
    }

    fn growth(&self, table: &PlannedTable<'_>) -> Growth {
        table.size.growth(self.now)
    }

    /// The kept tables in groups, each of which belongs on one master. The tables that are kept together form
    /// one group, and every other kept table is a group of its own.
    fn kept_groups(&self) -> Vec<Vec<&PlannedTable<'_>>> {
        let kept = self.tables.iter().filter(|table| table.is_kept());
        let (together, alone): (Vec<_>, Vec<_>) = kept.partition(|table| table.is_together);
        let groups = alone.into_iter().map(|table| vec![table]);
        groups.chain((!together.is_empty()).then_some(together)).collect()
    }
}
