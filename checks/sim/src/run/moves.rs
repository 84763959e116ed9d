//! The moves of a run: an operator moves ranges at random, adds and drains servers, and turns
//! balancing on and off.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_coordinator::state::State;
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::moves::{Balancing, Move, MoveStage};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{KeyHash, MoveId};

use super::{Options, Run};
use crate::crash_points::{CrashPoint, Reached};
use crate::rng::Rng;
use crate::schedule::DriverStep;
use crate::workload::bank::TABLES;
use crate::workload::tables::{AdminConfig, AdminDriver};
use crate::world::World;
use crate::{inspect, promise};

/// Seeds below this one have moves only on request. Tests and planted faults rely on their runs.
const FIRST_SEED: u64 = 500;
/// The share of the other seeds in which tablets move.
const PERCENT: u64 = 40;
/// The most servers that join in one run.
const MAX_JOINS: u32 = 3;

/// The operator who moves tablets.
#[derive(Debug)]
pub(super) struct RunMoves {
    rng: Rng,
    /// The operator comes when the cluster version has moves.
    machine: Option<usize>,
    /// The longest pause between two requests, in microseconds.
    gap: u64,
    joins_left: u32,
    reached: BTreeSet<(MoveId, CrashPoint)>,
}

impl RunMoves {
    /// The operator, if the seed has one. `world` has no coordinators yet.
    pub(super) fn draw(options: Options, world: &mut World) -> Option<Self> {
        let mut rng = Rng::new(options.seed).fork(89);
        let is_drawn = rng.percent(PERCENT) && options.seed >= FIRST_SEED && !options.network;
        if !(is_drawn || options.moves || options.crash_at >= Some(CrashPoint::MoveBegun)) {
            return None;
        }
        world.balances = rng.percent(60);
        Some(Self {
            machine: None,
            gap: *rng.choose(&[30_000, 300_000, 2_000_000]),
            joins_left: rng.below(0..u64::from(MAX_JOINS) + 1) as u32,
            reached: BTreeSet::new(),
            rng,
        })
    }

    /// The crash point of a move at which processes die, if the seed has one.
    pub(super) fn draw_point(&mut self) -> Option<CrashPoint> {
        self.rng.percent(40).then(|| *self.rng.choose(CrashPoint::kinds().1))
    }
}

/// The last point that a move has reached.
fn point_of(world: &World, state: &State, open_move: &Move) -> CrashPoint {
    let TabletGrant { table, first, last } = open_move.ranges[0];
    let tablets = |server| {
        let master = world.master(promise::machine_of(world, state, server)?)?;
        Some(master.store().tablets())
    };
    let is_frozen = tablets(open_move.from).is_none_or(|all| all.is_frozen(table, first, last));
    let is_taken = tablets(open_move.to).is_some_and(|all| all.owns_range(table, first, last));
    match open_move.stage {
        MoveStage::Copying if is_frozen => CrashPoint::MoveFrozen,
        MoveStage::Copying => CrashPoint::MoveBegun,
        MoveStage::Committed(_) if is_taken => CrashPoint::MoveTaken,
        MoveStage::Committed(_) if is_frozen => CrashPoint::MoveCommitted,
        MoveStage::Committed(_) => CrashPoint::MoveReleased,
        MoveStage::Aborted => CrashPoint::MoveAborted,
    }
}

impl Run {
    /// Records the crash points that moves have reached, each with one of the two masters.
    pub(super) fn observe_moves(&mut self) {
        let (Some(moves), Some(state)) = (&mut self.moves, inspect::recorded(&self.world)) else {
            return;
        };
        for open_move in state.moves().open() {
            let point = point_of(&self.world, &state, open_move);
            if moves.reached.insert((open_move.id, point)) {
                let master = *moves.rng.choose(&[open_move.from, open_move.to]);
                let machine = promise::machine_of(&self.world, &state, master);
                self.world.reached.push(Reached { point, machine });
            }
        }
    }

    /// Sends the next request, or adds a server. When the faults are over, it ends all drains, and
    /// turns balancing on.
    pub(super) fn step_moves(&mut self) {
        let Some(RunMoves { rng, machine, gap, joins_left, .. }) = &mut self.moves else {
            return;
        };
        let state = inspect::recorded(&self.world);
        let world = &mut self.world;
        let request = state.and_then(|state| match self.quiet {
            true => last_request(&state),
            false if *joins_left > 0 && rng.percent((5 + *gap / 30_000).min(50)) => {
                let like = rng.pick(&Vec::from_iter(world.server_machines()))?;
                world.log(format_args!("-- one more server joins"));
                world.add_newest(|world| world.add_twin(like));
                *joins_left -= 1;
                self.report.joins += 1;
                None
            }
            false => {
                let index = self.standbys.as_ref().and_then(|plan| plan.next_index(world, &state));
                index.or_else(|| draw(rng, &state))
            }
        });
        if let Some(request) = request {
            let add = |world: &mut World| world.add_admin(AdminConfig::default());
            let machine = *machine.get_or_insert_with(|| world.add_newest(add));
            if world.admin(machine).is_some_and(AdminDriver::is_idle) {
                world.instruct_admin(machine, |driver| driver.ask_for(request));
            }
        }
        let pause = Duration::from_millis(1) + rng.micros(0..*gap);
        world.schedule(world.events.now() + pause, DriverStep::Move);
    }

    pub(super) fn pending_moves(&self) -> Option<String> {
        let state = inspect::recorded(&self.world)?;
        let is_busy = self.moves.as_ref().is_some_and(|moves| {
            let operator = moves.machine.and_then(|machine| self.world.admin(machine));
            operator.is_some_and(|driver| !driver.is_idle()) || last_request(&state).is_some()
        });
        let open = state.moves().open().next().map(|open_move| format!("{open_move:?} is open"));
        open.or(is_busy.then(|| "the operator has not finished".to_owned()))
    }

    /// Counts the last moves that were committed, and those that were aborted.
    pub(super) fn count_moves(&mut self) {
        let Some(state) = inspect::recorded(&self.world) else {
            return;
        };
        let is_aborted = |stage: &MoveStage| *stage == MoveStage::Aborted;
        let stages = || state.moves().reports().map(|report| report.what.stage);
        let aborted = stages().filter(is_aborted).count();
        self.report.moves = (stages().count() - aborted, aborted);
    }
}

fn last_request(state: &State) -> Option<Request> {
    let is_off = state.moves().balancing() != Some(Balancing::On);
    undrain(state).or(is_off.then_some(Request::SetBalancing(true)))
}

fn undrain(state: &State) -> Option<Request> {
    state.moves().draining().first().map(|&server| Request::SetDraining { server, drains: false })
}

fn draw(rng: &mut Rng, state: &State) -> Option<Request> {
    let living = state.servers().iter().filter(|(_, server)| !server.is_crashed());
    let server = rng.pick(&Vec::from_iter(living.map(|(id, _)| id)))?;
    match rng.index(20) {
        0 => {
            return Some(Request::SetDraining { server, drains: true });
        }
        1 => {
            return Some(rng.choose(&[Request::SetBalancing(true), Request::BalanceOnce]).clone());
        }
        2 | 3 => {
            return state
                .moves()
                .is_balancing()
                .then_some(Request::SetBalancing(false))
                .or(undrain(state));
        }
        4 | 5 => {
            let name = (*rng.choose(&[TABLES[0], TABLES[1], "db0"])).to_owned();
            return Some(Request::SetTogether { name, is_together: rng.percent(80) });
        }
        6 if rng.percent(30) => {
            let names = Vec::from_iter(state.tables().iter().map(|record| &record.table.name));
            return Some(Request::SetTogether {
                name: rng.pick(&names)?.clone(),
                is_together: false,
            });
        }
        _ => {}
    }
    let tablets =
        Vec::from_iter(state.tables().iter().flat_map(|record| record.table.tablets.clone()));
    let from = rng.pick(&tablets)?.owner;
    let mut ranges = Vec::new();
    for tablet in tablets.iter().filter(|tablet| tablet.owner == from) {
        let table = tablet.table;
        let first = tablet.first;
        let last = tablet.last;
        let third = (last.0 - first.0) / 3;
        let (first, last) = match rng.index(5) {
            0 => continue,
            1 => (KeyHash(first.0 + third), last),
            2 => (KeyHash(first.0 + third), KeyHash(last.0 - third)),
            _ => (first, last),
        };
        ranges.push(TabletGrant { table, first, last });
    }
    let to =
        rng.pick(&Vec::from_iter(state.eligible_masters().into_iter().filter(|to| *to != from)))?;
    Some(Request::BeginMove { ranges, from, to })
}
