//! Checks that all keys take writes. A client writes in rounds, to one key in each tablet of its
//! table. Other tables have the same masters.
//!
//! # Invariants
//! 1. A round ends only when each of its keys has taken a write, and no table waits for a recovery.

use std::time::Duration;

use ramkeep_coordinator::state::State;
use ramkeep_wire::Micros;
use ramkeep_wire::coordinator::Tablet;

use crate::history::{Invocation, Observed, TableKey};
use crate::inspect;
use crate::scenarios::add_scripted_client;
use crate::workload::ClientStep;
use crate::world::World;

/// The number of the client, which no other has.
const CLIENT: u32 = 1_000_000;
/// The keys among which one is sought for each tablet. A tiny tablet may have none of them.
const CANDIDATES: usize = 256;
/// The least time between the starts of two rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);

/// The client that writes to every tablet.
#[derive(Debug)]
pub(crate) struct Canary {
    machine: usize,
    /// When the last round began.
    began: Micros,
    /// The keys of the open round that have taken no write yet.
    round: Option<Vec<TableKey>>,
    writes: u64,
    /// The time of the slowest round that has ended.
    pub(crate) slowest: Option<Duration>,
}

impl Canary {
    /// Starts the client.
    pub(crate) fn new(world: &mut World) -> Self {
        let machine = add_scripted_client(world, CLIENT);
        Self { machine, began: world.events.now(), round: None, writes: 0, slowest: None }
    }

    /// Since when writes are awaited. It is `None` between two rounds.
    pub(crate) fn waits_since(&self) -> Option<Micros> {
        (self.round.is_some() || self.slowest.is_none()).then_some(self.began)
    }

    /// Whether a round that began at `time` or later has ended.
    pub(crate) fn has_written_since(&self, time: Micros) -> bool {
        self.began >= time && self.waits_since().is_none()
    }

    /// Begins a round, repeats its failed writes, or ends it.
    pub(crate) fn step(&mut self, world: &mut World, state: &State) {
        let now = world.events.now();
        if let Some(mut keys) = self.round.take() {
            keys.retain(|key| !matches!(last_outcome(world, key), Some(Observed::Written { .. })));
            if !self.is_idle(world) {
                self.round = Some(keys);
            } else if keys.is_empty() && !awaits_recovery(state) {
                self.slowest = self.slowest.max(Some(now.since(self.began)));
            } else {
                self.write(world, keys);
            }
        } else if now >= self.began + ROUND_INTERVAL
            && let Some(keys) = self.key_of_each_tablet(world, state)
        {
            self.began = now;
            self.write(world, keys);
        }
    }

    /// Describes the writes that the open round waits for.
    pub(crate) fn awaited(&self, world: &World, state: &State) -> Vec<String> {
        let hasher = inspect::hasher(state);
        let tablets = self.tablets(world, state).unwrap_or_default();
        let describe = |place: &TableKey| {
            let key = String::from_utf8_lossy(&place.1);
            let tablet = inspect::tablet_of(&hasher, &tablets, place);
            let owner = tablet.map(|tablet| (tablet.owner, tablet.state));
            format!("{key} of {owner:?} is answered {:?}", last_outcome(world, place))
        };
        self.round.iter().flatten().map(describe).collect()
    }

    fn is_idle(&self, world: &World) -> bool {
        world.client(self.machine).is_some_and(|driver| driver.is_idle())
    }

    fn tablets(&self, world: &World, state: &State) -> Option<Vec<Tablet>> {
        let table = *world.client(self.machine)?.tables().first()?;
        Some(state.tables().by_id(table)?.table.tablets.clone())
    }

    fn key_of_each_tablet(&self, world: &World, state: &State) -> Option<Vec<TableKey>> {
        let hasher = inspect::hasher(state);
        let key_of = |tablet: Tablet| {
            (0..CANDIDATES)
                .map(|number| (tablet.table, format!("canary{number}").into_bytes()))
                .find(|place| inspect::tablet_of(&hasher, &[tablet], place).is_some())
        };
        Some(self.tablets(world, state)?.into_iter().filter_map(key_of).collect())
    }

    fn write(&mut self, world: &mut World, keys: Vec<TableKey>) {
        self.writes += 1;
        let write = Invocation::write(format!("canary-{}", self.writes));
        let steps = keys.iter().map(|(_, key)| ClientStep::Key(key.clone(), write.clone()));
        world.instruct_client(self.machine, steps.collect());
        self.round = Some(keys);
    }
}

/// The outcome of the last write to a key. Scans of other clients only read it.
fn last_outcome<'a>(world: &'a World, place: &TableKey) -> Option<&'a Observed> {
    let last = world.history.of(place).iter().rfind(|operation| operation.action.mutates());
    last.map(|operation| &operation.outcome)
}

fn awaits_recovery(state: &State) -> bool {
    let mut crashed = state.servers().iter().filter(|(_, server)| server.is_crashed());
    crashed.any(|(server, _)| !inspect::tablets(state, server).is_empty())
}
