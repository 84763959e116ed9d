//! An operator who upgrades the cluster amid the other faults: replaces processes in any order,
//! goes back, asks too early to finish, and starts old servers when it is too late.
//!
//! # Invariants
//! 1. The operator keeps the one rule of `docs/upgrading.md`: no coordinator goes back once the
//!    leader was asked to finish. Nor does it ask while a coordinator has gone back, which
//!    `upgrade finish` would see.
//! 2. A replacement stays within the promise, like any kill.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_wire::ProtocolVersion;

use super::{Fault, Faults, process};
use crate::inspect::{is_coordinator, is_master};
use crate::promise;
use crate::rng::Rng;
use crate::schedule::Event;
use crate::world::{Death, World};

const NEW: ProtocolVersion = ProtocolVersion::NEWEST;
/// The most replacements by the old release in one run.
const MAX_ROLLBACKS: u32 = 4;

/// The operator's memory.
#[derive(Debug)]
pub(crate) struct Upgrade {
    /// A stream of its own.
    rng: Rng,
    /// Whether servers are replaced, too.
    of_servers: bool,
    /// The coordinators that run the old release again.
    gone_back: BTreeSet<usize>,
    has_asked: bool,
}

impl Upgrade {
    pub(crate) fn new(rng: Rng, of_servers: bool) -> Self {
        Self { rng, of_servers, gone_back: BTreeSet::new(), has_asked: false }
    }

    /// Draws the time until the next step.
    pub(crate) fn next_gap(&mut self) -> Duration {
        self.rng.micros(5_000..150_000)
    }

    /// Takes one step, if it is allowed now.
    pub(crate) fn step(&mut self, faults: &mut Faults, world: &mut World) {
        // The old release makes the cluster.
        if world.group.state().is_none_or(|state| state.constants().is_none()) {
            return;
        }
        let machines = world.coordinator_machines();
        let servers = world.server_machines().filter(|_| self.of_servers);
        let is_old = |machine: &usize| world.machines[*machine].release < NEW;
        let (old, new): (Vec<usize>, Vec<usize>) = machines.chain(servers).partition(is_old);
        let returns = faults.done.get(&Fault::GoBack).copied().unwrap_or(0);
        if returns < MAX_ROLLBACKS && self.rng.percent(12) {
            let picked = self.rng.pick(&new);
            let allowed =
                picked.filter(|machine| !(self.has_asked && is_coordinator(world, *machine)));
            if let Some(machine) = allowed {
                self.replace(faults, world, machine, ProtocolVersion::OLDEST);
            }
        } else if let Some(machine) = self.rng.pick(&old) {
            self.replace(faults, world, machine, NEW);
        }
        let asks = old.is_empty() || self.rng.percent(if old.len() <= 2 { 40 } else { 3 });
        self.gone_back.retain(|machine| is_coordinator(world, *machine));
        if asks
            && self.gone_back.is_empty()
            && world.cluster_version() < NEW
            && world.ask_to_finish().is_some()
        {
            self.has_asked = true;
        }
    }

    /// Installs `release` on a machine, and restarts its process.
    fn replace(
        &mut self,
        faults: &mut Faults,
        world: &mut World,
        machine: usize,
        release: ProtocolVersion,
    ) {
        if let Some(process) = process(world, machine) {
            let is_busy = is_master(world, machine) && promise::dead_with_logs(world) > 0;
            let is_safe = is_coordinator(world, machine) || faults.may_lose(world, &[machine]);
            if is_busy || !is_safe || world.is_stranger(machine) {
                return;
            }
            world.kill(process, Death::Kill);
            let at = world.events.now() + self.rng.micros(1_000..100_000);
            world.events.at(at, Event::Restart(machine));
        }
        world.machines[machine].release = release;
        let address = world.machines[machine].address.clone();
        world.log(format_args!("-- {address} gets version {release}"));
        let fault = if release < NEW {
            self.gone_back.insert(machine);
            Fault::GoBack
        } else {
            self.gone_back.remove(&machine);
            Fault::Upgrade
        };
        *faults.done.entry(fault).or_default() += 1;
    }
}

/// Gives every machine the newest release once the cluster refuses the old one.
pub(super) fn end(world: &mut World) {
    world.releases.usual = NEW;
    if world.cluster_version() == NEW {
        let machines = world.machines.iter_mut();
        machines.for_each(|machine| machine.release = NEW);
    }
}
