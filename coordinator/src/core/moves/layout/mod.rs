//! Says where the tables should lie, and which moves take them there (`docs/design/placement.md`).
//!
//! [`Layout::plan`] is a pure function of the tables' own sizes and loads, and of the masters' room:
//!
//! ```text
//!  outgrown.rs   which kept tables must spread
//!  parts.rs      each master's part of each spread table
//!  homes.rs      the master of each kept table
//! ```
//!
//! A *kept* table belongs on one master. Kept and spread tables are shared out independently, so neither
//! undoes the other's moves.
//!
//! # Invariants
//! 1. A move must gain more than a margin. So the present layout wins ties, and the moves end.
//! 2. No range returns to a master that has given it away (`history.rs`). So they end also if a range has
//!    other bytes than its width suggests.
//! 3. A plan takes about linear time in the tablets and the masters.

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

/// The reason of a move that does not fit.
const NO_ROOM: &str = "no master has room for a move: add a server";

/// A table as the planner sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlannedTable<'a> {
    pub(super) id: TableId,
    /// `None` if it was spread from its creation.
    pub(super) placement: Option<Placement>,
    /// Whether it belongs on one master with the other such tables.
    pub(super) is_together: bool,
    /// Whether an operator wants that, also if balancing is off.
    pub(super) has_together_mark: bool,
    /// If it evicts: the bytes to which it may grow.
    pub(super) cache_limit: Option<u64>,
    pub(super) tablets: &'a [Tablet],
    /// Whether all of these are served. Otherwise none can move.
    pub(super) is_served: bool,
    pub(super) size: &'a TableSize,
    /// The operations a second that it has kept up lately.
    pub(super) rate: u64,
}

impl PlannedTable<'_> {
    pub(super) fn is_kept(&self) -> bool {
        self.is_together || self.placement == Some(Placement::OneMaster)
    }

    /// A new table weighs nothing until it is reported.
    fn bytes(&self) -> u64 {
        self.size.bytes.unwrap_or(0)
    }

    /// The bytes of a part with `width` hashes, if the objects are spread evenly.
    fn bytes_in(&self, width: u128) -> u64 {
        ((u128::from(self.bytes()) * width) >> u64::BITS) as u64
    }
}

/// Why ranges move, in the order of urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MoveGoal {
    /// A table that is spreading gives a master its first part.
    Spread,
    /// A master that is nearly full gives parts of spread tables away.
    Relieve,
    /// A kept table that is split returns to one master.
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
    /// Tables that begin or end their spread. The moves are outdated once that is decided.
    pub(super) placed: Option<(Vec<TableId>, Placement)>,
    /// The most urgent first. Only moves that share no master can begin together.
    pub(super) moves: Vec<PlannedMove>,
    /// Why a move with this goal is due, but not planned.
    pub(super) waits: BTreeMap<MoveGoal, &'static str>,
    /// Whether a table that spreads is being filled.
    pub(super) is_spread_urgent: bool,
    /// The masters that writers could fill before their moves get a turn: the sources of a spread, and the sources that
    /// are nearly full. Such a master slows inserts, and lets writers wait for room instead of refusing them.
    pub(super) pressed: BTreeSet<ServerId>,
}

impl LayoutPlan {
    /// Whether all tables lie where they should.
    pub(super) fn is_at_rest(&self) -> bool {
        self.placed.is_none() && self.moves.is_empty() && self.waits.is_empty()
    }
}

/// A plan while it is made. Tables share moves, because each move walks through its source's whole index.
#[derive(Debug, Default)]
struct PlanDraft {
    /// The ranges and the bytes of each move, by goal, source and target.
    moves: BTreeMap<(MoveGoal, ServerId, ServerId), (Vec<TabletGrant>, u64)>,
    waits: BTreeMap<MoveGoal, &'static str>,
    /// The tables that are spreading, and can get no further owner.
    spread: Vec<(TableId, SpreadCause)>,
}

impl PlanDraft {
    /// The bytes that a move has so far.
    fn bytes_of(&self, key: (MoveGoal, ServerId, ServerId)) -> u64 {
        self.moves.get(&key).map_or(0, |(_, bytes)| *bytes)
    }

    /// Adds ranges to a move, unless that has no place for them.
    fn add(&mut self, key: (MoveGoal, ServerId, ServerId), ranges: &[TabletGrant], bytes: u64) {
        let (all, sum) = self.moves.entry(key).or_default();
        if all.is_empty() || all.len() + ranges.len() <= MAX_MOVED_RANGES {
            all.extend(ranges.iter().take(MAX_MOVED_RANGES));
            *sum = sum.saturating_add(bytes);
        }
    }

    /// Whether a move with a goal up to `last_goal` takes data from this master.
    fn has_source(&self, master: ServerId, last_goal: MoveGoal) -> bool {
        self.moves.keys().any(|(goal, from, _)| *from == master && *goal <= last_goal)
    }
}

/// All that a plan depends on.
#[derive(Debug)]
pub(super) struct Layout<'a> {
    pub(super) now: Micros,
    pub(super) fills: &'a Fills,
    pub(super) tables: Vec<PlannedTable<'a>>,
    pub(super) history: &'a MoveHistory,
    /// Whether no move is changing the masters' room, and their reports are from after the last one.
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
        // The fullest source is the first to refuse writes, and the others may need it as a target.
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

    /// Whether the leader means to begin a move, and the source's writers must not outrun that move.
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

    /// The bytes by which a few large objects can make masters differ.
    fn min_tolerance(&self) -> u64 {
        MIN_TOLERANCE_BYTES.min(self.segment_size.into()).max(1)
    }

    fn growth(&self, table: &PlannedTable<'_>) -> Growth {
        table.size.growth(self.now)
    }

    /// The kept tables, in groups that each belong on one master.
    fn kept_groups(&self) -> Vec<Vec<&PlannedTable<'_>>> {
        let kept = self.tables.iter().filter(|table| table.is_kept());
        let (together, alone): (Vec<_>, Vec<_>) = kept.partition(|table| table.is_together);
        let groups = alone.into_iter().map(|table| vec![table]);
        groups.chain((!together.is_empty()).then_some(together)).collect()
    }
}
