//! Faults that cause takeovers, and that hit standbys which have taken over.

use ramkeep_wire::backup::ReplicaInfo;

use super::{Faults, flip};
use crate::inspect::{self, has_ready_standby, is_master};
use crate::world::World;

/// The most bits that flip in adopted segments at once.
const MOST_FLIPS: u64 = 6;

impl Faults {
    /// A master with a ready standby, or now and then any master.
    pub(crate) fn pick_for_failover(&mut self, world: &World) -> Option<usize> {
        let wanted = if self.rng.percent(5) { is_master } else { has_ready_standby };
        self.pick(world, wanted)
    }

    /// Kills a server, and schedules its restart.
    pub(crate) fn crash_server(&mut self, world: &mut World, machine: usize) -> Option<()> {
        let death = self.draw_death(world, machine)?;
        self.kill_and_restart(world, machine, death)
    }

    /// Has a server leave the cluster.
    pub(crate) fn stop_server(&self, world: &mut World, machine: usize) -> Option<()> {
        (self.may_lose(world, &[machine]) && world.leave(machine)).then_some(())
    }

    /// Flips bits in the replicas that a standby has adopted. A loan is a copy here, so with `of_frames`
    /// its frame is damaged too, if the promise allows. Otherwise the repair may read that frame.
    pub(crate) fn damage_adopted(
        &mut self,
        world: &mut World,
        machine: usize,
        of_frames: bool,
    ) -> Option<()> {
        // Beyond the promise, no intact replica may be left.
        let (crashed, _) = world.master(machine).filter(|_| !self.beyond)?.store().absorbing()?;
        let held = inspect::held(world, crashed).into_iter().find(|one| one.machine == machine)?;
        let replicas = Vec::from_iter(held.replicas.iter().map(|(info, _)| *info));
        let of_frames = of_frames && self.may_damage(world, machine);
        for _ in 0..self.rng.below(1..MOST_FLIPS + 1) {
            let ReplicaInfo { segment, length, .. } = self.rng.pick(&replicas)?;
            let offset = self.rng.index(length.max(1) as usize);
            if !world.master(machine)?.store().flip_adopted(segment, offset) {
                continue;
            }
            world.say(format_args!("-- a bit flips in the adopted {segment:?} of {crashed:?}"));
            if of_frames {
                world.damaged.insert(machine);
                flip(world, machine, crashed, segment, &[(offset, 0)]);
            }
        }
        Some(())
    }
}
