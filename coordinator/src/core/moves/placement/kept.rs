//! Which tables are kept on which masters, and how large they are.
//!
//! # Invariants
//! 1. An idle cluster costs no message and no walk through the tablet map, however many tables it has.

use std::collections::{BTreeMap, BTreeSet};

use paxos::Slot;
use ramkeep_wire::coordinator::Tablet;
use ramkeep_wire::order::OrderCommand;
use ramkeep_wire::placement::{Placement, SpreadCause};
use ramkeep_wire::{ServerId, TableId};

use crate::core::effects::LeaderEffect;
use crate::core::view::LeaderView;
use crate::state::State;

/// A table *grows fast* if `1 / GROWTH_DIVISOR` of it is new since its master's last answer.
const GROWTH_DIVISOR: u64 = 32;

/// A master's answer to `Weigh`.
#[derive(Debug)]
struct Weights {
    tables: BTreeMap<TableId, u64>,
    /// The sum of these.
    kept: u64,
    rest: u64,
    growing: BTreeSet<TableId>,
}

/// An index of the placements, with the sizes that masters have reported.
#[derive(Debug, Default)]
pub(in crate::core) struct KeptTables {
    /// The decision at which the index was built.
    slot: Option<Slot>,
    by_master: BTreeMap<ServerId, BTreeSet<TableId>>,
    together: Vec<TableId>,
    /// The other kept tables that a recovery or a drain has left with several owners.
    split: Vec<TableId>,
    spreading: Vec<(TableId, SpreadCause)>,
    weights: BTreeMap<ServerId, Weights>,
}

/// The tablets of these tables.
pub(super) fn tablets_of<'a>(
    state: &'a State,
    tables: &[TableId],
) -> impl Iterator<Item = &'a Tablet> {
    tables.iter().filter_map(|table| state.table(*table)).flat_map(|record| &record.table.tablets)
}

impl KeptTables {
    /// Builds the index anew, unless it has the decision `slot`.
    pub(in crate::core) fn follow(&mut self, state: &State, slot: Slot) {
        if self.slot == Some(slot) {
            return;
        }
        let mut together = Vec::from_iter(state.tables_together().map(|mapped| mapped.table));
        together.sort_unstable();
        let weights = std::mem::take(&mut self.weights);
        *self = Self { slot: Some(slot), together, weights, ..Self::default() };
        let mut kept = self.together.clone();
        for (table, placement) in state.placements().iter() {
            match placement {
                Placement::OneMaster => kept.push(table),
                Placement::Spreading(cause) => self.spreading.push((table, cause)),
                Placement::Spread(_) => {}
            }
        }
        for table in kept {
            let mut owners = 0;
            for tablet in tablets_of(state, &[table]) {
                owners += u32::from(self.by_master.entry(tablet.owner).or_default().insert(table));
            }
            if owners > 1 && !self.is_together(table) {
                self.split.push(table);
            }
        }
        self.weights.retain(|server, _| self.by_master.contains_key(server));
    }

    /// Whether a table may need the leader, in a `state` with the decision `slot`.
    pub(in crate::core) fn needs_checks(&self, state: &State, slot: Slot) -> bool {
        let may_have_changed =
            self.slot != Some(slot) && state.placements().iter().next().is_some();
        may_have_changed || !self.by_master.is_empty() || self.is_any_spreading()
    }

    /// Asks the masters whose data has changed for the sizes of their kept tables.
    pub(in crate::core) fn request_sizes(
        &self,
        view: &LeaderView<'_>,
        effects: &mut Vec<LeaderEffect>,
    ) {
        for &server in self.by_master.keys() {
            let reported = view.detector.heartbeat(server).and_then(|report| report.master);
            let weighed = self
                .current(server)
                .filter(|known| known.growing.is_empty())
                .map(|known| known.kept.saturating_add(known.rest));
            if weighed.is_none() || weighed != reported.map(|stats| stats.live) {
                effects.push(LeaderEffect::Order(server, OrderCommand::Weigh(self.on(server))));
            }
        }
    }

    /// Records a master's answer. Returns the growth of its kept tables since its last one.
    pub(in crate::core) fn weighed(
        &mut self,
        server: ServerId,
        asked: &[TableId],
        bytes: Vec<u64>,
        rest: u64,
    ) -> u64 {
        let kept = bytes.iter().copied().fold(0, u64::saturating_add);
        let tables = BTreeMap::from_iter(asked.iter().copied().zip(bytes));
        let grows_fast = |&(table, bytes): &(&TableId, &u64)| {
            self.weights.contains_key(&server)
                && self.bytes_on(server, &[*table]) < bytes - bytes / GROWTH_DIVISOR
        };
        let growing = tables.iter().filter(grows_fast).map(|(table, _)| *table).collect();
        let last = self.weights.insert(server, Weights { tables, kept, rest, growing });
        last.map_or(0, |last| kept.saturating_sub(last.kept))
    }

    pub(super) fn grows_fast(&self, server: ServerId, table: TableId) -> bool {
        self.weights.get(&server).is_some_and(|weights| weights.growing.contains(&table))
    }

    pub(super) fn forget_sizes(&mut self) {
        self.weights.clear();
    }

    /// A master's sizes, if they are of just the tables that it keeps.
    fn current(&self, server: ServerId) -> Option<&Weights> {
        let tables = self.by_master.get(&server)?;
        self.weights.get(&server).filter(|weights| weights.tables.keys().eq(tables))
    }

    /// An owner of kept tables whose sizes are not all known.
    pub(in crate::core) fn unweighed(&self) -> Option<ServerId> {
        self.by_master.keys().copied().find(|owner| self.current(*owner).is_none())
    }

    /// The kept tables of which a master has ranges.
    pub(in crate::core) fn on(&self, server: ServerId) -> Vec<TableId> {
        self.by_master.get(&server).into_iter().flatten().copied().collect()
    }

    pub(in crate::core) fn has_any_on(&self, server: ServerId) -> bool {
        self.by_master.contains_key(&server)
    }

    pub(in crate::core) fn is_on(&self, server: ServerId, table: TableId) -> bool {
        self.by_master.get(&server).is_some_and(|tables| tables.contains(&table))
    }

    pub(super) fn is_together(&self, table: TableId) -> bool {
        self.together.binary_search(&table).is_ok()
    }

    /// The sets of tables that belong on one master and may lie on several.
    pub(super) fn groups_to_gather(&self) -> impl Iterator<Item = &[TableId]> {
        let together = Some(&self.together[..]).filter(|tables| !tables.is_empty());
        together.into_iter().chain(self.split.chunks(1))
    }

    pub(super) fn spreading(&self) -> &[(TableId, SpreadCause)] {
        &self.spreading
    }

    pub(in crate::core) fn is_any_spreading(&self) -> bool {
        !self.spreading.is_empty()
    }

    /// The live bytes of a master's other tables, if it has kept ones.
    pub(in crate::core) fn rest_of(&self, server: ServerId) -> Option<u64> {
        self.current(server).map(|weights| weights.rest)
    }

    /// The live bytes of all kept tables on a master.
    pub(super) fn total_on(&self, server: ServerId) -> u64 {
        self.weights.get(&server).map_or(0, |weights| weights.kept)
    }

    /// The live bytes of these tables on a master, as far as they are known.
    pub(super) fn bytes_on(&self, server: ServerId, tables: &[TableId]) -> u64 {
        let known = |table| self.weights.get(&server)?.tables.get(table).copied();
        tables.iter().filter_map(known).fold(0, u64::saturating_add)
    }

    /// The live bytes and the id of each table in a master's last report.
    pub(super) fn sizes_on(&self, server: ServerId) -> impl Iterator<Item = (u64, TableId)> {
        let tables = self.weights.get(&server).into_iter().flat_map(|weights| &weights.tables);
        tables.map(|(table, bytes)| (*bytes, *table))
    }

    /// Whether a kept table lies wholly on this master, and belongs with no other table.
    pub(super) fn is_alone_on(&self, server: ServerId, table: TableId) -> bool {
        self.is_on(server, table)
            && !self.is_together(table)
            && self.split.binary_search(&table).is_err()
    }
}
