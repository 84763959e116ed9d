//! The ways in which a machine falls sick, while its processes keep running.

use std::time::Duration;

use crate::network::{Direction, PartialCut};
use crate::node::DiskTrouble;
use crate::schedule::Event;
use crate::world::{Death, Disk, World};

/// The factor that makes a journal's sync outlast the run.
const HUNG: u64 = 1_000_000;
/// How much longer the disks of a busy machine take.
const BUSY: u32 = 20;
/// The longest time for which a process on a busy machine has no CPU, in microseconds.
const MAX_STALL: u64 = 350_000;
/// The share of steps in which it begins to.
const STALL_PERCENT: u64 = 15;
/// By how much wrong clocks are ahead, in seconds.
const CLOCK_ERRORS: [i64; 4] = [7_200, 7_200, 5, -7_200];

/// What is wrong with a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sickness {
    /// Nothing arrives at its server's port.
    ClosedPort,
    /// Nothing that it sends arrives at one other machine.
    OneWay,
    /// It has no link to one other machine.
    BothWays,
    /// The file system of its frames has no free space.
    FullDisk,
    /// The syncs of its frames fail.
    FailedDisk,
    /// The syncs of its frames never end.
    HungDisk,
    /// The syncs of its journal never end. A full disk looks the same, because the write is repeated.
    HungJournal,
    /// Its journal fails, which ends the coordinator.
    FailedJournal,
    /// Its wall clock jumps.
    WrongClock,
    /// Its processes stall again and again, and its disks are slow. Nothing is broken.
    Busy,
    /// Large messages do not arrive there, as with a wrong MTU.
    LargeInbound,
    /// They do not leave it either.
    LargeBothWays,
    /// It has no new connections, as with a clock by which no certificate is valid.
    NoNewConnections,
    /// It cannot connect to the other servers. It reaches their coordinators.
    NoWayToServers,
}

impl Sickness {
    /// All of them.
    pub const ALL: [Self; 14] = [
        Self::ClosedPort,
        Self::OneWay,
        Self::BothWays,
        Self::FullDisk,
        Self::FailedDisk,
        Self::HungDisk,
        Self::HungJournal,
        Self::FailedJournal,
        Self::WrongClock,
        Self::Busy,
        Self::LargeInbound,
        Self::LargeBothWays,
        Self::NoNewConnections,
        Self::NoWayToServers,
    ];

    /// Whether only a path test may show it, or the leader must step down before it can act.
    pub(crate) fn is_of_paths(self) -> bool {
        use Sickness::{LargeBothWays, LargeInbound, NoNewConnections, NoWayToServers};
        matches!(self, LargeInbound | LargeBothWays | NoNewConnections | NoWayToServers)
    }

    pub(crate) fn is_of_network(self) -> bool {
        self.is_of_paths() || matches!(self, Self::ClosedPort | Self::OneWay | Self::BothWays)
    }
}

/// A sickness and its place. Machines are named by their servers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SickMachine {
    pub(crate) sickness: Sickness,
    pub(crate) victim: usize,
    /// The other end of a bad link.
    pub(crate) other: usize,
    /// If set, the server is down for this long, and returns to a machine that is sick already.
    pub(crate) returns_after: Option<Duration>,
}

impl SickMachine {
    /// The machines whose servers may be declared crashed.
    pub(crate) fn may_cost(&self) -> Vec<usize> {
        use Sickness::{BothWays, ClosedPort, FailedDisk, FullDisk, HungDisk, OneWay};
        match self.sickness {
            OneWay | BothWays => vec![self.victim, self.other],
            ClosedPort | FullDisk | FailedDisk | HungDisk => vec![self.victim],
            other if other.is_of_paths() => vec![self.victim],
            _ => Vec::from_iter(self.returns_after.map(|_| self.victim)),
        }
    }

    pub(crate) fn begin(&self, world: &mut World) {
        let Self { victim, other, .. } = *self;
        let now = world.events.now();
        world.log(format_args!("-- a machine falls sick: {self:?}"));
        if let Some(away) = self.returns_after {
            kill(world, victim);
            world.events.at(now + away, Event::Restart(victim));
        }
        let between = |direction| PartialCut::Between(victim, other, direction);
        let large = |direction| PartialCut::LargeMessages(victim, direction);
        match self.sickness {
            Sickness::ClosedPort => world.links().cut(now, PartialCut::Firewall(victim)),
            Sickness::OneWay => world.links().cut(now, between(Direction::OneWay)),
            Sickness::BothWays => world.links().cut(now, between(Direction::Both)),
            Sickness::LargeInbound => world.links().cut(now, large(Direction::OneWay)),
            Sickness::LargeBothWays => world.links().cut(now, large(Direction::Both)),
            Sickness::NoNewConnections => {
                world.links().cut(now, PartialCut::NewConnections(victim));
            }
            Sickness::NoWayToServers => {
                let others = Vec::from_iter(world.server_machines().filter(|at| *at != victim));
                let others = std::array::from_fn(|at| others[at % others.len()]);
                world.links().cut(now, PartialCut::NoWayTo(victim, others));
            }
            Sickness::FullDisk => set_free_frames(world, victim, 0),
            Sickness::FailedDisk => self.set_trouble(world, Some(DiskTrouble::Fails)),
            Sickness::HungDisk => self.set_trouble(world, Some(DiskTrouble::StallsSyncs)),
            Sickness::HungJournal => self.slow_journal(world, HUNG),
            Sickness::FailedJournal => {
                world.coordinator_beside(victim).into_iter().for_each(|at| kill(world, at));
            }
            Sickness::WrongClock => {
                let seconds = *world.rng.choose(&CLOCK_ERRORS);
                world.set_clock_error(victim, seconds * 1_000_000);
            }
            Sickness::Busy => {
                self.set_trouble(world, Some(DiskTrouble::Slow(BUSY)));
                self.slow_journal(world, BUSY.into());
            }
        }
    }

    /// Keeps a busy machine busy.
    pub(crate) fn go_on(&self, world: &mut World) {
        for machine in world.coordinator_beside(self.victim).into_iter().chain([self.victim]) {
            if let Some(process) = world.machines[machine].process
                && self.sickness == Sickness::Busy
                && world.rng.percent(STALL_PERCENT)
            {
                let time = world.rng.micros(1_000..MAX_STALL);
                world.pause(process, time);
            }
        }
    }

    /// Ends the fault. No process is restarted, unless its disk had to be mounted again.
    pub(crate) fn repair(&self, world: &mut World) {
        world.log(format_args!("-- the sick machine is repaired"));
        world.links().heal_cut();
        world.set_clock_error(self.victim, 0);
        set_free_frames(world, self.victim, u32::MAX);
        self.set_trouble(world, None);
        if let Some(coordinator) = world.coordinator_beside(self.victim) {
            if let Disk::Journal(disk) = &mut world.machines[coordinator].disk {
                disk.slow_down(1);
            }
            world.start(coordinator);
            world.with_coordinator(coordinator, |node, context| node.repair_disk(context));
        }
        if self.sickness == Sickness::FailedDisk {
            kill(world, self.victim);
            world.start(self.victim);
        }
    }

    fn set_trouble(&self, world: &mut World, trouble: Option<DiskTrouble>) {
        world.change_disk(self.victim, |disk| disk.trouble = trouble);
    }

    fn slow_journal(&self, world: &mut World, factor: u64) {
        if let Some(coordinator) = world.coordinator_beside(self.victim) {
            world.with_coordinator(coordinator, |node, _| node.disk_mut().slow_down(factor));
        }
    }
}

pub(super) fn kill(world: &mut World, machine: usize) {
    if let Some(process) = world.machines[machine].process {
        world.kill(process, Death::Kill);
    }
}

/// Leaves the file system of a server room for this many further frames.
pub(crate) fn set_free_frames(world: &mut World, machine: usize, frames: u32) {
    if let Disk::Frames(store) = &mut world.machines[machine].disk {
        store.limit_capacity(frames);
    } else if let Some(mut backup) = world.backup(machine) {
        backup.store_mut().limit_capacity(frames);
    }
}
