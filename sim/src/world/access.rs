//! Access to the process on a machine by its role, for faults, checks and scenarios.
//!
//! Each method returns `None` if no process runs on the machine.

use parking_lot::MutexGuard;
use ramkeep_backup::{Backup, MemoryStore};
use ramkeep_master::core::Master;

use super::World;
use crate::context::Context;
use crate::node::{CoordinatorNode, ServerNode, SimNode};
use crate::workload::ClientStep;
use crate::workload::tables::TableBooks;

impl World {
    /// The master on a machine.
    pub(crate) fn master(&self, machine: usize) -> Option<&Master> {
        self.server(machine)?.master()
    }

    /// The backup on a machine. Using it leaves the process's timer as it is.
    pub(crate) fn backup(&self, machine: usize) -> Option<MutexGuard<'_, Backup<MemoryStore>>> {
        self.server(machine)?.backup()
    }

    /// Runs `act` in a server, as [`World::with`] does.
    pub(crate) fn with_server<R>(
        &mut self,
        machine: usize,
        act: impl FnOnce(&mut ServerNode, &mut Context<'_>) -> R,
    ) -> Option<R> {
        let process = self.machines[machine].process?;
        self.with(process, |node, context| match node {
            SimNode::Server(node) => Some(act(node, context)),
            _ => None,
        })?
    }

    /// Runs `act` in a coordinator, as [`World::with`] does.
    pub(crate) fn with_coordinator<R>(
        &mut self,
        machine: usize,
        act: impl FnOnce(&mut CoordinatorNode, &mut Context<'_>) -> R,
    ) -> Option<R> {
        let process = self.machines[machine].process?;
        self.with(process, |node, context| match node {
            SimNode::Coordinator(node) => Some(act(node, context)),
            _ => None,
        })?
    }

    /// Changes an admin's workload, and lets the admin act on it.
    pub(crate) fn instruct_admin(
        &mut self,
        machine: usize,
        change: impl FnOnce(&mut TableBooks),
    ) -> Option<()> {
        self.with(self.machines[machine].process?, |node, context| {
            if let SimNode::Admin(node) = node {
                change(&mut node.books);
                node.poke(context);
            }
        })
    }

    /// Adds steps to a client's workload, and lets the client act on them.
    pub(crate) fn instruct_client(&mut self, machine: usize, steps: Vec<ClientStep>) -> Option<()> {
        self.with(self.machines[machine].process?, |node, context| {
            if let SimNode::Client(node) = node {
                for step in steps {
                    node.books.workload_mut().add(step);
                }
                node.poke(context);
            }
        })
    }
}
