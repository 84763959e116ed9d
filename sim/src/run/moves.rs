//! The moves of a run: an operator moves ranges at random, drains servers and turns balancing on.

use std::time::Duration;

use ramkeep_coordinator::state::State;
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::moves::MoveStage;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{KeyHash, ProtocolVersion};

use super::{Options, Run};
use crate::inspect;
use crate::rng::Rng;
use crate::schedule::DriverStep;
use crate::workload::tables::{AdminConfig, TableBooks};

/// Seeds below this one have moves only on request. Tests and planted faults rely on their runs.
const FIRST_SEED: u64 = 500;
/// The share of the other seeds in which tablets move.
const PERCENT: u64 = 30;

/// The operator who moves tablets.
#[derive(Debug)]
pub(super) struct RunMoves {
    rng: Rng,
    /// The operator comes when the cluster version has moves.
    machine: Option<usize>,
    /// The longest pause between two requests, in microseconds.
    gap: u64,
}

impl Run {
    /// Starts the operator, if the seed has one.
    pub(super) fn plan_moves(&mut self, options: Options) {
        let mut rng = Rng::new(options.seed).fork(89);
        let is_drawn = rng.percent(PERCENT) && options.seed >= FIRST_SEED;
        // The check of power failures follows keys through recoveries only.
        if (is_drawn || options.moves) && !options.power {
            let (machine, gap) = (None, *rng.choose(&[30_000, 300_000]));
            self.moves = Some(RunMoves { rng, machine, gap });
            self.step_moves();
        }
    }

    /// Sends the next request. When the faults are over, it ends all drains and the balancing.
    pub(super) fn step_moves(&mut self) {
        let Some(RunMoves { rng, machine, gap }) = &mut self.moves else {
            return;
        };
        let state = inspect::recorded(&self.world);
        let state = state.filter(|state| state.cluster_version() >= ProtocolVersion::V13);
        let request = state.and_then(|state| match self.quiet {
            true => undo(&state),
            false => draw(rng, &state),
        });
        if let Some(request) = request {
            let config = AdminConfig {
                leases: 0,
                number: 0,
                think: 0,
                rounds: 0,
            };
            let usual = std::mem::replace(&mut self.world.releases.usual, ProtocolVersion::NEWEST);
            let machine = *machine.get_or_insert_with(|| self.world.add_admin(config));
            self.world.releases.usual = usual;
            if self.world.admin(machine).is_some_and(TableBooks::is_idle) {
                self.world
                    .instruct_admin(machine, |books| books.ask_for(request));
            }
        }
        let pause = Duration::from_millis(1) + rng.micros(0..*gap);
        self.world
            .schedule(self.world.events.now() + pause, DriverStep::Move);
    }

    pub(super) fn moves_lack(&self) -> Option<String> {
        let state = inspect::recorded(&self.world)?;
        let operator = self
            .moves
            .as_ref()
            .and_then(|moves| self.world.admin(moves.machine?));
        let is_busy = operator.is_some_and(|books| !books.is_idle()) || undo(&state).is_some();
        let open = state
            .moves()
            .open()
            .next()
            .map(|one| format!("{one:?} is open"));
        open.or(is_busy.then(|| "drains or balancing go on".to_owned()))
    }

    /// Counts the last moves that were committed, and those that were aborted.
    pub(super) fn count_moves(&mut self) {
        let Some(state) = inspect::recorded(&self.world) else {
            return;
        };
        let is_aborted = |stage: &MoveStage| *stage == MoveStage::Aborted;
        let stages = || state.moves().reports().map(|one| one.what.stage);
        let aborted = stages().filter(is_aborted).count();
        self.report.moves = (stages().count() - aborted, aborted);
    }
}

fn undo(state: &State) -> Option<Request> {
    let undrain = |&server| Request::SetDraining {
        server,
        drains: false,
    };
    let stop = state
        .moves()
        .is_balancing()
        .then_some(Request::SetBalancing(false));
    stop.or(state.moves().draining().first().map(undrain))
}

fn draw(rng: &mut Rng, state: &State) -> Option<Request> {
    let living = state.servers().iter().filter(|(_, one)| !one.is_crashed());
    let server = rng.pick(&Vec::from_iter(living.map(|(id, _)| id)))?;
    match rng.index(20) {
        0 => {
            return Some(Request::SetDraining {
                server,
                drains: true,
            });
        }
        1 => return Some(Request::SetBalancing(true)),
        2 | 3 => return undo(state),
        _ => {}
    }
    let tablets = Vec::from_iter(
        state
            .tables()
            .iter()
            .flat_map(|one| one.table.tablets.clone()),
    );
    let from = rng.pick(&tablets)?.owner;
    let mut ranges = Vec::new();
    for tablet in tablets.iter().filter(|tablet| tablet.owner == from) {
        let (table, first, last) = (tablet.table, tablet.first, tablet.last);
        let third = (last.0 - first.0) / 3;
        let (first, last) = match rng.index(5) {
            0 => continue,
            1 => (KeyHash(first.0 + third), last),
            2 => (KeyHash(first.0 + third), KeyHash(last.0 - third)),
            _ => (first, last),
        };
        ranges.push(TabletGrant { table, first, last });
    }
    let to = rng.pick(&Vec::from_iter(
        state.takers().into_iter().filter(|to| *to != from),
    ))?;
    Some(Request::BeginMove { ranges, from, to })
}
