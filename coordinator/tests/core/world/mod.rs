//! Coordinators in virtual time, one alone or a group. Messages take a millisecond; the test has
//! the disks, the cuts and the kills.
//!
//! # Invariants
//! 1. No request is answered twice, and no two coordinators may answer at the same time.
//! 2. A lone coordinator answers at once unless the request must wait, and never after its lease.
//! 3. The end of a crashed master's log is decided once, unless the test loses it.

mod asking;
mod log;
mod replicas;
mod running;
mod servers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use paxos::limits::Timing;
use paxos::{Record, Stored};
use ramkeep_coordinator::core::default_settings;
use ramkeep_coordinator::core::opening::Unopenable;
use ramkeep_coordinator::{Config, Coordinator, DiskJob, State};
use ramkeep_wire::backup::BackupRequest;
use ramkeep_wire::coordinator::Response;
use ramkeep_wire::order::{LogEnd, Order};
use ramkeep_wire::{Micros, PeerId, ServerId};

pub use asking::*;
pub use servers::{Behaviour, Fake};

/// The latency of a message.
const LATENCY_US: u64 = 1_000;
/// The interval between heartbeats of servers.
const HEARTBEAT_US: u64 = 100_000;
/// More than a group takes to settle whatever happened.
pub const SETTLED: u64 = 1_500;
/// The id of a lone coordinator.
pub const ALONE: u32 = 1;

/// An answer with its deadline.
pub type Given = (Response, Option<Micros>);

/// A machine: its disk, and the process that runs there, if one does.
#[derive(Default)]
pub struct Machine {
    pub core: Option<Coordinator>,
    pub disk: Stored,
    pub incarnation: [u8; 16],
    pub peers: Vec<(PeerId, String)>,
    /// Whether it may create a cluster. False after its disk was lost.
    pub founds: bool,
    /// Whether writes are held back instead of persisted.
    pub hold_disk: bool,
    held: VecDeque<DiskJob>,
    /// Syncs of the journal that were asked for.
    pub persists: usize,
    pub answers: BTreeMap<u64, Given>,
    /// Orders to servers that do not answer by themselves.
    pub orders: Vec<(ServerId, Order)>,
    /// The servers that the process has probed before it opens a cluster.
    pub probed: Vec<ServerId>,
    pub removed: bool,
    /// Why the last process has refused to run the cluster.
    pub unopenable: Option<Unopenable>,
}

/// A message in flight to a server.
#[allow(clippy::large_enum_variant, reason = "a test has little mail")]
enum Mail {
    Order(ServerId, Order),
    Question(ServerId, u64, BackupRequest),
}

#[derive(Default)]
pub struct World {
    pub machines: BTreeMap<u32, Machine>,
    pub now: Micros,
    wire: VecDeque<(Micros, paxos::Envelope)>,
    pub cut: BTreeSet<u32>,
    lives: u8,
    tokens: u64,
    answered: BTreeSet<u64>,
    beat: Micros,
    /// Report, and do what they are ordered to when the test says so.
    pub alive: BTreeSet<ServerId>,
    /// Report only when the test says so.
    pub unreported: BTreeSet<ServerId>,
    /// No server answers a checkup.
    pub loses_checkups: bool,
    /// Report, and answer by themselves.
    pub servers: BTreeMap<ServerId, Fake>,
    /// The `servers` at whose addresses no process listens.
    killed: BTreeSet<ServerId>,
    /// Orders and queries on their way to `servers`; none where the test answers.
    mail: Option<VecDeque<Mail>>,
    /// The end of each log that was ever decided.
    pub ends: BTreeMap<ServerId, LogEnd>,
    /// What backups held may be lost after that.
    pub loses_ends: bool,
}

pub fn address(peer: u32) -> String {
    format!("127.0.0.1:{}", 7_100 + peer)
}

/// The peers 1 to `count`.
pub fn peers(count: u32) -> Vec<(PeerId, String)> {
    (1..=count).map(|id| (PeerId(id), address(id))).collect()
}

impl World {
    /// One coordinator, which leads.
    pub fn alone() -> Self {
        let mut world = Self::of(1);
        world.begin();
        world
    }

    /// One coordinator, which leads, and servers that answer by themselves.
    pub fn with_servers() -> Self {
        Self { mail: Some(VecDeque::new()), ..Self::alone() }
    }

    /// A group of three that has a leader.
    pub fn group() -> Self {
        let mut world = Self::of(3);
        world.run(SETTLED);
        world
    }

    fn of(count: u32) -> Self {
        let mut world = Self { now: Micros(5_000_000), ..Self::default() };
        for peer in 1..=count {
            world.add(peer, peers(count));
        }
        world
    }

    /// A machine with an empty disk, and a process there.
    pub fn add(&mut self, peer: u32, peers: Vec<(PeerId, String)>) {
        let machine = Machine {
            peers,
            founds: true,
            incarnation: [self.lives + 100; 16],
            ..Machine::default()
        };
        self.machines.insert(peer, machine);
        self.start(peer);
    }

    pub fn machine(&mut self, peer: u32) -> &mut Machine {
        self.machines.get_mut(&peer).unwrap()
    }

    pub fn core(&self, peer: u32) -> &Coordinator {
        self.machines[&peer].core.as_ref().expect("it runs")
    }

    /// The replicated state of the answering coordinator.
    pub fn state(&self) -> &State {
        self.core(self.speaker().expect("somebody leads")).state()
    }

    fn is_alone(&self) -> bool {
        self.machines[&ALONE].peers.len() == 1
    }

    /// The process of a coordinator is killed.
    pub fn stop(&mut self, peer: u32) {
        let machine = self.machine(peer);
        machine.core = None;
        machine.held.clear();
        machine.hold_disk = false;
        self.mail.iter_mut().for_each(VecDeque::clear);
    }

    pub fn wipe(&mut self, peer: u32) {
        self.stop(peer);
        let incarnation = [self.lives + 100; 16];
        let machine = self.machine(peer);
        machine.disk = Stored::default();
        machine.founds = false;
        machine.incarnation = incarnation;
    }

    /// The configuration of a machine's process.
    pub fn config(&self, peer: u32) -> Config {
        let machine = &self.machines[&peer];
        Config {
            peer: PeerId(peer),
            incarnation: machine.incarnation,
            address: address(peer),
            peers: machine.peers.clone(),
            settings: default_settings(),
            timing: Timing::default(),
            founds: machine.founds,
            newest: ramkeep_wire::ProtocolVersion::NEWEST,
            entropy: [self.lives; 32],
        }
    }

    pub fn start(&mut self, peer: u32) {
        self.lives += 1;
        let now = self.now;
        let config = self.config(peer);
        let machine = self.machine(peer);
        machine.orders.clear();
        machine.probed.clear();
        machine.core = Some(Coordinator::new(now, config, machine.disk.clone()).unwrap());
        self.perform_outputs(peer);
    }

    /// Kills the lone coordinator and restarts it from its disk.
    pub fn restart(&mut self) {
        self.stop(ALONE);
        self.start(ALONE);
        self.begin();
    }

    /// A lone coordinator leads as soon as its ballot is on its disk.
    fn begin(&mut self) {
        while !self.core(ALONE).leads() {
            let due = self.core(ALONE).next_timeout();
            let due = due.expect("it has something to do");
            assert!(due <= self.now, "nothing to wait for");
            self.input(ALONE, |core, now| core.handle_tick(now));
        }
    }

    /// The leader is killed, and another leads.
    pub fn fail_over(&mut self) -> u32 {
        let old = self.leader();
        self.stop(old);
        self.run(SETTLED);
        let new = self.leader();
        assert_ne!(new, old);
        new
    }

    /// Who may answer now.
    pub fn find_leader(&self) -> Option<u32> {
        let leads = |(peer, machine): (&u32, &Machine)| {
            let core = machine.core.as_ref()?;
            let lease = core.node().lease_until()?;
            (core.leads() && lease.0 > self.now.0).then_some(*peer)
        };
        let mut found = self.machines.iter().filter_map(leads);
        let leader = found.next();
        assert_eq!(found.next(), None, "two may answer at the same time");
        leader
    }

    pub fn leader(&self) -> u32 {
        self.find_leader().expect("somebody leads")
    }

    /// The receiver of requests: the lone coordinator, or the leader.
    fn speaker(&self) -> Option<u32> {
        if self.is_alone() { Some(ALONE) } else { self.find_leader() }
    }

    /// The members that run and don't lead.
    pub fn others(&self) -> Vec<u32> {
        let leader = self.leader();
        let running = self.machines.iter().filter(|(_, m)| m.core.is_some());
        let running = running.map(|(peer, _)| *peer);
        running.filter(|peer| *peer != leader).collect()
    }
}
