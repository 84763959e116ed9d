//! Does what `ramkeep coordinator rescue` does: asks servers, and writes the directories of a new group.

use paxos::Stored;
use ramkeep_coordinator::journal::JournalOwner;
use ramkeep_coordinator::rescue::{Rescue, RescueMember, Survey, rescue};
use ramkeep_wire::mirror::{MAX_MIRROR_PART, MirrorReport};

use super::{Death, Disk, MachineRole, World};
use crate::check::group::GroupWatch;
use crate::disk::CoordinatorDisk;

impl World {
    /// Kills the coordinator on a machine, and takes its directory away. None starts there any more.
    pub fn take_journal(&mut self, machine: usize) -> Option<CoordinatorDisk> {
        if let Some(process) = self.machines[machine].process {
            self.kill(process, Death::Kill);
        }
        match std::mem::replace(&mut self.machines[machine].disk, Disk::None) {
            Disk::Journal(disk) => Some(disk),
            Disk::Frames(_) | Disk::None => None,
        }
    }

    /// Whether the synced journal of the coordinator on a machine suffices for a rescue.
    #[must_use]
    pub fn can_rescue_from(&self, machine: usize) -> bool {
        self.coordinator(machine).is_some_and(|node| {
            let disk = node.disk();
            let owner = JournalOwner { peer: node.core().peer_id(), incarnation: disk.incarnation };
            Survey::new(owner, disk.stored()).is_ok()
        })
    }

    /// The answer of the server on a machine to a rescue, with its whole mirror.
    fn mirror_report(&self, machine: usize) -> Option<MirrorReport> {
        let node =
            self.server(machine).filter(|node| !node.stopped() && !self.is_paused(machine))?;
        let mut report = node.core.mirror_report(0);
        while !report.bytes.is_empty() && report.bytes.len().is_multiple_of(MAX_MIRROR_PART) {
            let page = node.core.mirror_report(report.bytes.len() as u64).bytes;
            if page.is_empty() {
                break;
            }
            report.bytes.extend(page);
        }
        // A server without an id or frames knows no cluster, and talks to no operator.
        report.server.map(|_| report)
    }

    /// Whether a rescue gets an answer from the server on a machine.
    #[must_use]
    pub fn answers_rescue(&self, machine: usize) -> bool {
        self.mirror_report(machine).is_some()
    }

    /// Computes a rescue that asks the servers on the machines `asked`. The new group has the
    /// coordinators on the machines `members`, of which the first has `journal`.
    pub fn plan_rescue(
        &mut self,
        journal: &CoordinatorDisk,
        members: &[usize],
        asked: &[usize],
    ) -> Result<Rescue, String> {
        let mut seats = Vec::new();
        for machine in members {
            let place = &self.machines[*machine];
            let MachineRole::Coordinator(config) = &place.role else {
                return Err(format!("{} is no coordinator", place.address));
            };
            let incarnation = if seats.is_empty() { journal.incarnation } else { self.rng.bytes() };
            let owner = JournalOwner { peer: config.core.peer, incarnation };
            seats.push(RescueMember { owner, address: place.address.clone() });
        }
        let mut survey =
            Survey::new(seats[0].owner, journal.stored()).map_err(|why| why.to_string())?;
        for machine in asked {
            if let Some(report) = self.mirror_report(*machine) {
                let address = self.machines[*machine].address.clone();
                survey.add(address, report).map_err(|why| why.to_string())?;
            }
        }
        rescue(&seats, &survey).map_err(|why| why.to_string())
    }

    /// Starts the new group. The other coordinators never return.
    pub fn carry_out(&mut self, rescue: &Rescue) {
        let Rescue { snapshot, records, survivor_slot, slot, .. } = rescue;
        self.log(format_args!("-- a rescue from slot {survivor_slot} goes on after slot {slot}"));
        let machines = Vec::from_iter(self.coordinator_machines());
        for machine in &machines {
            self.take_journal(*machine);
            let place = &mut self.machines[*machine];
            let member = snapshot.group.members.iter().find(|seat| seat.address == place.address);
            let (Some(member), MachineRole::Coordinator(config)) = (member, &mut place.role) else {
                // Client machines are never restarted.
                place.role = MachineRole::Client;
                continue;
            };
            config.core.founds = false;
            let mut disk = CoordinatorDisk::new(member.incarnation.0, self.config.sync[0]);
            disk.rewrite(Stored { snapshot: Some(snapshot.clone()), records: records.clone() });
            place.disk = Disk::Journal(disk);
        }
        // The new group decides other commands in the slots that were lost.
        self.group = GroupWatch::default();
        machines.into_iter().for_each(|machine| self.start(machine));
    }

    /// Makes the coordinator on a machine a group of its own, after asking these servers. If that is
    /// refused, the coordinator is stopped and keeps its directory.
    pub fn rescue(&mut self, survivor: usize, asked: &[usize]) -> Result<Rescue, String> {
        let journal = self.take_journal(survivor).ok_or("the survivor has no directory")?;
        let planned = self.plan_rescue(&journal, &[survivor], asked);
        self.machines[survivor].disk = Disk::Journal(journal);
        planned.inspect(|rescue| self.carry_out(rescue))
    }
}
