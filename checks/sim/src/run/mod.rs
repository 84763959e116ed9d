//! One seed: a cluster, a workload and faults, then quiet, then the checks.

mod ballast;
mod clients;
mod crowd;
mod durability;
mod fronts;
mod group;
mod hosts;
mod layout;
mod moves;
mod network;
mod operator;
mod power;
mod quiet;
mod rescue;
mod restores;
mod room;
mod setup;
mod snapshots;
mod standbys;
mod transactions;

use self::ballast::Ballast;
use self::clients::RunClients;
use self::crowd::LastWave;
use self::fronts::RunFronts;
pub use self::layout::LayoutEnd;
use self::layout::LayoutWatch;
use self::moves::RunMoves;
use self::network::Trial;
pub use self::power::PowerCounts;
use self::power::PowerPlan;
pub use self::rescue::RescueCounts;
use self::rescue::RunRescue;
use self::restores::RunRestores;
pub use self::setup::{FRAMES, SEGMENTS, settings};
use self::snapshots::RunSnapshots;
use self::standbys::RunStandbys;
pub use self::standbys::StandbyCounts;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use planted::Mutant;
use ramkeep_wire::coordinator::Tablet;
use ramkeep_wire::{Micros, ProtocolVersion, ServerId};

use crate::check::check_history;
use crate::check::log_end::MasterRecord;
use crate::check::redis::RedisCounts;
use crate::check::restores::RestoreCounts;
use crate::crash_points::{CrashPoint, Decisions, RecoveryPeaks};
use crate::faults::{self, CutOutcome, Fault, Faults, SickOutcome, Sickness, Upgrade, VictimRole};
use crate::rng::Rng;
use crate::schedule::DriverStep;
use crate::trace::Lines;

use crate::world::World;

/// How long a cluster may take to become healthy once faults stop.
const CONVERGENCE: Duration = Duration::from_secs(60);
/// The interval between health checks.
const POLL: Duration = Duration::from_millis(100);
/// The share of seeds that turn a switch on, where they draw them.
const DRAWN_PERCENT: u64 = 60;

/// What to run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub seed: u64,
    /// A planted fault.
    pub mutant: Option<Mutant>,
    /// Kills processes at this crash point, whatever the seed draws.
    pub crash_at: Option<CrashPoint>,
    /// A backup lies, whatever the seed says.
    pub liar: bool,
    /// The cluster begins with the oldest release and is upgraded, whatever the seed says.
    pub mixed: bool,
    /// Operators take snapshots, whatever the seed says.
    pub snapshots: bool,
    /// An operator drops and restores tables that clients use.
    pub restores: bool,
    /// An operator moves tablets, whatever the seed says.
    pub moves: bool,
    /// Clients run transactions, whatever the seed says.
    pub transactions: bool,
    /// As `transactions`, and hundreds of transactions read one key.
    pub crowd: bool,
    /// Fronts run the commands of Redis clients.
    pub fronts: bool,
    /// There are fronts, whose clients also watch, lock, block and subscribe.
    pub waits: bool,
    /// Frames are on disks and the power fails, instead of the seed's other faults.
    pub power: bool,
    /// With `power`: a client fills the masters and overwrites their data, and some syncs take 200 ms.
    pub full: bool,
    /// Links have bandwidth and delay, and a partial cut holds, instead of any other fault.
    pub network: bool,
    /// With `network`: one of three or four hosts falls sick instead, and one is lost when all is whole.
    pub sick: bool,
    /// With `sick`: this is the sickness, whatever the seed says.
    pub sickness: Option<Sickness>,
    /// With `sick`: two or three faults strike in a row instead, and no host is lost.
    pub chain: bool,
    /// With `sick`: directories are lost and disks fail instead, and then the cluster stops and starts.
    pub stops: bool,
    /// Masters have standbys, servers also leave, and faults are aimed at takeovers.
    pub standbys: bool,
    /// With `standbys` and `moves`: a table has large indexes, and masters differ tenfold in memory.
    pub uneven: bool,
    /// Three or four hosts have one or two servers each, writes may be degraded, and whole hosts fail.
    pub machines: bool,
    /// A coordinator is away, the others are lost, and the cluster is rescued from the first.
    pub rescue: bool,
    /// How much of the trace is kept as text.
    pub lines: Lines,
}

impl Options {
    /// A seed with nothing but what it draws itself.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        Self {
            seed,
            mutant: None,
            crash_at: None,
            liar: false,
            mixed: false,
            snapshots: false,
            restores: false,
            moves: false,
            transactions: false,
            crowd: false,
            fronts: false,
            waits: false,
            power: false,
            full: false,
            network: false,
            sick: false,
            sickness: None,
            chain: false,
            stops: false,
            standbys: false,
            uneven: false,
            machines: false,
            rescue: false,
            lines: Lines::No,
        }
    }

    /// The same, with further switches that the seed chooses, each on its own.
    #[must_use]
    pub fn with_drawn_switches(mut self) -> Self {
        let mut rng = Rng::new(self.seed).fork(97);
        self.snapshots |= rng.percent(DRAWN_PERCENT);
        self.moves |= rng.percent(DRAWN_PERCENT);
        self.transactions |= rng.percent(DRAWN_PERCENT);
        self.fronts |= rng.percent(DRAWN_PERCENT);
        self.power |= rng.percent(DRAWN_PERCENT) && !self.network && !self.rescue;
        self
    }
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct RunReport {
    pub seed: u64,
    /// The violations found.
    pub findings: Vec<String>,
    /// Hash over everything that happened.
    pub trace: u64,
    /// Events that happened.
    pub events: u64,
    /// Operations in the history.
    pub operations: usize,
    /// Envelopes sent.
    pub envelopes: u64,
    /// Times that a master's log was recovered from what backups held.
    pub recoveries: usize,
    /// Dead masters whose tablets are down in the end, since there is no memory for them.
    pub too_full: usize,
    /// True time that the run took, in virtual seconds.
    pub virtual_seconds: f64,
    /// How often which fault happened.
    pub faults: BTreeMap<Fault, u32>,
    /// Operations that clients were refused.
    pub refused: u64,
    /// Kills by crash point and role.
    pub struck: BTreeMap<(CrashPoint, VictimRole), u32>,
    /// The peak size of recoveries.
    pub most: RecoveryPeaks,
    /// More was lost than the promise covers.
    pub beyond: bool,
    /// How often each crash point was reached.
    pub reached: BTreeMap<CrashPoint, u32>,
    /// The operator accepted the loss of a part of a log.
    pub gave_up: bool,
    /// A backup that lied kept tablets from being served until it was gone.
    pub held_up: bool,
    /// In a run of mixed versions: whether the cluster version rose.
    pub raised: Option<bool>,
    /// The snapshots that were completed and checked, and those that failed.
    pub snapshots: (usize, usize),
    /// What the restores did.
    pub restores: RestoreCounts,
    /// Of the last moves, those that were committed and those that were aborted.
    pub moves: (usize, usize),
    /// How the layout has come to rest, if the cluster balances in the end.
    pub layout: Option<LayoutEnd>,
    /// Servers that were added while tablets moved.
    pub joins: usize,
    /// The attempts of transactions with changes: committed, aborted, and with an unknown outcome.
    pub attempts: [u64; 3],
    /// How long the last wave of the crowd took, if it was checked.
    pub last_wave: Option<Duration>,
    /// What the fronts did.
    pub redis: RedisCounts,
    /// What happened to the power.
    pub power: PowerCounts,
    /// How the cluster came through its partial cut.
    pub cut: Option<CutOutcome>,
    /// How it came through the sickness of a machine.
    pub sick: Option<SickOutcome>,
    /// Whether a full master refused last writes. Cold objects, ballast or the objects of fronts may leave it
    /// nothing to clean.
    pub is_filled: bool,
    /// What standbys did.
    pub standbys: StandbyCounts,
    /// Whether a head with a single backup was recorded, while that sufficed for writes.
    pub was_degraded: bool,
    /// What the rescue has found.
    pub rescue: RescueCounts,
    /// The last lines of the trace, if kept.
    pub lines: Vec<String>,
}

/// Runs one seed.
#[must_use]
pub fn run(options: Options) -> RunReport {
    let draw = || if options.network { Run::on_links(options) } else { Run::new(options) };
    let play = || planted::with(options.mutant, || draw().finish_all());
    let ran = catch_unwind(AssertUnwindSafe(play));
    ran.unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied())
            .unwrap_or("no message");
        RunReport {
            seed: options.seed,
            findings: vec![format!("a core panicked: {text}")],
            ..RunReport::default()
        }
    })
}

#[derive(Debug)]
struct Run {
    world: World,
    faults: Faults,
    upgrade: Option<Upgrade>,
    power: Option<PowerPlan>,
    trial: Option<Trial>,
    replicas: usize,
    /// The frames of each backup.
    frames: u32,
    client_pool: RunClients,
    /// The clients' machines. The first client is permanent.
    clients: Vec<usize>,
    admins: Vec<usize>,
    snapshots: RunSnapshots,
    restores: Option<RunRestores>,
    moves: Option<RunMoves>,
    layout: LayoutWatch,
    fronts: Option<RunFronts>,
    standbys: Option<RunStandbys>,
    rescue: Option<RunRescue>,
    ballast: Option<Ballast>,
    /// Only coordinators are harmed: no operation of a client may fail.
    group_only: bool,
    /// Losses may exceed the promise. The cluster may refuse lost data, but never invent data.
    beyond: bool,
    /// When the faults stopped.
    quiet_since: Micros,
    joined: Option<usize>,
    quiet: bool,
    /// The history stamp at which the final reads began.
    read_since: Option<u64>,
    /// The tablets whose masters have been full since then. Moves may have relieved them later.
    full_tablets: Vec<Tablet>,
    has_begun_last_audit: bool,
    last_wave: LastWave,
    deaths: u64,
    /// The last decided slot that was looked at.
    slot: u64,
    dead: BTreeMap<ServerId, CrashedMaster>,
    decisions: Decisions,
    report: RunReport,
}

/// A master that was declared crashed.
#[derive(Clone, Debug)]
struct CrashedMaster {
    /// The coordinators' record at that time.
    record: MasterRecord,
    /// The losses that were unrepaired at that time. Those from index `since` on came later.
    lost: BTreeSet<usize>,
    since: usize,
}

impl Run {
    fn finish_all(mut self) -> RunReport {
        let mut done = false;
        while !done {
            match self.world.step() {
                None => done = true,
                Some(Some(step)) => done = self.act(step),
                Some(None) => {
                    self.observe_deaths();
                    self.observe_moves();
                    self.observe_standbys();
                    self.observe_crash_points();
                }
            }
            if let Some(violation) = self.world.violations.pop() {
                self.report.findings.push(violation);
            }
            self.collect_front_violations();
            for found in self.world.group.findings().to_vec() {
                self.find(&found);
            }
            done |= !self.report.findings.is_empty();
        }
        self.check_at_end();
        self.finish()
    }

    fn act(&mut self, step: DriverStep) -> bool {
        let now = self.world.events.now();
        self.check_no_server_diverged();
        match step {
            DriverStep::Fault if !self.quiet => {
                faults::restart_stopped(&mut self.world);
                faults::record_recovered(&mut self.world);
                if !self.rescue.as_ref().is_some_and(RunRescue::awaits_calm) {
                    self.faults.strike(&mut self.world);
                }
                let next = now + self.faults.next_gap();
                self.world.schedule(next, DriverStep::Fault);
            }
            DriverStep::Check if !self.quiet => {
                self.check_durability();
                let next = now + self.world.rng.micros(5_000..150_000);
                self.world.schedule(next, DriverStep::Check);
            }
            DriverStep::ReplaceClients if !self.quiet => {
                self.client_pool.fill(&mut self.world, &self.clients, &self.admins);
                let next = now + self.client_pool.replace_short_lived(&mut self.world);
                self.world.schedule(next, DriverStep::ReplaceClients);
            }
            DriverStep::RareFault if !self.quiet => {
                self.faults.inject_rare(&mut self.world);
                self.await_rare_fault(now);
            }
            // Try again later if the promise does not cover a liar now.
            DriverStep::Liar
                if !self.quiet && !self.faults.inject(&mut self.world, Fault::Lies) =>
            {
                self.world.schedule(now + POLL, DriverStep::Liar);
            }
            DriverStep::Upgrade if !self.quiet => {
                if let Some(upgrade) = &mut self.upgrade {
                    faults::record_recovered(&mut self.world);
                    upgrade.step(&mut self.faults, &mut self.world);
                    self.world.schedule(now + upgrade.next_gap(), DriverStep::Upgrade);
                }
            }
            DriverStep::Quiet => match self.finish_rescue() {
                Some(delay) => self.world.schedule(now + delay, DriverStep::Quiet),
                None => self.end_faults(now),
            },
            DriverStep::Rescue => self.step_rescue(),
            DriverStep::Fronts if !self.quiet => self.strike_front(),
            DriverStep::FailOver if !self.quiet => self.fail_over(),
            DriverStep::Adoption(machine) if !self.quiet => self.disturb_adoption(machine),
            DriverStep::LoseHost if !self.quiet => self.lose_host(),
            DriverStep::Ballast if !self.quiet => self.step_ballast(),
            DriverStep::Move => self.step_moves(),
            DriverStep::Cut => self.step_trial(),
            DriverStep::Power => self.step_power(),
            DriverStep::Health => return self.check_health(now),
            _ => {}
        }
        false
    }

    fn end_faults(&mut self, now: Micros) {
        self.quiet = true;
        self.quiet_since = now;
        faults::end(&mut self.world);
        self.group_must_work();
        self.stop_snapshots();
        self.stop_restores();
        self.stop_fronts();
        self.stop_crowd();
        self.world.schedule(now + POLL, DriverStep::Health);
    }

    fn await_rare_fault(&mut self, now: Micros) {
        if let Some(gap) = self.faults.rare.next_gap() {
            self.world.schedule(now + gap, DriverStep::RareFault);
        }
    }

    /// Counts the crash points just reached, and may kill a process at each.
    fn observe_crash_points(&mut self) {
        let points = std::mem::take(&mut self.world.reached);
        self.aim_power(&points);
        for reached in points {
            *self.report.reached.entry(reached.point).or_default() += 1;
            if !self.quiet && self.power.is_none() {
                self.faults.reached(&mut self.world, reached);
            }
        }
    }

    fn find(&mut self, what: &str) {
        let at = self.world.events.now().0 as f64 / 1000.0;
        self.report.findings.push(format!("{what} (at {at:.3} ms)"));
    }

    fn check_at_end(&mut self) {
        if self.report.findings.is_empty() {
            self.check_durability();
        }
        self.check_group();
        self.check_snapshots();
        self.check_restores();
        self.check_transactions();
        self.count_moves();
        self.report.too_full = self.too_full();
        if !self.report.gave_up {
            self.check_consistency();
        }
        let mut found = Vec::new();
        for driver in self.world.client_drivers() {
            self.report.refused += driver.ended.0 - driver.ended.1;
            for (_, key) in &driver.repeated {
                let key = String::from_utf8_lossy(key);
                found.push(format!("{key}: a scan returned it twice"));
            }
            for complaint in &driver.complaints {
                found.push(format!("a client was told: {complaint}"));
            }
        }
        found.iter().for_each(|found| self.find(found));
    }

    fn check_consistency(&mut self) {
        for life in &self.world.history.lifetimes {
            if let Err(why) = life.check() {
                let key = String::from_utf8_lossy(&life.key);
                self.report.findings.push(format!("{key} {why}"));
            }
        }
        if self.power.is_some() {
            self.check_power();
        } else if self.restores.is_none() {
            // This check expects each overwrite to take the next version, but a restore makes all versions jump.
            self.check_linearizability();
        }
        self.check_fronts();
    }

    fn check_linearizability(&mut self) {
        for ((table, key), why) in check_history(&self.world.history) {
            let key = String::from_utf8_lossy(&key).into_owned();
            let operations = self.world.history.of(&(table, key.clone().into_bytes()));
            if self.world.trace.wants_lines() {
                for operation in operations {
                    println!("{operation:?}");
                }
            }
            self.find(&format!("{key}: {why}"));
        }
    }

    fn finish(mut self) -> RunReport {
        self.report.trace = self.world.trace.hash();
        self.report.events = self.world.trace.events();
        self.report.operations = self.world.history.len();
        self.report.envelopes = self.world.network.envelopes;
        self.report.virtual_seconds = self.world.events.now().0 as f64 / 1e6;
        self.report.faults = self.faults.done.clone();
        self.report.struck = self.faults.struck.clone();
        self.report.most = self.decisions.most();
        self.report.redis = self.world.history.redis.borrow().counts;
        self.report.beyond = self.beyond;
        let has_risen = self.world.cluster_version() == ProtocolVersion::NEWEST;
        self.report.raised = self.upgrade.map(|_| has_risen);
        self.report.lines = self.world.trace.kept().map(str::to_owned).collect();
        self.report
    }
}
