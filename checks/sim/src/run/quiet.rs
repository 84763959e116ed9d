//! The end of a run: faults have stopped, the cluster must become healthy, then every key is read.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_coordinator::state::State;
use ramkeep_wire::coordinator::{Tablet, TabletState};
use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::{CONVERGENCE, POLL, Run};
use crate::history::{Invocation, Observed, RecordedOp, TableKey};
use crate::node::SimNode;
use crate::schedule::DriverStep;
use crate::workload::ClientStep;
use crate::world::Death;
use crate::{faults, inspect};

/// How long after the faults unfinished workloads and a liar may go on.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(CONVERGENCE.as_secs() / 4);

/// Bytes of each value written at the end.
const LAST_VALUE: usize = 1_000;
/// The final writes use this many keys and fill this many segments for each master.
const LAST_KEYS: usize = 4;
const LAST_SEGMENTS: usize = 6;

impl Run {
    /// Checks whether the cluster is healthy again. Returns true when the run is over.
    pub(super) fn check_health(&mut self, now: Micros) -> bool {
        // Kills and restarts may still have been pending when the faults stopped.
        faults::end(&mut self.world);
        self.restart_after_disk_repairs();
        faults::record_recovered(&mut self.world);
        self.check_group_works(now);
        self.give_up_losses(now);
        self.add_room_for_adoptions();
        if self.waits_for_a_liar(now) {
            self.world.schedule(now + POLL, DriverStep::Health);
            return false;
        }
        let mut lacking = self.lacking();
        match self.layout.poll(&self.world) {
            Ok(end) => self.report.layout = end,
            Err(why) => lacking.push(why),
        }
        if lacking.is_empty() || self.read_since.is_some() {
            self.record_full_tablets();
        }
        if lacking.is_empty() && !self.step_last_wave() {
            if let Some(since) = self.read_since {
                // Tablets that the promise does not cover may have come back during the last reads.
                if self.begin_last_audit() {
                    self.world.schedule(now + POLL, DriverStep::Health);
                    return false;
                }
                self.check_last_calls(since);
                return true;
            }
            self.read_since = Some(self.world.history.tick());
            self.read_everything();
            self.begin_last_audit();
            self.begin_last_front();
            self.take_last_snapshot();
        } else if now > self.quiet_since + SETTLE_TIMEOUT && self.read_since.is_none() {
            self.stop_workloads();
        }
        let gives_up = self.quiet_since + CONVERGENCE;
        if !lacking.is_empty() && now > gives_up {
            let lacking = lacking.join("; ");
            let free = self.free_frames();
            let standbys = self.standby_states();
            self.find(&format!(
                "not whole again after {CONVERGENCE:?}: {lacking}; free frames: {free:?}; \
                 standbys: {standbys:?}"
            ));
            return true;
        }
        self.world.schedule(now + POLL, DriverStep::Health);
        false
    }

    /// A process never trusts a failed disk again. So it stays on probation, where no master frees its
    /// replicas, until the operator who has repaired the disk restarts it.
    fn restart_after_disk_repairs(&mut self) {
        let world = &mut self.world;
        let Some(state) = inspect::recorded(world) else { return };
        let now = world.events.now();
        for machine in Vec::from_iter(world.server_machines()) {
            if let Some(process) = world.machines[machine].process
                && world.machines[machine].frame_disk.is_some_and(|disk| disk.trouble.is_none())
                && world.server(machine).is_some_and(|it| state.probation().contains(&it.server()))
                && world.backup(machine).is_some_and(|mut it| it.disk_report(now).error.is_some())
            {
                world.kill(process, Death::Kill);
                world.start(machine);
            }
        }
    }

    /// Every tablet must be served although a backup lies. Then, or when that has taken too long,
    /// its machine is reinstalled.
    fn waits_for_a_liar(&mut self, now: Micros) -> bool {
        if self.world.liar.is_none() {
            return false;
        }
        let state = inspect::recorded(&self.world);
        let down = state.map_or_else(Vec::new, |state| self.down(&state));
        if !down.is_empty() && now < self.quiet_since + SETTLE_TIMEOUT {
            return true;
        }
        self.report.held_up |= !down.is_empty();
        if !down.is_empty() {
            self.world.log(format_args!("-- a liar holds up: {}", down.join("; ")));
        }
        self.world.reset_liar();
        false
    }

    /// Tablets that should be served, and are not.
    fn down(&self, state: &State) -> Vec<String> {
        let unserved = self.unserved(state);
        let promised = unserved.iter().filter(|(_, promised)| *promised);
        let down = promised.map(|(server, _)| {
            let why = self.why_down(*server);
            format!("the tablets of {server:?} are down: {why}")
        });
        down.chain(self.not_served(state, &unserved)).collect()
    }

    /// With a tablet down for good, every operation on it takes its whole deadline.
    pub(super) fn stop_workloads(&mut self) {
        for machine in self.clients.clone() {
            self.world.instruct_teller(machine, &[]);
            let process = self.world.machines[machine].process;
            let _ = process.and_then(|process| {
                self.world.with(process, |node, _| {
                    if let SimNode::Client(client) = node {
                        client.driver.workload_mut().stop();
                    }
                })
            });
        }
    }

    fn why_down(&self, server: ServerId) -> String {
        let reports = self.recoveries().into_iter();
        let mut reports = reports.filter(|report| report.master == server);
        let report = reports.next();
        report.map_or_else(|| "nobody leads".into(), |report| report.phase)
    }

    /// Lists the reasons why the cluster is not healthy yet.
    pub(super) fn lacking(&mut self) -> Vec<String> {
        let mut lacking = Vec::new();
        for machine in self.clients.iter().chain(&self.ballast_client()) {
            if let Some(client) = self.world.client(*machine)
                && !client.is_idle()
            {
                lacking.push(format!(
                    "{} has {} calls under way",
                    self.world.machines[*machine].address,
                    client.in_flight()
                ));
            }
        }
        lacking.extend(self.group_problems());
        lacking.extend(self.pending_snapshots());
        lacking.extend(self.pending_restores());
        lacking.extend(self.pending_moves());
        lacking.extend(self.pending_transactions());
        lacking.extend(self.pending_crowd());
        lacking.extend(self.pending_fronts());
        lacking.extend(self.pending_cold_calls());
        let Some(coordinator) = inspect::recorded(&self.world) else {
            return vec!["the coordinators have decided nothing".into()];
        };
        lacking.extend(self.down(&coordinator));
        lacking.extend(self.pending_adoptions(&coordinator));
        let masters = inspect::live_masters(&self.world, &coordinator);
        for (machine, server) in &masters {
            let stats =
                self.world.master(*machine).map(|master| master.stats()).unwrap_or_default();
            if self.world.master(*machine).is_some_and(|master| master.store().is_throttled()) {
                lacking.push(format!("the log of {server:?} stays full: {stats:?}"));
            }
            if stats.under_replicated > 0 {
                lacking.push(format!(
                    "{server:?} has {} segments that lack a replica of {:?}",
                    stats.under_replicated,
                    inspect::placement(&self.world, *machine)
                ));
            }
        }
        if lacking.is_empty() {
            let all_served =
                self.unserved(&coordinator).is_empty() && coordinator.adoptions().next().is_none();
            lacking.extend(self.leaks(&masters, all_served));
        }
        lacking
    }

    /// Tablets that their owner does not serve, except those that the promise does not cover.
    fn not_served(&self, state: &State, unserved: &[(ServerId, bool)]) -> Vec<String> {
        let mut lacking = Vec::new();
        let excused =
            |owner: ServerId| unserved.iter().any(|(dead, promised)| *dead == owner && !promised);
        let is_there = |tablet: &Tablet| {
            let mut servers = self.world.server_machines();
            let owner = servers.find_map(|machine| {
                let node = self.world.server(machine)?;
                (node.server() == tablet.owner).then_some(node)
            });
            let master = owner.and_then(|node| node.master());
            master.is_some_and(|master| {
                let tablets = master.store().tablets();
                tablets.owns_range(tablet.table, tablet.first, tablet.last)
            })
        };
        let kept = state.tables().iter().filter(|record| record.dropping.is_none());
        for tablet in kept.flat_map(|record| &record.table.tablets) {
            let served = tablet.state == TabletState::Normal && is_there(tablet);
            if !served && !excused(tablet.owner) {
                lacking.push(format!("nobody serves {tablet:?}"));
            }
        }
        lacking
    }

    fn record_full_tablets(&mut self) {
        let Some(state) = inspect::recorded(&self.world) else { return };
        for owner in inspect::full_masters(&self.world, &state) {
            let mut tablets = inspect::tablets(&state, owner);
            tablets.retain(|tablet| !self.full_tablets.contains(tablet));
            self.full_tablets.extend(tablets);
        }
    }

    /// Nothing is broken any more: every key that is served can be read, and written where there is
    /// memory.
    fn check_last_calls(&mut self, since: u64) {
        let Some(state) = inspect::recorded(&self.world) else {
            return;
        };
        let has_failed = |operation: &RecordedOp| {
            operation.invoked > since
                && matches!(operation.outcome, Observed::Failed | Observed::Unknown)
        };
        // Any failure that no full master explains is a finding below.
        self.report.is_filled =
            (self.standbys.is_some() || self.fronts.is_some() || self.ballast.is_some())
                && self.world.history.keys().flat_map(|(_, operations)| operations).any(has_failed);
        let hasher = inspect::hasher(&state);
        let failed = |place: &TableKey, operation: &&RecordedOp| {
            // A remove frees memory, so it must always succeed.
            let grows = operation.action.mutates()
                && !matches!(operation.action, Invocation::Remove { .. });
            let may_fail =
                grows && inspect::tablet_of(&hasher, &self.full_tablets, place).is_some();
            has_failed(operation) && !may_fail
        };
        let lost: Vec<String> = self
            .world
            .history
            .keys()
            .filter_map(|(place, operations)| {
                let last = operations.iter().find(|operation| failed(place, operation))?;
                let key = String::from_utf8_lossy(&place.1);
                let what = match last.action.mutates() {
                    true => "write",
                    false => "read",
                };
                Some(format!("the last {what} of {key} failed: {:?}", last.outcome))
            })
            .collect();
        if let Some(first) = lost.first() {
            self.find(first);
        }
    }

    /// Frames in use that no living master's log accounts for, or too few.
    pub(super) fn leaks(&mut self, masters: &[(usize, ServerId)], all_served: bool) -> Vec<String> {
        let mut wanted = BTreeSet::new();
        for (machine, server) in masters {
            for (segment, backups) in inspect::placement(&self.world, *machine) {
                for backup in backups {
                    wanted.insert((backup, *server, segment));
                }
            }
        }
        let mut found = BTreeSet::new();
        for (_, server) in masters {
            for held in inspect::held(&mut self.world, *server) {
                let backup = self.world.server(held.machine).map(|node| node.server());
                for (info, _) in held.replicas {
                    found.insert((backup.unwrap_or_default(), *server, info.segment));
                }
            }
        }
        let mut leaks: Vec<String> = wanted
            .difference(&found)
            .map(|(backup, master, segment)| format!("{backup:?} lacks {master:?} {segment:?}"))
            .collect();
        // Former backups of an open head keep their replicas until that head is closed.
        let heads: Vec<(ServerId, SegmentId)> = masters
            .iter()
            .filter_map(|(machine, server)| Some((*server, inspect::head(&self.world, *machine)?)))
            .collect();
        let (kept, extra): (Vec<_>, Vec<_>) = found
            .difference(&wanted)
            .partition(|(_, master, segment)| heads.contains(&(*master, *segment)));
        leaks.extend(extra.into_iter().map(|(backup, master, segment)| {
            format!("{backup:?} still has {master:?} {segment:?}")
        }));
        // Frames of masters declared crashed are kept until they are recovered.
        if leaks.is_empty() && kept.is_empty() && all_served {
            leaks.extend(self.lost_frames(&wanted));
        }
        leaks
    }

    /// Frames that are in use without holding a complete replica.
    pub(super) fn lost_frames(
        &self,
        wanted: &BTreeSet<(ServerId, ServerId, SegmentId)>,
    ) -> Vec<String> {
        let mut lost = Vec::new();
        for machine in self.world.server_machines() {
            let Some(node) = self.world.server(machine) else {
                continue;
            };
            let Some(backup) = node.backup() else {
                continue;
            };
            let count = wanted.iter().filter(|(b, _, _)| *b == node.server()).count();
            let used = backup.stats().used as usize;
            if used != count {
                let server = node.server();
                lost.push(format!("{server:?} has {used} frames in use for {count} replicas"));
            }
        }
        lost
    }

    pub(super) fn read_everything(&mut self) {
        // Nobody serves the tablets of a master that is dead.
        let Some(coordinator) = inspect::recorded(&self.world) else {
            return;
        };
        let dead: Vec<_> =
            self.dead.keys().flat_map(|dead| inspect::tablets(&coordinator, *dead)).collect();
        let Some(first) = self.clients.first().copied() else {
            return;
        };
        let Some(client) = self.world.client(first) else {
            return;
        };
        let hasher = inspect::hasher(&coordinator);
        let is_served = |place: &TableKey| inspect::tablet_of(&hasher, &dead, place).is_none();
        let places = self.world.history.keys().map(|(place, _)| place);
        let places = places.filter(|place| client.tables().contains(&place.0) && is_served(place));
        // The client of the cold objects has its own rule for the table of a key.
        let (own, cold): (Vec<_>, Vec<_>) =
            places.cloned().partition(|place| client.place(&place.1).as_ref() == Some(place));
        let read = |(_, key): TableKey| ClientStep::Key(key, Invocation::Read);
        // Enough overwrites that every head rolls over and something can be cleaned, then a look at
        // everything.
        let segment = self.world.config.settings.segment_size as usize;
        let masters =
            self.world.server_machines().filter(|m| inspect::is_master(&self.world, *m)).count();
        let writes = masters * LAST_SEGMENTS * segment / LAST_VALUE;
        let mut steps = Vec::new();
        for number in 0..writes {
            let key = format!("last{}", number % (LAST_KEYS * masters)).into_bytes();
            if client.place(&key).is_some_and(|place| is_served(&place)) {
                let mut value = format!("last{number}-").into_bytes();
                value.resize(LAST_VALUE, b'.');
                steps.push(ClientStep::Key(key, Invocation::write(value)));
            }
        }
        if self.unserved(&coordinator).is_empty() {
            steps.push(ClientStep::Scan);
        }
        steps.extend(own.into_iter().map(read));
        // From now on the cleaners free all dead entries.
        for machine in self.world.server_machines().collect::<Vec<_>>() {
            self.world.with_server(machine, |node, context| node.clean_all(context.now));
        }
        self.world.instruct_client(first, steps);
        if let Some(machine) = self.cold_client() {
            self.world.instruct_client(machine, cold.into_iter().map(read).collect());
        }
    }
}
