//! Directories are lost and disks fail. Then the whole cluster stops in order, every machine reboots, and
//! each bad directory is replaced with an empty one.
//!
//! # Invariants, each a finding when it does not hold
//! 1. All keys take writes within [`WRITES_AFTER_START`] of the start, and nobody accepts a loss
//!    (rule `keep-the-last-copy`).
//! 2. `shutdown` refuses only if something is wrong with a directory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::coordinator::Request;
use ramkeep_wire::last_copy::LogCopies;
use ramkeep_wire::stop::StopForecast;
use ramkeep_wire::{Micros, ServerId};

use super::cuts::describe_cluster;
use super::sickness::kill;
use crate::check::progress::Canary;
use crate::inspect;
use crate::node::DiskTrouble;
use crate::world::{Disk, World};

/// How long a forecast may take, and the stop of a server.
const MAX_STOP_TIME: Duration = Duration::from_secs(10);
/// It is longer than the wait for late servers at a cold start.
const WRITES_AFTER_START: Duration = Duration::from_secs(50);

/// What happens to a server before the stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DirectoryFault {
    LostDirectory,
    FailedDisk,
    /// The server is killed, so the cluster is degraded. It returns with its directory after the stop.
    Killed,
}

/// How the operator stops the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopManner {
    /// The servers make their forecasts, and stop only if none has an obstacle.
    Shutdown,
    /// SIGPWR, with which the leader declares no crash.
    Power,
    /// SIGTERM, first to the coordinators.
    CoordinatorsFirst,
    /// SIGTERM, last to the coordinators. Those that still run take over from each server.
    ServersFirst,
}

/// Machines are named by their servers. Each step has the time until the next one.
#[derive(Clone, Debug)]
pub(crate) struct StopPlan {
    pub(crate) calm: Duration,
    pub(crate) faults: Vec<(usize, DirectoryFault, Duration)>,
    pub(crate) manner: StopManner,
    pub(crate) order: Vec<(usize, Duration)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum StopPhase {
    /// This many faults have struck.
    Striking(usize),
    /// These servers have not made their forecast yet.
    Forecasting(BTreeSet<usize>),
    /// This many servers were told to stop.
    Stopping(usize),
    Started,
}

/// The stop of a cluster and its checks, in a world on links.
#[derive(Debug)]
pub(crate) struct StopTrial {
    plan: StopPlan,
    canary: Canary,
    phase: StopPhase,
    /// When the phase has begun, or will begin.
    since: Micros,
    forecasts: BTreeMap<usize, StopForecast>,
    /// Whether `shutdown` has refused.
    pub(crate) is_refused: bool,
}

impl StopTrial {
    pub(crate) fn new(world: &mut World, plan: StopPlan) -> Self {
        let since = world.events.now() + plan.calm;
        let canary = Canary::new(world);
        let forecasts = BTreeMap::new();
        Self { plan, canary, phase: StopPhase::Striking(0), since, forecasts, is_refused: false }
    }

    /// Acts and checks. Returns true when all keys have taken writes after the start.
    pub(crate) fn step(&mut self, world: &mut World) -> Result<bool, String> {
        let state = inspect::recorded(world).ok_or("the coordinators have decided nothing")?;
        self.canary.step(world, &state);
        self.supervise(world);
        self.advance(world).map_err(|breach| {
            let mut lines = vec![format!("{breach}, in phase {:?}", self.phase)];
            lines.push(format!("{:?} on {:?}", self.plan, world.links().shape));
            lines.extend(describe_cluster(world, &state, &self.canary));
            lines.join("\n    ")
        })
    }

    /// Restarts the servers that were declared crashed, as they do themselves.
    fn supervise(&self, world: &mut World) {
        for machine in Vec::from_iter(world.server_machines()) {
            if world.server(machine).is_some_and(|node| node.stopped() && !node.is_sealing()) {
                kill(world, machine);
                world.start(machine);
            }
        }
    }

    fn advance(&mut self, world: &mut World) -> Result<bool, String> {
        let now = world.events.now();
        // Steps without a pause happen at one instant.
        while self.since <= now {
            let waited = now.since(self.since);
            let (phase, pause) = match self.phase.clone() {
                StopPhase::Striking(done) if done < self.plan.faults.len() => {
                    let (machine, fault, pause) = self.plan.faults[done];
                    strike(world, machine, fault);
                    (StopPhase::Striking(done + 1), pause)
                }
                StopPhase::Striking(_) if self.plan.manner == StopManner::Shutdown => {
                    self.forecasts.clear();
                    let listed = world.server_machines().filter(|at| is_enlisted(world, *at));
                    (self.forecast(world, listed.collect(), true)?, Duration::ZERO)
                }
                StopPhase::Striking(_) => (StopPhase::Stopping(0), Duration::ZERO),
                StopPhase::Forecasting(_) | StopPhase::Stopping(_) if waited > MAX_STOP_TIME => {
                    return Err("a server does not finish".to_owned());
                }
                StopPhase::Forecasting(servers) => match self.forecast(world, servers, false)? {
                    waiting @ StopPhase::Forecasting(_) => {
                        self.phase = waiting;
                        return Ok(false);
                    }
                    next => (next, Duration::ZERO),
                },
                StopPhase::Stopping(done) if done < self.plan.order.len() => {
                    let (machine, pause) = self.plan.order[done];
                    if !self.stops_early(machine) && self.stop_the_early(world) {
                        break;
                    }
                    self.stop(world, machine);
                    (StopPhase::Stopping(done + 1), pause)
                }
                StopPhase::Stopping(_) if is_any_running(world) => {
                    // With moves, further servers join at any time.
                    let is_untold =
                        |at: &usize| world.server(*at).is_some_and(|it| !it.is_sealing());
                    let untold = Vec::from_iter(world.server_machines().filter(is_untold));
                    untold.into_iter().for_each(|machine| self.stop(world, machine));
                    break;
                }
                StopPhase::Stopping(_) => {
                    self.restart(world);
                    (StopPhase::Started, Duration::ZERO)
                }
                StopPhase::Started if self.canary.has_written_since(self.since) => return Ok(true),
                StopPhase::Started if waited > WRITES_AFTER_START => {
                    return Err("keys take no write".to_owned());
                }
                StopPhase::Started => break,
            };
            self.phase = phase;
            self.since = now + pause;
        }
        if matches!(self.phase, StopPhase::Stopping(_)) {
            self.hold_crashes(world);
        }
        Ok(false)
    }

    /// Asks these servers for their forecasts, and returns the next phase.
    fn forecast(
        &mut self,
        world: &mut World,
        mut servers: BTreeSet<usize>,
        anew: bool,
    ) -> Result<StopPhase, String> {
        for machine in servers.clone() {
            // The command fails if a server ends meanwhile, and the operator runs it again.
            if !is_enlisted(world, machine) {
                return Ok(StopPhase::Striking(self.plan.faults.len()));
            }
            let forecast = world.with_server(machine, |node, context| node.forecast(context, anew));
            let Some(forecast) = forecast.flatten() else { continue };
            servers.remove(&machine);
            self.forecasts.insert(machine, forecast);
        }
        if !servers.is_empty() {
            return Ok(StopPhase::Forecasting(servers));
        }
        let silent = self.silent_masters(world);
        self.forecasts.values_mut().for_each(|forecast| forecast.add_silent(&silent));
        let Some(forecast) = self.forecasts.values().find(|it| it.danger().is_some()) else {
            return Ok(StopPhase::Stopping(0));
        };
        if self.plan.faults.iter().all(|(_, fault, _)| *fault == DirectoryFault::Killed) {
            return Err(format!("shutdown refuses without a reason: {forecast:?}"));
        }
        self.is_refused = true;
        self.repair(world);
        Ok(StopPhase::Started)
    }

    /// The masters with data that have made no forecast.
    fn silent_masters(&self, world: &World) -> Vec<ServerId> {
        let Some(state) = inspect::recorded(world) else { return Vec::new() };
        let has_answered = |id| {
            self.forecasts.keys().any(|at| world.server(*at).is_some_and(|it| it.server() == id))
        };
        let list = state.server_list();
        let crashed = list.servers.iter().filter_map(LogCopies::of_crashed).map(|log| log.master);
        crashed.chain(state.tables().owners()).filter(|id| !has_answered(*id)).collect()
    }

    /// Whether `shutdown` stops this server before the others.
    fn stops_early(&self, machine: usize) -> bool {
        self.forecasts.get(&machine).is_some_and(StopForecast::loses_replicas)
    }

    /// Stops those servers. Returns whether any still runs.
    fn stop_the_early(&self, world: &mut World) -> bool {
        let is_early = |at: &usize| self.stops_early(*at) && world.server(*at).is_some();
        let early = Vec::from_iter(world.server_machines().filter(is_early));
        early.iter().for_each(|machine| self.stop(world, *machine));
        !early.is_empty()
    }

    fn hold_crashes(&self, world: &mut World) {
        let holds = matches!(self.plan.manner, StopManner::Shutdown | StopManner::Power);
        if let Some(leader) = world.leader().filter(|_| holds) {
            world
                .with_coordinator(leader, |node, context| node.ask(context, &Request::HoldCrashes));
        }
    }

    fn stop(&self, world: &mut World, machine: usize) {
        self.hold_crashes(world);
        match self.plan.manner {
            StopManner::Shutdown | StopManner::Power => world.seal(machine),
            StopManner::CoordinatorsFirst => {
                Vec::from_iter(world.coordinator_machines())
                    .into_iter()
                    .for_each(|at| kill(world, at));
                world.terminate(machine);
            }
            StopManner::ServersFirst => world.terminate(machine),
        }
    }

    /// Stops the coordinators, replaces the failed disks, and starts everything.
    fn restart(&self, world: &mut World) {
        let coordinators = Vec::from_iter(world.coordinator_machines());
        coordinators.iter().for_each(|machine| kill(world, *machine));
        for (machine, fault, _) in &self.plan.faults {
            let frames = world.copy_frames(*machine);
            if let Some(frames) = frames.filter(|_| *fault == DirectoryFault::FailedDisk) {
                let empty: Disk = world.new_directory(*machine, &frames);
                world.machines[*machine].disk = empty;
                world.change_disk(*machine, |disk| disk.trouble = None);
            }
        }
        world.log(format_args!("-- the cluster starts again"));
        let all = Vec::from_iter(coordinators.into_iter().chain(world.server_machines()));
        all.into_iter().for_each(|machine| world.start(machine));
    }

    /// After a refusal, the operator gives each server its directory back.
    fn repair(&self, world: &mut World) {
        world.log(format_args!("-- shutdown refuses, and the directories are repaired"));
        for &(machine, fault, _) in &self.plan.faults {
            if let Some(mut backup) = world.backup(machine) {
                backup.store_mut().set_in_place(true);
            }
            if fault == DirectoryFault::FailedDisk {
                world.change_disk(machine, |disk| disk.trouble = None);
                kill(world, machine);
            }
            world.start(machine);
        }
    }
}

fn strike(world: &mut World, machine: usize, fault: DirectoryFault) {
    world.log(format_args!("-- before the stop: {fault:?} on machine {machine}"));
    match fault {
        DirectoryFault::LostDirectory => {
            if let Some(mut backup) = world.backup(machine) {
                backup.store_mut().set_in_place(false);
            }
        }
        DirectoryFault::FailedDisk => {
            world.change_disk(machine, |disk| disk.trouble = Some(DiskTrouble::Fails));
        }
        DirectoryFault::Killed => kill(world, machine),
    }
}

fn is_enlisted(world: &World, machine: usize) -> bool {
    world.server(machine).is_some_and(|node| node.core.me().is_some() && !node.stopped())
}

fn is_any_running(world: &World) -> bool {
    world.server_machines().any(|machine| world.server(machine).is_some())
}
