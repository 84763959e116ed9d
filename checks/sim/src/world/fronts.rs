//! The fronts of a world.

use std::rc::Rc;

use ramkeep_resp::core::FrontCore;

use super::{MachineRole, World};
use crate::node::{FrontConfig, FrontNode, SimHost, SimNode};
use crate::rng::Rng;

impl World {
    /// Adds the machine of a front, and starts it.
    pub fn add_front(&mut self, config: FrontConfig, rng: Rng) -> usize {
        let address = format!("front{}", self.machines.len());
        let node = SimNode::Front(Box::new(FrontNode::new(&self.coordinators, config, rng)));
        self.add_newest(|world| world.add_process(MachineRole::Client, address, node))
    }

    /// The front on a machine, if its process runs.
    #[must_use]
    pub fn front(&self, machine: usize) -> Option<&FrontNode> {
        match self.node(machine)? {
            SimNode::Front(node) => Some(node),
            _ => None,
        }
    }

    /// Adds a client to the front on a machine, if its process runs.
    pub fn add_redis_client<F: Future<Output = ()> + 'static>(
        &mut self,
        machine: usize,
        client: impl FnOnce(Rc<FrontCore<SimHost>>) -> F,
    ) {
        if let Some(process) = self.machines[machine].process {
            self.with(process, |node, context| {
                if let SimNode::Front(node) = node {
                    node.add_client(context, client);
                }
            });
        }
    }
}
