//! Access to the process on a machine by its role, for faults, checks and scenarios.
//!
//! Each method returns `None` if no process runs on the machine.

use parking_lot::MutexGuard;
use ramkeep_backup::{Backup, MemoryStore};
use ramkeep_master::core::Master;
use ramkeep_wire::BootId;

use super::{MachineRole, RunningProcess, World};
use crate::context::Context;
use crate::network::ProcessId;
use crate::node::{ClientNode, CoordinatorNode, ServerNode, SimNode};
use crate::workload::ClientStep;
use crate::workload::bank::Business;
use crate::workload::client::ClientDriver;
use crate::workload::tables::AdminDriver;
use crate::workload::teller::{Crowd, Teller};

impl World {
    /// The process on a machine.
    #[must_use]
    pub fn node(&self, machine: usize) -> Option<&SimNode> {
        Some(&self.running(machine)?.node)
    }

    pub(super) fn running(&self, machine: usize) -> Option<&RunningProcess> {
        self.processes.get(&self.machines.get(machine)?.process?)
    }

    /// The machine that a process runs on.
    #[must_use]
    pub fn machine_of(&self, process: ProcessId) -> Option<usize> {
        self.processes.get(&process).map(|running| running.machine)
    }

    /// The server process on a machine.
    #[must_use]
    pub fn server(&self, machine: usize) -> Option<&ServerNode> {
        match self.node(machine)? {
            SimNode::Server(node) => Some(node),
            _ => None,
        }
    }

    /// The coordinator process on a machine.
    #[must_use]
    pub fn coordinator(&self, machine: usize) -> Option<&CoordinatorNode> {
        match self.node(machine)? {
            SimNode::Coordinator(node) => Some(node),
            _ => None,
        }
    }

    pub fn coordinator_machines(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.machines.len())
            .filter(|m| matches!(self.machines[*m].role, MachineRole::Coordinator(_)))
    }

    /// The machine of the coordinator that leads; of the one with the highest ballot, if several
    /// think that they do.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        self.coordinator_machines()
            .filter_map(|m| {
                let core = self.coordinator(m)?.core();
                core.leads().then(|| (core.ballot(), m))
            })
            .max()
            .map(|(_, machine)| machine)
    }

    /// The driver of the admin on a machine.
    #[must_use]
    pub fn admin(&self, machine: usize) -> Option<&AdminDriver> {
        match self.node(machine)? {
            SimNode::Admin(node) => Some(&node.driver),
            _ => None,
        }
    }

    /// The driver of the client on a machine.
    #[must_use]
    pub fn client(&self, machine: usize) -> Option<&ClientDriver> {
        match self.node(machine)? {
            SimNode::Client(node) => Some(&node.driver),
            _ => None,
        }
    }

    /// The teller of the client on a machine.
    #[must_use]
    pub fn teller(&self, machine: usize) -> Option<&Teller> {
        match self.node(machine)? {
            SimNode::Client(node) => node.teller.as_ref(),
            _ => None,
        }
    }

    /// The crowd of the client on a machine.
    pub(crate) fn crowd(&self, machine: usize) -> Option<&Crowd> {
        match self.node(machine)? {
            SimNode::Client(node) => node.crowd.as_ref(),
            _ => None,
        }
    }

    /// Changes the client on a machine, and lets it act.
    pub(crate) fn change_client(&mut self, machine: usize, change: impl FnOnce(&mut ClientNode)) {
        if let Some(process) = self.machines[machine].process {
            self.with(process, |node, context| {
                if let SimNode::Client(node) = node {
                    change(node);
                    node.drive(context);
                }
            });
        }
    }

    /// Replaces the jobs of the teller on a machine, if it has one.
    pub(crate) fn instruct_teller(&mut self, machine: usize, scripted: &[Business]) {
        if self.teller(machine).is_some() {
            self.change_client(machine, |client| {
                client.teller.iter_mut().for_each(|teller| teller.only(scripted.to_vec()));
            });
        }
    }

    #[must_use]
    pub fn boot(&self, machine: usize) -> BootId {
        self.machines[machine].boot
    }

    /// Whether a backup runs there, or would.
    #[must_use]
    pub fn has_frames(&self, machine: usize) -> bool {
        matches!(&self.machines[machine].role, MachineRole::Server(config) if config.roles.backup)
    }

    /// Machines on which servers run, or would.
    pub fn server_machines(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.machines.len())
            .filter(|m| matches!(self.machines[*m].role, MachineRole::Server(_)))
    }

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
        change: impl FnOnce(&mut AdminDriver),
    ) -> Option<()> {
        self.with(self.machines[machine].process?, |node, context| {
            if let SimNode::Admin(node) = node {
                change(&mut node.driver);
                node.drive(context);
            }
        })
    }

    /// Adds steps to a client's workload, and lets the client act on them.
    pub(crate) fn instruct_client(&mut self, machine: usize, steps: Vec<ClientStep>) -> Option<()> {
        self.with(self.machines[machine].process?, |node, context| {
            if let SimNode::Client(node) = node {
                for step in steps {
                    node.driver.workload_mut().add(step);
                }
                node.drive(context);
            }
        })
    }
}
