//! Two or three faults strike in a row, without a repair in between. Then the stopped processes return,
//! and later the sick machines are repaired. No fault destroys a directory, so all data stays somewhere.
//!
//! # Invariants, each a finding when it does not hold
//! 1. No loss is offered while every directory can be reached (rule `keep-the-last-copy`). A directory on a failed disk
//!    can be reached only as long as its process runs, so the cluster must not end that one too early.
//! 2. All keys take writes within [`WRITES_AFTER_REPAIR`] of the repair.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_wire::Micros;

use super::cuts::describe_cluster;
use super::sickness::{SickMachine, Sickness, kill};
use crate::check::progress::Canary;
use crate::inspect;
use crate::node::DiskTrouble;
use crate::world::{Death, World};

/// How long returned servers may take to enlist, and a recovery to search them.
const SEARCH_TIME: Duration = Duration::from_secs(4);
/// The time from the return until the repair.
const SICK_FOR: Duration = Duration::from_secs(8);
const WRITES_AFTER_REPAIR: Duration = Duration::from_secs(15);

/// One fault of a chain. Machines are named by their servers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Strike {
    KillServer(usize),
    /// The coordinator beside the server dies too.
    KillHost(usize),
    /// The server stops in order.
    Stop(usize),
    Sick(SickMachine),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChainPhase {
    /// This many faults have struck.
    Striking(usize),
    Returned,
    Repaired,
}

/// A chain of faults and its checks, in a world on links.
#[derive(Debug)]
pub(crate) struct ChainTrial {
    /// Each fault with the time until the next step.
    strikes: Vec<(Strike, Duration)>,
    canary: Canary,
    phase: ChainPhase,
    next_phase: Micros,
    /// The servers that the trial has ended, and that have not started again.
    away: BTreeSet<usize>,
    /// Since when a loss has been offered although every directory can be reached.
    offered_since: Option<Micros>,
}

impl ChainTrial {
    pub(crate) fn new(world: &mut World, calm: Duration, strikes: Vec<(Strike, Duration)>) -> Self {
        Self {
            strikes,
            canary: Canary::new(world),
            phase: ChainPhase::Striking(0),
            next_phase: world.events.now() + calm,
            away: BTreeSet::new(),
            offered_since: None,
        }
    }

    /// Acts and checks. Returns true when all keys have taken writes after the repair.
    pub(crate) fn step(&mut self, world: &mut World) -> Result<bool, String> {
        let state = inspect::recorded(world).ok_or("the coordinators have decided nothing")?;
        self.canary.step(world, &state);
        self.supervise(world);
        self.check_offers(world).and_then(|()| self.advance(world)).map_err(|breach| {
            let mut lines = vec![format!("{breach}, in phase {:?}", self.phase)];
            lines.push(format!("{:?} on {:?}", self.strikes, world.links().shape));
            lines.extend(describe_cluster(world, &state, &self.canary));
            lines.join("\n    ")
        })
    }

    fn sick_machines(&self) -> impl Iterator<Item = SickMachine> {
        self.strikes.iter().filter_map(|(strike, _)| match strike {
            Strike::Sick(machine) => Some(*machine),
            _ => None,
        })
    }

    /// Starts the servers that have ended, as a service manager does. None starts on a failed disk.
    fn supervise(&mut self, world: &mut World) {
        for machine in Vec::from_iter(world.server_machines()) {
            if world.server(machine).is_some_and(|node| node.stopped() && !node.is_sealing()) {
                kill(world, machine);
            }
            let place = &world.machines[machine];
            let has_failed =
                place.frame_disk.is_some_and(|it| it.trouble == Some(DiskTrouble::Fails));
            let is_held =
                matches!(self.phase, ChainPhase::Striking(_)) && self.away.contains(&machine);
            if place.process.is_none() && !has_failed && !is_held {
                self.away.remove(&machine);
                world.start(machine);
            }
        }
    }

    fn advance(&mut self, world: &mut World) -> Result<bool, String> {
        let now = world.events.now();
        let is_written = self.canary.waits_since().is_none();
        let (phase, lasts) = match self.phase {
            ChainPhase::Repaired if is_written && self.away.is_empty() => return Ok(true),
            _ if now < self.next_phase => return Ok(false),
            ChainPhase::Striking(done) if done < self.strikes.len() => {
                let (strike, pause) = self.strikes[done];
                self.strike(world, strike);
                (ChainPhase::Striking(done + 1), pause)
            }
            ChainPhase::Striking(_) => {
                Vec::from_iter(world.coordinator_machines())
                    .into_iter()
                    .for_each(|at| world.start(at));
                (ChainPhase::Returned, SICK_FOR)
            }
            ChainPhase::Returned => {
                self.sick_machines().for_each(|machine| machine.repair(world));
                (ChainPhase::Repaired, WRITES_AFTER_REPAIR)
            }
            ChainPhase::Repaired => return Err("keys take no write".to_owned()),
        };
        self.phase = phase;
        self.next_phase = now + lasts;
        Ok(false)
    }

    fn strike(&mut self, world: &mut World, strike: Strike) {
        world.log(format_args!("-- the next fault: {strike:?}"));
        match strike {
            Strike::KillServer(machine) => kill(world, machine),
            Strike::KillHost(machine) => world.destroy_host(machine, Death::Kill),
            Strike::Stop(machine) => world.terminate(machine),
            Strike::Sick(machine) => machine.begin(world),
        }
        if let Strike::KillServer(at) | Strike::KillHost(at) | Strike::Stop(at) = strike {
            self.away.insert(at);
        }
    }

    /// Checks invariant 1.
    fn check_offers(&mut self, world: &World) -> Result<(), String> {
        let now = world.events.now();
        // A server enlists only with the vote of a majority.
        let hides_data = |sick: SickMachine| {
            sick.sickness.is_of_network() || sick.sickness == Sickness::HungJournal
        };
        let is_all_reachable = self.away.is_empty()
            && (self.phase == ChainPhase::Repaired || !self.sick_machines().any(hides_data));
        let leader = world.leader().and_then(|machine| world.coordinator(machine));
        let mut reports = leader.into_iter().flat_map(|leader| leader.core().recovery_reports());
        let is_offered = is_all_reachable && reports.any(|it| it.stuck && it.missing.is_some());
        self.offered_since = is_offered.then(|| self.offered_since.unwrap_or(now));
        match self.offered_since {
            Some(since) if now.since(since) > SEARCH_TIME => Err("a loss is offered".to_owned()),
            _ => Ok(()),
        }
    }
}
