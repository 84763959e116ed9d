//! A backup lies, from some moment on until faults end. Then its machine is set up anew.

use super::{Faults, process};
use crate::node::SimNode;
use crate::world::World;

impl Faults {
    /// One begins to lie, if the promise covers the loss of all that it holds.
    pub(super) fn one_lies(&mut self, world: &mut World) -> Option<()> {
        let machine = self.backup(world)?;
        if !self.may_damage(world, machine) {
            return None;
        }
        let rng = self.rng.fork(9);
        world.damaged.insert(machine);
        world.liar = Some((machine, rng.clone()));
        world.with(process(world, machine)?, |node, _| {
            if let SimNode::Server(node) = node {
                node.lie(rng, None);
            }
        });
        let address = world.machines[machine].address.clone();
        world.say(format_args!("-- {address} lies from now on"));
        Some(())
    }
}
