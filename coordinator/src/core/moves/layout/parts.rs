//! Gives each master its share of each spread table.
//!
//! Masters may differ in memory, and equal parts would fill the small masters first. So the shares are in
//! proportion to the fillable bytes. For a table of 400 MiB:
//!
//! ```text
//! master   fillable   part   share   tolerance
//! 1         400 MiB    200     100           5     100 too much
//! 2         400 MiB    100     100           5     even
//! 3         800 MiB    100     200          10     100 too little
//! ```
//!
//! The planner pairs the master with the largest excess and the master with the largest deficit. Here, the next
//! move takes half of master 1's key hashes to master 3.
//!
//! The parts of a large table are compared in bytes. Two kinds of table are compared by width instead:
//! - A small table, because a few objects would decide its bytes, while its load follows the key hashes.
//! - A table that is spreading, because its present bytes say nothing about the writes to come.
//!
//! A nearly full master also gives ranges away if its parts are even, because kept tables or indexes may have
//! filled it. That is called *relief*.
//!
//! # Invariants
//! 1. Each step of a spread follows from the tablet map. So after a crash or a change of leader, the spread
//!    continues where it was.
//! 2. Evening out leaves a source some key hashes of each table, and each move has a minimum width. So the moves
//!    end even for a table that has all its bytes under one key hash.

use std::cmp::Reverse;

use ramkeep_wire::limits::MAX_TABLETS_PER_TABLE;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::placement::{Placement, SpreadCause};
use ramkeep_wire::{KeyHash, ServerId};

use super::{Layout, MoveGoal, NO_ROOM, PlanDraft, PlannedTable};
use crate::core::moves::fills::MasterFill;
use crate::core::moves::sizes::Growth;
use crate::core::moves::thresholds::{
    BYTES_TOLERANCE, FAST_GROWTH_TOLERANCE, LARGE_PART_TOLERANCES, MIN_MOVED_WIDTH,
    MIN_REMAINING_WIDTH, NEARLY_FULL_DIVISOR, RANGE_ROUNDING_DIVISOR, TABLETS_FOR_LARGE_TABLES,
    WIDTH_TOLERANCE,
};
use crate::limits::MAX_OPEN_MOVES;
use crate::state::{grant, width};

/// The reason, for operators, why one master gets no part of a table while other masters have room.
const TOO_FULL_FOR_PART: &str =
    "a master is too full to take its part of a table: give that server more --ram";
/// The reason, for operators, why a nearly full master is not relieved: the move history forbids every move.
pub(super) const RELIEF_WOULD_RETURN: &str = "a few large keys keep a master nearly full, and the masters \
     with room have already had to give those keys away: add a server";

/// What the planner compares to even out the parts of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartMeasure {
    Bytes,
    Hashes,
    /// Like `Hashes`, but only masters without a part are targets.
    FirstParts,
}

/// One master's part of a table. `amount`, `excess` and `tolerance` are in bytes or in key hashes, depending
/// on the table's [`PartMeasure`].
#[derive(Clone, Copy, Debug)]
struct MeasuredPart<'a> {
    master: &'a MasterFill,
    width: f64,
    /// The master's share of the table's key hashes.
    due_width: f64,
    amount: f64,
    /// The amount above the master's share. It is negative if the master has too little.
    excess: f64,
    tolerance: f64,
}

struct PartPlanner<'a> {
    layout: &'a Layout<'a>,
    draft: &'a mut PlanDraft,
    /// The masters that are not draining, with the best target first.
    targets: Vec<&'a MasterFill>,
    /// The total fillable bytes of the targets that have a move budget.
    fillable: f64,
    spare_tablets: usize,
}

/// Plans the moves of all tables that are not kept. Returns the tables that some master has no part of, and
/// that cannot be cut because the map is full. `homes.rs` moves whole tablets of those tables.
pub(super) fn share_out<'a>(
    layout: &'a Layout<'a>,
    draft: &mut PlanDraft,
) -> Vec<&'a PlannedTable<'a>> {
    let mut targets = Vec::from_iter(layout.fills.staying());
    targets.sort_by_key(|it| Reverse((it.move_budget() > 0, !it.has_failed, it.free, it.server)));
    let roomy = targets.iter().filter(|master| master.move_budget() > 0);
    let fillable = roomy.map(|master| master.fillable as f64).sum();
    let mut planner =
        PartPlanner { layout, draft, targets, fillable, spare_tablets: layout.spare_tablets };
    let mut spread =
        Vec::from_iter(layout.tables.iter().filter(|it| it.is_served && !it.is_kept()));
    // If tablets are scarce, they go to the tables that are spreading, and then to the largest.
    spread.sort_by_key(|table| Reverse((spreading(table).is_some(), table.bytes())));
    let mut uncut = Vec::new();
    for table in &spread {
        let lacks_owner = planner.without_part(table).next().is_some();
        let can_cut = layout.spare_tablets > 0 && table.tablets.len() < MAX_TABLETS_PER_TABLE;
        match spreading(table) {
            Some(cause) if !(lacks_owner && can_cut) => {
                planner.draft.spread.push((table.id, cause));
            }
            Some(_) => {
                // If no master without a part can take one, those masters are probably full, and may stay
                // full for long. Even out the other masters' parts meanwhile.
                if !planner.pair(table, MoveGoal::Spread, PartMeasure::FirstParts) {
                    planner.note_full_masters(table, MoveGoal::Spread);
                    planner.even_out(table);
                }
            }
            None if lacks_owner && layout.spare_tablets <= planner.reserved_from(table) => {
                uncut.push(*table);
            }
            None => {
                planted::hook!(SPREAD_LOSES_OWNERS if lacks_owner => continue);
                planner.note_full_masters(table, MoveGoal::Even);
                planner.even_out(table);
            }
        }
    }
    planner.relieve_full_masters(&spread);
    uncut
}

fn spreading(table: &PlannedTable<'_>) -> Option<SpreadCause> {
    match table.placement {
        Some(Placement::Spreading(cause)) => Some(cause),
        _ => None,
    }
}

/// Whether an operator has moved ranges of this table by hand. The planner then leaves its ranges where they
/// are, unless the bytes are uneven.
fn is_moved(table: &PlannedTable<'_>) -> bool {
    table.placement == Some(Placement::Spread(SpreadCause::Moved))
}

impl<'a> PartPlanner<'a> {
    fn is_large(&self, table: &PlannedTable<'_>) -> bool {
        let share = table.bytes() / self.targets.len().max(1) as u64;
        share >= LARGE_PART_TOLERANCES * self.layout.min_tolerance()
    }

    /// The number of spare tablets that this table's cuts must leave for other tables.
    fn reserved_from(&self, table: &PlannedTable<'_>) -> usize {
        if self.is_large(table) || spreading(table).is_some() {
            0
        } else {
            TABLETS_FOR_LARGE_TABLES
        }
    }

    /// The targets that have no part of this table.
    fn without_part(&self, table: &PlannedTable<'_>) -> impl Iterator<Item = &'a MasterFill> {
        self.targets.iter().copied().filter(|master| !table.size.parts.contains_key(&master.server))
    }

    /// Records a reason for operators if a master has no part of this table, and is too full to get one.
    fn note_full_masters(&mut self, table: &PlannedTable<'_>, goal: MoveGoal) {
        // `targets` is sorted so that the masters without a move budget come last.
        let mut full = self.targets.iter().rev().take_while(|master| master.move_budget() == 0);
        if !is_moved(table) && full.any(|master| !table.size.parts.contains_key(&master.server)) {
            self.draft
                .waits
                .insert(goal, if self.fillable > 0.0 { TOO_FULL_FOR_PART } else { NO_ROOM });
        }
    }

    /// Measures the parts of a table's owners, and adds empty parts for the best targets that have none. The
    /// part with the largest excess comes first.
    fn measure(&self, table: &PlannedTable<'_>, in_bytes: bool) -> Vec<MeasuredPart<'a>> {
        let masters = &self.layout.fills.masters;
        let owners = table.size.parts.iter().filter_map(|(server, part)| {
            let width = part.width as f64;
            let amount = if in_bytes { part.bytes? as f64 } else { width };
            Some((&masters[self.layout.index_of(*server)?], width, amount))
        });
        let mut parts = Vec::from_iter(owners);
        let (all_width, all) =
            parts.iter().fold((0.0, 0.0), |sum, it| (sum.0 + it.1, sum.1 + it.2));
        // The shares leave out a full master that has no part, because it may stay full for long. A full
        // master that has a part keeps its share.
        let full_owners =
            parts.iter().map(|it| it.0).filter(|it| !it.drains && it.move_budget() == 0);
        let fillable =
            (self.fillable + full_owners.map(|it| it.fillable as f64).sum::<f64>()).max(1.0);
        parts
            .extend(self.without_part(table).take(MAX_OPEN_MOVES).map(|master| (master, 0.0, 0.0)));
        let grows_fast = self.layout.growth(table) == Growth::Fast;
        let bytes_tolerance = if grows_fast { FAST_GROWTH_TOLERANCE } else { BYTES_TOLERANCE };
        let mut measured = Vec::from_iter(parts.into_iter().map(|(master, width, amount)| {
            let fraction = if master.drains { 0.0 } else { master.fillable as f64 / fillable };
            let share = all * fraction;
            let tolerance = if in_bytes {
                (share * bytes_tolerance).max(self.layout.min_tolerance() as f64)
            } else {
                share * WIDTH_TOLERANCE
            };
            let due_width = all_width * fraction;
            MeasuredPart { master, width, due_width, amount, excess: amount - share, tolerance }
        }));
        measured.sort_by(|part, other| other.excess.total_cmp(&part.excess));
        measured
    }

    /// Plans the moves that even out a table's parts.
    fn even_out(&mut self, table: &PlannedTable<'_>) {
        let goal = MoveGoal::Even;
        let measure = if self.is_large(table) || is_moved(table) {
            PartMeasure::Bytes
        } else if self.layout.history.has_hot_range(table.id) {
            PartMeasure::FirstParts
        } else {
            PartMeasure::Hashes
        };
        let in_bytes = measure == PartMeasure::Bytes;
        if in_bytes && table.size.parts.values().any(|part| part.bytes.is_none()) {
            self.draft.waits.insert(goal, "the masters have not reported their new sizes yet");
        } else if !self.pair(table, goal, measure) && in_bytes && !is_moved(table) {
            // Evening out the bytes has planned no move, but a master may still lack a part. That happens if
            // one key hash holds most of the bytes: only its master has an excess, and that master has no
            // hashes to spare. So give the first parts by width.
            self.pair(table, goal, PartMeasure::FirstParts);
        }
    }

    /// Pairs the masters that have too much of a table with the masters that have too little, and plans a
    /// move for each pair. Returns whether it has planned any move.
    fn pair(&mut self, table: &PlannedTable<'_>, goal: MoveGoal, measure: PartMeasure) -> bool {
        let adds_owners_only = measure == PartMeasure::FirstParts;
        let parts = self.measure(table, measure == PartMeasure::Bytes);
        let mut targets = parts.clone();
        targets.retain(|part| !part.master.drains && (part.width == 0.0 || !adds_owners_only));
        targets.sort_by(|part, other| {
            let rank = |it: &MeasuredPart<'_>| {
                (it.master.move_budget() == 0, it.width > 0.0, it.master.has_failed)
            };
            rank(part).cmp(&rank(other)).then(part.excess.total_cmp(&other.excess))
        });
        targets.truncate(MAX_OPEN_MOVES);
        let mut tablets = table.tablets.len();
        for source in parts.iter().take(MAX_OPEN_MOVES).filter(|part| part.excess > 0.0) {
            let is_first = tablets == table.tablets.len();
            let taken = targets.iter().position(|target| {
                let is_over = source.excess > source.tolerance;
                let is_under =
                    -target.excess > target.tolerance || (target.width == 0.0 && !is_moved(table));
                // The first move is due if either master is beyond its tolerance. A further move needs both
                // to be, because an earlier pair may have taken the best partner of either master.
                let is_due = if is_first { is_over || is_under } else { is_over && is_under };
                is_due && target.excess < 0.0 && self.give(table, goal, source, target, tablets)
            });
            if let Some(at) = taken {
                targets.remove(at);
                tablets += 1;
            }
        }
        tablets > table.tablets.len()
    }

    /// Plans the move that brings two parts nearer to their shares. Returns whether it has planned one.
    /// `tablets` is the table's number of tablets, including the cuts that are already planned.
    fn give(
        &mut self,
        table: &PlannedTable<'_>,
        goal: MoveGoal,
        source: &MeasuredPart<'_>,
        target: &MeasuredPart<'_>,
        tablets: usize,
    ) -> bool {
        // A new master lacks much, while each of many others has only a tiny excess. Giving at least
        // half the tolerance fills it with a few moves, instead of one move from every master.
        let gives = source.excess.max(source.tolerance / 2.0);
        let amount = gives.min((-target.excess).max(target.tolerance / 2.0));
        let spare = source.width - source.due_width * MIN_REMAINING_WIDTH;
        let wanted = (source.width * amount / source.amount).min(spare);
        let least = source.due_width.min(target.due_width) * MIN_MOVED_WIDTH;
        let from = source.master;
        let to = target.master;
        let free_fraction = |master: &MasterFill| master.free as f64 / master.capacity as f64;
        // Give nothing more to a target whose memory is tight and fuller than the source's. Other data has
        // filled that target, and this move could undo its relief.
        let is_fuller =
            to.is_tight() && free_fraction(to) < free_fraction(from) && target.width > 0.0;
        if wanted < least || is_fuller {
            return false;
        }
        let key = (goal, from.server, to.server);
        let budget = to.move_budget().saturating_sub(self.draft.bytes_of(key));
        let bytes = table.bytes_in(wanted as u128);
        let fitting = wanted * (budget as f64 / bytes.max(1) as f64).min(1.0);
        if budget == 0 || fitting < least {
            self.draft.waits.insert(goal, NO_ROOM);
            return false;
        }
        self.add_ranges(table, goal, from, to.server, fitting as u128, tablets) > 0
    }

    /// Adds about `wanted` key hashes to a move. It takes whole tablets first, beginning with the source's
    /// narrowest, and then cuts the rest off the end of one more tablet. Returns the estimated bytes, which
    /// are 0 only if it has added no range.
    fn add_ranges(
        &mut self,
        table: &PlannedTable<'_>,
        goal: MoveGoal,
        from: &MasterFill,
        to: ServerId,
        wanted: u128,
        tablets: usize,
    ) -> u64 {
        let mut own =
            Vec::from_iter(table.tablets.iter().filter(|tablet| tablet.owner == from.server));
        own.retain(|tablet| !self.layout.history.would_return(to, &grant(tablet)));
        own.sort_by_key(|tablet| width(tablet));
        let rounding = wanted / RANGE_ROUNDING_DIVISOR;
        let owned = table.size.parts.get(&from.server).map_or(0, |part| part.width);
        let mut ranges = Vec::new();
        let mut taken = 0;
        for tablet in own {
            let left = wanted.saturating_sub(taken);
            let after = taken + width(tablet);
            if left <= rounding {
                break;
            } else if after <= wanted + rounding && (after < owned || from.drains) {
                ranges.push(grant(tablet));
                taken = after;
            } else if self.spare_tablets > self.reserved_from(table)
                && tablets < MAX_TABLETS_PER_TABLE
                && left < width(tablet)
            {
                let first = KeyHash(tablet.last.0 - (left - 1) as u64);
                ranges.push(TabletGrant { first, ..grant(tablet) });
                self.spare_tablets -= 1;
                taken = wanted;
            }
        }
        if ranges.is_empty() {
            return 0;
        }
        self.draft.add((goal, from.server, to), &ranges, table.bytes_in(taken));
        table.bytes_in(taken).max(1)
    }

    /// Moves ranges of spread tables from nearly full masters to the masters with the most free memory. It
    /// does not matter which data has filled the source.
    fn relieve_full_masters(&mut self, spread: &[&PlannedTable<'_>]) {
        let mut roomy = self.targets.clone();
        roomy.retain(|master| master.move_budget() > 0);
        roomy.truncate(MAX_OPEN_MOVES);
        let full = self.layout.fills.staying().filter(|master| master.free < relief_of(master));
        for from in full.take(MAX_OPEN_MOVES) {
            // A chosen target goes to the back of the list. So several full masters get different targets,
            // and their moves can run in the same round.
            if let Some(at) = roomy.iter().position(|to| self.relieve(from, to, spread)) {
                roomy[at..].rotate_left(1);
            } else if roomy.iter().any(|to| self.is_relief_barred(from, to, spread)) {
                self.draft.waits.insert(MoveGoal::Relieve, RELIEF_WOULD_RETURN);
            }
        }
    }

    /// Plans the move that relieves a nearly full master. Returns whether there is one.
    fn relieve(
        &mut self,
        from: &MasterFill,
        to: &MasterFill,
        spread: &[&PlannedTable<'_>],
    ) -> bool {
        let most = relief_of(from).min(to.move_budget());
        let mut left = most;
        for table in spread {
            if let Some(bytes) = spare_part(from, table, left) {
                let wanted = (u128::from(bytes) << u64::BITS) / u128::from(table.bytes());
                let tablets = table.tablets.len();
                let moved =
                    self.add_ranges(table, MoveGoal::Relieve, from, to.server, wanted, tablets);
                left = left.saturating_sub(moved);
            }
        }
        left < most
    }

    /// Whether the move history prevents a relief: `from` could spare a range, but `to` has given that range
    /// away.
    fn is_relief_barred(
        &self,
        from: &MasterFill,
        to: &MasterFill,
        spread: &[&PlannedTable<'_>],
    ) -> bool {
        let spare =
            spread.iter().filter(|table| spare_part(from, table, to.move_budget()).is_some());
        let mut own = spare.flat_map(|table| table.tablets).filter(|it| it.owner == from.server);
        own.any(|tablet| self.layout.history.would_return(to.server, &grant(tablet)))
    }
}

/// The free bytes below which a master is nearly full. It is also the most that one relief moves.
fn relief_of(master: &MasterFill) -> u64 {
    master.taken.saturating_add(master.free) / NEARLY_FULL_DIVISOR
}

/// The bytes of a table that a nearly full master can give away: half of its part, but no more than `most`.
fn spare_part(from: &MasterFill, table: &PlannedTable<'_>, most: u64) -> Option<u64> {
    let part = table.size.parts.get(&from.server)?;
    let bytes = most.min(table.bytes_in(part.width) / 2);
    // Less than a sixteenth of a full relief is not worth a move. Without this minimum, ever smaller moves
    // would follow.
    (bytes > relief_of(from) / NEARLY_FULL_DIVISOR).then_some(bytes)
}
