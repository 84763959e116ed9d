//! Draws the cluster, the workload and the fault plan of a run from its seed.
//!
//! # Invariants
//! 1. The order of the draws is fixed. A change gives every seed another run.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_coordinator::limits::IMAGE_AFTER;
use ramkeep_wire::Micros;
use ramkeep_wire::coordinator::{Roles, Settings};

use super::ballast::Ballast;
use super::clients::RunClients;
use super::crowd::LastWave;
use super::layout::LayoutWatch;
use super::moves::RunMoves;
use super::power::{PowerKind, PowerPlan};
use super::rescue::{RESCUE_DURATION, RunRescue};
use super::snapshots::RunSnapshots;
use super::standbys::RunStandbys;
use super::{Options, Run, RunReport};
use crate::crash_points::{CrashPoint, Decisions};
use crate::faults::{Faults, RareFaults, Upgrade};
use crate::network::Delays;
use crate::rng::Rng;
use crate::schedule::DriverStep;
use crate::workload::tables::AdminConfig;

use crate::world::{World, WorldConfig};

/// Settings of a simulated cluster: small segments, short times.
#[must_use]
pub fn settings(rng: &mut Rng, replicas: u8) -> Settings {
    Settings {
        replicas,
        lease_us: *rng.choose(&[20_000, 60_000, 200_000]),
        backup_wait_us: *rng.choose(&[300_000, 2_000_000]),
        heartbeat_us: 50_000,
        suspect_us: 400_000,
        segment_size: *rng.choose(&[8 << 10, 8 << 10, 8 << 10, 16 << 10, 32 << 10]),
    }
}

/// How long disks of coordinators take to sync, microseconds.
const SYNCS: [(u64, u64); 4] = [(100, 500), (100, 500), (1_000, 10_000), (20_000, 100_000)];

/// The frames of each backup, in runs with plenty of them.
pub const FRAMES: u32 = 512;

/// The minimum. With fewer frames, the reserve cannot cover both heads and survivors.
const MIN_FRAMES: u32 = 16;

/// Segments that each simulated master has memory for: few enough that a digest of them leaves
/// room in a small segment.
pub const SEGMENTS: u64 = 80;

/// Bytes of a master's index, which does not grow much here.
pub(super) const INDEX: u64 = 72 << 10;

/// The sizes of a master's memory that a seed chooses from, in segments.
const MEMORY_SIZES: [u64; 4] = [SEGMENTS, 24, 12, 12];
/// The same for each master of an uneven seed. The smallest has no room for any move.
const UNEVEN_SIZES: [u64; 5] = [SEGMENTS, SEGMENTS, SEGMENTS, 24, 8];

/// The segments in a seed with a crowd, whose locks take more memory than the smallest masters have otherwise.
const CROWD_SEGMENT: u32 = 64 << 10;

/// The share of seeds in which the cluster is upgraded.
const MIXED_PERCENT: u64 = 15;
/// The least time for faults in such a seed: mostly enough to replace every process.
const UPGRADE_DURATION: Duration = Duration::from_secs(6);

/// The further time for faults in a seed with standbys.
const TAKEOVER_DURATION: Duration = Duration::from_secs(3);
/// The share of those seeds in which masters differ in memory, so that some standbys need relief.
const UNEVEN_PERCENT: u64 = 40;

fn draw_replicas(rng: &mut Rng, options: Options) -> u8 {
    let replicas = *rng.choose(&[1, 2, 2, 2, 3]);
    // Draws from a fork do not shift the seed's other draws.
    match Rng::new(options.seed).fork(80).percent(4) {
        _ if options.machines => 2,
        // Without replicas, any loss goes beyond the promise, and may take all mirrors.
        true if !options.rescue => 0,
        _ => replicas,
    }
}

impl Run {
    pub(super) fn new(mut options: Options) -> Self {
        options.mixed |= Rng::new(options.seed).fork(85).percent(MIXED_PERCENT);
        options.mixed &= !options.power && !options.rescue && !options.restores;
        let mut rng = Rng::new(options.seed).fork(77);
        let replicas = draw_replicas(&mut rng, options);
        let is_general = !options.power && !options.machines && !options.rescue;
        let group_only = rng.percent(10) && is_general;
        let mut settings = settings(&mut rng, replicas);
        if options.crowd {
            settings.segment_size = CROWD_SEGMENT;
        }
        let mut power = options.power.then(|| PowerPlan::draw(options, &mut settings));
        let replicas = usize::from(settings.replicas);
        let kind = power.as_ref().map(|plan| plan.kind);
        let is_gentle = group_only || kind == Some(PowerKind::BadDisk);
        // Crowded runs recover several masters at a time, in several partitions.
        let crowded = !group_only && rng.percent(25);
        let mut world = new_world(&mut rng, options, settings, is_gentle, crowded);
        let moves = RunMoves::draw(options, &mut world);
        let mut standbys = RunStandbys::draw(options, &mut world);
        power.iter_mut().for_each(|plan| plan.equip(&mut world, moves.is_some()));
        let frames = if options.machines {
            super::hosts::add_hosts(&mut rng, &mut world, options.mixed)
        } else {
            add_coordinators(&mut rng, &mut world, options);
            // Where only coordinators may be harmed, no server is replaced.
            add_servers(&mut rng, &mut world, crowded, options.mixed && !group_only, options.uneven)
        };
        let mut client_pool = RunClients::new(rng.fork(7), is_gentle, options.mixed);
        if kind == Some(PowerKind::Sudden) {
            client_pool.expect_losses();
        }
        client_pool.tellers = super::transactions::draw(options);
        client_pool.keep_journal = super::transactions::drops_tables(options);
        let clients = client_pool.start_all(&mut world);
        let admins = add_admins(&mut rng, &mut world);
        if let Some(standbys) = standbys.as_mut().filter(|_| !is_gentle) {
            standbys.add_cold_objects(&mut world);
        }
        let deep = rng.percent(25);
        let beyond = !group_only && (rng.percent(10) || replicas == 0) && is_general;
        let mut faults = new_faults(&rng, replicas, group_only, crowded);
        if beyond {
            faults.go_beyond();
        } else if (deep || faults.kills_masters()) && !options.machines {
            faults.may_lack(replicas);
        }
        faults.rare = RareFaults::new(rng.fork(8), group_only, beyond);
        let mut run = Self {
            upgrade: options
                .mixed
                .then(|| Upgrade::new(Rng::new(options.seed).fork(86), !group_only)),
            power,
            frames,
            admins,
            moves,
            standbys,
            rescue: RunRescue::draw(options),
            ballast: Ballast::start(options, &mut world),
            group_only,
            beyond,
            clients,
            ..Self::plain(world, faults, client_pool)
        };
        run.schedule_all(&mut rng, options, is_gentle);
        run
    }

    /// A run that has no plans, and knows no clients yet.
    pub(super) fn plain(world: World, faults: Faults, client_pool: RunClients) -> Self {
        Self {
            faults,
            upgrade: None,
            power: None,
            trial: None,
            replicas: world.config.settings.replicas.into(),
            frames: FRAMES,
            admins: Vec::new(),
            snapshots: RunSnapshots::default(),
            restores: None,
            moves: None,
            fronts: None,
            standbys: None,
            rescue: None,
            ballast: None,
            group_only: false,
            beyond: false,
            quiet_since: Micros(0),
            joined: None,
            client_pool,
            clients: Vec::new(),
            quiet: false,
            read_since: None,
            full_tablets: Vec::new(),
            layout: LayoutWatch::default(),
            has_begun_last_audit: false,
            last_wave: LastWave::None,
            deaths: 0,
            slot: 0,
            dead: BTreeMap::new(),
            decisions: Decisions::default(),
            report: RunReport { seed: world.config.seed, ..RunReport::default() },
            world,
        }
    }

    /// Schedules the first steps of the faults, the snapshots, the fronts and the moves.
    fn schedule_all(&mut self, rng: &mut Rng, options: Options, is_gentle: bool) {
        match &mut self.power {
            Some(plan) => plan.begin(&mut self.world),
            None => self.schedule_steps(rng, options),
        }
        self.plan_snapshots(options);
        self.plan_fronts(options, is_gentle);
        self.plan_restores(options);
        self.plan_crowd(options);
        self.step_moves();
    }

    /// Chooses the crash point, and schedules the first steps and the end of the faults.
    fn schedule_steps(&mut self, rng: &mut Rng, options: Options) {
        let group_only = self.group_only;
        let beyond = self.beyond;
        // A separate stream, so that forcing a crash point does not shift other draws.
        let mut chance = rng.fork(6);
        let chosen = chance.percent(30).then(|| *chance.choose(CrashPoint::kinds().0));
        let chosen = self.moves.as_mut().and_then(RunMoves::draw_point).or(chosen);
        if let Some(point) = options.crash_at.or(chosen.filter(|_| !group_only)) {
            self.faults.strike_at(point);
        }
        // Before the first fault, a leader is elected and the clients create their tables.
        let calm = if group_only { 3_000 } else { *rng.choose(&[300, 1_500]) };
        let calm = Duration::from_millis(calm);
        let active = match self.faults.strikes_at_points() {
            // Long enough for recoveries to come to their end.
            true => rng.micros(4_000_000..9_000_000),
            false => rng.micros(500_000..4_000_000),
        };
        let start = self.world.events.now();
        let active = match options.mixed {
            true => active.max(UPGRADE_DURATION),
            false => active,
        };
        let active = match options.standbys && !group_only {
            true => {
                self.faults.leave_time_for_standbys();
                self.world.schedule(start + calm, DriverStep::FailOver);
                active + TAKEOVER_DURATION
            }
            false => active,
        };
        let active = match &mut self.rescue {
            Some(plan) => {
                self.world.schedule(start + calm + plan.first_delay(), DriverStep::Rescue);
                active.max(RESCUE_DURATION)
            }
            None => active,
        };
        if options.machines {
            self.world.schedule(start + calm + chance.micros(0..1_000_000), DriverStep::LoseHost);
        }
        self.world.schedule(start + calm, DriverStep::Upgrade);
        self.world.schedule(start + calm, DriverStep::Fault);
        self.world.schedule(start + calm, DriverStep::Check);
        self.world.schedule(start + calm, DriverStep::ReplaceClients);
        self.world.schedule(start + calm + active, DriverStep::Quiet);
        self.await_rare_fault(start + calm);
        // A separate stream, so that forcing a liar does not shift other draws.
        let mut chance = Rng::new(options.seed).fork(84);
        let lies = options.liar || chance.percent(20);
        if lies && !group_only && !beyond {
            let first = start + calm + chance.micros(0..500_000);
            self.world.schedule(first, DriverStep::Liar);
        }
    }
}

fn new_faults(rng: &Rng, replicas: usize, group_only: bool, crowded: bool) -> Faults {
    let mut faults = match group_only {
        true => Faults::of_the_group_only(rng.fork(5)),
        false => Faults::new(rng.fork(5), replicas.saturating_sub(1).max(1)),
    };
    if crowded {
        faults.kill_in_pairs();
    }
    faults
}

/// A world without machines. If it is gentle, no operation of a client may fail.
fn new_world(
    rng: &mut Rng,
    options: Options,
    mut settings: Settings,
    is_gentle: bool,
    crowded: bool,
) -> World {
    let mut late_per_mille = *rng.choose(&[0, 10, 50]);
    if is_gentle {
        // Nothing but the faults may give a master reason to change its backups.
        settings.lease_us = 200_000;
        late_per_mille = 0;
    }
    World::new(WorldConfig {
        seed: options.seed,
        settings,
        delays: Delays {
            usual: *rng.choose(&[(10, 50), (20, 200), (100, 2_000)]),
            late_per_mille,
            late: (500, 8_000),
        },
        sync: (0..5).map(|_| *rng.choose(&SYNCS)).collect(),
        partition_bytes: match crowded {
            true => *rng.choose(&[512, 2 << 10, 4 << 10]),
            false => *rng.choose(&[4 << 10, 64 << 10, 1 << 30]),
        },
        image_after: *rng.choose(&[1 << 10, 16 << 10, IMAGE_AFTER]),
        reconnect: Duration::from_millis(*rng.choose(&[1, 10, 50])),
        lines: options.lines,
    })
}

fn add_coordinators(rng: &mut Rng, world: &mut World, options: Options) {
    let group = *rng.choose(&[1, 3, 3, 3, 3, 3, 3, 5]);
    let group = if options.rescue { group.max(3) } else { group };
    if options.mixed {
        world.releases.begin_old();
    }
    world.add_coordinators(group);
}

/// Starts masters and backups. With `mixed`, most are old. Returns the number of frames of each
/// backup.
fn add_servers(rng: &mut Rng, world: &mut World, crowded: bool, mixed: bool, uneven: bool) -> u32 {
    let seed = world.config.seed;
    let replicas = u64::from(world.config.settings.replicas);
    let segments = if uneven { SEGMENTS } else { *Rng::new(seed).fork(79).choose(&MEMORY_SIZES) };
    // Only a server with both roles can be a standby.
    let has_standbys = world.standby_from.is_some();
    let masters = match crowded {
        true => rng.below(3..7),
        false => rng.below(1..5) + u64::from(has_standbys),
    };
    let both_percent = if has_standbys { 90 } else { 50 };
    let both: Vec<bool> = (0..masters).map(|_| rng.percent(both_percent)).collect();
    let spare = rng.below(1..4) + replicas;
    let backups = spare + both.iter().filter(|backs_up| **backs_up).count() as u64;
    // Just enough for all that masters have memory for, if one backup is missing; or for half
    // of it, so that logs can't grow as far as there is memory.
    let copies = masters * segments * replicas;
    let frames = match Rng::new(seed).fork(82).below(0..8) {
        // After a power failure all logs are recovered at once, which takes as many frames again.
        _ if !world.frame_disks.is_empty() => FRAMES,
        0 => (copies.div_ceil((backups - 1).max(1)) + 2 * masters) as u32,
        1 | 2 => (copies.div_ceil(2 * backups) + 4 * masters) as u32,
        _ => FRAMES,
    };
    let frames = frames.max(MIN_FRAMES);
    // Sometimes the file system sets that limit, and the backup is configured with more frames.
    let is_cut = frames < FRAMES && Rng::new(seed).fork(83).percent(50);
    world.cut_file_systems(is_cut.then_some(frames + 16));
    let frames = if is_cut { 2 * frames + 16 } else { frames };
    let masters = both.into_iter().map(|backup| (true, backup));
    let mut releases = Rng::new(seed).fork(87);
    let differ_for_relief = has_standbys && rng.percent(UNEVEN_PERCENT);
    for (master, backup) in masters.chain((0..spare).map(|_| (false, true))) {
        let segments = if uneven {
            *rng.choose(&UNEVEN_SIZES)
        } else if differ_for_relief {
            *rng.choose(&MEMORY_SIZES)
        } else {
            segments
        };
        let memory = INDEX + segments * u64::from(world.config.settings.segment_size);
        world.releases.draw(&mut releases, if mixed { 70 } else { 0 });
        world.add_server(Roles { master, backup }, frames, memory);
    }
    frames
}

/// Starts the admins. Returns their machines.
fn add_admins(rng: &mut Rng, world: &mut World) -> Vec<usize> {
    // Sometimes there are more client leases than fit in one message.
    let leases = match Rng::new(world.config.seed).fork(81).percent(5) {
        true => 300,
        false => 0,
    };
    (0..rng.below(1..3) as u32)
        .map(|number| {
            world.add_admin(AdminConfig {
                number,
                think: *rng.choose(&[1_000, 30_000]),
                rounds: rng.below(1..60) as u32,
                leases: if number == 0 { leases } else { 0 },
            })
        })
        .collect()
}
