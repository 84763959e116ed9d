//! Keeps the tables that lie together on one master, their *home*, and spreads those that outgrow it.
//!
//! # Invariants
//! 1. Balancing by bytes neither counts nor moves these tables, so it ends, and undoes no gathering.
//! 2. A gathering move that fails has a backoff of its own, during which other moves run.
//!
//! # When tables are spread
//! These tables may take a quarter of what other tables leave free of their home, and at least 1/64
//! of it. Beyond that, the leader removes the mark of the largest. It also spreads them if their
//! home is the busiest master, at a million operations a second.
//!
//! # Limits
//! - A master whose busiest range is in a table that is together gets no relief below a million
//!   operations a second.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::coordinator::{MappedTable, Tablet};
use ramkeep_wire::moves::{MAX_MOVED_RANGES, MoveReport};
use ramkeep_wire::order::OrderCommand;
use ramkeep_wire::{Micros, ServerId, TableId};

use super::by_bytes::MasterFill;
use crate::command::{Command, Principal};
use crate::core::effects::LeaderEffect;
use crate::limits::MOVE_BACKOFF;
use crate::state::{State, grant};

/// The tables may take `1 / FREE_DIVISOR` of what the other tables leave free of their home.
const FREE_DIVISOR: u64 = 4;
/// They may always take `1 / CAPACITY_DIVISOR` of its capacity.
const CAPACITY_DIVISOR: u64 = 64;
/// Operations per second from which a hot master counts as saturated.
pub(super) const SATURATED_RATE: u64 = 1_000_000;

/// A master's answer to `Weigh`.
#[derive(Debug)]
struct Weights {
    tables: BTreeMap<TableId, u64>,
    rest: u64,
}

/// The leader's view of the tables that lie together.
#[derive(Debug, Default)]
pub(in crate::core) struct Gathering {
    weights: BTreeMap<ServerId, Weights>,
    /// The source and the target of the move that was proposed last.
    proposed: Option<(ServerId, ServerId)>,
    /// No move is proposed before this time.
    retry_at: Micros,
    backoff: Duration,
}

pub(super) fn table_ids(state: &State) -> Vec<TableId> {
    state.tables_together().map(|table| table.table).collect()
}

fn tablets(state: &State) -> impl Iterator<Item = &Tablet> {
    state.tables_together().flat_map(|table| &table.tablets)
}

/// The command that spreads a table for good.
pub(super) fn spread(table: &MappedTable, why: &str) -> Command {
    tracing::info!(table = table.name, why, "a table no longer lies together with others");
    Command::SetTogether { name: table.name.clone(), is_together: false, by: Principal::default() }
}

impl Gathering {
    /// Asks the owners for the sizes of the tables.
    pub(super) fn refresh(&mut self, state: &State, effects: &mut Vec<LeaderEffect>) {
        self.proposed = None;
        let ids = table_ids(state);
        let owners = BTreeSet::from_iter(tablets(state).map(|tablet| tablet.owner));
        self.weights.retain(|server, Weights { tables, .. }| {
            owners.contains(server)
                && tables.len() == ids.len()
                && ids.iter().all(|id| tables.contains_key(id))
        });
        effects.extend(
            owners
                .iter()
                .map(|owner| LeaderEffect::Order(*owner, OrderCommand::Weigh(ids.clone()))),
        );
    }

    pub(in crate::core) fn weighed(
        &mut self,
        server: ServerId,
        asked: &[TableId],
        bytes: Vec<u64>,
        rest: u64,
    ) {
        self.weights
            .insert(server, Weights { tables: asked.iter().copied().zip(bytes).collect(), rest });
    }

    /// An owner of these tables whose sizes are unknown.
    pub(super) fn unweighed(&self, state: &State) -> Option<ServerId> {
        tablets(state).map(|tablet| tablet.owner).find(|owner| !self.weights.contains_key(owner))
    }

    /// Forgets the sizes, which a move has changed. Returns whether that move was for gathering.
    pub(super) fn move_closed(&mut self, now: Micros, report: Option<&MoveReport>) -> bool {
        self.weights.clear();
        let proposed = self.proposed.take();
        let Some(report) =
            report.filter(|report| proposed == Some((report.what.from, report.what.to)))
        else {
            return false;
        };
        self.backoff = match report.why {
            Some(_) => MOVE_BACKOFF.after(self.backoff),
            None => Duration::ZERO,
        };
        self.retry_at = now + self.backoff;
        true
    }

    /// The live bytes of a master's other tables, if it has tables that lie together.
    pub(super) fn rest_of(&self, server: ServerId) -> Option<u64> {
        self.weights.get(&server).map(|weights| weights.rest)
    }

    fn bytes(&self, counts: impl Fn(ServerId, TableId) -> bool) -> u64 {
        let each = self.weights.iter().flat_map(|(server, weights)| {
            weights.tables.iter().filter(|(table, _)| counts(*server, **table))
        });
        each.fold(0, |sum, (_, bytes)| bytes.saturating_add(sum))
    }

    /// Spreads the largest table if they do not fit their home, or else moves one master's ranges there.
    pub(super) fn next_command(
        &mut self,
        now: Micros,
        state: &State,
        fills: &[MasterFill],
    ) -> Option<Command> {
        let bytes_on = |master: &MasterFill| self.bytes(|server, _| server == master.server);
        // The master that has most of these bytes is the home, so the fewest must move.
        let rank = |master: &&MasterFill| {
            (bytes_on(master), self.weights.contains_key(&master.server), master.stats.room)
        };
        let home = fills.iter().filter(|master| !master.drains).max_by_key(rank)?;
        let free = home.stats.room.saturating_add(bytes_on(home));
        let limit =
            (free / FREE_DIVISOR).max(free.saturating_add(home.stats.live) / CAPACITY_DIVISOR);
        if fills.len() > 1 && self.bytes(|_, _| true) > limit {
            let largest = state
                .tables_together()
                .max_by_key(|mapped| self.bytes(|_, table| table == mapped.table))?;
            return Some(spread(largest, "it has outgrown its master"));
        }
        let fits = |owner: &ServerId| self.bytes(|server, _| server == *owner) < home.headroom();
        let mut owners = tablets(state).map(|tablet| tablet.owner);
        let from = owners
            .find(|owner| *owner != home.server && fits(owner))
            .filter(|_| self.retry_at <= now)?;
        // The proposal may be refused.
        self.retry_at = now + MOVE_BACKOFF.min;
        self.proposed = Some((from, home.server));
        let ranges = tablets(state)
            .filter(|tablet| tablet.owner == from)
            .map(grant)
            .take(MAX_MOVED_RANGES)
            .collect();
        Some(Command::BeginMove { ranges, from, to: home.server })
    }
}
