//! A run on links with bandwidth and delay. It has a partial cut, a sick machine, a chain of faults or
//! a stop, with a trial that judges them. Then all is repaired, because the last checks need every process.
//!
//! With `--network`, each machine has one link of 10 to 1,000 Mbit/s, and round trips take 0.2 to
//! 20 ms. A connection keeps one burst of bytes in the queues of its links. So connections share a
//! link evenly, and a short message waits behind the bursts of the others. Four to six servers run
//! with the default timeouts. Three share their machine with a coordinator.

use std::time::Duration;

use ramkeep_wire::checkup::BAD_PATH_TIME;
use ramkeep_wire::coordinator::{Request, Roles};

use super::clients::RunClients;
use super::moves::RunMoves;
use super::setup::INDEX;
use super::standbys::RunStandbys;
use super::{FRAMES, Options, Run, SEGMENTS, transactions};
use crate::faults::{
    ChainTrial, CutKind, CutPlan, CutTrial, DirectoryFault, Faults, SickMachine, SickPlan,
    SickTrial, Sickness, StopManner, StopPlan, StopTrial, Strike,
};
use crate::network::LinkShape;
use crate::rng::Rng;
use crate::schedule::DriverStep;
use crate::workload::client::table_name;
use crate::workload::tables::AdminConfig;
use crate::world::World;

/// The share of a trial's steps that check durability. That check replays every log.
const CHECK_PERCENT: u64 = 3;
/// Random moves make over 1,000 tablets, and all clients fetch that map several times a second. On a
/// narrower link that alone stalls writes for seconds, which a trial would blame on its fault.
const MEGABITS_FOR_MOVES: u64 = 100;
/// The admin, whose tables come and go throughout the cut.
const ADMIN: AdminConfig = AdminConfig { number: 0, think: 600_000, rounds: 8, leases: 0 };

/// The fault of a run on links.
#[derive(Debug)]
pub(super) enum Trial {
    Cut(CutTrial),
    Sick(SickTrial),
    Chain(ChainTrial),
    Stop(StopTrial),
}

impl Run {
    /// Draws the links, the cluster and the fault.
    pub(super) fn on_links(options: Options) -> Self {
        let mut rng = Rng::new(options.seed).fork(98);
        let segment_size: u32 = *rng.choose(&[8 << 10, 16 << 10]);
        let mut shape = draw_shape(&mut rng);
        if options.moves {
            shape.megabits = shape.megabits.max(MEGABITS_FOR_MOVES);
        }
        let mut world = World::on_links(options.seed, shape, segment_size, options.lines);
        world.config.partition_bytes = *rng.choose(&[4 << 10, 1 << 30]);
        world.balances = rng.percent(70);
        let moves = RunMoves::draw(options, &mut world);
        let mut standbys = RunStandbys::draw(options, &mut world);
        let counts: &[usize] = if options.sick { &[3, 3, 4] } else { &[4, 4, 4, 5, 6] };
        let roles = vec![Roles::BOTH; *rng.choose(counts)];
        if options.sick {
            world.use_disks_and_degrade(Duration::from_secs(*rng.choose(&[1, 1, 1, 0])));
        }
        let memory = INDEX + SEGMENTS * u64::from(segment_size);
        let servers = world.boot_on_links(&roles, FRAMES, memory);
        let (calm, trial) = if options.chain {
            world.tighten_clocks();
            let calm = rng.micros(600_000..1_500_000);
            let strikes = draw_chain(&mut rng, &servers);
            (calm, Trial::Chain(ChainTrial::new(&mut world, calm, strikes)))
        } else if options.stops {
            world.tighten_clocks();
            let plan = draw_stop(&mut rng, options.seed, &servers);
            (plan.calm, Trial::Stop(StopTrial::new(&mut world, plan)))
        } else if options.sick {
            world.tighten_clocks();
            let plan = draw_sickness(&mut rng, options, &servers);
            (plan.calm, Trial::Sick(SickTrial::new(&mut world, plan)))
        } else {
            let plan = draw_plan(&mut rng, &world, servers);
            (plan.calm, Trial::Cut(CutTrial::new(&mut world, plan)))
        };
        let has_long_deadline = rng.percent(50);
        let mut client_pool = RunClients::new(rng.fork(7), has_long_deadline, false);
        client_pool.spread_out();
        client_pool.tellers = transactions::draw(options);
        // With balancing, tables begin on one master, and the victim may have none of them.
        if world.balances && Rng::new(options.seed).fork(99).percent(50) {
            let operator = world.add_admin(AdminConfig::default());
            let spread = Request::SetTogether { name: table_name(0), is_together: false };
            world.instruct_admin(operator, |driver| driver.ask_for(spread));
        }
        let clients = client_pool.start_all(&mut world);
        let admins = vec![world.add_admin(ADMIN)];
        standbys.iter_mut().for_each(|plan| plan.add_cold_objects(&mut world));
        let now = world.events.now();
        world.schedule(now, DriverStep::Cut);
        world.schedule(now + calm, DriverStep::ReplaceClients);
        let faults = Faults::new(rng.fork(5), 1);
        let mut run = Self {
            trial: Some(trial),
            moves,
            clients,
            admins,
            standbys,
            ..Self::plain(world, faults, client_pool)
        };
        run.plan_snapshots(options);
        run.plan_fronts(options, true);
        run.step_moves();
        run
    }

    /// Takes a step of the trial. After its verdict, the run ends as any other.
    pub(super) fn step_trial(&mut self) {
        let Self { world, report, .. } = self;
        let now = world.events.now();
        let has_ended = match &mut self.trial {
            None => return,
            Some(Trial::Chain(trial)) => trial.step(world),
            Some(Trial::Stop(trial)) => trial.step(world),
            Some(Trial::Cut(trial)) => trial.step(world).map(|outcome| {
                report.cut = outcome.inspect(|_| trial.repair(world));
                report.cut.is_some()
            }),
            Some(Trial::Sick(trial)) => trial.step(world).map(|outcome| {
                report.sick = outcome;
                report.sick.is_some()
            }),
        };
        match has_ended {
            Ok(false) => {
                if self.world.rng.percent(CHECK_PERCENT) {
                    self.check_durability();
                }
                self.world.schedule(now + CutTrial::STEP, DriverStep::Cut);
            }
            Ok(true) => {
                self.world.log(format_args!("-- the trial has ended"));
                self.check_durability();
                self.wind_down();
                self.world.schedule(now, DriverStep::Quiet);
            }
            Err(why) => self.find(&why),
        }
    }

    /// Ends the workloads and the balancing, and makes the last checks quick.
    fn wind_down(&mut self) {
        self.world.links().shape = LinkShape::FAST;
        self.stop_workloads();
        self.clients.insert(0, self.client_pool.start_reader(&mut self.world));
    }
}

/// The logs are small, so only the narrowest links have long queues.
fn draw_shape(rng: &mut Rng) -> LinkShape {
    LinkShape {
        megabits: *rng.choose(&[10, 100, 1_000]),
        round_trip: Duration::from_micros(*rng.choose(&[200, 1_000, 2_000, 2_000, 20_000])),
        burst: *rng.choose(&[1_500, 16 << 10]),
    }
}

/// Seeds take the kinds in turn, so that a few seeds have them all.
fn draw_plan(rng: &mut Rng, world: &World, mut servers: Vec<usize>) -> CutPlan {
    let kind = CutKind::ALL[world.config.seed as usize % CutKind::ALL.len()];
    let other = match world.leaders_host() {
        Some(host) if kind == CutKind::HearsOnlyLeader => host,
        _ => *rng.choose(&servers),
    };
    servers.retain(|machine| *machine != other);
    CutPlan {
        kind,
        victim: *rng.choose(&servers),
        other,
        calm: rng.micros(500_000..2_000_000),
        restart_after: rng.micros(100_000..1_000_000),
    }
}

/// Seeds take the sicknesses in turn. The first three hosts have the coordinators.
fn draw_sickness(rng: &mut Rng, options: Options, servers: &[usize]) -> SickPlan {
    let sickness =
        options.sickness.unwrap_or(Sickness::ALL[options.seed as usize % Sickness::ALL.len()]);
    let is_of_journal = matches!(sickness, Sickness::HungJournal | Sickness::FailedJournal);
    let at = rng.index(if is_of_journal { 3 } else { servers.len() });
    let other = servers[(at + 1 + rng.index(servers.len() - 1)) % servers.len()];
    let returns = sickness != Sickness::Busy && rng.percent(40);
    let returns_after = returns.then(|| rng.micros(20_000..2_500_000));
    SickPlan {
        machine: SickMachine { sickness, victim: servers[at], other, returns_after },
        calm: rng.micros(300_000..1_200_000),
        lasts: rng.micros(2_000_000..8_000_000),
        // A busy cluster is whole, so the operator would end its trial at once.
        operator_after: match sickness {
            // A recheck would find the fault sooner than the regular tests.
            _ if sickness.is_of_paths() && rng.percent(50) => BAD_PATH_TIME,
            Sickness::Busy => Duration::from_secs(5),
            _ => rng.micros(0..1_500_000),
        },
        lost: *rng.choose(servers),
        restart_after: rng.micros(20_000..1_000_000),
    }
}

/// Each fault strikes another machine, so the leader's is among them in most seeds.
fn draw_chain(rng: &mut Rng, servers: &[usize]) -> Vec<(Strike, Duration)> {
    // Two wrong clocks of three would be the cluster's time, and a busy machine has no fault.
    let is_drawn = |it: &Sickness| !matches!(it, Sickness::WrongClock | Sickness::Busy);
    let sicknesses = Vec::from_iter(Sickness::ALL.into_iter().filter(is_drawn));
    let mut spared = servers.to_vec();
    let strikes = (0..*rng.choose(&[2, 2, 3])).map(|_| {
        let victim = spared.swap_remove(rng.index(spared.len()));
        let other = *servers.iter().find(|at| **at != victim).expect("there are three");
        let sick =
            |sickness| Strike::Sick(SickMachine { sickness, victim, other, returns_after: None });
        let strike = match rng.index(8) {
            0 => Strike::KillServer(victim),
            1 => Strike::KillHost(victim),
            2 => Strike::Stop(victim),
            3 => sick(Sickness::FailedDisk),
            _ => sick(*rng.choose(&sicknesses)),
        };
        let longest = *rng.choose(&[500_000, 8_000_000]);
        (strike, rng.micros(0..longest))
    });
    strikes.collect()
}

/// Seeds take the manners in turn. Only `shutdown` can refuse, so with signals at most k servers have a fault.
fn draw_stop(rng: &mut Rng, seed: u64, servers: &[usize]) -> StopPlan {
    use DirectoryFault::{FailedDisk, Killed, LostDirectory};
    use StopManner::{CoordinatorsFirst, Power, ServersFirst, Shutdown};
    let manner = [Shutdown, Power, CoordinatorsFirst, ServersFirst][seed as usize % 4];
    let pause = |rng: &mut Rng, longest: &[u64]| {
        let longest = *rng.choose(longest);
        rng.micros(0..longest)
    };
    let most = if manner == Shutdown { 3 } else { 2 };
    let mut spared = servers.to_vec();
    let mut faults: Vec<(usize, DirectoryFault, Duration)> = Vec::new();
    for _ in 0..most.min(*rng.choose(&[0, 1, 2, 2, 2, 3, 3])) {
        let mut fault =
            *rng.choose(&[LostDirectory, LostDirectory, FailedDisk, FailedDisk, Killed]);
        // The leader takes out a failed disk, and two servers must stay to write.
        let is_out = |fault: DirectoryFault| matches!(fault, Killed | FailedDisk);
        if fault == Killed && faults.iter().any(|(_, other, _)| is_out(*other)) {
            fault = LostDirectory;
        }
        let victim = spared.swap_remove(rng.index(spared.len()));
        faults.push((victim, fault, pause(rng, &[1, 1, 100_000, 6_000_000])));
    }
    let mut running = servers.to_vec();
    let gaps = [1, 1, 30_000, 700_000, 4_000_000];
    let gaps = &gaps[..1 + rng.index(gaps.len())];
    let order =
        servers.iter().map(|_| (running.swap_remove(rng.index(running.len())), pause(rng, gaps)));
    StopPlan { order: order.collect(), calm: rng.micros(600_000..1_500_000), faults, manner }
}
