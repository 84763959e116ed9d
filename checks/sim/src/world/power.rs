//! Machines whose frames are on a disk: seals, power cuts and troubles of the disk.

use ramkeep_backup::FrameStore;
use ramkeep_wire::BootId;

use super::{Death, Disk, MachineRole, World};
use crate::context::Context;
use crate::network::ProcessId;
use crate::node::{FrameDisk, ServerNode};

/// The chances in a hundred that an unsynced sector is on the disk after a power cut.
const WRITTEN_PERCENTS: [u64; 5] = [0, 20, 50, 90, 100];

impl World {
    /// Changes the disk under a machine's frames, also for a running process.
    pub fn change_disk(&mut self, machine: usize, change: impl FnOnce(&mut FrameDisk)) {
        let place = &mut self.machines[machine];
        let Some(disk) = &mut place.frame_disk else {
            return;
        };
        change(disk);
        let disk = *disk;
        let address = place.address.clone();
        self.log(format_args!("-- {address} has {disk:?}"));
        self.with_server(machine, |node, context| node.change_disk(context, disk));
    }

    /// The server on a machine gets SIGPWR. When it has sealed, it ends and the machine goes off.
    pub fn seal(&mut self, machine: usize) {
        self.signal(machine, "seals", ServerNode::seal);
    }

    /// The same after SIGTERM, which also makes it leave the cluster.
    pub fn terminate(&mut self, machine: usize) {
        self.signal(machine, "gets SIGTERM", ServerNode::terminate);
    }

    fn signal(&mut self, machine: usize, what: &str, act: fn(&mut ServerNode, &mut Context<'_>)) {
        let Some(process) = self.machines[machine].process else {
            return;
        };
        let address = self.machines[machine].address.clone();
        self.log(format_args!("-- {address} {what}"));
        self.with_server(machine, act);
        if self.is_paused(machine) {
            self.resume(process);
        }
        self.end(process);
    }

    /// Whether the server on a machine has begun to seal.
    #[must_use]
    pub fn is_sealing(&self, machine: usize) -> bool {
        self.server(machine).is_some_and(ServerNode::is_sealing)
    }

    /// Switches off the machine of a server that has sealed.
    pub(super) fn end_sealed(&mut self, process: ProcessId) {
        if let Some(machine) = self.machine_of(process)
            && self.server(machine).is_some_and(ServerNode::has_sealed)
        {
            self.kill(process, Death::Kill);
            self.cut_power(machine);
        }
    }

    /// A machine loses power. Its disk keeps any mix of the unsynced sectors.
    pub fn cut_power(&mut self, machine: usize) {
        let written = *self.rng.choose(&WRITTEN_PERCENTS);
        self.cut_power_keeping(machine, written);
    }

    /// A machine loses power. Its disk keeps about this percentage of the unsynced sectors.
    pub fn cut_power_keeping(&mut self, machine: usize, percent: u64) {
        if let Some(process) = self.machines[machine].process {
            self.kill(process, Death::PowerCut);
        }
        let place = &mut self.machines[machine];
        if let Disk::Frames(frames) = &mut place.disk {
            assert!(frames.is_on_disk(), "frames in tmpfs are lost as a whole");
            frames.lose_power(|| self.rng.percent(percent));
            self.history.attempts.has_power_failed = true;
        }
        if matches!(place.role, MachineRole::Server(_)) {
            place.boot = BootId(self.rng.bytes());
        }
    }

    /// A machine that is off never comes back.
    pub fn scrap(&mut self, machine: usize) {
        let place = &mut self.machines[machine];
        assert!(place.process.is_none(), "the machine is off");
        // Client machines are never restarted.
        place.role = MachineRole::Client;
        place.disk = Disk::None;
    }

    /// Brings the ledger up to date after an input of `process`.
    pub(super) fn update_ledger(&mut self, process: ProcessId) {
        let Some(mut ledger) = self.ledger.take() else {
            return;
        };
        let master = self.machine_of(process).and_then(|at| self.master(at));
        if let Some(master) = master {
            let me = master.me();
            let store = master.store();
            ledger.record_appended(me, store.writer().log().appended_position());
            let durable = store.durability().position();
            ledger.record_durable(me, durable, self.events.now(), &mut self.history);
        }
        ledger.record_decisions(&self.group, &mut self.history);
        self.ledger = Some(ledger);
    }
}
