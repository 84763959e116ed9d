//! Checks the coordinators at the end of a run: they soon work again, agree on the state, and have
//! executed each request once.

use std::time::Duration;

use ramkeep_coordinator::limits::MIRROR_TIMEOUT;
use ramkeep_wire::coordinator::Roles;
use ramkeep_wire::{Micros, ServerId};

use super::Run;
use crate::node::CoordinatorNode;

/// How soon after the faults the group must work again, not counting disk syncs.
const WORKS_AFTER: Duration = Duration::from_secs(2);
/// Syncs, one after another, that a leader's election and a few decisions may need.
const SYNCS_NEEDED: u32 = 12;

impl Run {
    /// Repairs the disks and gives the group work: a new server and more tables.
    pub(super) fn group_must_work(&mut self) {
        self.repair_journal_disks();
        let master = false;
        let backup = true;
        let machine = self.world.add_server(Roles { master, backup }, self.frames, 0);
        self.joined = Some(machine);
        for admin in self.admins.clone() {
            self.world.instruct_admin(admin, |driver| driver.more_rounds(2));
        }
    }

    pub(super) fn repair_journal_disks(&mut self) {
        for machine in self.world.coordinator_machines().collect::<Vec<_>>() {
            self.world.with_coordinator(machine, CoordinatorNode::repair_disk);
        }
    }

    fn works_by(&self) -> Micros {
        let slowest = self.world.config.sync.iter().map(|(_, most)| *most).max();
        let syncs = Duration::from_micros(slowest.unwrap_or_default()) * SYNCS_NEEDED;
        // A rescued group publishes nothing until each mirror has answered, or its server is given up.
        let mirrors = if self.rescue.is_some() { MIRROR_TIMEOUT } else { Duration::ZERO };
        self.quiet_since + WORKS_AFTER + syncs + mirrors
    }

    /// Checks that a leader exists and the new server has joined in time.
    pub(super) fn check_group_works(&mut self, now: Micros) {
        if now < self.works_by() {
            return;
        }
        if self.world.leader().is_none() {
            self.find("no coordinator leads although nothing is broken any more");
        }
        let joined = self.joined.take();
        let joins = joined.and_then(|machine| self.world.server(machine));
        if joins.is_some_and(|node| node.server() == ServerId(0)) {
            self.find("a server can't join although nothing is broken any more");
        }
    }

    /// Lists the reasons why the group is not healthy yet.
    pub(super) fn group_problems(&self) -> Vec<String> {
        let mut lacking = Vec::new();
        for machine in &self.admins {
            if let Some(admin) = self.world.admin(*machine)
                && !admin.is_idle()
            {
                lacking.push(format!("{} is not done", self.world.machines[*machine].address));
            }
        }
        let newest = self.world.group.slot();
        for machine in self.world.coordinator_machines() {
            let address = &self.world.machines[machine].address;
            match self.world.coordinator(machine) {
                None => lacking.push(format!("{address} does not run")),
                Some(node) if !node.core().node().is_member() => {
                    lacking.push(format!("{address} is no member"));
                }
                Some(node) if node.core().node().decided().0 < newest => {
                    lacking.push(format!("{address} is behind"));
                }
                Some(_) => {}
            }
        }
        lacking
    }

    /// The checks at the end.
    pub(super) fn check_group(&mut self) {
        for machine in self.admins.clone() {
            let Some(admin) = self.world.admin(machine) else {
                continue;
            };
            for complaint in admin.complaints.clone() {
                self.find(&complaint);
            }
        }
        let mut states = Vec::new();
        for machine in self.world.coordinator_machines() {
            let Some(node) = self.world.coordinator(machine) else {
                continue;
            };
            let slot = node.core().node().decided();
            states.push((slot, node.core().state().to_bytes()));
        }
        if self.report.findings.is_empty() && states.windows(2).any(|pair| pair[0] != pair[1]) {
            self.find("the coordinators did not end with the same state");
        }
        let refused: u64 = self.world.client_drivers().map(|driver| driver.failed()).sum();
        if self.group_only && refused > 0 {
            self.find(&format!(
                "{refused} operations failed although only coordinators were harmed"
            ));
        }
    }
}
