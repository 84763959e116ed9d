//! Runs with frames on disks, and power failures of any subset of machines.
//!
//! A run has some episodes. Each gives the clients work, may cause a plain fault, and then stops
//! machines: after a while, or at a crash point. The next may begin before the cluster is whole.

mod strikes;
mod verdict;

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_backup::{DiskOptions, ServerRam};
use ramkeep_wire::coordinator::Settings;
use ramkeep_wire::{Micros, ServerId};

use self::strikes::{Aim, PowerStep, Stop};
pub use self::verdict::PowerCounts;
use super::{Options, Run};
use crate::check::ledger::Ledger;
use crate::node::FrameDisk;
use crate::rng::Rng;
use crate::schedule::DriverStep;
use crate::workload::tables::AdminConfig;
use crate::world::World;

/// The latencies of disks, microseconds. With `--sync-every 0` only the first two fit in a lease.
const LATENCIES: [(u64, u64); 4] = [(100, 500), (500, 3_000), (2_000, 8_000), (10_000, 30_000)];
/// Their rates, bytes a second. With `--sync-every 0` only the first two count.
const RATES: [u64; 4] = [200 << 20, 20 << 20, 8 << 20, 1 << 20];

/// How many of a thousand syncs are slow in a seed with full masters.
const SLOW_PER_MILLE: u64 = 20;

/// What a seed does to the power, and so what it is promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PowerKind {
    /// Power goes without warning. Tails of logs may be lost.
    Sudden,
    /// Every server seals in time, or syncs each write. Nothing may be lost or asked.
    Lossless,
    /// The power stays, and one disk is bad. No operation may fail.
    BadDisk,
}

/// The plan and the progress of a run with disks.
#[derive(Debug)]
pub(super) struct PowerPlan {
    rng: Rng,
    pub(super) kind: PowerKind,
    options: DiskOptions,
    /// How many of a thousand syncs are slow.
    slow_per_mille: u64,
    /// The coordinators accept power losses by themselves.
    is_unattended: bool,
    /// The operator accepts them also while machines are still off.
    is_hasty: bool,
    /// Tablets move, so a failure may wait for a moment of a move.
    has_moves: bool,
    /// Machines that never come back from the first failure.
    scrapped: usize,
    /// The one machine whose disk may fail, or be slow for long.
    bad: Option<usize>,
    episodes: u32,
    /// What the next failure waits for.
    aim: Option<Aim>,
    /// The steps to come, by time and number.
    agenda: BTreeMap<(Micros, u64), PowerStep>,
    steps: u64,
    operator: usize,
    is_asking: bool,
    /// The time until which the leader said that a log has all writes.
    kept_until: BTreeMap<ServerId, u64>,
    counts: PowerCounts,
}

impl PowerPlan {
    pub(super) fn draw(run: Options, settings: &mut Settings) -> Self {
        let mut rng = Rng::new(run.seed).fork(89);
        let segment = u64::from(settings.segment_size);
        let mut options = DiskOptions {
            sync_every: Duration::from_millis(*rng.choose(&[0, 40, 40, 200, 1_000, 1_000])),
            battery: Duration::from_millis(*rng.choose(&[600, 2_000, 120_000])),
            replica_memory: *rng.choose(&[None, Some(2 * segment), Some(8 * segment)]),
            ram: None,
        };
        // So little RAM has no room for replicas, so only the adopted and the latest ones stay in it.
        if options.replica_memory.is_none() && run.seed.is_multiple_of(2) {
            options.ram = Some(ServerRam { total: 512 * segment, beyond_bound: 512 * segment });
        }
        let kind = match rng.below(0..100) {
            // Three servers have no spare for a bad disk, and a full master may refuse operations.
            0..8 if !run.machines && !run.full => PowerKind::BadDisk,
            0..30 => PowerKind::Lossless,
            _ if options.sync_every.is_zero() => PowerKind::Lossless,
            _ => PowerKind::Sudden,
        };
        let least = if kind == PowerKind::BadDisk { 2 } else { 1 };
        settings.replicas = settings.replicas.max(least);
        if kind == PowerKind::BadDisk || options.sync_every.is_zero() {
            settings.lease_us = 200_000;
        }
        let scrapped = match rng.percent(15) && kind != PowerKind::BadDisk && !run.machines {
            true => rng.below(0..settings.replicas.into()) as usize,
            false => 0,
        };
        Self {
            kind,
            options,
            // A slow sync would outlast a lease if each write waited for it.
            slow_per_mille: if run.full && !options.sync_every.is_zero() {
                SLOW_PER_MILLE
            } else {
                0
            },
            // The leader would wait for scrapped machines.
            is_unattended: rng.percent(40) && scrapped == 0,
            is_hasty: rng.percent(30),
            has_moves: false,
            scrapped,
            bad: None,
            episodes: rng.below(2..5) as u32,
            aim: None,
            agenda: BTreeMap::new(),
            steps: 0,
            operator: 0,
            is_asking: false,
            kept_until: BTreeMap::new(),
            counts: PowerCounts::default(),
            rng,
        }
    }

    /// Prepares a world that has no machines yet.
    pub(super) fn equip(&mut self, world: &mut World, has_moves: bool) {
        self.has_moves = has_moves;
        // A standby needs `--replica-memory` for the whole log, so some logs fit and others outgrow it.
        if world.standby_from.is_some() && self.rng.percent(85) {
            let segment = u64::from(world.config.settings.segment_size);
            self.options.replica_memory =
                self.options.replica_memory.map(|bytes| 8 * (bytes + segment));
        }
        let kinds = if self.options.sync_every.is_zero() { 2 } else { 4 };
        let draw = |_| FrameDisk {
            options: self.options,
            latency: *self.rng.choose(&LATENCIES[..kinds]),
            rate: *self.rng.choose(&RATES[..kinds]),
            slow_per_mille: self.slow_per_mille,
            trouble: None,
        };
        world.frame_disks = (0..7).map(draw).collect();
        world.accepts_power_losses = self.is_unattended;
        world.ledger = Some(Ledger::default());
    }

    /// Schedules the first steps, in a world that has its servers.
    pub(super) fn begin(&mut self, world: &mut World) {
        self.operator = world.add_admin(AdminConfig { number: u32::MAX, ..AdminConfig::default() });
        let backups: Vec<usize> =
            world.server_machines().filter(|machine| world.has_frames(*machine)).collect();
        let has_others =
            world.config.settings.replicas > 1 && self.scrapped == 0 && !world.may_degrade;
        if self.kind == PowerKind::BadDisk || (has_others && self.rng.percent(30)) {
            self.bad = self.rng.pick(&backups);
        }
        let calm = match self.kind == PowerKind::BadDisk || self.scrapped > 0 {
            true => 1_500,
            false => *self.rng.choose(&[400, 800]),
        };
        let calm = Duration::from_millis(calm);
        self.plan(world, calm, PowerStep::Episode);
        self.plan(world, calm, PowerStep::Look);
    }

    fn plan(&mut self, world: &mut World, after: Duration, step: PowerStep) {
        let at = world.events.now() + after;
        self.steps += 1;
        self.agenda.insert((at, self.steps), step);
        world.schedule(at, DriverStep::Power);
    }

    /// The ways in which machines may stop.
    fn stops(&self) -> &'static [Stop] {
        use Stop::{InMidSeal, OnBattery, Orderly, Sudden};
        match self.kind == PowerKind::Sudden || self.options.sync_every.is_zero() {
            true => &[Sudden, Sudden, Sudden, Sudden, InMidSeal, Orderly, OnBattery],
            false => &[Orderly, OnBattery],
        }
    }
}

impl Run {
    /// Runs `act` if this is a run with disks.
    fn with_power(&mut self, act: impl FnOnce(&mut PowerPlan, &mut Self)) {
        if let Some(mut plan) = self.power.take() {
            act(&mut plan, self);
            self.power = Some(plan);
        }
    }

    /// Takes the next step of the agenda.
    pub(super) fn step_power(&mut self) {
        self.with_power(|plan, run| {
            let (_, step) = plan.agenda.pop_first().expect("each step has its event");
            plan.take(step, run);
        });
    }
}
