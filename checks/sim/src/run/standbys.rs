//! The standbys of a run. Masters crash or leave while their standbys are ready, and further faults
//! wait for the moments of each takeover.
//!
//! # Invariants
//! 1. A run without standbys draws nothing here.
//!
//! # The faults and checks
//! With `--standbys`, most masters are backups too, and request a standby from their first bytes
//! on. A further client writes objects that never change, so that only adopted segments have them.
//! In some seeds the masters differ in memory. The thread of a standby may be very slow, so
//! followers lag and adoptions last for seconds.
//!
//! Masters are killed, or leave as after SIGTERM, while their standbys are ready. Further faults
//! wait until a standby replays the tail, copies, or has just finished:
//!
//! - The standby, the leader or a backup crashes.
//! - Ranges move away from the standby.
//! - Bits flip in its adopted replicas, or one of their pages becomes zeros between two reads. Such a
//!   page also strikes standbys that only follow.
//! - With `--power`, the power fails. An orderly stop also makes each server leave.
//!
//! The check of durability replays both logs of a standby, each under its own name and key. The
//! crashed master counts against the promise until its adoption ends. At the end of a run every
//! adoption must be over. If one waits for memory that no master has, the operator adds a server.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ramkeep_coordinator::state::State;
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::indexes::SortedBy;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::standby::StandbyState;
use ramkeep_wire::{KeyHash, MoveId, SegmentId, ServerId};

use super::{Options, Run};
use crate::faults::Fault;
use crate::history::Invocation;
use crate::rng::Rng;
use crate::scenarios::add_scripted_client;
use crate::schedule::DriverStep;
use crate::workload::ClientStep;
use crate::world::{MachineRole, World};
use crate::{faults, inspect};

/// The most masters that end for a takeover in one run.
const MAX_FAILOVERS: u64 = 5;
/// The most standbys that end during their takeovers.
const MAX_SECOND_CRASHES: u32 = 3;
/// The planned logs. The simulated logs are short, so only a small one makes a standby move adopted data away.
const PLANNED_PERCENTS: [Option<u64>; 6] = [None, None, None, None, Some(10), Some(40)];
const PLAN_STREAM: u64 = 199;
/// The number of the client that writes the cold objects, which no other has.
const COLD_CLIENT: u32 = 2_000_000;
/// How many cold objects a run has, and the bytes of each value.
const COLD_OBJECTS: [u64; 4] = [30, 60, 100, 200];
const COLD_VALUE: usize = 700;
/// The cold objects take at most `1 / COLD_PART` of the masters' memory.
const COLD_PART: u64 = 6;
/// The numbers of indexes that an uneven seed chooses from. Each has the text of every cold object.
const COLD_INDEXES: [u64; 3] = [2, 5, 7];
/// Operations on cold objects at each moment of a takeover.
const COLD_STEPS: u64 = 8;
/// A master has room for a relief if this many segments are free.
const RELIEF_SEGMENTS: u64 = 3;

/// The chance that a lent page will fail, in percent: at a stage of a takeover, and for a follower at
/// each attempt to end a master.
const ADOPTED_PAGE_CHANCE: u64 = 40;
const FOLLOWED_PAGE_CHANCE: u64 = 5;

/// What standbys have done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StandbyCounts {
    /// Adoptions that were decided.
    pub takeovers: usize,
    /// Those of them whose standby was declared crashed before their end.
    pub second_crashes: usize,
    /// Moves from a standby whose memory was too small.
    pub reliefs: usize,
    /// Damaged adopted segments that were fetched again.
    pub repairs: usize,
    /// Lent pages that became zeros between two reads.
    pub failed_pages: usize,
    /// Servers that began to leave.
    pub leaves: usize,
}

impl StandbyCounts {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        self.takeovers += other.takeovers;
        self.second_crashes += other.second_crashes;
        self.reliefs += other.reliefs;
        self.repairs += other.repairs;
        self.failed_pages += other.failed_pages;
        self.leaves += other.leaves;
    }
}

impl fmt::Display for StandbyCounts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { takeovers, second_crashes, reliefs, repairs, failed_pages, leaves } = self;
        write!(
            out,
            "{takeovers} takeovers, {second_crashes} second crashes during an adoption, \
             {reliefs} relief moves, {repairs} repairs, {failed_pages} failed pages; \
             {leaves} servers left"
        )
    }
}

/// How far a standby's takeover is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TakeoverStage {
    /// Its log names adopted segments, and nothing is decided.
    Replaying,
    /// The adoption is decided.
    Copying,
    /// Its log no longer names the segments, but the coordinators have not heard of that.
    Copied,
}

/// The plan and the observations of a run with standbys.
#[derive(Debug)]
pub(super) struct RunStandbys {
    rng: Rng,
    /// The stream of failing pages.
    pages: Rng,
    failovers_left: u64,
    second_crashes_left: u32,
    /// The machine of the client with the cold objects, and their number.
    cold: Option<(usize, u64)>,
    cold_writes: u64,
    /// The number of indexes that the table of the cold objects gets.
    cold_indexes: u64,
    /// The last machine that was added for a standby without memory.
    added: Option<usize>,
    stages: BTreeMap<ServerId, TakeoverStage>,
    /// Each adoption by its standby and its crashed master, and whether that standby has crashed.
    adoptions: BTreeMap<(ServerId, ServerId), bool>,
    reliefs: BTreeSet<MoveId>,
    /// The first adopted segment that each standby knows to be damaged.
    damaged: BTreeMap<ServerId, SegmentId>,
}

impl RunStandbys {
    /// The plan, if the seed has standbys. `world` has no servers yet.
    pub(super) fn draw(options: Options, world: &mut World) -> Option<Self> {
        let mut rng = options.standbys.then(|| Rng::new(options.seed).fork(99))?;
        let segment = u64::from(world.config.settings.segment_size);
        world.standby_from = Some(*rng.choose(&[0, 0, 0, segment / 4]));
        world.planned_percent = *Rng::new(options.seed).fork(PLAN_STREAM).choose(&PLANNED_PERCENTS);
        Some(Self {
            failovers_left: rng.below(1..MAX_FAILOVERS + 1),
            second_crashes_left: MAX_SECOND_CRASHES,
            cold: None,
            cold_writes: 0,
            cold_indexes: if options.uneven { *rng.choose(&COLD_INDEXES) } else { 0 },
            added: None,
            stages: BTreeMap::new(),
            adoptions: BTreeMap::new(),
            reliefs: BTreeSet::new(),
            damaged: BTreeMap::new(),
            pages: Rng::new(options.seed).fork(101),
            rng,
        })
    }

    /// Starts a client that writes objects which then lie still, so that adopted segments have them.
    pub(super) fn add_cold_objects(&mut self, world: &mut World) {
        let memory = world.machines.iter().filter_map(|machine| match &machine.role {
            MachineRole::Server(config) if config.roles.master => Some(config.memory),
            _ => None,
        });
        // An index takes about one and a half times the text. With their indexes, the objects may take twice as much.
        let most = memory.sum::<u64>() / COLD_PART / COLD_VALUE as u64;
        let most = most.min(2 * most / (1 + self.cold_indexes * 3 / 2));
        let objects = most.min(*self.rng.choose(&COLD_OBJECTS));
        let machine = add_scripted_client(world, COLD_CLIENT);
        self.cold = Some((machine, objects));
        let steps = (0..objects).map(|key| ClientStep::Key(cold_key(key), self.cold_write()));
        world.instruct_client(machine, steps.collect());
    }

    fn cold_write(&mut self) -> Invocation {
        self.cold_writes += 1;
        let text = format!("{:.<COLD_VALUE$}", self.cold_writes);
        Invocation::write(if self.cold_indexes > 0 {
            format!(r#"{{"text":"{text}"}}"#)
        } else {
            text
        })
    }

    /// The request for the next index that the table of the cold objects lacks.
    pub(super) fn next_index(&self, world: &World, state: &State) -> Option<Request> {
        let table = *world.client(self.cold?.0)?.tables().first()?;
        let count = state.indexes().of(table).count() as u64;
        let by = SortedBy::Field { name: "text".to_owned(), is_numeric: false };
        let name = format!("text{count}");
        (count < self.cold_indexes).then_some(Request::SetIndex {
            table,
            name,
            by: Some(by),
            once: None,
        })
    }

    /// Reads, overwrites and removes some cold objects.
    fn access_cold_objects(&mut self, world: &mut World) {
        let Some((machine, objects)) = self.cold else {
            return;
        };
        let steps = (0..COLD_STEPS).map(|_| {
            let action = match self.rng.index(4) {
                0 => Invocation::Read,
                1 => Invocation::remove(),
                _ => self.cold_write(),
            };
            ClientStep::Key(cold_key(self.rng.below(0..objects)), action)
        });
        world.instruct_client(machine, steps.collect());
    }

    /// Records the repairs and the reliefs of a running standby. Returns the stage that it has just reached.
    fn observe(
        &mut self,
        world: &World,
        state: &State,
        machine: usize,
        counts: &mut StandbyCounts,
    ) -> Option<TakeoverStage> {
        let master = world.master(machine)?;
        let me = master.me();
        let stage = match (inspect::is_adopting(world, machine), state.adopted_master(me)) {
            (true, None) => TakeoverStage::Replaying,
            (true, Some(_)) => TakeoverStage::Copying,
            (false, Some(_)) => TakeoverStage::Copied,
            (false, None) => return self.stages.remove(&me).and(None),
        };
        let progress = master.store().absorbing().map(|(_, progress)| progress).unwrap_or_default();
        let was_damaged = self.damaged.remove(&me);
        self.damaged.extend(progress.damaged.map(|segment| (me, segment)));
        let is_repaired = was_damaged.is_some_and(|was| progress.damaged.is_none_or(|is| is > was));
        counts.repairs += usize::from(is_repaired && stage == TakeoverStage::Copying);
        let moves =
            state.moves().open().filter(|open_move| open_move.from == me && progress.excess > 0);
        self.reliefs.extend(moves.map(|open_move| open_move.id));
        (self.stages.insert(me, stage) != Some(stage)).then_some(stage)
    }

    /// Asks for a move of some tablets, or of their upper halves, away from a standby.
    fn move_from(&mut self, world: &mut World, machine: usize) -> Option<()> {
        let state = inspect::recorded(world)?;
        let from = world.master(machine)?.me();
        let to = self
            .rng
            .pick(&Vec::from_iter(state.eligible_masters().into_iter().filter(|to| *to != from)))?;
        let mut ranges = Vec::new();
        for tablet in inspect::tablets(&state, from) {
            let first = match self.rng.index(3) {
                0 => continue,
                1 => KeyHash(tablet.first.0.midpoint(tablet.last.0)),
                _ => tablet.first,
            };
            ranges.push(TabletGrant { table: tablet.table, first, last: tablet.last });
        }
        let leader = world.leader().filter(|leader| !world.is_paused(*leader))?;
        let request = Request::BeginMove { ranges, from, to };
        world.with_coordinator(leader, |node, context| node.ask(context, &request))
    }
}

fn cold_key(number: u64) -> Vec<u8> {
    format!("cold{number}").into_bytes()
}

impl Run {
    /// Counts what standbys do, and aims faults at the stages that they have just reached.
    pub(super) fn observe_standbys(&mut self) {
        let (Some(plan), Some(state)) = (&mut self.standbys, inspect::recorded(&self.world)) else {
            return;
        };
        let counts = &mut self.report.standbys;
        for machine in Vec::from_iter(self.world.server_machines()) {
            let has_failed = self.faults.observe_failed_page(&mut self.world, machine);
            counts.failed_pages += usize::from(has_failed);
        }
        for (by, adoption) in state.adoptions() {
            let has_crashed = state.servers().by_id(by).is_some_and(|server| server.is_crashed());
            plan.adoptions.insert((by, adoption.master), has_crashed);
        }
        let observe =
            |machine| Some((machine, plan.observe(&self.world, &state, machine, counts)?));
        let reached = Vec::from_iter(self.world.server_machines().filter_map(observe));
        counts.takeovers = plan.adoptions.len();
        counts.second_crashes = plan.adoptions.values().filter(|crashed| **crashed).count();
        counts.reliefs = plan.reliefs.len();
        if self.quiet || self.trial.is_some() {
            return;
        }
        for (machine, stage) in &reached {
            plan.access_cold_objects(&mut self.world);
            if *stage != TakeoverStage::Copied && plan.pages.percent(ADOPTED_PAGE_CHANCE) {
                self.faults.fail_lent_page(&mut self.world, &mut plan.pages, *machine);
            }
            for _ in 0..plan.rng.index(if *stage == TakeoverStage::Copying { 4 } else { 2 }) {
                let most = *plan.rng.choose(&[1, 3_000, 30_000, 300_000]);
                let at = self.world.events.now() + plan.rng.micros(0..most);
                self.world.schedule(at, DriverStep::Adoption(*machine));
            }
        }
        reached.into_iter().for_each(|(_, stage)| self.aim_power_at(stage));
    }

    /// Ends a master, and schedules the next such step.
    pub(super) fn fail_over(&mut self) {
        let Some(plan) = self.standbys.as_mut().filter(|plan| plan.failovers_left > 0) else {
            return;
        };
        let world = &mut self.world;
        faults::record_recovered(world);
        if plan.pages.percent(FOLLOWED_PAGE_CHANCE)
            && let Some(machine) = plan.pages.pick(&Vec::from_iter(world.server_machines()))
        {
            self.faults.fail_lent_page(world, &mut plan.pages, machine);
        }
        let leaves = plan.rng.percent(35);
        let ended = self.faults.pick_for_failover(world).and_then(|machine| match leaves {
            true => self.faults.stop_server(world, machine),
            false => self.faults.crash_server(world, machine),
        });
        plan.failovers_left -= u64::from(ended.is_some());
        self.report.standbys.leaves += usize::from(leaves && ended.is_some());
        if ended.is_none() {
            // A standby is ready only once a segment is closed.
            plan.access_cold_objects(world);
        }
        let most = if ended.is_some() { 2_000_000 } else { 200_000 };
        world.schedule(world.events.now() + plan.rng.micros(1_000..most), DriverStep::FailOver);
    }

    /// Disturbs a takeover. In a run with disks, only the plan of power failures ends processes.
    pub(super) fn disturb_adoption(&mut self, machine: usize) {
        let Some(plan) = &mut self.standbys else {
            return;
        };
        let world = &mut self.world;
        let has_disks = !world.frame_disks.is_empty();
        match plan.rng.index(12) {
            0..3 => {
                _ = self.faults.damage_adopted(world, machine, !has_disks && plan.rng.percent(50));
            }
            3..5 => _ = plan.move_from(world, machine),
            _ if has_disks => {}
            5 => _ = self.faults.inject(world, Fault::KillLeader),
            6 => _ = self.faults.inject(world, Fault::KillBackup),
            _ if plan.second_crashes_left == 0 => {}
            way => {
                plan.second_crashes_left -= 1;
                match way == 7 && self.faults.stop_server(world, machine).is_some() {
                    true => self.report.standbys.leaves += 1,
                    false => _ = self.faults.crash_server(world, machine),
                }
            }
        }
    }

    /// What each living master says of its standby.
    pub(super) fn standby_states(&self) -> Vec<(ServerId, StandbyState)> {
        let masters = self.world.server_machines().filter_map(|machine| self.world.master(machine));
        masters
            .map(|master| (master.me(), master.failover_report(self.standbys.is_some()).standby))
            .collect()
    }

    /// An adoption that should have ended.
    pub(super) fn pending_adoptions(&self, state: &State) -> Option<String> {
        inspect::live_masters(&self.world, state).iter().find_map(|(machine, server)| {
            let progress = self.world.master(*machine)?.store().absorbing();
            let lasts = progress.is_some() || state.adopted_master(*server).is_some();
            lasts.then(|| {
                let masters =
                    self.world.server_machines().filter_map(|machine| self.world.master(machine));
                let room = Vec::from_iter(
                    masters.map(|master| (master.me(), master.stats().room, master.stats().memory)),
                );
                format!("{server:?} still adopts: {progress:?}; room and memory: {room:?}")
            })
        })
    }

    /// Adds a server, as `status` advises, if a standby waits for room that no master has.
    pub(super) fn add_room_for_adoptions(&mut self) {
        let world = &mut self.world;
        let has_joined = |machine| world.master(machine).is_some();
        let Some(plan) = self.standbys.as_mut().filter(|plan| plan.added.is_none_or(has_joined))
        else {
            return;
        };
        let least = RELIEF_SEGMENTS * u64::from(world.config.settings.segment_size);
        let has_room = |machine| world.master(machine).is_some_and(|m| m.stats().room > least);
        let overfull = world.server_machines().find(|machine| {
            let progress = world.master(*machine).and_then(|master| master.store().absorbing());
            progress.is_some_and(|(_, progress)| progress.excess > 0)
                && !world.server_machines().any(|other| other != *machine && has_room(other))
        });
        if let Some(machine) = overfull {
            plan.added = world.add_twin(machine);
        }
    }

    /// The machine of the client of the cold objects.
    pub(super) fn cold_client(&self) -> Option<usize> {
        self.standbys.as_ref()?.cold.map(|(machine, _)| machine)
    }

    /// The last calls are checked only when the client of the cold objects has all its answers too.
    pub(super) fn pending_cold_calls(&self) -> Option<String> {
        let machine = self.cold_client().filter(|_| self.read_since.is_some())?;
        let client = self.world.client(machine).filter(|client| !client.is_idle())?;
        Some(format!("the client of the cold objects has {} calls under way", client.in_flight()))
    }
}
