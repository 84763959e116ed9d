//! A simulated cluster: machines, disks, processes and the network. No process can read the true
//! time.
//!
//! # Invariants
//! 1. Everything that happens follows from the seed: one queue of events, one order.
//! 2. A killed process leaves what its disk has, and nothing that it sends after that arrives.
//! 3. A paused process handles nothing; what arrives meanwhile it gets, in order, when it goes on.

mod access;
mod busy_timer;
mod death;
pub mod directories;
mod fronts;
mod invariants;
mod links;
mod machines;
mod power;
mod releases;
mod rescue;
mod snapshots;
mod strangers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ramkeep_backup::MemoryStore;
use ramkeep_server::core::ServerConfig;
use ramkeep_wire::coordinator::{MasterStats, Settings};
use ramkeep_wire::{BootId, Micros, ProtocolVersion, ServerId};

use crate::check::group::GroupWatch;
use crate::check::ledger::Ledger;
use crate::clock::Clock;
use crate::context::Context;
use crate::crash_points::Reached;
use crate::disk::CoordinatorDisk;
use crate::events::Events;
use crate::history::History;
use crate::network::{Delays, NetEvent, Network, ProcessId};
use crate::node::coordinator::CoordinatorConfig;
use crate::node::{FrameDisk, SimNode};
use crate::rng::Rng;
use crate::schedule::{DriverStep, Event};
use crate::trace::{Lines, Trace};
use crate::workload::client::ClientDriver;

use self::busy_timer::BusyTicks;
pub use self::releases::Releases;

/// What a machine's disk, or its tmpfs, has while no process runs there.
#[derive(Clone, Debug)]
pub enum Disk {
    Journal(CoordinatorDisk),
    /// A backup's frames.
    Frames(MemoryStore),
    /// Nothing that outlives a process.
    None,
}

/// What runs on a machine.
#[derive(Clone, Debug)]
pub enum MachineRole {
    Coordinator(CoordinatorConfig),
    /// A server; boot and nonce change with each start.
    Server(ServerConfig),
    /// A client, a front, an admin or an operator.
    Client,
    /// A process from outside the cluster.
    Stranger,
}

#[derive(Debug)]
pub struct Machine {
    /// What runs there.
    pub role: MachineRole,
    pub address: String,
    /// What its disk has.
    pub disk: Disk,
    /// The disk under its frames; `None` if they are in tmpfs.
    pub frame_disk: Option<FrameDisk>,
    /// The process running there.
    pub process: Option<ProcessId>,
    /// The index in [`World::losses`], if the machine has lost its frames and not restarted yet.
    pub lost: Option<usize>,
    /// The release that its next process runs.
    pub release: ProtocolVersion,
    /// The file of its mirror while no process runs there. Empty frames void it.
    mirror: Vec<u8>,
    pub(crate) boot: BootId,
    clock: Clock,
}

#[derive(Debug)]
struct RunningProcess {
    machine: usize,
    node: SimNode,
    release: ProtocolVersion,
    rng: Rng,
    paused: bool,
    /// The clock reading at the start of a pause, used for the next input.
    asleep_since: Option<Micros>,
    inbox: VecDeque<Event>,
    timer: (u64, Option<Micros>),
    busy_ticks: BusyTicks,
    /// Counts down to the next check of its invariants.
    events_until_check: u64,
    /// Dies within the next store to its frames, after this many bytes.
    dies_after: Option<usize>,
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// It is killed; its machine lives on, and its peers hear of it at once.
    Kill,
    /// The machine loses power and its frames. Peers notice only after seconds.
    PowerLoss,
    /// The same, but the frames are on a disk: see [`World::cut_power`].
    PowerCut,
}

/// A loss of a machine's frames.
#[derive(Clone, Debug)]
pub struct FramesLost {
    pub machine: usize,
    /// The servers whose frames they were.
    pub owners: Vec<ServerId>,
}

/// Constants of a world.
#[derive(Clone, Debug)]
pub struct WorldConfig {
    pub seed: u64,
    /// Constants of the cluster.
    pub settings: Settings,
    /// How long the network takes.
    pub delays: Delays,
    /// The range of sync times of each coordinator's disk, in microseconds. The list repeats.
    pub sync: Vec<(u64, u64)>,
    /// Bytes of a crashed master's log for one recovery master.
    pub partition_bytes: u64,
    /// Bytes of commands after which a coordinator takes a snapshot.
    pub image_after: usize,
    /// How long servers wait before they try again to reach each other.
    pub reconnect: Duration,
    /// How much of the trace is kept as text.
    pub lines: Lines,
}

/// A simulated cluster.
#[derive(Debug)]
pub struct World {
    /// The constants.
    pub config: WorldConfig,
    /// The random stream of the world and its driver.
    pub rng: Rng,
    /// What clients did and were told.
    pub history: History,
    /// What the coordinators have done.
    pub group: GroupWatch,
    /// The trace of the run.
    pub trace: Trace,
    pub network: Network,
    /// The queue of future events.
    pub events: Events<Event>,
    pub machines: Vec<Machine>,
    /// The indexes in `losses` that are not repaired yet.
    pub wiped: BTreeSet<usize>,
    /// Machines whose frames were rolled back. Their replicas count as lost but are still visible.
    pub rolled_back: BTreeSet<usize>,
    /// Machines with replicas that were damaged: whatever they hold is taken for lost.
    pub damaged: BTreeSet<usize>,
    /// The machine of the lying backup, and its random stream.
    pub liar: Option<(usize, Rng)>,
    /// Crashed masters with only one undamaged replica of each segment.
    pub spoiled: BTreeSet<ServerId>,
    /// Processes that have died.
    pub deaths: u64,
    /// All losses of a machine's frames.
    pub losses: Vec<FramesLost>,
    /// Masters that are cut off long enough to be declared crashed, and until when.
    pub doomed: Vec<(ServerId, Micros)>,
    /// The statistics of each master when its process ended.
    pub left: BTreeMap<ServerId, MasterStats>,
    /// Crash points that the driver has not handled yet.
    pub reached: Vec<Reached>,
    /// Violations by processes, such as answers without a lease (rule `reads-need-lease`).
    pub violations: Vec<String>,
    /// Which releases run.
    pub releases: Releases,
    /// The disks of backups that are added. The list repeats; if it is empty, frames are in tmpfs.
    pub frame_disks: Vec<FrameDisk>,
    /// The failure domains of servers that are added. The list repeats; if it is empty, each is its
    /// machine.
    pub domains: Vec<String>,
    /// Whether coordinators that are added accept power losses by themselves.
    pub accepts_power_losses: bool,
    /// Whether coordinators that are added balance without being asked.
    pub balances: bool,
    /// Whether a new cluster writes with a single backup while servers are missing.
    pub may_degrade: bool,
    /// From how many live bytes the masters that are added have standbys, if at all.
    pub standby_from: Option<u64>,
    /// Their planned log, in percent of their memory.
    pub planned_percent: Option<u64>,
    /// How long standbys and their masters wait for a crashed server to restart.
    pub restart_grace: Duration,
    /// Kept where power failures may cut logs short.
    pub ledger: Option<Ledger>,
    /// The drivers of clients that have ended.
    departed: Vec<ClientDriver>,
    /// The most frames that fit in a server's file system, if it is limited.
    room: Option<u32>,
    coordinators: Vec<String>,
    processes: BTreeMap<ProcessId, RunningProcess>,
    listeners: BTreeMap<String, ProcessId>,
    next_process: u32,
    has_planted_fault: bool,
}

impl World {
    /// Without machines.
    #[must_use]
    pub fn new(config: WorldConfig) -> Self {
        let rng = Rng::new(config.seed);
        Self {
            network: Network::new(rng.fork(1), config.delays),
            rng: rng.fork(2),
            history: History::default(),
            group: GroupWatch::default(),
            trace: Trace::new(config.lines),
            events: Events::default(),
            machines: Vec::new(),
            wiped: BTreeSet::new(),
            rolled_back: BTreeSet::new(),
            damaged: BTreeSet::new(),
            liar: None,
            spoiled: BTreeSet::new(),
            deaths: 0,
            losses: Vec::new(),
            doomed: Vec::new(),
            left: BTreeMap::new(),
            reached: Vec::new(),
            violations: Vec::new(),
            releases: Releases::default(),
            frame_disks: Vec::new(),
            domains: Vec::new(),
            accepts_power_losses: false,
            balances: false,
            may_degrade: false,
            standby_from: None,
            planned_percent: None,
            restart_grace: Duration::ZERO,
            ledger: None,
            departed: Vec::new(),
            room: None,
            coordinators: Vec::new(),
            processes: BTreeMap::new(),
            listeners: BTreeMap::new(),
            next_process: 1,
            has_planted_fault: planted::is_any_planted(),
            config,
        }
    }

    /// A world for unit tests, in which each segment has one replica.
    #[cfg(test)]
    pub(crate) fn for_tests(delays: Delays) -> Self {
        Self::new(WorldConfig {
            seed: 1,
            settings: crate::run::settings(&mut Rng::new(1), 1),
            delays,
            sync: vec![(100, 500)],
            partition_bytes: 1 << 30,
            image_after: ramkeep_coordinator::limits::IMAGE_AFTER,
            reconnect: Duration::from_millis(1),
            lines: Lines::No,
        })
    }

    /// Adds a line to the trace.
    pub fn log(&mut self, text: std::fmt::Arguments<'_>) {
        self.trace.line(self.events.now(), text);
    }

    /// Runs `act` in a process, then updates the process's timer.
    pub fn with<R>(
        &mut self,
        process: ProcessId,
        act: impl FnOnce(&mut SimNode, &mut Context<'_>) -> R,
    ) -> Option<R> {
        let running = self.processes.get_mut(&process)?;
        let clock = self.machines[running.machine].clock;
        let clock_now = clock.shows(self.events.now());
        let asleep_since = running.asleep_since.take();
        let mut context = Context {
            me: process,
            now: asleep_since.unwrap_or(clock_now),
            clock,
            group: &mut self.group,
            ledger: self.ledger.as_mut(),
            rng: &mut running.rng,
            history: &mut self.history,
            listeners: &self.listeners,
            network: &mut self.network,
            events: &mut self.events,
            trace: &mut self.trace,
        };
        let result = act(&mut running.node, &mut context);
        let due = running.node.next_timeout();
        running.busy_ticks.observe(due, clock_now);
        let wanted = due.map(|shown| clock.when(shown).max(self.events.now()));
        if wanted != running.timer.1 {
            running.timer = (running.timer.0 + 1, wanted);
            if let Some(at) = wanted {
                let number = running.timer.0;
                // A timer that is due already comes a little later, as a busy process's does.
                let at = at.max(self.events.now() + Duration::from_micros(20));
                self.events.at(at, Event::Timer { process, number });
            }
        }
        Some(result)
    }

    /// A node, without touching its clock or timer.
    pub(crate) fn node_mut(&mut self, process: ProcessId) -> Option<&mut SimNode> {
        Some(&mut self.processes.get_mut(&process)?.node)
    }

    /// What a machine's clock shows.
    #[must_use]
    pub fn shown(&self, machine: usize) -> Micros {
        self.machines[machine].clock.shows(self.events.now())
    }

    /// Sets a machine's clock drift from now on, in parts per million.
    pub fn set_rate(&mut self, machine: usize, ppm: i64) {
        let now = self.events.now();
        let place = &mut self.machines[machine];
        place.clock = place.clock.at_rate(now, ppm);
    }

    pub fn schedule(&mut self, at: Micros, step: DriverStep) {
        self.events.at(at, Event::Step(step));
    }

    /// Handles the next event. Returns `None` if there is none, and the step if it is for the
    /// driver.
    pub fn step(&mut self) -> Option<Option<DriverStep>> {
        self.network.carry(&mut self.events);
        let event = self.events.pop()?;
        match event {
            Event::Step(step) => return Some(Some(step)),
            Event::Restart(machine) => self.start(machine),
            Event::Replace { lost, by, newcomer } => self.ask_to_replace(lost, by, newcomer),
            Event::Resume(process) => self.resume(process),
            Event::Net(event) => {
                if let Some(late) = self.network.postponed(self.events.now(), &event) {
                    self.events.at(late, Event::Net(event));
                } else if self.network.happens(&event) {
                    self.record(&event);
                    self.give(event.at(), Event::Net(event));
                }
            }
            Event::Timer { process, .. } | Event::Persisted { process, .. } => {
                self.give(process, event);
            }
        }
        Some(None)
    }

    fn record(&mut self, event: &NetEvent) {
        let now = self.events.now();
        let at = u64::from(event.at().0);
        match event {
            NetEvent::Deliver { bytes, .. } => self.trace.record(now, at << 8 | 1, bytes),
            NetEvent::Opened { .. } => self.trace.record(now, at << 8 | 2, &[]),
            NetEvent::Failed { .. } => self.trace.record(now, at << 8 | 3, &[]),
            NetEvent::Accepted { .. } => self.trace.record(now, at << 8 | 4, &[]),
            NetEvent::Broken { .. } => self.trace.record(now, at << 8 | 5, &[]),
        }
    }

    fn give(&mut self, process: ProcessId, event: Event) {
        let Some(running) = self.processes.get_mut(&process) else {
            return;
        };
        if running.paused {
            running.inbox.push_back(event);
            return;
        }
        match event {
            Event::Net(event) => self.give_net(process, &event),
            Event::Timer { number, .. } if running.timer.0 == number => {
                running.timer.1 = None;
                self.with(process, |node, context| node.timer(context));
                self.check_busy_loop(process);
                self.check_answers(process);
                self.collect_crash_points(process);
            }
            Event::Persisted { index, .. } => {
                self.with(process, |node, context| {
                    if let SimNode::Coordinator(node) = node {
                        node.persisted(context, index);
                    }
                });
            }
            _ => {}
        }
        self.check_invariants(process);
        self.check_server_versions();
        self.update_ledger(process);
        self.end(process);
    }

    fn give_net(&mut self, process: ProcessId, event: &NetEvent) {
        self.check_delivery(process, event);
        if let (Some(ledger), NetEvent::Deliver { bytes, .. }) = (&mut self.ledger, event) {
            ledger.record_delivery(self.events.now(), bytes);
        }
        let dies = self
            .processes
            .get(&process)
            .and_then(|running| running.dies_after)
            .filter(|_| matches!(event, NetEvent::Deliver { .. }));
        if let Some(bytes) = dies {
            // Nothing that it sends from here on arrives, and its next stores are cut short.
            self.network.process_gone(&mut self.events, process, 50..=2_000);
            self.with(process, |node, _| {
                if let SimNode::Server(server) = node
                    && let Some(mut backup) = server.backup()
                {
                    backup.store_mut().kill_after(bytes);
                }
            });
        }
        self.with(process, |node, context| node.net(context, event));
        self.check_answers(process);
        self.collect_crash_points(process);
        if dies.is_some() {
            self.kill(process, Death::Kill);
        }
    }

    /// Checks for a busy loop after a tick.
    fn check_busy_loop(&mut self, process: ProcessId) {
        let Some(running) = self.processes.get_mut(&process) else {
            return;
        };
        if running.timer.1.is_some_and(|at| at <= self.events.now()) && running.busy_ticks.ticked()
        {
            let address = &self.machines[running.machine].address;
            let now = self.events.now().0 as f64 / 1000.0;
            self.violations.push(format!("{address}: its timer is always due (at {now:.3} ms)"));
        }
    }

    /// Collects the crash points that a process has reached, or its findings.
    fn collect_crash_points(&mut self, process: ProcessId) {
        let Some(running) = self.processes.get_mut(&process) else {
            return;
        };
        let machine = Some(running.machine);
        let points = match &mut running.node {
            SimNode::Server(node) => node.watch.take_points(),
            SimNode::Coordinator(node) => node.take_points(),
            SimNode::Stranger(node) => return self.violations.append(&mut node.violations),
            SimNode::Snapshots(node) => return self.violations.append(&mut node.violations),
            SimNode::Client(_) | SimNode::Admin(_) | SimNode::Front(_) => return,
        };
        let reached = points.into_iter().map(|point| Reached { point, machine });
        self.reached.extend(reached);
    }
}
