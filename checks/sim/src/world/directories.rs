//! Copies, moves and rolls back the directories of backups and coordinators.

use std::time::Duration;

use ramkeep_backup::{FrameStore, MemoryStore};
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::{BootId, PeerId, ServerId};

use super::{Death, Disk, FramesLost, MachineRole, World};
use crate::disk::CoordinatorDisk;
use crate::node::ServerNode;
use crate::node::coordinator::{CoordinatorConfig, CoordinatorNode};
use crate::schedule::Event;

impl World {
    /// The whole directory of frames on a machine as it is at this moment, whether a process has it
    /// open or not.
    #[must_use]
    pub fn copy_frames(&self, machine: usize) -> Option<MemoryStore> {
        if let Some(node) = self.server(machine) {
            return Some(node.backup()?.store().clone());
        }
        match &self.machines[machine].disk {
            Disk::Frames(frames) => Some(frames.clone()),
            Disk::Journal(_) | Disk::None => None,
        }
    }

    /// Replaces a machine's frames. Does nothing and returns false if a process runs there.
    pub fn put_frames(&mut self, machine: usize, frames: MemoryStore) -> bool {
        let place = &mut self.machines[machine];
        if place.process.is_none() {
            place.disk = Disk::Frames(frames);
        }
        place.process.is_none()
    }

    /// Copies the directory of the coordinator on a machine.
    #[must_use]
    pub fn copy_journal(&mut self, machine: usize) -> Option<CoordinatorDisk> {
        if let Some(node) = self.coordinator(machine) {
            let disk = node.disk().clone();
            return Some(disk.copied(&mut self.rng));
        }
        match &self.machines[machine].disk {
            Disk::Journal(disk) => Some(disk.clone()),
            Disk::Frames(_) | Disk::None => None,
        }
    }

    /// Starts a coordinator with `disk` and the configuration of `original`, at a new address.
    /// Returns its machine.
    pub fn start_journal(&mut self, original: usize, disk: CoordinatorDisk) -> Option<usize> {
        let MachineRole::Coordinator(config) = &self.machines[original].role else {
            return None;
        };
        let mut config: CoordinatorConfig = config.clone();
        config.core.address = format!("copy{}", self.machines.len());
        let address = config.core.address.clone();
        let role = MachineRole::Coordinator(config);
        let disk = Disk::Journal(disk);
        Some(self.add(role, address, disk, BootId::default()))
    }

    /// Moves a stopped coordinator to a new address and starts it there. Returns its new machine.
    pub fn move_journal(&mut self, from: usize) -> Option<usize> {
        let disk = self.copy_journal(from)?;
        let address = format!("moved{}", self.machines.len());
        let MachineRole::Coordinator(config) = &mut self.machines[from].role else {
            return None;
        };
        config.core.address.clone_from(&address);
        let me = config.core.peer;
        self.tell_coordinator(from, me, &address);
        let place = &mut self.machines[from];
        let role = std::mem::replace(&mut place.role, MachineRole::Client);
        Some(self.add(role, address, Disk::Journal(disk), BootId::default()))
    }

    /// Configures the coordinator on `machine` to find `other` at `at`, from its next start on.
    pub fn tell_coordinator(&mut self, machine: usize, other: PeerId, at: &str) {
        if let MachineRole::Coordinator(config) = &mut self.machines[machine].role {
            let named = config.core.peers.iter_mut().filter(|(id, _)| *id == other);
            named.for_each(|(_, address)| at.clone_into(address));
        }
    }

    /// Starts a server with `frames` and the configuration of `original`, at a new address.
    pub fn start_frames(&mut self, original: usize, frames: MemoryStore) -> usize {
        let boot = self.machines[original].boot;
        let role = self.machines[original].role.clone();
        let address = format!("copy{}", self.machines.len());
        self.add(role, address, Disk::Frames(frames), boot)
    }

    /// Starts coordinator `peer` with an empty directory, a new address and the configuration of
    /// `like`. Returns its machine.
    pub fn add_newcomer(&mut self, like: usize, peer: PeerId) -> Option<usize> {
        let MachineRole::Coordinator(config) = &self.machines[like].role else {
            return None;
        };
        let mut config: CoordinatorConfig = config.clone();
        let address = format!("newcomer{}", peer.0);
        config.core.peer = peer;
        config.core.address = address.clone();
        config.core.founds = false;
        self.releases.usual = self.machines[like].release;
        let takes = self.config.sync[0];
        let disk = Disk::Journal(CoordinatorDisk::new(self.rng.bytes(), takes));
        let role = MachineRole::Coordinator(config);
        Some(self.add(role, address, disk, BootId::default()))
    }

    /// Kills a coordinator permanently and starts a replacement. An operator then keeps requesting
    /// the change. Returns the new machine.
    pub fn replace_coordinator(&mut self, lost: usize, by: PeerId) -> Option<usize> {
        let gone = self.coordinator(lost)?.core().peer_id();
        self.kill(self.machines[lost].process?, Death::Kill);
        let newcomer = self.add_newcomer(lost, by)?;
        // Client machines are never restarted.
        self.machines[lost].role = MachineRole::Client;
        let old = self.machines[lost].address.clone();
        let new = self.machines[newcomer].address.clone();
        self.log(format_args!("-- {old} is lost, {new} is to take its place"));
        let named = self.coordinators.iter_mut().filter(|named| **named == old);
        named.for_each(|named| named.clone_from(&new));
        self.ask_to_replace(gone, by, newcomer);
        Some(newcomer)
    }

    pub(super) fn ask_to_replace(&mut self, lost: PeerId, by: PeerId, newcomer: usize) {
        let is_member = |node: &CoordinatorNode| node.core().node().is_member();
        if self.coordinator(newcomer).is_some_and(is_member) {
            return;
        }
        if let Some(leader) = self.leader() {
            let request = Request::ReplaceCoordinator { lost, by };
            self.with_coordinator(leader, |node, context| node.ask(context, &request));
        }
        let again = self.events.now() + Duration::from_millis(100);
        self.events.at(again, Event::Replace { lost, by, newcomer });
    }

    /// Moves a stopped server's frames to a new address on the same host, and leaves empty frames
    /// behind. Returns the new machine, not yet started.
    pub fn move_frames(&mut self, from: usize) -> Option<usize> {
        let place = &self.machines[from];
        let boot = place.boot;
        let role = place.role.clone();
        let Disk::Frames(frames) = &place.disk else {
            return None;
        };
        let empty = self.empty_frames(frames.geometry().frames(), boot);
        let moved = std::mem::replace(&mut self.machines[from].disk, Disk::Frames(empty));
        let address = format!("server{}", self.machines.len());
        let machine = self.add_machine(role, address, moved, boot);
        self.machines[machine].mirror = std::mem::take(&mut self.machines[from].mirror);
        Some(machine)
    }

    /// Restores a stopped server's frames to an earlier state of the same boot. This counts as a
    /// loss.
    pub fn roll_back_frames(&mut self, machine: usize, owners: Vec<ServerId>, older: MemoryStore) {
        if self.put_frames(machine, older) {
            self.lose_frames(FramesLost { machine, owners });
            self.rolled_back.insert(machine);
        }
    }

    /// Records a loss of frames. It counts until the masters have repaired it.
    pub(super) fn lose_frames(&mut self, lost: FramesLost) {
        self.wiped.insert(self.losses.len());
        self.machines[lost.machine].lost = Some(self.losses.len());
        self.losses.push(lost);
    }
}

/// The servers that own a process's frames. Until it enlists, they belong to its predecessor.
pub(crate) fn owners_of(node: &ServerNode) -> Vec<ServerId> {
    let former = node.backup().and_then(|backup| backup.replaces());
    former.into_iter().chain([node.server()]).collect()
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::ServerId;
    use ramkeep_wire::coordinator::Roles;

    use super::*;
    use crate::network::Delays;
    use crate::run::{FRAMES, SEGMENTS};

    fn pass(world: &mut World, seconds: u64) {
        let until = world.events.now() + Duration::from_secs(seconds);
        world.schedule(until, crate::schedule::DriverStep::Wake);
        while world.step() == Some(None) {}
    }

    fn identity(world: &World, machine: usize) -> ServerId {
        world.server(machine).unwrap().server()
    }

    #[test]
    fn a_coordinators_directory_is_copied_while_it_is_open_and_started_beside_its_original() {
        let mut world = World::for_tests(Delays::default());
        let machines = world.add_coordinators(3);
        pass(&mut world, 2);
        let original = machines[0];
        let disk = world.copy_journal(original).unwrap();
        let copy = world.start_journal(original, disk).unwrap();
        let [node, original] = [copy, original].map(|machine| world.coordinator(machine).unwrap());
        assert_eq!(node.disk().incarnation, original.disk().incarnation);
        assert!(!node.disk().stored().records.is_empty());
    }

    #[test]
    fn a_directory_is_copied_while_it_is_open_and_opened_elsewhere_as_its_owners() {
        let mut world = World::for_tests(Delays::default());
        world.add_coordinators(1);
        let memory = SEGMENTS * u64::from(world.config.settings.segment_size);
        let roles = Roles { master: false, backup: true };
        let machines = [(); 2].map(|()| world.add_server(roles, FRAMES, memory));
        pass(&mut world, 2);
        let [original, other] = machines;
        let owner = identity(&world, original);
        assert_ne!(owner, ServerId(0));
        let copy = world.copy_frames(original).unwrap();
        assert!(!world.put_frames(other, copy.clone()), "it is in use");
        let process = world.machines[other].process.unwrap();
        world.kill(process, Death::Kill);
        assert!(world.put_frames(other, copy));
        world.start(other);
        let replaces = world.server(other).unwrap().backup().unwrap().replaces();
        assert_eq!(replaces, Some(owner));
    }
}
