//! Checks repeatedly during a run that all acknowledged writes would survive.

use std::collections::BTreeSet;

use ramkeep_coordinator::state::State;
use ramkeep_wire::ServerId;
use ramkeep_wire::backup::ReplicaInfo;
use ramkeep_wire::coordinator::Tablet;

use super::network::Trial;
use super::{CrashedMaster, Run};
use crate::check::log_end::MasterRecord;
use crate::crash_points::{CrashPoint, Reached};
use crate::history::TableKey;
use crate::promise::{self, LostCopies};
use crate::{faults, inspect};

impl Run {
    /// Checks durability right after each death. Saves a master's record when it is declared
    /// crashed, because its recovery uses that record (rule `refuse-crashed-servers`).
    pub(super) fn observe_deaths(&mut self) {
        let slot = self.world.group.slot();
        if self.slot != slot
            && let Some(state) = inspect::recorded(&self.world)
        {
            self.slot = slot;
            self.report.was_degraded |= super::hosts::is_degraded(&state);
            for (point, server) in self.decisions.new_points(&state) {
                let owner = (point == CrashPoint::Committed).then_some(server);
                let machine =
                    owner.and_then(|server| promise::machine_of(&self.world, &state, server));
                self.world.reached.push(Reached { point, machine });
            }
            for (server, found) in state.servers().iter() {
                if found.is_crashed()
                    && found.roles.master
                    && !self.dead.contains_key(&server)
                    && let Some(record) = inspect::master_record(&state, server)
                {
                    let lost = self.world.wiped.clone();
                    let since = self.world.losses.len();
                    let dead = CrashedMaster { record, lost, since };
                    self.dead.insert(server, dead);
                    if !self.quiet && self.power.is_none() {
                        self.faults.crash_decided(&mut self.world, server);
                    }
                }
            }
        }
        if self.deaths != self.world.deaths {
            self.deaths = self.world.deaths;
            if !self.quiet {
                self.check_durability();
            }
        }
    }

    /// Recovers each master's log from the backups, as if that master had died.
    pub(super) fn check_durability(&mut self) {
        // The ledger checks runs with disks. In a stop, a log may lie in its master's directory alone.
        let stops = matches!(self.trial, Some(Trial::Stop(_)));
        if self.beyond || self.power.is_some() || stops {
            return;
        }
        faults::record_recovered(&mut self.world);
        let Some(coordinator) = inspect::recorded(&self.world) else {
            return;
        };
        let living = inspect::live_masters(&self.world, &coordinator);
        for (_, server) in &living {
            if let Some(record) = inspect::master_record(&coordinator, *server) {
                let lost = promise::lost(&self.world, &coordinator, *server, &self.world.wiped);
                self.check_master(&coordinator, &record, &lost);
            }
        }
        for (server, dead) in self.dead.clone() {
            let lost = self.lost_of_dead(&coordinator, server, &dead);
            self.check_master(&coordinator, &dead.record, &lost);
        }
    }

    pub(super) fn check_master(
        &mut self,
        coordinator: &State,
        record: &MasterRecord,
        lost: &LostCopies,
    ) {
        let mut owned = inspect::tablets(coordinator, record.master);
        // The adopted tablets need two logs. No loss of the earlier one excuses the other tablets.
        if let Some(adopted) = &record.adopted {
            let lost = lost.worst(&self.lost_of_adopted(coordinator, record));
            self.check_tablets(coordinator, record, &owned, lost);
            owned.retain(|tablet| tablet.takeover != adopted.takeover);
        }
        let record = MasterRecord { adopted: None, ..record.clone() };
        self.check_tablets(coordinator, &record, &owned, [lost.copies(), lost.for_good()]);
    }

    /// `lost` counts the lacking copies with and without the machines that will restart.
    fn check_tablets(
        &mut self,
        coordinator: &State,
        record: &MasterRecord,
        owned: &[Tablet],
        lost: [usize; 2],
    ) {
        if owned.is_empty() {
            return;
        }
        let held = inspect::held_of_log(&mut self.world, record);
        let hasher = inspect::hasher(coordinator);
        let ownership = |place: &TableKey| {
            let tablet = inspect::tablet_of(&hasher, owned, place);
            tablet.map(|tablet| tablet.takeover)
        };
        // Lost frames count against the promise until they are repaired, even if their machine has
        // new ones. A killed process returns with its frames, so check both with and without them.
        let without = inspect::down(&self.world).into_iter();
        let without = without.filter(|m| self.world.machines[*m].process.is_none());
        let without = without.collect();
        let none = BTreeSet::new();
        for (down, lost) in [&without, &none].into_iter().zip(lost) {
            let Some(more) = self.replicas.checked_sub(lost + 1) else {
                continue;
            };
            match inspect::check_master(&self.world, &held, record, &ownership, down, more) {
                Ok(checked) => self.report.recoveries += checked,
                Err(why) => {
                    self.show_held(coordinator, record.master, &held);
                    return self.find(&why.to_string());
                }
            }
        }
    }

    /// The copies that a dead master lacks. Its losses are never repaired.
    fn lost_of_dead(
        &self,
        coordinator: &State,
        master: ServerId,
        dead: &CrashedMaster,
    ) -> LostCopies {
        let since = dead.since..self.world.losses.len();
        let losses = dead.lost.iter().copied().chain(since).collect();
        promise::lost(&self.world, coordinator, master, &losses)
    }

    /// The copies that the adopted segments of a log lack.
    fn lost_of_adopted(&self, coordinator: &State, record: &MasterRecord) -> LostCopies {
        let dead = record.adopted.as_ref().and_then(|log| self.dead.get_key_value(&log.master));
        dead.map(|(master, dead)| self.lost_of_dead(coordinator, *master, dead)).unwrap_or_default()
    }

    /// Dead masters whose tablets are down, and whether the promise says that they come back.
    pub(super) fn unserved(&self, coordinator: &State) -> Vec<(ServerId, bool)> {
        let down =
            |(server, _): &(&ServerId, _)| !inspect::tablets(coordinator, **server).is_empty();
        let promised = |(server, dead): (&ServerId, &CrashedMaster)| {
            let lost = self.lost_of_dead(coordinator, *server, dead);
            let [_, for_good] = lost.worst(&self.lost_of_adopted(coordinator, &dead.record));
            // Beyond the promise, the operator accepts the loss, so the tablets must return too.
            let promised = for_good < self.replicas || self.beyond;
            (*server, promised && self.fits(coordinator, *server))
        };
        self.dead.iter().filter(down).map(promised).collect()
    }

    pub(super) fn show_held(
        &mut self,
        coordinator: &State,
        master: ServerId,
        held: &[inspect::HeldSegments],
    ) {
        let server = coordinator.servers().by_id(master);
        let tablets = inspect::tablets(coordinator, master);
        self.world.log(format_args!("-- {server:?} with {tablets:?}"));
        let machines: Vec<usize> = self.world.server_machines().collect();
        for machine in machines {
            if self.world.server(machine).is_some_and(|n| n.server() == master) {
                let placement = inspect::placement(&self.world, machine);
                self.world.log(format_args!("-- {master:?} counts on {placement:?}"));
            }
        }
        for held in held {
            let infos: Vec<_> = held.replicas.iter().map(|(i, _)| brief(i)).collect();
            let machine = held.machine;
            let text = infos.join(", ");
            self.world.log(format_args!("-- machine {machine} holds {text}"));
        }
    }
}

fn brief(info: &ReplicaInfo) -> String {
    format!(
        "{}: {}{}{} bytes at {}",
        info.segment,
        if info.closed { "closed " } else { "" },
        if info.inherited { "inherited " } else { "" },
        info.length,
        info.epoch
    )
}
