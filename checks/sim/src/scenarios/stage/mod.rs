//! The cluster of a scenario: one master, some backups and scripted clients.

mod after;
mod disks;
mod layout;
mod links;
mod moves;
mod standbys;

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_coordinator::limits::IMAGE_AFTER;
use ramkeep_coordinator::state::State;
use ramkeep_wire::coordinator::{Request, Roles, Settings};
use ramkeep_wire::{LogPosition, Micros, ProtocolVersion, SegmentId, ServerId, TableId};

pub(super) use self::disks::disk;
pub(super) use self::layout::ServerPlan;
pub(super) use self::standbys::StandbyPlan;
use super::Played;
use crate::check::check_history;
use crate::check::log_end::MasterRecord;
use crate::check::tails::check_tails;
use crate::history::{Invocation, Observed, RecordedOp, TableKey};
use crate::inspect::{self, HeldSegments};
use crate::network::{Delays, Direction, ProcessId};
use crate::trace::Lines;
use crate::workload::client::ClientConfig;
use crate::workload::tables::{AdminConfig, AdminDriver};
use crate::workload::{ClientStep, Mix, Workload};
use crate::world::{Death, World, WorldConfig};

/// Replicas of each segment.
pub(super) const REPLICAS: u8 = 2;
pub(super) const SEGMENT: u32 = 8 << 10;
/// Frames of each backup.
const FRAMES: u32 = 256;
/// Bytes of a partition: more than any log has.
const PARTITION: u64 = 1 << 30;

/// A cluster with one master and a script.
#[derive(Debug)]
pub struct ScenarioStage {
    /// The cluster.
    pub world: World,
    /// The machines of the coordinators.
    pub coordinators: Vec<usize>,
    /// The first coordinator's machine.
    pub coordinator: usize,
    /// The master's machine.
    pub master: usize,
    /// The backups' machines.
    pub backups: Vec<usize>,
    /// The clients' machines.
    pub clients: Vec<usize>,
}

impl ScenarioStage {
    /// A cluster with this many backups and two clients, ready to serve.
    pub fn new(backups: usize, lines: Lines) -> Result<Self, String> {
        Self::build(REPLICAS, 1, backups, FRAMES, PARTITION, lines)
    }

    /// The same, with another number of copies.
    pub fn with(replicas: u8, backups: usize, lines: Lines) -> Result<Self, String> {
        Self::build(replicas, 1, backups, FRAMES, PARTITION, lines)
    }

    /// The same, whose backups have this many frames.
    pub fn with_frames(frames: u32, backups: usize, lines: Lines) -> Result<Self, String> {
        Self::build(REPLICAS, 1, backups, frames, PARTITION, lines)
    }

    /// The same with a group of this many coordinators.
    pub fn with_group(group: u32, backups: usize, lines: Lines) -> Result<Self, String> {
        Self::build(REPLICAS, group, backups, FRAMES, PARTITION, lines)
    }

    /// The same, where every master gets a partition of a crashed master's log.
    pub fn with_small_partitions(backups: usize, lines: Lines) -> Result<Self, String> {
        Self::build(REPLICAS, 1, backups, FRAMES, 1, lines)
    }

    /// The same with four backups, where every process is of `release` and snapshots are frequent.
    pub fn of_release(release: ProtocolVersion, group: u32, lines: Lines) -> Result<Self, String> {
        let mut world = Self::world(REPLICAS, PARTITION, lines);
        world.releases.usual = release;
        world.config.image_after = 256;
        Self::within(world, group, 4, FRAMES)
    }

    /// The same, whose machines are dealt to this many failure domains in turn.
    pub fn in_domains(domains: usize, backups: usize, lines: Lines) -> Result<Self, String> {
        let mut world = Self::world(REPLICAS, PARTITION, lines);
        world.domains = (0..domains).map(|rack| format!("rack{rack}")).collect();
        Self::within(world, 1, backups, FRAMES)
    }

    /// The same with balancing, which may split the table anywhere.
    pub fn balancing(backups: usize, lines: Lines) -> Result<Self, String> {
        let mut stage = Self::new(backups, lines)?;
        stage.ask(Request::SetBalancing(true))?;
        Ok(stage)
    }

    /// The same, whose coordinator balances without being asked, and keeps the table on one master.
    pub fn placing(backups: usize, lines: Lines) -> Result<Self, String> {
        let mut world = Self::world(REPLICAS, PARTITION, lines);
        world.balances = true;
        Self::within(world, 1, backups, FRAMES)
    }

    fn build(
        replicas: u8,
        group: u32,
        backups: usize,
        frames: u32,
        partition_bytes: u64,
        lines: Lines,
    ) -> Result<Self, String> {
        let world = Self::world(replicas, partition_bytes, lines);
        Self::within(world, group, backups, frames)
    }

    fn world(replicas: u8, partition_bytes: u64, lines: Lines) -> World {
        World::new(WorldConfig {
            seed: 1,
            settings: Settings {
                replicas,
                lease_us: 50_000,
                backup_wait_us: 500_000,
                heartbeat_us: 50_000,
                suspect_us: 400_000,
                segment_size: SEGMENT,
            },
            delays: Delays { usual: (50, 60), late_per_mille: 0, late: (0, 0) },
            sync: vec![(500, 600)],
            partition_bytes,
            image_after: IMAGE_AFTER,
            reconnect: Duration::from_millis(10),
            lines,
        })
    }

    fn within(world: World, group: u32, backups: usize, frames: u32) -> Result<Self, String> {
        Self::with_memory(world, group, backups, frames, 60 * u64::from(SEGMENT))
    }

    fn with_memory(
        mut world: World,
        group: u32,
        backups: usize,
        frames: u32,
        memory: u64,
    ) -> Result<Self, String> {
        let coordinators = world.add_coordinators(group);
        let coordinator = coordinators[0];
        let roles = |master| Roles { master, backup: !master };
        let master = world.add_server(roles(true), 1, memory);
        let backups =
            (0..backups).map(|_| world.add_server(roles(false), frames, memory)).collect();
        let clients = (0..2).map(|number| add_scripted_client(&mut world, number)).collect();
        let mut stage = Self { world, coordinators, coordinator, master, backups, clients };
        stage.until("the clients know their table", |stage| {
            stage.clients.iter().all(|c| stage.table_of(*c).is_some())
        })?;
        // The backups that joined late are connected as well.
        stage.pass(300);
        Ok(stage)
    }

    fn table_of(&self, client: usize) -> Option<TableId> {
        self.world.client(client)?.tables().first().copied()
    }

    /// The clients' table.
    #[must_use]
    pub fn table(&self) -> TableId {
        self.table_of(self.clients[0]).unwrap_or_default()
    }

    /// Lets this many milliseconds pass.
    pub fn pass(&mut self, milliseconds: u64) {
        self.pass_us(milliseconds * 1_000);
    }

    /// Lets this many microseconds pass.
    pub fn pass_us(&mut self, microseconds: u64) {
        let end = self.world.events.now() + Duration::from_micros(microseconds);
        self.world.schedule(end, crate::schedule::DriverStep::Wake);
        while self.world.events.now() < end && self.world.step().is_some() {}
    }

    /// Lets one event happen.
    pub fn step(&mut self) {
        self.world.step();
    }

    /// Lets time pass until something holds, for 30 seconds at most.
    pub fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Played {
        let end = self.world.events.now() + Duration::from_secs(30);
        while !holds(self) {
            if self.world.events.now() > end || self.world.step().is_none() {
                return Err(format!("timed out waiting until: {what}"));
            }
        }
        Ok(())
    }

    /// Runs until the master asks the coordinators to record a change of its backups.
    pub fn until_change_is_requested(&mut self) -> Played {
        self.until("the change is to be recorded", |stage| {
            stage.world.server(stage.master).is_some_and(|node| node.core.has_open_master_request())
        })
    }

    /// Runs until an admin has finished its rounds.
    pub fn until_admin_is_idle(&mut self, admin: usize, what: &str) -> Played {
        self.until(what, |stage| stage.world.admin(admin).is_some_and(AdminDriver::is_idle))
    }

    /// The process on a machine.
    #[must_use]
    pub fn process(&self, machine: usize) -> ProcessId {
        self.world.machines[machine].process.expect("the script uses only running machines")
    }

    /// Kills the process on a machine.
    pub fn kill(&mut self, machine: usize) {
        self.world.kill(self.process(machine), Death::Kill);
    }

    /// Pauses the process on a machine.
    pub fn pause(&mut self, machine: usize, time: Duration) {
        self.world.pause(self.process(machine), time);
    }

    /// Starts an operation without waiting for its answer.
    pub fn begin(&mut self, client: usize, key: &str, action: Invocation) {
        let steps = vec![ClientStep::Key(key.into(), action)];
        let begun = self.world.instruct_client(self.clients[client], steps);
        begun.expect("the clients of a scenario keep running");
    }

    pub fn begin_write(&mut self, client: usize, key: &str, value: &str) {
        self.begin(client, key, Invocation::write(value));
    }

    /// A client writes and is answered.
    pub fn write(&mut self, key: &str, value: &str) -> Played {
        self.begin_write(0, key, value);
        self.until("a write is answered", |stage| stage.idle())?;
        match &self.last(key).outcome {
            Observed::Written { .. } => Ok(()),
            other => Err(format!("the write of {key} was answered {other:?}")),
        }
    }

    /// Whether no client waits for an answer.
    #[must_use]
    pub fn idle(&self) -> bool {
        self.clients.iter().all(|c| self.world.client(*c).is_some_and(|c| c.is_idle()))
    }

    /// The operation on a key that began last.
    #[must_use]
    pub fn last(&self, key: &str) -> &RecordedOp {
        let operations = self.operations(key).iter();
        let last = operations.max_by_key(|operation| operation.invoked);
        last.expect("the script began one")
    }

    /// All operations on a key.
    #[must_use]
    pub fn operations(&self, key: &str) -> &[RecordedOp] {
        let place = (self.table(), key.as_bytes().to_vec());
        self.world.history.of(&place)
    }

    /// Checks that no process has broken a rule, such as answering without a lease.
    pub fn no_violations(&self) -> Played {
        match self.world.violations.first() {
            None => Ok(()),
            Some(violation) => Err(violation.clone()),
        }
    }

    /// Whether the last operation on a key is answered.
    #[must_use]
    pub fn answered(&self, key: &str) -> bool {
        self.last(key).returned != u64::MAX
    }

    #[must_use]
    pub fn master_id(&self) -> ServerId {
        self.server_of(self.master)
    }

    /// Whether this many bytes of the head are appended and not durable.
    #[must_use]
    pub fn master_has(&self, bytes: u64) -> bool {
        let Some(master) = self.world.master(self.master) else {
            return false;
        };
        let durable = master.store().durability().position();
        let appended = master.store().writer().log().appended_position();
        appended.0 >= durable.0 + bytes
    }

    /// The head of the master's log.
    #[must_use]
    pub fn head(&self) -> SegmentId {
        inspect::head(&self.world, self.master).unwrap_or_default()
    }

    /// The machines of a segment's backups, as the master counts on them.
    #[must_use]
    pub fn backups_of(&self, segment: SegmentId) -> Vec<usize> {
        let Some(master) = self.world.master(self.master) else {
            return Vec::new();
        };
        let ids = master.backups_of(segment);
        let runs = |machine: &usize| ids.contains(&self.server_of(*machine));
        self.backups.iter().copied().filter(runs).collect()
    }

    /// Cuts the link from `first` to `second`, or both ways, for the given time.
    pub fn cut(&mut self, first: usize, second: usize, direction: Direction, milliseconds: u64) {
        let until = self.now() + Duration::from_millis(milliseconds);
        let first = self.process(first);
        let second = self.process(second);
        self.world.network.cut(&mut self.world.events, first, second, direction, until);
    }

    /// Cuts the links from a machine to all backups.
    pub fn cut_from_backups(&mut self, machine: usize, direction: Direction, milliseconds: u64) {
        for backup in self.backups.clone() {
            self.cut(machine, backup, direction, milliseconds);
        }
    }

    /// The true time.
    #[must_use]
    pub fn now(&self) -> Micros {
        self.world.events.now()
    }

    /// Breaks what connections there are between two machines.
    pub fn sever(&mut self, first: usize, second: usize) {
        let first = self.process(first);
        let second = self.process(second);
        for connection in self.world.network.connections_between(first, second) {
            self.world.network.sever(&mut self.world.events, connection, 100..=200);
        }
    }

    /// Breaks what connections there are between two machines. The first learns of it at once; what
    /// it has sent arrives this many milliseconds later.
    pub fn sever_late(&mut self, first: usize, second: usize, milliseconds: u64) {
        let late = self.now() + Duration::from_millis(milliseconds);
        let first = self.process(first);
        let second = self.process(second);
        for connection in self.world.network.connections_between(first, second) {
            self.world.network.sever_late(&mut self.world.events, connection, first, late);
        }
    }

    /// What the backups hold of the master's segments.
    pub fn held(&mut self) -> Vec<HeldSegments> {
        let master = self.master_id();
        inspect::held(&mut self.world, master)
    }

    /// What the coordinator has recorded of the master.
    pub fn record(&self) -> Result<MasterRecord, String> {
        let coordinator = self.state()?;
        inspect::master_record(&coordinator, self.master_id())
            .ok_or_else(|| "the coordinator does not know the master".into())
    }

    /// Whether all that clients were told survives the loss of the master and of these machines.
    pub fn survives(&mut self, down: &[usize]) -> Played {
        self.survives_and(down, 0)
    }

    /// The same, and the loss of any `more` machines.
    pub fn survives_and(&mut self, down: &[usize], more: usize) -> Played {
        let record = self.record()?;
        self.is_replayed_by(&record, down, more)
    }

    /// The same, by what the coordinator had recorded.
    pub fn is_replayed_by(&mut self, record: &MasterRecord, down: &[usize], more: usize) -> Played {
        let held = inspect::held(&mut self.world, record.master);
        let down: BTreeSet<usize> = down.iter().copied().collect();
        // The master is the first owner of every key.
        let owned = |_: &TableKey| Some(LogPosition::ZERO);
        inspect::check_master(&self.world, &held, record, &owned, &down, more)
            .map(|_| ())
            .map_err(|why| why.to_string())
    }

    /// Begins to write more than the head has room for.
    pub fn begin_fill(&mut self) {
        let head = self.head();
        for number in 0..=SEGMENT / 900 {
            let key = format!("fill{}-{number}", head.0);
            self.begin_write(0, &key, &".".repeat(900));
        }
    }

    /// Fills the head so that the log rolls over.
    pub fn roll(&mut self) -> Played {
        let head = self.head();
        let mut number = 0;
        while self.head() == head {
            self.write(&format!("fill{}-{number}", head.0), &".".repeat(900))?;
            number += 1;
        }
        Ok(())
    }

    /// The machine of the coordinator that leads.
    pub fn leader(&self) -> Result<usize, String> {
        self.world.leader().ok_or_else(|| "nobody leads".into())
    }

    /// Adds an admin that creates and drops `rounds` tables.
    pub fn add_admin(&mut self, rounds: u32, think: u64) -> usize {
        self.world.add_admin(AdminConfig { leases: 0, number: 0, think, rounds })
    }

    /// Operations of clients that failed.
    #[must_use]
    pub fn failed(&self) -> u64 {
        let clients = self.clients.iter().filter_map(|m| self.world.client(*m));
        clients.map(|client| client.failed()).sum()
    }

    /// What the coordinators have decided.
    pub fn state(&self) -> Result<std::sync::Arc<State>, String> {
        inspect::recorded(&self.world).ok_or_else(|| "the coordinators have decided nothing".into())
    }

    /// Checks that the group checker and the admins have found no violation.
    pub fn group_is_sound(&self) -> Played {
        let admins = (0..self.world.machines.len()).filter_map(|m| self.world.admin(m));
        let complaints = admins.flat_map(|admin| &admin.complaints);
        let found = self.world.group.findings().iter().chain(complaints).next();
        found.map_or(Ok(()), |found| Err(found.clone()))
    }

    /// Heals the cluster and runs the final checks.
    pub fn close(mut self) -> Played {
        self.group_is_sound()?;
        self.world.network.heal(&mut self.world.events);
        for machine in 0..self.world.machines.len() {
            if self.world.machines[machine].process.is_none() {
                self.world.start(machine);
            }
        }
        self.until("everybody is answered", ScenarioStage::idle)?;
        self.no_violations()?;
        self.group_is_sound()?;
        if let Some(ledger) = &self.world.ledger {
            let mut findings = check_tails(ledger, &self.world.history).findings;
            return findings.pop().map_or(Ok(()), Err);
        }
        let violations = check_history(&self.world.history);
        match violations.first() {
            None => Ok(()),
            Some((place, why)) => Err(format!("{place:?}: {why}")),
        }
    }
}

/// Adds a client that does only what a script tells it.
pub(crate) fn add_scripted_client(world: &mut World, number: u32) -> usize {
    let config = ClientConfig {
        tables: 1,
        number,
        sessions: 1,
        deadline: Duration::from_secs(5),
        depth: 64,
        think: 0,
    };
    let workload = Workload::new(world.rng.fork(number.into()), number, Mix::NOTHING);
    world.add_client(config, workload)
}

/// Fails with `what` unless `holds` is true.
pub(super) fn ensure(holds: bool, what: &str) -> Played {
    if holds { Ok(()) } else { Err(what.to_owned()) }
}
