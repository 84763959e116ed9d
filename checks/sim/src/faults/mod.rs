//! The fault injector. It draws faults from the seed during a run. Unless the run goes beyond the
//! promise, no fault may lose data.
//!
//! # Invariants
//! 1. Losses stay within the promise. A dead master's log keeps a copy. A living master, which has
//!    its log in memory, lacks at most `most_lost` copies (see [`promise`]).
//! 2. A coordinator is wiped only if the wiped and the stopped ones together remain a minority.
//! 3. No pause or cut but [`Fault::LoseMaster`] keeps a living master from the coordinators for so
//!    long that it is declared crashed. Long cuts from its backups can still take it out.
//! 4. A directory is never started while a process runs that has another copy of it.

mod chain_trial;
mod cuts;
mod directories;
mod filler;
mod frames;
mod group;
mod hosts;
mod kinds;
mod liar;
mod links;
mod masters;
mod points;
mod rare;
mod sick_trial;
mod sickness;
mod standbys;
mod stop_trial;
mod strangers;
mod upgrade;

pub(crate) use cuts::{CutPlan, CutTrial};
pub(crate) use rare::RareFaults;
pub(crate) use upgrade::Upgrade;

pub(crate) use self::chain_trial::{ChainTrial, Strike};
pub use self::sick_trial::SickOutcome;
pub(crate) use self::sick_trial::{SickPlan, SickTrial};
pub use self::sickness::Sickness;
pub(crate) use self::sickness::{SickMachine, set_free_frames};
pub(crate) use self::stop_trial::{DirectoryFault, StopManner, StopPlan, StopTrial};
pub use cuts::{CutKind, CutOutcome};
pub use frames::{erase, flip, spoil};
pub use kinds::{Fault, VictimRole};

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_backup::MemoryStore;
use ramkeep_wire::coordinator::ServerState;
use ramkeep_wire::{BootId, ServerId};

use crate::crash_points::CrashPoint;
use crate::inspect::{down, is_backup_only, is_coordinator, is_master};
use crate::network::{Direction, ProcessId};
use crate::node::ServerNode;
use crate::promise;
use crate::rng::Rng;
use crate::schedule::Event;
use crate::world::{Death, MachineRole, World};

/// The most masters killed in one run. Their live data must fit into the other masters.
const MAX_MASTER_KILLS: usize = 4;

/// Longest that a master is paused or cut off from the coordinator, microseconds.
const MASTER_AWAY: u64 = 600_000;

/// The faults of one run.
#[derive(Debug)]
pub struct Faults {
    rng: Rng,
    enabled: Vec<Fault>,
    /// The mean time between two faults, in microseconds.
    gap: u64,
    most_lost: usize,
    beyond: bool,
    masters_killed: usize,
    /// The chance that a second master dies with the first, in percent.
    pairs: u64,
    /// Snapshots that pages may come back from.
    older: BTreeMap<usize, (BootId, MemoryStore)>,
    /// The next master that is declared crashed keeps one copy of each segment.
    spoils: bool,
    /// Coordinators whose disk was lost, until they have everything again.
    wiped: BTreeSet<usize>,
    /// The rare faults of the environment.
    pub(crate) rare: RareFaults,
    /// A directory saved for a rollback, with its machine and boot.
    earlier: Option<(usize, BootId, MemoryStore)>,
    /// The crash point at which processes are killed.
    at: Option<CrashPoint>,
    /// Kills by crash point and role.
    pub struck: BTreeMap<(CrashPoint, VictimRole), u32>,
    /// Injected faults by kind.
    pub done: BTreeMap<Fault, u32>,
}

impl Faults {
    /// Enables a random subset of the kinds, so that some runs concentrate on a few.
    #[must_use]
    pub fn new(mut rng: Rng, most_lost: usize) -> Self {
        let share = rng.below(20..101);
        let rare = |fault| {
            let rare = [Fault::KillAllBackups, Fault::LoseMaster, Fault::KillEverything];
            rare.contains(&fault)
        };
        let enabled = kinds::ALL
            .into_iter()
            .filter(|fault| rng.percent(if rare(*fault) { share / 6 } else { share }))
            .collect();
        let gap = *rng.choose(&[20_000, 60_000, 150_000, 400_000]);
        Self {
            rng,
            enabled,
            gap,
            most_lost,
            beyond: false,
            masters_killed: 0,
            pairs: 30,
            older: BTreeMap::new(),
            spoils: false,
            wiped: BTreeSet::new(),
            rare: RareFaults::none(),
            earlier: None,
            at: None,
            struck: BTreeMap::new(),
            done: BTreeMap::new(),
        }
    }

    /// Faults of the coordinators alone.
    #[must_use]
    pub fn of_the_group_only(rng: Rng) -> Self {
        let mut faults = Self::new(rng, 1);
        faults.enabled = kinds::COORDINATOR_FAULTS.to_vec();
        faults
    }

    /// Whether masters die.
    #[must_use]
    pub fn kills_masters(&self) -> bool {
        let kills =
            [Fault::KillMaster, Fault::LoseMaster, Fault::KillEverything, Fault::SpoilReplicas];
        self.enabled.iter().any(|fault| kills.contains(fault))
    }

    /// Allows losses beyond the promise. Disables old pages, which are undetectable if no other
    /// replica is left.
    pub fn go_beyond(&mut self) {
        self.beyond = true;
        self.enabled.retain(|fault| *fault != Fault::OldPages);
    }

    /// Masters die, and mostly two at once.
    pub fn kill_in_pairs(&mut self) {
        self.pairs = 80;
        self.enable(Fault::KillMaster);
    }

    /// Enables one more kind of fault.
    fn enable(&mut self, fault: Fault) {
        if !self.enabled.contains(&fault) {
            self.enabled.push(fault);
        }
    }

    /// Sets how many copies a living master may lack.
    pub fn may_lack(&mut self, most: usize) {
        self.most_lost = most;
    }

    /// Draws the time until the next fault.
    pub fn next_gap(&mut self) -> Duration {
        self.rng.micros(1_000..self.gap * 2)
    }

    /// Injects a random fault, if it is allowed now.
    pub fn strike(&mut self, world: &mut World) {
        if let Some(fault) = self.rng.pick(&self.enabled) {
            self.inject(world, fault);
        }
    }

    /// Injects `fault`, if it is allowed now. Returns whether it happened.
    pub fn inject(&mut self, world: &mut World, fault: Fault) -> bool {
        let is_tolerated = !(world.may_degrade && hosts::BAD_BACKUP_FAULTS.contains(&fault));
        let happened = is_tolerated && self.apply_fault(world, fault).is_some();
        if happened {
            *self.done.entry(fault).or_default() += 1;
        }
        happened
    }

    /// Injects a random rare fault, if it is allowed now.
    pub fn inject_rare(&mut self, world: &mut World) {
        // The fault draws from the rare faults' stream.
        std::mem::swap(&mut self.rng, &mut self.rare.rng);
        let fault = *self.rng.choose(&self.rare.enabled);
        self.keep_a_directory(world);
        if self.inject(world, fault) {
            self.rare.left -= 1;
        }
        std::mem::swap(&mut self.rng, &mut self.rare.rng);
    }

    fn apply_fault(&mut self, world: &mut World, fault: Fault) -> Option<()> {
        match fault {
            Fault::Sever => self.sever(world),
            Fault::Cut => self.cut(world),
            Fault::Isolate => self.isolate(world),
            Fault::Slow => self.slow(world),
            Fault::KillBackup => self.kill_backup(world, Death::Kill).map(drop),
            Fault::PowerLoss => self.kill_backup(world, Death::PowerLoss).map(drop),
            Fault::KillStoring => self.kill_storing(world),
            Fault::KillCoordinator => {
                let machine = self.pick(world, is_coordinator)?;
                self.kill_coordinator(world, machine)
            }
            Fault::KillLeader => self.kill_leader(world),
            Fault::PauseCoordinator => self.pause_coordinator(world),
            Fault::CutCoordinator => self.cut_coordinator(world),
            Fault::SlowDisk => self.slow_disk(world),
            Fault::WipeCoordinator => self.wipe(world),
            Fault::ReplaceCoordinator => self.replace_coordinator(world),
            Fault::LoseGroup => self.lose_group(world),
            Fault::PauseBackup => {
                let machine = self.backup(world)?;
                self.pause(world, machine, 1_500_000)
            }
            Fault::PauseMaster => {
                let machine = self.pick(world, is_master)?;
                self.pause(world, machine, MASTER_AWAY)
            }
            Fault::KillAllBackups => self.kill_all(world),
            Fault::LoseMaster => self.lose_master(world),
            Fault::KillMaster => self.kill_master(world),
            Fault::KillEverything => self.kill_everything(world),
            Fault::SpoilReplicas => self.spoil_next(world),
            Fault::DamageFrames => self.damage(world),
            Fault::OldPages => self.old_pages(world),
            Fault::HalfOpen => self.half_open(world),
            Fault::FullBacklog => self.full_backlog(world),
            Fault::Strangers => self.strangers_come(world),
            Fault::TakenAddress => self.taken_address(world),
            Fault::MovedDirectory => self.moved_directory(world),
            Fault::RolledBack => self.rolled_back(world),
            Fault::Lies => self.one_lies(world),
            Fault::LoseHost => self.lose_host(world),
            Fault::SetMinimum => self.set_minimum(world),
            Fault::Upgrade | Fault::GoBack => unreachable!("only an operator replaces a binary"),
        }
    }

    fn kill_all(&mut self, world: &mut World) -> Option<()> {
        if !down(world).is_empty() || self.done.contains_key(&Fault::KillAllBackups) {
            return None;
        }
        let backups: Vec<usize> =
            world.server_machines().filter(|m| is_backup_only(world, *m)).collect();
        for machine in backups {
            let bytes = self.rng.index(200);
            world.kill_while_storing(process(world, machine)?, bytes);
            self.restart_later(world, machine);
        }
        Some(())
    }

    fn lose_master(&mut self, world: &mut World) -> Option<()> {
        if self.done.contains_key(&Fault::LoseMaster) {
            return None;
        }
        let master = self.pick(world, is_master)?;
        let server = world.server(master)?.server();
        let time = self.rng.micros(2_500_000..6_000_000);
        world.doomed.push((server, world.events.now() + time));
        if !self.may_lose(world, &[]) {
            world.doomed.pop();
            return None;
        }
        for coordinator in world.coordinator_machines().collect::<Vec<_>>() {
            self.cut_pair(world, master, coordinator, Direction::Both, time);
        }
        Some(())
    }

    fn pick(&mut self, world: &World, wanted: fn(&World, usize) -> bool) -> Option<usize> {
        let machines: Vec<usize> = (0..world.machines.len())
            .filter(|m| wanted(world, *m) && world.machines[*m].process.is_some())
            .filter(|m| !world.is_stranger(*m))
            .collect();
        self.rng.pick(&machines)
    }

    fn backup(&mut self, world: &World) -> Option<usize> {
        self.pick(world, is_backup_only)
    }

    fn may_lose(&self, world: &World, machines: &[usize]) -> bool {
        let machines = machines.iter().copied().collect();
        self.beyond || promise::covers(world, &machines, &BTreeSet::new(), self.most_lost)
    }

    /// Takes `masters` deaths from the run's budget. Returns false if too few are left.
    fn may_kill_masters(&mut self, masters: usize) -> bool {
        let may = self.masters_killed + masters <= MAX_MASTER_KILLS;
        if may {
            self.masters_killed += masters;
        }
        may
    }

    fn may_damage(&self, world: &World, machine: usize) -> bool {
        if world.may_degrade {
            return false;
        }
        let damaged = BTreeSet::from([machine]);
        self.beyond
            || world.damaged.contains(&machine)
            || promise::covers(world, &BTreeSet::new(), &damaged, self.most_lost)
    }

    fn restart_later(&mut self, world: &mut World, machine: usize) {
        let most = *self.rng.choose(&[20_000, 300_000, 3_000_000]);
        let at = world.events.now() + self.rng.micros(1_000..most);
        world.events.at(at, Event::Restart(machine));
    }

    fn kill_and_restart(&mut self, world: &mut World, machine: usize, death: Death) -> Option<()> {
        world.kill(process(world, machine)?, death);
        self.restart_later(world, machine);
        Some(())
    }

    /// Pauses a process for less than `most` microseconds.
    fn pause(&mut self, world: &mut World, machine: usize, most: u64) -> Option<()> {
        let time = self.rng.micros(1_000..most);
        world.pause(process(world, machine)?, time);
        Some(())
    }

    /// Kills a backup and schedules its restart. Returns its machine.
    fn kill_backup(&mut self, world: &mut World, death: Death) -> Option<usize> {
        let machine = self.backup(world)?;
        if !self.may_lose(world, &[machine]) {
            return None;
        }
        self.kill_and_restart(world, machine, death)?;
        Some(machine)
    }

    fn kill_storing(&mut self, world: &mut World) -> Option<()> {
        let machine = self.backup(world)?;
        if !self.may_lose(world, &[machine]) {
            return None;
        }
        let bytes = self.rng.index(*self.rng.clone().choose(&[60, 300, 3_000]));
        world.kill_while_storing(process(world, machine)?, bytes);
        self.restart_later(world, machine);
        Some(())
    }
}

fn process(world: &World, machine: usize) -> Option<ProcessId> {
    world.machines[machine].process
}

/// Whether a server has heard that another was declared crashed.
fn knows_crashed(node: &ServerNode, server: ServerId) -> bool {
    let list = node.core.list();
    let listed = list.and_then(|list| list.servers.iter().find(|e| e.server == server));
    // A process that dies before it is enlisted holds nothing under its own name.
    server == ServerId(0) || listed.is_some_and(|e| e.state == ServerState::Crashed)
}

/// Forgets the losses after which every master has restored its replicas.
pub fn record_recovered(world: &mut World) {
    let whole = |world: &World, old: &[ServerId]| {
        world.server_machines().all(|m| {
            world.server(m).is_none_or(|node| {
                node.master().is_none_or(|master| {
                    old.iter().all(|old| knows_crashed(node, *old))
                        && master.stats().under_replicated == 0
                })
            })
        })
    };
    if promise::dead_with_logs(world) > 0 {
        return;
    }
    let mut wiped = std::mem::take(&mut world.wiped);
    wiped.retain(|number| !whole(world, &world.losses[*number].owners));
    world.wiped = wiped;
}

/// Servers that stopped because they were declared crashed are started again, as new ones.
pub fn restart_stopped(world: &mut World) {
    let machines: Vec<usize> = world.server_machines().collect();
    for machine in machines {
        let stopped = world.server(machine).is_some_and(|node| node.stopped());
        if let Some(process) = world.machines[machine].process
            && stopped
        {
            world.kill(process, Death::Kill);
            world.start(machine);
        }
    }
}

/// Ends the faults: heals links, resumes paused processes and restarts dead ones.
pub fn end(world: &mut World) {
    world.dismiss_strangers();
    upgrade::end(world);
    world.network.heal(&mut world.events);
    restart_stopped(world);
    for machine in 0..world.machines.len() {
        if let Some(process) = world.machines[machine].process {
            if world.is_paused(machine) {
                world.resume(process);
            }
        } else if !matches!(
            world.machines[machine].role,
            MachineRole::Client | MachineRole::Stranger
        ) {
            world.start(machine);
        }
    }
}
