//! The operators who take snapshots of a world.

use super::{MachineRole, World};
use crate::node::{SimNode, SnapshotNode, SnapshotOrder};

impl World {
    /// Adds the machine of an operator who takes snapshots, and starts it.
    pub fn add_snapshot_taker(&mut self) -> usize {
        let address = format!("operator{}", self.machines.len());
        let node = SimNode::Snapshots(Box::new(SnapshotNode::new(&self.coordinators)));
        self.add_newest(|world| world.add_process(MachineRole::Client, address, node))
    }

    /// The operator on a machine, if its process runs.
    #[must_use]
    pub fn snapshot_taker(&self, machine: usize) -> Option<&SnapshotNode> {
        match self.node(machine)? {
            SimNode::Snapshots(node) => Some(node),
            _ => None,
        }
    }

    /// Replaces the snapshots that the operator on a machine has not begun.
    pub fn order_snapshots(&mut self, machine: usize, orders: &[SnapshotOrder]) {
        if let Some(process) = self.machines[machine].process {
            self.with(process, |node, context| {
                if let SimNode::Snapshots(node) = node {
                    node.order(context, orders);
                }
            });
        }
    }
}
