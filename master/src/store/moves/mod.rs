//! The store's part in moves of tablets (`docs/design/moves.md`): which ranges it offers, how they
//! leave, and what it remembers of them. Ranges arrive by a replay.

mod merge;
mod outflow;
mod shares;
mod shedding;
mod source;

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{Micros, TableId};

use outflow::Outflow;

pub(crate) use outflow::MAX_BEHIND;
pub(crate) use shedding::Shedding;
pub(crate) use source::{Handover, PART_BYTES, put_entry};

/// What the writer knows of the ranges that leave this master, or have left it.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    pub(super) outflow: Option<Box<Outflow>>,
    /// The tables of which ranges have moved away.
    pub(super) released: BTreeSet<TableId>,
    /// The ranges that have moved away, or whose replay was abandoned. The log may have stale
    /// entries of them.
    pub(super) discarded: BTreeSet<TabletGrant>,
    pub(crate) shedding: Shedding,
}

impl Departures {
    /// Lets time pass for the writers that wait for a move.
    pub(crate) fn handle_tick(&mut self, now: Micros, patience: Duration) {
        self.shedding.handle_tick(now, patience, self.outflow.is_some());
    }
}
