//! The end of a run with balancing: the moves must stop, and the tables must lie as in a cluster that has had
//! no faults (`docs/design/placement.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_coordinator::state::State;
use ramkeep_wire::moves::MoveStage;
use ramkeep_wire::placement::{Placement, SpreadCause};
use ramkeep_wire::{Micros, MoveId, ServerId};

use crate::world::World;
use crate::{inspect, promise};

/// How long no move must be committed while the masters are even, and while moves wait for a reason.
const EVEN_FOR: Duration = Duration::from_millis(500);
const WAITING_FOR: Duration = Duration::from_secs(4);

/// How the layout of a run has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayoutEnd {
    Even,
    /// The leader names a reason, such as a lack of room or of a server.
    Waits,
}

/// The last committed move, and since when it is the last.
#[derive(Debug, Default)]
pub(super) struct LayoutWatch(Option<(Option<MoveId>, Micros)>);

impl LayoutWatch {
    /// How the layout has come to rest. `None` if the cluster does not balance.
    ///
    /// # Errors
    /// What is wrong with it so far.
    pub(super) fn poll(&mut self, world: &World) -> Result<Option<LayoutEnd>, String> {
        let Some(state) = inspect::recorded(world).filter(|state| state.moves().is_balancing())
        else {
            return Ok(None);
        };
        let now = world.events.now();
        let committed = state.moves().reports().filter(|it| it.what.stage != MoveStage::Aborted);
        let last = committed.map(|report| report.what.id).max();
        let since = self.0.filter(|(known, _)| *known == last).map_or(now, |(_, since)| since);
        self.0 = Some((last, since));
        let leader = world.leader().and_then(|machine| world.coordinator(machine));
        let report = leader.ok_or("nobody leads")?.core().moves_report();
        match report.obstacle {
            _ if report.is_even && now.since(since) >= EVEN_FOR => {
                check_indexes(world, &state)?;
                check_owners(&state).map(|()| Some(LayoutEnd::Even))
            }
            Some(_) if now.since(since) >= WAITING_FOR => Ok(Some(LayoutEnd::Waits)),
            _ => Err(format!("the moves do not rest: {:?}", report.moves.last())),
        }
    }
}

/// Checks that no table stays on one master whose indexes take over a third of the largest master.
fn check_indexes(world: &World, state: &State) -> Result<(), String> {
    let largest = state.servers().iter().map(|(_, server)| server.memory).max().unwrap_or(0);
    // Only the cold objects have large indexes, and all in one table.
    let has_large_indexes = |table| state.indexes().of(table).any(|(name, _)| name == "text0");
    let tables = state.tables().iter().map(|record| &record.table);
    let mut kept =
        tables.filter(|it| state.placements().of(it.table) == Some(Placement::OneMaster));
    let Some(table) = kept.find(|it| has_large_indexes(it.table)) else {
        return Ok(());
    };
    let machine = promise::machine_of(world, state, table.tablets[0].owner);
    let master = machine.and_then(|machine| world.master(machine));
    match master.map_or(0, |master| master.store().index_report().bytes) {
        bytes if bytes > largest / 3 => {
            Err(format!("table {} has {bytes} bytes of indexes, and does not spread", table.name))
        }
        _ => Ok(()),
    }
}

/// Checks that each spread table lies on all masters, and that the kept ones are whole and not piled up.
fn check_owners(state: &State) -> Result<(), String> {
    let masters = BTreeSet::from_iter(state.eligible_masters());
    let together = BTreeSet::from_iter(state.tables_together().map(|mapped| mapped.table));
    let mut homes_together = BTreeSet::new();
    let mut kept = BTreeMap::<ServerId, u64>::new();
    for record in state.tables().iter().filter(|record| record.is_normal()) {
        let table = &record.table;
        let owners = BTreeSet::from_iter(table.tablets.iter().map(|tablet| tablet.owner));
        let is_right = match state.placements().of(table.table) {
            _ if together.contains(&table.table) => {
                homes_together.extend(owners.iter().copied());
                homes_together.len() == 1
            }
            Some(Placement::OneMaster) => {
                *kept.entry(table.tablets[0].owner).or_default() += 1;
                owners.len() == 1
            }
            Some(Placement::Spread(SpreadCause::Moved)) => true,
            Some(Placement::Spreading(_)) => false,
            Some(Placement::Spread(_)) | None => owners.is_superset(&masters),
        };
        if !is_right {
            return Err(format!(
                "the masters are called even, but table {} is on {owners:?}",
                table.name
            ));
        }
    }
    let memory = |id: &ServerId| state.servers().by_id(*id).map_or(0, |server| server.memory);
    let all_memory: u64 = masters.iter().map(memory).sum();
    let count: u64 = kept.values().sum();
    // The masters with the larger tables may have fewer, and so the others more.
    match kept.iter().find(|(id, has)| **has > 2 * count * memory(id) / all_memory.max(1) + 2) {
        Some(_) => Err(format!("the masters are called even, but keep so many tables: {kept:?}")),
        None => Ok(()),
    }
}
