//! Adds machines to a world, and starts their processes.

use std::collections::VecDeque;

use paxos::limits::Timing;
use ramkeep_backup::{FrameStore, Frames, Geometry, MemoryStore};
use ramkeep_coordinator::Config;
use ramkeep_server::core::{SCRUB_INTERVAL, ServerConfig};
use ramkeep_wire::coordinator::Roles;
use ramkeep_wire::{BootId, ClientLease, PeerId, ProtocolVersion};

use super::busy_timer::BusyTicks;
use super::{Death, Disk, Machine, MachineRole, RunningProcess, World};
use crate::clock::Clock;
use crate::disk::CoordinatorDisk;
use crate::network::ProcessId;
use crate::node::coordinator::CoordinatorConfig;
use crate::node::{AdminNode, ClientNode, CoordinatorNode, ServerNode, ServerPaces, SimNode};
use crate::workload::Workload;
use crate::workload::client::{ClientConfig, ClientDriver};
use crate::workload::tables::{AdminConfig, AdminDriver};

impl World {
    /// Adds the machines of a group of this many coordinators and starts them.
    pub fn add_coordinators(&mut self, count: u32) -> Vec<usize> {
        let address = |id: u32| format!("coordinator{id}");
        let peers: Vec<_> = (1..=count).map(|id| (PeerId(id), address(id))).collect();
        self.coordinators = peers.iter().map(|(_, at)| at.clone()).collect();
        let add = |(place, (peer, address)): (usize, (PeerId, String))| {
            let core = Config {
                peer,
                incarnation: [0; 16],
                address: address.clone(),
                peers: peers.clone(),
                settings: self.config.settings.clone(),
                timing: Timing::default(),
                founds: true,
                newest: self.releases.usual,
                entropy: [0; 32],
            };
            let config = CoordinatorConfig {
                core,
                partition_bytes: self.config.partition_bytes,
                image_after: self.config.image_after,
                accepts_power_losses: self.accepts_power_losses,
                balances: self.balances,
                min_replicas: if self.may_degrade { 1 } else { self.config.settings.replicas },
            };
            let takes = self.config.sync[place % self.config.sync.len()];
            let disk = Disk::Journal(CoordinatorDisk::new(self.rng.bytes(), takes));
            let boot = BootId::default();
            self.add(MachineRole::Coordinator(config), address, disk, boot)
        };
        peers.clone().into_iter().enumerate().map(add).collect()
    }

    /// File systems of servers that are added have room for this many frames only.
    pub fn cut_file_systems(&mut self, frames: Option<u32>) {
        self.room = frames;
    }

    /// Adds a server's machine and starts it.
    pub fn add_server(&mut self, roles: Roles, frames: u32, memory: u64) -> usize {
        let address = format!("server{}", self.machines.len());
        let boot = BootId(self.rng.bytes());
        let disk =
            if roles.backup { Disk::Frames(self.empty_frames(frames, boot)) } else { Disk::None };
        let config = ServerConfig {
            roles,
            coordinators: self.coordinators.clone(),
            memory,
            boot,
            domain: self.domains.iter().cycle().nth(self.machines.len()).cloned(),
            nonce: [0; 16],
            seed: 0,
            reconnect: self.config.reconnect,
            scrub_every: SCRUB_INTERVAL,
            standby_from: self.standby_from,
            planned_log: self.planned_percent.map(|percent| memory / 100 * percent),
            restart_grace: self.restart_grace,
        };
        self.add(MachineRole::Server(config), address, disk, boot)
    }

    /// Adds a server's machine like `original`, with empty frames, and starts it.
    pub fn add_twin(&mut self, original: usize) -> Option<usize> {
        let frames = self.copy_frames(original).map_or(0, |all| all.geometry().frames());
        let MachineRole::Server(config) = &self.machines[original].role else {
            return None;
        };
        Some(self.add_server(config.roles, frames, config.memory))
    }

    /// The running coordinators and servers of a *host*: the machines that are dealt to one failure domain.
    #[must_use]
    pub fn running_on_host(&self, host: usize) -> Vec<usize> {
        let all = self.coordinator_machines().chain(self.server_machines());
        let running = all.filter(|machine| {
            self.machines[*machine].process.is_some() && !self.is_stranger(*machine)
        });
        running.filter(|machine| machine % self.domains.len() == host).collect()
    }

    /// Adds a machine of the newest release, whatever the usual one is.
    pub fn add_newest<T>(&mut self, add: impl FnOnce(&mut Self) -> T) -> T {
        let usual = std::mem::replace(&mut self.releases.usual, ProtocolVersion::NEWEST);
        let added = add(self);
        self.releases.usual = usual;
        added
    }

    /// Adds a client's machine and starts it.
    pub fn add_client(&mut self, config: ClientConfig, workload: Workload) -> usize {
        let address = format!("client{}", config.number);
        let node = self.client_node(config, workload);
        self.add_process(MachineRole::Client, address, node)
    }

    fn client_node(&mut self, config: ClientConfig, workload: Workload) -> SimNode {
        let nonces: Vec<_> = (0..config.sessions).map(|_| self.rng.bytes()).collect();
        let driver = ClientDriver::new(config, workload);
        let node = ClientNode::new(&self.coordinators, &nonces, driver, self.releases.usual);
        SimNode::Client(Box::new(node))
    }

    /// The client on a machine ends, with a close request or without, and another starts there.
    pub fn replace_client(
        &mut self,
        machine: usize,
        closes_lease: bool,
        config: ClientConfig,
        workload: Workload,
    ) {
        if let Some(process) = self.machines[machine].process {
            if closes_lease {
                self.with(process, |node, context| {
                    if let SimNode::Client(node) = node {
                        node.leave(context);
                    }
                });
            }
            self.kill(process, Death::Kill);
        }
        let node = self.client_node(config, workload);
        self.machines[machine].release = self.releases.usual;
        self.spawn(machine, node);
    }

    /// The drivers of all clients, of those that have ended, too.
    pub fn client_drivers(&self) -> impl Iterator<Item = &ClientDriver> {
        let machines = 0..self.machines.len();
        let running = machines.filter_map(|machine| self.client(machine));
        self.departed.iter().chain(running)
    }

    /// Adds an admin's machine and starts it.
    pub fn add_admin(&mut self, config: AdminConfig) -> usize {
        let address = format!("admin{}", config.number);
        let driver = AdminDriver::new(config, self.rng.bytes());
        let node = AdminNode::new(&self.coordinators, driver, self.releases.usual);
        self.add_process(MachineRole::Client, address, SimNode::Admin(Box::new(node)))
    }

    /// Starts the admins anew whose leases the coordinators do not know, as an operator repeats a
    /// command that has failed for that. A rescue may lose the latest leases.
    pub fn restart_admins_without_lease(&mut self) {
        let Some(state) = self.group.state() else { return };
        for machine in 0..self.machines.len() {
            let is_lost = |lease: ClientLease| !state.clients().holds(lease.client);
            let nonce = self.rng.bytes();
            let driver = self.admin(machine).filter(|driver| driver.lease().is_some_and(is_lost));
            if let (Some(driver), Some(process)) = (driver, self.machines[machine].process) {
                let release = self.machines[machine].release;
                let node = AdminNode::new(&self.coordinators, driver.successor(nonce), release);
                self.kill(process, Death::Kill);
                self.spawn(machine, SimNode::Admin(Box::new(node)));
            }
        }
    }

    pub(super) fn add_process(
        &mut self,
        role: MachineRole,
        address: String,
        node: SimNode,
    ) -> usize {
        let machine = self.add_machine(role, address, Disk::None, BootId::default());
        self.spawn(machine, node);
        machine
    }

    pub(super) fn empty_frames(&self, frames: u32, boot: BootId) -> MemoryStore {
        let geometry = Geometry::new(frames, self.config.settings.segment_size)
            .expect("settings with a possible segment size");
        let mut store = MemoryStore::new(geometry);
        Frames::format(&mut store, boot).expect("an empty store can be formatted");
        if let Some(frames) = self.room {
            store.limit_capacity(frames);
        }
        if !self.frame_disks.is_empty() {
            store.put_on_disk();
        }
        store
    }

    pub(super) fn add(
        &mut self,
        role: MachineRole,
        address: String,
        disk: Disk,
        boot: BootId,
    ) -> usize {
        let machine = self.add_machine(role, address, disk, boot);
        self.start(machine);
        machine
    }

    pub(super) fn add_machine(
        &mut self,
        role: MachineRole,
        address: String,
        disk: Disk,
        boot: BootId,
    ) -> usize {
        let machine = self.machines.len();
        let clock = Clock::random(&mut self.rng);
        let frame_disk = self.frame_disks.iter().cycle().nth(machine).copied();
        self.machines.push(Machine {
            frame_disk: frame_disk.filter(|_| matches!(disk, Disk::Frames(_))),
            role,
            address,
            disk,
            process: None,
            lost: None,
            mirror: Vec::new(),
            release: self.releases.usual,
            boot,
            clock,
        });
        machine
    }

    /// Starts a process on a machine that has none.
    pub fn start(&mut self, machine: usize) {
        let place = &mut self.machines[machine];
        if place.process.is_some() {
            return;
        }
        let disk = std::mem::replace(&mut place.disk, Disk::None);
        let now = place.clock.shows(self.events.now());
        let node = match (&mut place.role, disk) {
            (MachineRole::Coordinator(config), Disk::Journal(disk)) => {
                config.core.newest = place.release;
                let node = CoordinatorNode::new(now, config, disk, self.rng.bytes());
                SimNode::Coordinator(Box::new(node))
            }
            (MachineRole::Server(config), disk) => {
                let config = ServerConfig {
                    boot: place.boot,
                    nonce: self.rng.bytes(),
                    seed: self.rng.bits(),
                    ..config.clone()
                };
                let frames = match disk {
                    Disk::Frames(mut frames) => {
                        frames.revive();
                        Some(frames)
                    }
                    _ => None,
                };
                self.releases.of_servers.insert(config.nonce, place.release);
                let paces = match self.network.links {
                    Some(_) => ServerPaces::Steady,
                    None => ServerPaces::Drawn,
                };
                let address = place.address.clone();
                let mut node = ServerNode::new(address, config, frames, now, place.release, paces)
                    .with_mirror(std::mem::take(&mut place.mirror));
                if let Some(disk) = place.frame_disk {
                    node.use_disk(disk);
                }
                if let Some((_, rng)) = self.liar.as_ref().filter(|(of, _)| *of == machine) {
                    node.lie(rng.clone(), None);
                }
                SimNode::Server(Box::new(node))
            }
            _ => return,
        };
        self.spawn(machine, node);
    }

    fn spawn(&mut self, machine: usize, node: SimNode) {
        let process = ProcessId(self.next_process);
        self.next_process += 1;
        if let Some(links) = &mut self.network.links {
            links.place(process, machine);
        }
        let place = &mut self.machines[machine];
        place.process = Some(process);
        place.lost = None;
        self.listeners.insert(place.address.clone(), process);
        let running = RunningProcess {
            machine,
            node,
            release: place.release,
            rng: self.rng.fork(u64::from(process.0) + 1_000),
            paused: false,
            asleep_since: None,
            inbox: VecDeque::new(),
            timer: (0, None),
            busy_ticks: BusyTicks::default(),
            events_until_check: 0,
            dies_after: None,
        };
        let address = place.address.clone();
        self.log(format_args!("-- {address} starts as process {}", process.0));
        self.processes.insert(process, running);
        self.with(process, |node, context| node.start(context));
        self.end(process);
    }
}
