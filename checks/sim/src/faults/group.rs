//! Faults of the coordinators.

use ramkeep_wire::PeerId;

use super::{Fault, Faults, process};
use crate::inspect::is_coordinator;
use crate::network::Direction;
use crate::schedule::Event;
use crate::world::{Death, World};

/// How the whole group is lost.
#[derive(Clone, Copy)]
enum GroupOutage {
    Kill,
    Pause,
    Cut,
}

impl Faults {
    pub(super) fn kill_leader(&mut self, world: &mut World) -> Option<()> {
        let machine = world.leader()?;
        self.kill_coordinator(world, machine)
    }

    pub(super) fn pause_coordinator(&mut self, world: &mut World) -> Option<()> {
        let mut machine = self.pick(world, is_coordinator)?;
        if self.rng.percent(50) {
            machine = world.leader().unwrap_or(machine);
        }
        self.pause(world, machine, 2_000_000)
    }

    pub(super) fn slow_disk(&mut self, world: &mut World) -> Option<()> {
        let machine = self.pick(world, is_coordinator)?;
        let factor = *self.rng.choose(&[1, 5, 50]);
        world.with_coordinator(machine, |node, _| node.disk_mut().slow_down(factor))
    }

    pub(super) fn kill_coordinator(&mut self, world: &mut World, machine: usize) -> Option<()> {
        world.kill(process(world, machine)?, Death::Kill);
        let at = world.events.now() + self.rng.micros(1_000..2_000_000);
        world.events.at(at, Event::Restart(machine));
        Some(())
    }

    pub(super) fn cut_coordinator(&mut self, world: &mut World) -> Option<()> {
        let machine = self.pick(world, is_coordinator)?;
        let others: Vec<usize> = world.coordinator_machines().collect();
        let time = self.rng.micros(1_000..2_500_000);
        for other in others {
            if other != machine && self.rng.percent(70) {
                let direction = *self.rng.choose(&[Direction::Both, Direction::OneWay]);
                self.cut_pair(world, machine, other, direction, time);
            }
        }
        Some(())
    }

    /// Stops counting a coordinator as wiped once it is a member again and has synced all decided
    /// slots.
    fn record_admitted(&mut self, world: &World) {
        let slot = world.group.slot();
        self.wiped.retain(|machine| {
            world.coordinator(*machine).is_none_or(|node| {
                let peer = node.core().node();
                let whole = peer.is_member() && peer.decided().0 >= slot;
                !(whole && node.disk().is_synced())
            })
        });
    }

    /// Whether a coordinator may still lack what it has lost with its disk.
    pub(crate) fn is_wiped(&mut self, world: &World, machine: usize) -> bool {
        self.record_admitted(world);
        self.wiped.contains(&machine)
    }

    /// At most once a run, so that an idle process still knows the addresses of other coordinators.
    pub(super) fn replace_coordinator(&mut self, world: &mut World) -> Option<()> {
        if self.done.contains_key(&Fault::ReplaceCoordinator) {
            return None;
        }
        self.record_admitted(world);
        let leader = world.leader()?;
        let machine = self.pick(world, is_coordinator)?;
        if machine == leader || self.loses_majority(world, machine) {
            return None;
        }
        let number = u32::try_from(world.coordinator_machines().count()).ok()? + 1;
        let newcomer = world.replace_coordinator(machine, PeerId(number))?;
        self.wiped.insert(newcomer);
        Some(())
    }

    /// Whether losing `machine` too would leave no healthy majority.
    fn loses_majority(&self, world: &World, machine: usize) -> bool {
        let all: Vec<usize> = world.coordinator_machines().collect();
        let mut lost = self.wiped.clone();
        lost.extend(all.iter().filter(|m| world.machines[**m].process.is_none()));
        lost.insert(machine);
        lost.len() > (all.len() - 1) / 2
    }

    pub(super) fn wipe(&mut self, world: &mut World) -> Option<()> {
        self.record_admitted(world);
        let machine = self.pick(world, is_coordinator)?;
        // Without a leader there may be no group yet for the coordinator to rejoin.
        world.leader()?;
        if self.loses_majority(world, machine) {
            return None;
        }
        self.kill_coordinator(world, machine)?;
        world.wipe(machine);
        self.wiped.insert(machine);
        Some(())
    }

    pub(super) fn lose_group(&mut self, world: &mut World) -> Option<()> {
        world.leader()?;
        let all: Vec<usize> = world.coordinator_machines().collect();
        let time = self.rng.micros(100_000..3_000_000);
        let ways = [GroupOutage::Kill, GroupOutage::Pause, GroupOutage::Cut];
        let how = *self.rng.choose(&ways);
        world.log(format_args!("-- the group is lost for {} ms", time.as_millis()));
        for machine in &all {
            let Some(process) = world.machines[*machine].process else {
                continue;
            };
            match how {
                GroupOutage::Kill => {
                    world.kill(process, Death::Kill);
                    let late = self.rng.micros(0..500_000);
                    let at = world.events.now() + time + late;
                    world.events.at(at, Event::Restart(*machine));
                }
                GroupOutage::Pause => world.pause(process, time),
                GroupOutage::Cut => {
                    for other in &all {
                        if other != machine {
                            self.cut_pair(world, *machine, *other, Direction::Both, time);
                        }
                    }
                }
            }
        }
        Some(())
    }
}
