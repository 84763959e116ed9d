//! The sizes of tables, added up from their masters' reports. To *weigh* a part is to report its bytes. A table's
//! size is the memory that the table takes, including its indexes and the unused ends of its segments.
//!
//! # Invariants
//! 1. A table's size changes only when every owner has weighed exactly the key hashes that the map gives it.
//!    Otherwise a range could count on both its old and its new master, and a move, a takeover or a recovery
//!    would make the table look larger.
//! 2. In an idle cluster, the leader sends no request for sizes, and does not walk through the tablet map.

use std::collections::BTreeMap;

use ramkeep_wire::coordinator::{Tablet, TabletState};
use ramkeep_wire::memory::MemoryAccount;
use ramkeep_wire::moves::MoveStage;
use ramkeep_wire::order::OrderCommand;
use ramkeep_wire::{MapVersion, Micros, ServerId, TableId};

use super::thresholds::{FAST_GROWTH_DIVISOR, GROWTH_HEARTBEATS};
use crate::core::effects::LeaderEffect;
use crate::core::view::LeaderView;
use crate::state::{State, width};

/// How fast a table has grown lately.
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
    /// The part's bytes. `None` until the master has weighed the part at its present width.
    pub(super) bytes: Option<u64>,
}

/// What is known of one table.
#[derive(Clone, Debug, Default)]
pub(super) struct TableSize {
    /// The sum of the parts when all were last weighed. `None` until then.
    pub(super) bytes: Option<u64>,
    pub(super) parts: BTreeMap<ServerId, TablePart>,
    /// The sum of all changes in the parts' sizes, with growth and shrinkage both counted as positive. Moves
    /// add nothing. The move history expires by this figure.
    pub(super) written: u64,
    /// Until when the table counts as growing.
    pub(super) grows_until: Micros,
    /// Until when the table counts as growing fast.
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

    /// Updates the parts from the table's `tablets`. A part whose width has changed must be weighed again.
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
    /// The version of the tablet map from which `tables` was last updated.
    map: MapVersion,
    tables: BTreeMap<TableId, TableSize>,
    by_owner: BTreeMap<ServerId, Vec<TableId>>,
    /// The masters that have answered. If a master's last answer covered all its tables, the value has the
    /// master's total bytes and the map's version at that time. The leader asks again when either changes.
    answers: BTreeMap<ServerId, Option<(u64, MapVersion)>>,
    /// Counts the changes of the map and the answers.
    changes: u64,
    /// The value of `changes` when the tables' sizes were last added up.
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

    /// The bytes for each key hash in the `owner`'s part of a table. Hashes spread keys evenly, so the other parts
    /// stand in for a part that is not weighed.
    pub(in crate::core) fn bytes_per_hash(&self, table: TableId, owner: ServerId) -> Option<f64> {
        let size = self.of(table)?;
        let density = |part: &TablePart| Some(part.bytes? as f64 / part.width as f64);
        let weighed = size.parts.values().filter(|part| part.bytes.is_some());
        let own = size.parts.get(&owner).and_then(density);
        own.or_else(|| weighed.max_by_key(|part| part.width).and_then(density))
    }

    /// An owner of tablets that has never answered this leader.
    pub(super) fn silent_owner(&self) -> Option<ServerId> {
        self.by_owner.keys().copied().find(|owner| !self.answers.contains_key(owner))
    }

    /// A number that changes whenever a size or a part may have changed.
    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    /// Brings the sizes up to date with the tablet map and the latest answers.
    pub(in crate::core) fn refresh(&mut self, state: &State) {
        if self.map != state.map_version() {
            // A table that appears after this leader's first refresh has just been created, so it counts as
            // empty until it is reported. The tables of the first refresh may have any size.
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

    /// Asks for sizes from each master whose data or tablets have changed since its last complete answer.
    pub(super) fn request(&self, view: &LeaderView<'_>, effects: &mut Vec<LeaderEffect>) {
        for (&server, tables) in &self.by_owner {
            let total = view.detector.account(server).map(MemoryAccount::taken);
            let answered = self.answers.get(&server).copied().flatten();
            if view.state.live_server(server).is_ok()
                && total.is_some_and(|total| answered != Some((total, self.map)))
            {
                effects
                    .push(LeaderEffect::Order(server, OrderCommand::WeighMemory(tables.clone())));
            }
        }
    }

    /// Records a master's answer: the `bytes` of the `asked` tables, and the `total` of all its data. Returns
    /// the bytes by which its fast-growing tables have grown since its previous answer.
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
        // A move's target may already count the moving ranges, and after the copying its source may or may
        // not count them. So ignore what these masters report about the moving tables (invariant 1).
        let in_flux = state.moves().open().find(|open| {
            open.to == server || (open.from == server && open.stage != MoveStage::Copying)
        });
        let moving = in_flux.map_or(&[][..], |open| &open.ranges);
        let mut is_whole = self.by_owner.get(&server).is_some_and(|owned| owned == asked);
        let mut growth: u64 = 0;
        // A lost tablet counts on no live master. A recovery that lacks memory needs the sizes of the other parts.
        let has_one_owner = |tablet: &Tablet| {
            matches!(
                tablet.state,
                TabletState::Normal | TabletState::Down | TabletState::Recovering
            )
        };
        for (&table, &bytes) in asked.iter().zip(bytes) {
            let tablets = state.table(table).map(|record| &record.table.tablets);
            let is_settled = tablets.is_some_and(|tablets| tablets.iter().all(has_one_owner))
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
