//! Pausing, stopping and killing processes.

use std::ops::Range;
use std::time::Duration;

use ramkeep_backup::{Area, FrameStore, MemoryStore};
use ramkeep_wire::BootId;

use super::directories::owners_of;
use super::{Death, Disk, FramesLost, MachineRole, World};
use crate::network::ProcessId;
use crate::node::{ServerNode, SimNode};
use crate::schedule::Event;

/// How long the machine of a server that has left stays without a process, in microseconds.
const AWAY_AFTER_LEAVING: Range<u64> = 1_000..500_000;

impl World {
    /// A process handles nothing for a time.
    pub fn pause(&mut self, process: ProcessId, time: Duration) {
        if let Some(running) = self.processes.get_mut(&process)
            && !running.paused
        {
            running.paused = true;
            // A coordinator may have read its clock just before the pause. It then handles its next
            // input with that stale time.
            if matches!(running.node, SimNode::Coordinator(_)) {
                let clock = self.machines[running.machine].clock;
                running.asleep_since = Some(clock.shows(self.events.now()));
            }
            let until = self.events.now() + time;
            self.events.at(until, Event::Resume(process));
            self.log(format_args!("-- process {} pauses for {} ms", process.0, time.as_millis()));
        }
    }

    /// A paused process goes on.
    pub fn resume(&mut self, process: ProcessId) {
        let Some(running) = self.processes.get_mut(&process) else {
            return;
        };
        running.paused = false;
        self.log(format_args!("-- process {} goes on", process.0));
        while let Some(running) = self.processes.get_mut(&process)
            && let Some(event) = running.inbox.pop_front()
        {
            self.give(process, event);
        }
    }

    /// A backup dies within its next stores, after `bytes` of them.
    pub fn kill_while_storing(&mut self, process: ProcessId, bytes: usize) {
        if let Some(running) = self.processes.get_mut(&process) {
            running.dies_after = Some(bytes);
        }
    }

    /// The server on a machine begins to leave the cluster. Unless it also seals, it then ends and is
    /// started again. Returns false if it cannot leave.
    pub fn leave(&mut self, machine: usize) -> bool {
        let leaves = !self.is_paused(machine)
            && self.with_server(machine, ServerNode::leave).is_some_and(|leaves| leaves);
        if leaves {
            let address = self.machines[machine].address.clone();
            self.log(format_args!("-- {address} leaves"));
        }
        leaves
    }

    /// Ends a process.
    pub fn kill(&mut self, process: ProcessId, death: Death) {
        let Some(running) = self.processes.remove(&process) else {
            return;
        };
        let machine = running.machine;
        self.deaths += 1;
        self.listeners.retain(|_, listening| *listening != process);
        let notice = match death {
            Death::Kill => 50..=2_000,
            Death::PowerLoss | Death::PowerCut => 1_000_000..=3_000_000,
        };
        self.network.process_gone(&mut self.events, process, notice);
        let address = self.machines[machine].address.clone();
        self.log(format_args!("-- {address}: {death:?} of process {}", process.0));
        let disk = match running.node {
            SimNode::Coordinator(node) => {
                self.group.gone(process);
                let mut disk = node.into_disk();
                disk.crash(&mut self.rng);
                Disk::Journal(disk)
            }
            SimNode::Server(node) => {
                let owners = owners_of(&node);
                self.machines[machine].mirror = node.mirror_file().to_vec();
                let had = node.master().map(|master| (master.me(), master.stats()));
                self.left.extend(had);
                match node.into_frames() {
                    Some(frames) if death == Death::PowerLoss => {
                        self.lose_frames(FramesLost { machine, owners });
                        self.after_power_loss(machine, frames)
                    }
                    Some(frames) if !frames.is_in_place() => self.new_directory(machine, &frames),
                    Some(frames) => Disk::Frames(frames),
                    None => Disk::None,
                }
            }
            SimNode::Client(node) => {
                self.departed.push(node.driver);
                Disk::None
            }
            SimNode::Admin(_)
            | SimNode::Front(_)
            | SimNode::Snapshots(_)
            | SimNode::Stranger(_) => Disk::None,
        };
        let place = &mut self.machines[machine];
        place.process = None;
        place.disk = disk;
    }

    /// The empty directory that takes the place of a server's lost one.
    pub(crate) fn new_directory(&mut self, machine: usize, lost: &MemoryStore) -> Disk {
        self.machines[machine].mirror.clear();
        Disk::Frames(self.empty_frames(lost.geometry().frames(), self.machines[machine].boot))
    }

    /// A coordinator's disk is lost while no process runs there; a new one is in its place.
    pub fn wipe(&mut self, machine: usize) {
        if let Disk::Journal(disk) = &mut self.machines[machine].disk {
            disk.lose(self.rng.bytes());
            if let MachineRole::Coordinator(config) = &mut self.machines[machine].role {
                config.core.founds = false;
            }
        }
    }

    /// Kills the lying backup and empties its frames.
    pub fn reset_liar(&mut self) {
        let Some((machine, _)) = self.liar.take() else {
            return;
        };
        if let Some(process) = self.machines[machine].process {
            self.kill(process, Death::Kill);
        }
        if let Disk::Frames(frames) = &self.machines[machine].disk {
            let count = frames.geometry().frames();
            let empty = self.empty_frames(count, self.machines[machine].boot);
            self.machines[machine].disk = Disk::Frames(empty);
        }
    }

    /// Removes a coordinator process that has stopped by itself, or a server that has sealed or left.
    pub(super) fn end(&mut self, process: ProcessId) {
        self.end_sealed(process);
        if let Some(machine) = self.machine_of(process)
            && self.server(machine).is_some_and(|node| node.has_left() && !node.is_sealing())
        {
            self.kill(process, Death::Kill);
            let at = self.events.now() + self.rng.micros(AWAY_AFTER_LEAVING);
            self.events.at(at, Event::Restart(machine));
        }
        let running = self.processes.get(&process).map(|running| &running.node);
        if let Some(SimNode::Coordinator(node)) = running
            && node.has_ended()
        {
            self.kill(process, Death::Kill);
        }
    }

    /// A machine's memory is lost, or old pages of it come back from its disk; it reboots.
    pub(super) fn after_power_loss(&mut self, machine: usize, mut frames: MemoryStore) -> Disk {
        let boot = BootId(self.rng.bytes());
        self.machines[machine].boot = boot;
        let geometry = frames.geometry();
        if self.rng.percent(50) {
            return Disk::Frames(self.empty_frames(geometry.frames(), boot));
        }
        let empty = MemoryStore::new(geometry);
        for frame in 0..geometry.frames() {
            if self.rng.percent(40) {
                frames.bring_back(&empty, Area::Frame(frame));
            }
        }
        Disk::Frames(frames)
    }

    /// Whether the process on a machine is paused.
    #[must_use]
    pub fn is_paused(&self, machine: usize) -> bool {
        self.running(machine).is_some_and(|running| running.paused)
    }

    /// Whether the process on a machine is about to be killed in a store, or leaves.
    #[must_use]
    pub fn is_dying(&self, machine: usize) -> bool {
        self.running(machine).is_some_and(|running| running.dies_after.is_some())
            || self.server(machine).is_some_and(ServerNode::is_leaving)
    }
}
