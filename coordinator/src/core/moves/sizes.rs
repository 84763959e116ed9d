//! The sizes of tables, from what their masters report. A size is the memory that the table takes, with its
//! indexes and the ends of segments that its objects leave unused.
//!
//! # Invariants
//! 1. A size belongs to its table. It changes only when each owner has weighed just the hashes that it
//!    has, so no move, takeover or recovery makes a table look larger.
//! 2. An idle cluster costs no message and no walk through the tablet map.

use std::collections::BTreeMap;

use ramkeep_wire::coordinator::Tablet;
use ramkeep_wire::memory::MemoryAccount;
use ramkeep_wire::moves::MoveStage;
use ramkeep_wire::order::OrderCommand;
use ramkeep_wire::{MapVersion, Micros, ProtocolVersion, ServerId, TableId};

use super::thresholds::{FAST_GROWTH_DIVISOR, GROWTH_HEARTBEATS};
use crate::core::effects::LeaderEffect;
use crate::core::view::LeaderView;
use crate::state::{State, width};

/// How a table or a master has changed lately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Growth {
    #[default]
    None,
    Slow,
    Fast,
}

/// What one master has of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TablePart {
    /// The number of its key hashes.
    pub(super) width: u128,
    /// Its bytes, once it has been weighed with that width.
    pub(super) bytes: Option<u64>,
}

/// What is known of one table.
#[derive(Clone, Debug, Default)]
pub(super) struct TableSize {
    /// Its bytes. `None` until they are first reported.
    pub(super) bytes: Option<u64>,
    pub(super) parts: BTreeMap<ServerId, TablePart>,
    /// The sum of all changes that writes have made to its parts.
    pub(super) written: u64,
    /// Until when it counts as growing, and as growing fast.
    pub(super) grows_until: Micros,
    pub(super) grows_fast_until: Micros,
}

impl TableSize {
    pub(super) fn growth(&self, now: Micros) -> Growth {
        if now < self.grows_fast_until {
            Growth::Fast
        } else if now < self.grows_until {
            Growth::Slow
        } else {
            Growth::None
        }
    }

    /// Takes the owners of `tablets`. A part that has changed its width must be weighed again.
    pub(super) fn follow(&mut self, tablets: &[Tablet]) {
        let known = std::mem::take(&mut self.parts);
        for tablet in tablets {
            let unweighed = TablePart { width: 0, bytes: None };
            self.parts.entry(tablet.owner).or_insert(unweighed).width += width(tablet);
        }
        for (owner, part) in &mut self.parts {
            *part =
                known.get(owner).copied().filter(|old| old.width == part.width).unwrap_or(*part);
        }
    }

    /// Sets the size, if all parts are weighed.
    pub(super) fn add_up(&mut self) {
        let sum =
            self.parts.values().try_fold(0, |sum: u64, it| Some(sum.saturating_add(it.bytes?)));
        self.bytes = sum.or(self.bytes);
    }
}

/// The leader's knowledge of all tables.
#[derive(Debug, Default)]
pub(in crate::core) struct TableSizes {
    /// The map that `tables` follows.
    map: MapVersion,
    /// What [`weighs_memory`] was when the sizes were asked for.
    weighs_memory: bool,
    tables: BTreeMap<TableId, TableSize>,
    by_owner: BTreeMap<ServerId, Vec<TableId>>,
    /// The masters that have answered, each with its total and the map of its last whole answer.
    answers: BTreeMap<ServerId, Option<(u64, MapVersion)>>,
    /// Counts the changes, and those that the sizes include.
    changes: u64,
    revision: u64,
}

impl TableSizes {
    pub(super) fn of(&self, table: TableId) -> Option<&TableSize> {
        self.tables.get(&table)
    }

    /// A table's bytes, if they were ever reported.
    pub(in crate::core) fn bytes(&self, table: TableId) -> Option<u64> {
        self.of(table)?.bytes
    }

    /// An owner of tablets that has never answered this leader.
    pub(super) fn silent_owner(&self) -> Option<ServerId> {
        self.by_owner.keys().copied().find(|owner| !self.answers.contains_key(owner))
    }

    /// Changes whenever a size or a part may have.
    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    /// Takes in the changes of the map and the latest answers.
    pub(in crate::core) fn refresh(&mut self, state: &State) {
        // Parts that were weighed in different ways would look uneven.
        if self.weighs_memory != weighs_memory(state) {
            *self = Self { weighs_memory: weighs_memory(state), ..Self::default() };
        }
        if self.map != state.map_version() {
            // A table that appears later is new, and weighs nothing until it is reported.
            let is_empty = self.revision > 0;
            self.map = state.map_version();
            self.changes += 1;
            self.tables.retain(|table, _| state.table(*table).is_some());
            self.answers.retain(|server, _| state.live_server(*server).is_ok());
            self.by_owner.clear();
            for mapped in state.tables().iter().map(|record| &record.table) {
                let size = self.tables.entry(mapped.table).or_insert_with(|| {
                    let mut new = TableSize::default();
                    new.follow(&mapped.tablets);
                    new.parts.values_mut().for_each(|part| part.bytes = is_empty.then_some(0));
                    new
                });
                size.follow(&mapped.tablets);
                for owner in size.parts.keys() {
                    self.by_owner.entry(*owner).or_default().push(mapped.table);
                }
            }
        }
        if std::mem::replace(&mut self.revision, self.changes) != self.changes {
            self.tables.values_mut().for_each(TableSize::add_up);
        }
    }

    /// Asks the masters whose data or tablets have changed.
    pub(super) fn request(&self, view: &LeaderView<'_>, effects: &mut Vec<LeaderEffect>) {
        for (&server, tables) in &self.by_owner {
            let stats = view.detector.heartbeat(server).and_then(|report| report.master);
            let (total, order): (_, fn(_) -> _) = if self.weighs_memory {
                (view.detector.account(server).map(MemoryAccount::taken), OrderCommand::WeighMemory)
            } else {
                (stats.map(|stats| stats.live), OrderCommand::Weigh)
            };
            let answered = self.answers.get(&server).copied().flatten();
            if view.state.live_server(server).is_ok()
                && total.is_some_and(|total| answered != Some((total, self.map)))
            {
                effects.push(LeaderEffect::Order(server, order(tables.clone())));
            }
        }
    }

    /// Records a master's answer: the `bytes` of the `asked` tables, and its `total`. Returns by how
    /// much its fast growing tables have grown since its last one.
    pub(in crate::core) fn record(
        &mut self,
        now: Micros,
        state: &State,
        server: ServerId,
        asked: &[TableId],
        bytes: &[u64],
        total: u64,
    ) -> u64 {
        let until = now + state.heartbeat_interval() * GROWTH_HEARTBEATS;
        // The masters of a move may be ahead of the map, or behind it.
        let in_flux = state.moves().open().find(|open| {
            open.to == server || (open.from == server && open.stage != MoveStage::Copying)
        });
        let moving = in_flux.map_or(&[][..], |open| &open.ranges);
        let mut is_whole = self.by_owner.get(&server).is_some_and(|owned| owned == asked);
        let mut growth: u64 = 0;
        for (&table, &bytes) in asked.iter().zip(bytes) {
            let is_settled = state.table(table).is_some_and(|record| record.is_normal())
                && moving.binary_search_by_key(&table, |range| range.table).is_err();
            is_whole &= is_settled;
            let Some(size) = self.tables.get_mut(&table).filter(|_| is_settled) else { continue };
            let Some(part) = size.parts.get_mut(&server) else { continue };
            let before = part.bytes.replace(bytes).unwrap_or(bytes);
            size.written = size.written.saturating_add(before.abs_diff(bytes));
            if before < bytes {
                size.grows_until = until;
            }
            if before < bytes - bytes / FAST_GROWTH_DIVISOR {
                size.grows_fast_until = until;
                growth = growth.saturating_add(bytes - before);
            }
        }
        self.answers.insert(server, is_whole.then_some((total, self.map)));
        self.changes += 1;
        growth
    }
}

/// Below this version, masters weigh only the entries of a table.
pub(in crate::core) fn weighs_memory(state: &State) -> bool {
    state.cluster_version() >= ProtocolVersion::V19
}
