//! Spreads a table by its key hashes: each master that has no part of it gets one.
//!
//! Balancing by bytes would not do. It ignores a table that is small but busy, and it lags behind one
//! that is being filled, because the bytes of today say nothing about the writes to come.
//!
//! ```text
//!            |                 1                 |
//!  move 1    |           1           |     2     |
//!  move 2    |     1     |     3     |     2     |
//! ```
//!
//! # Invariants
//! 1. Each step follows from the tablet map, so a new leader or a crash does not start a spread again.
//! 2. Each move adds an owner, so the spread ends.

use std::collections::BTreeSet;

use ramkeep_wire::coordinator::Tablet;
use ramkeep_wire::limits::MAX_TABLETS_PER_TABLE;
use ramkeep_wire::moves::MAX_MOVED_RANGES;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::placement::{Placement, SpreadCause};
use ramkeep_wire::{KeyHash, ServerId, TableId};

use crate::command::Command;
use crate::core::moves::by_bytes::MasterFill;
use crate::limits::RESERVED_TABLETS;
use crate::state::{State, grant};

/// How often a part is halved after failed moves. Balancing by bytes adds to a small part later.
const MAX_HALVINGS: u32 = 4;

/// A range that a table gives to one more master.
#[derive(Clone, Copy, Debug)]
struct SpreadStep {
    range: TabletGrant,
    from: ServerId,
    to: ServerId,
    source_room: u64,
}

/// What the tables that are spreading need.
#[derive(Debug, Default)]
pub(super) struct SpreadPlan {
    steps: Vec<SpreadStep>,
    /// The tables that can get no further owner.
    ended: Vec<(TableId, SpreadCause)>,
    /// Whether a table waits for a master that is too full.
    pub(super) lacks_room: bool,
}

impl SpreadPlan {
    pub(super) fn of(
        state: &State,
        spreading: &[(TableId, SpreadCause)],
        fills: &[MasterFill],
    ) -> Self {
        let spare_tablets = state.tables().spare_tablets().saturating_sub(RESERVED_TABLETS);
        let mut plan = Self::default();
        for &(table, cause) in spreading.iter().take(MAX_MOVED_RANGES) {
            let Some(record) = state.table(table) else { continue };
            let tablets = &record.table.tablets;
            let owners = BTreeSet::from_iter(tablets.iter().map(|tablet| tablet.owner));
            let is_new = |master: &&MasterFill| !owners.contains(&master.server) && !master.drains;
            let targets = Vec::from_iter(fills.iter().filter(is_new));
            if targets.is_empty() || tablets.len() >= MAX_TABLETS_PER_TABLE || spare_tablets == 0 {
                plan.ended.push((table, cause));
            } else if targets.iter().all(|master| master.headroom() == 0) {
                plan.lacks_room = true;
            } else {
                plan.steps.extend(next_step(tablets, targets, fills));
            }
        }
        // The fullest source is the first to refuse writes, and the others need it as a target.
        plan.steps.sort_by_key(|step| step.source_room);
        plan.steps.truncate(spare_tablets);
        plan
    }

    pub(super) fn has_source(&self, master: ServerId) -> bool {
        self.steps.iter().any(|step| step.from == master)
    }

    pub(super) fn has_work(&self) -> bool {
        !self.steps.is_empty() || !self.ended.is_empty()
    }

    /// The command that ends the spread of some tables.
    pub(super) fn end(&self) -> Option<Command> {
        let cause = self.ended.first()?.1;
        let alike = self.ended.iter().filter(|(_, other)| *other == cause);
        let tables = alike.map(|(table, _)| *table).collect();
        Some(Command::SetPlacement { tables, placement: Placement::Spread(cause) })
    }

    /// The next move, after this many `failures` in a row. Tables share it, because each move walks through
    /// the source's whole index. A failed move may have been too large. So the tables then take turns, and
    /// from the second failure on their parts are halved.
    pub(super) fn next_move(&self, failures: u32) -> Option<Command> {
        let SpreadStep { mut range, from, to, .. } =
            self.steps[(failures as usize).checked_rem(self.steps.len())?];
        let ranges = if failures == 0 {
            let alike = self.steps.iter().filter(|step| step.from == from && step.to == to);
            alike.map(|step| step.range).collect()
        } else {
            let halvings = (failures - 1).min(MAX_HALVINGS);
            range.first.0 = range.last.0 - ((range.last.0 - range.first.0) >> halvings);
            vec![range]
        };
        Some(Command::BeginMove { ranges, from, to })
    }
}

/// Cuts the next master's part from the end of the widest tablet. Parts follow the masters' memory.
fn next_step(
    tablets: &[Tablet],
    mut targets: Vec<&MasterFill>,
    fills: &[MasterFill],
) -> Option<SpreadStep> {
    let free_tablets = MAX_TABLETS_PER_TABLE - tablets.len();
    targets.sort_unstable_by_key(|master| {
        (master.headroom() > 0, !master.has_failed, master.stats.room, master.server)
    });
    let targets = &targets[targets.len().saturating_sub(free_tablets)..];
    let target = targets.last()?;

    let widest = tablets.iter().max_by_key(|tablet| tablet.last.0 - tablet.first.0)?;
    let source = fills.iter().find(|master| master.server == widest.owner)?;
    let memory = |master: &MasterFill| u128::from(master.stats.memory.max(1));
    let sharing = memory(source) + targets.iter().copied().map(memory).sum::<u128>();
    let width = u128::from(widest.last.0 - widest.first.0) * memory(target) / sharing;
    let range = TabletGrant { first: KeyHash(widest.last.0 - width as u64), ..grant(widest) };
    Some(SpreadStep {
        range,
        from: source.server,
        to: target.server,
        source_room: source.stats.room,
    })
}
