//! `sim`: runs seeds of the simulator.
#![forbid(unsafe_code)]

use std::cell::Cell;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use planted::Mutant;
use sim::check::redis::RedisCounts;
use sim::check::restores::RestoreCounts;
use sim::check::waits::WaitCounts;
use sim::crash_points::CrashPoint;
use sim::faults::{Fault, VictimRole};
use sim::run::{LayoutEnd, Options, PowerCounts, RescueCounts, RunReport, StandbyCounts, run};
use sim::scenarios::{self, Scenario};
use sim::trace::Lines;

/// Runs whole Ramkeep clusters in virtual time, injects faults, and checks the results.
#[derive(Debug, Parser)]
#[command(name = "sim", version)]
struct Arguments {
    /// Run this seed.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run these seeds: `A..B`, without B.
    #[arg(long, value_parser = parse_range, value_name = "A..B")]
    seeds: Option<(u64, u64)>,
    /// How many seeds to run in parallel.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Print everything that happens.
    #[arg(long)]
    trace: bool,
    /// Plant this fault (see --list).
    #[arg(long, value_parser = parse_mutant)]
    mutant: Option<Mutant>,
    /// Kill processes at this crash point (see --list).
    #[arg(long, value_parser = parse_point)]
    crash_at: Option<CrashPoint>,
    /// In each seed a backup lies.
    #[arg(long)]
    liar: bool,
    /// In each seed the cluster begins with the oldest release, and is upgraded.
    #[arg(long)]
    mixed: bool,
    /// In each seed operators take snapshots.
    #[arg(long)]
    snapshots: bool,
    /// In each seed an operator drops and restores tables, while clients use them.
    #[arg(long)]
    restores: bool,
    /// In each seed an operator moves tablets, adds and drains servers, and balances.
    #[arg(long)]
    moves: bool,
    /// In each seed clients run transactions, ranges and lookups in indexes.
    #[arg(long)]
    transactions: bool,
    /// As --transactions, and hundreds of transactions read one popular key.
    #[arg(long, conflicts_with_all = ["network", "sick", "chain", "stops", "rescue", "full"])]
    crowd: bool,
    /// In each seed several fronts run the commands of Redis clients, and are killed.
    #[arg(long)]
    fronts: bool,
    /// As --fronts, and the clients also watch, lock, block and subscribe.
    #[arg(long)]
    waits: bool,
    /// In each seed frames are on disks, and the power fails.
    #[arg(long, conflicts_with_all = ["crash_at", "liar", "mixed"])]
    power: bool,
    /// As --power, and a client fills the masters and overwrites their data, and some syncs take 200 ms.
    #[arg(long, conflicts_with_all = ["crash_at", "liar", "mixed", "network", "sick", "chain", "stops", "rescue"])]
    full: bool,
    /// In each seed links have bandwidth and delay, and the cluster must work around a partial cut.
    #[arg(long, conflicts_with_all = ["crash_at", "liar", "mixed", "power"])]
    network: bool,
    /// In each seed one of three or four hosts falls sick, and one is lost as soon as the cluster is whole.
    #[arg(long, conflicts_with_all = ["crash_at", "liar", "mixed", "power", "machines", "rescue"])]
    sick: bool,
    /// In each seed two or three faults strike in a row, and no loss may be offered.
    #[arg(long, conflicts_with_all = ["crash_at", "liar", "mixed", "power", "machines", "rescue"])]
    chain: bool,
    /// In each seed directories are lost and disks fail, and then the cluster stops in some order.
    #[arg(long, conflicts_with_all = ["crash_at", "liar", "mixed", "power", "machines", "rescue", "chain"])]
    stops: bool,
    /// In each seed masters have standbys, servers also leave, and faults are aimed at takeovers.
    #[arg(long)]
    standbys: bool,
    /// As --standbys and --moves, and a table has large indexes, and masters differ tenfold in memory.
    #[arg(long, conflicts_with_all = ["network", "sick", "chain", "stops", "machines"])]
    uneven: bool,
    /// Three or four hosts have one or two servers each, writes may be degraded, and whole hosts fail.
    #[arg(long, conflicts_with_all = ["liar", "network"])]
    machines: bool,
    /// In each seed a coordinator is away, the others are lost, and the cluster is rescued from the first.
    #[arg(long, conflicts_with_all = ["mixed", "power", "network"])]
    rescue: bool,
    /// Each seed chooses which of --snapshots, --moves, --transactions, --fronts and --power it has too.
    #[arg(long, conflicts_with_all = ["crash_at", "liar", "mixed"])]
    drawn: bool,
    /// Play this scenario of docs/safety.md (see --list), or `all`.
    #[arg(long, conflicts_with_all = ["seed", "seeds"])]
    scenario: Option<String>,
    /// List the scenarios, the crash points and the faults that can be planted.
    #[arg(long)]
    list: bool,
}

fn parse_range(text: &str) -> Result<(u64, u64), String> {
    let (first, end) = text.split_once("..").ok_or("a range is written A..B")?;
    let number = |text: &str| text.parse::<u64>().map_err(|error| error.to_string());
    Ok((number(first)?, number(end)?))
}

fn parse_point(name: &str) -> Result<CrashPoint, String> {
    CrashPoint::from_name(name).ok_or_else(|| format!("unknown crash point {name}; see --list"))
}

fn parse_mutant(name: &str) -> Result<Mutant, String> {
    let found = sim::mutants().into_iter().find(|mutant| mutant.0 == name);
    found.ok_or_else(|| format!("unknown planted fault {name}; see --list"))
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.trace {
        // What the processes log appears between the events.
        tracing_subscriber::fmt().without_time().with_ansi(false).init();
    }
    if arguments.list {
        for scenario in scenarios::ALL {
            println!("scenario {}", scenario.name);
        }
        for point in CrashPoint::ALL {
            println!("crash-at {}", point.name());
        }
        for mutant in sim::mutants() {
            println!("mutant {}", mutant.0);
        }
        return ExitCode::SUCCESS;
    }
    if arguments.mutant.is_some() && !planted::ENABLED {
        eprintln!("planted faults need a build with `--features mutants`");
        return ExitCode::from(2);
    }
    if let Some(name) = &arguments.scenario {
        return play(&arguments, name);
    }
    let (first, end) = match (arguments.seed, arguments.seeds) {
        (Some(seed), _) => (seed, seed + 1),
        (None, Some(range)) => range,
        (None, None) => (0, 100),
    };
    name_the_seed_of_a_panic();
    let started = Instant::now();
    let next = AtomicU64::new(first);
    let total = Mutex::new(Totals::default());
    let jobs = arguments.jobs.clamp(1, 256);
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end {
                        return;
                    }
                    SEED.set(seed);
                    let report = run_and_require_cleaning(options(&arguments, seed));
                    if let Ok(mut total) = total.lock() {
                        total.add(&report, arguments.trace || end == first + 1);
                    }
                }
            });
        }
    });
    let seconds = started.elapsed().as_secs_f64();
    let total = total.into_inner().unwrap_or_default();
    total.print(seconds, jobs);
    if total.findings == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs a seed. Its last writes must make a cleaner free a segment, unless memory is too short for them.
fn run_and_require_cleaning(options: Options) -> RunReport {
    let has_power_failures = options.power;
    let mut report = run(options);
    // A power failure may leave all tablets down for lack of memory.
    let lacks_memory = report.is_filled || (has_power_failures && report.too_full > 0);
    // A seed with a finding ends early.
    if report.findings.is_empty() && !has_cleaned(&report) && !lacks_memory {
        report.findings.push("no segment was cleaned".to_owned());
    }
    report
}

fn has_cleaned(report: &RunReport) -> bool {
    report.reached.contains_key(&CrashPoint::SourceGone)
}

thread_local! {
    static SEED: Cell<u64> = const { Cell::new(0) };
}

/// Prints the seed on a panic, which ends the run without a report.
fn name_the_seed_of_a_panic() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        eprintln!("seed {}: FINDING: a core panicked", SEED.get());
        usual(panic);
    }));
}

fn play(arguments: &Arguments, name: &str) -> ExitCode {
    let chosen: Vec<Scenario> = match name {
        "all" => scenarios::ALL.to_vec(),
        name => Scenario::named(name).into_iter().collect(),
    };
    if chosen.is_empty() {
        eprintln!("no scenario is called {name}; --list names them");
        return ExitCode::from(2);
    }
    let mut code = ExitCode::SUCCESS;
    for scenario in chosen {
        match scenario.play(arguments.mutant, lines(arguments)) {
            Ok(()) => println!("{}: as it should be", scenario.name),
            Err(why) => {
                println!("{}: FINDING: {why}", scenario.name);
                code = ExitCode::FAILURE;
            }
        }
    }
    code
}

fn lines(arguments: &Arguments) -> Lines {
    if arguments.trace { Lines::Print } else { Lines::No }
}

fn options(arguments: &Arguments, seed: u64) -> Options {
    let options = Options {
        seed,
        mutant: arguments.mutant,
        crash_at: arguments.crash_at,
        liar: arguments.liar,
        mixed: arguments.mixed,
        snapshots: arguments.snapshots,
        restores: arguments.restores,
        transactions: arguments.transactions,
        crowd: arguments.crowd,
        moves: arguments.moves || arguments.uneven,
        fronts: arguments.fronts,
        waits: arguments.waits,
        power: arguments.power || arguments.full,
        full: arguments.full,
        network: arguments.network || arguments.sick || arguments.chain || arguments.stops,
        sick: arguments.sick || arguments.chain || arguments.stops,
        sickness: None,
        chain: arguments.chain,
        stops: arguments.stops,
        standbys: arguments.standbys || arguments.uneven,
        uneven: arguments.uneven,
        machines: arguments.machines,
        rescue: arguments.rescue,
        lines: lines(arguments),
    };
    match arguments.drawn {
        true => options.with_drawn_switches(),
        false => options,
    }
}

/// The seeds that came through one kind of cut.
#[derive(Debug, Default)]
struct CutTotals {
    seeds: u64,
    taken_out: u64,
    stall: Duration,
}

#[derive(Debug, Default)]
struct Totals {
    seeds: u64,
    findings: u64,
    operations: usize,
    refused: u64,
    events: u64,
    recoveries: usize,
    too_full: usize,
    gave_up: u64,
    held_up: u64,
    /// Seeds with mixed versions, and those of them in which the cluster version rose.
    mixed: u64,
    raised: u64,
    /// Snapshots that were checked, and that failed.
    snapshots: (usize, usize),
    moves: (usize, usize),
    joins: usize,
    /// Runs that have ended with even masters, and with moves that wait for a reason.
    layouts: [usize; 2],
    /// The attempts of transactions with changes: committed, aborted, and with an unknown outcome.
    attempts: [u64; 3],
    last_waves: Vec<Duration>,
    restores: RestoreCounts,
    redis: RedisCounts,
    power: PowerCounts,
    standbys: StandbyCounts,
    rescue: RescueCounts,
    degraded: usize,
    cuts: BTreeMap<String, CutTotals>,
    faults: BTreeMap<Fault, u32>,
    virtual_seconds: f64,
    struck: BTreeMap<(CrashPoint, VictimRole), u32>,
    reached: BTreeMap<CrashPoint, u32>,
    /// Seeds in which a segment was cleaned.
    cleaned: u64,
    /// Seeds within the promise in which masters were recovered, several at a time, and a log in
    /// several partitions.
    recovered: [u64; 3],
}

impl Totals {
    fn add(&mut self, report: &RunReport, verbose: bool) {
        self.seeds += 1;
        self.operations += report.operations;
        self.refused += report.refused;
        self.events += report.events;
        self.recoveries += report.recoveries;
        self.too_full += report.too_full;
        self.gave_up += u64::from(report.gave_up);
        self.held_up += u64::from(report.held_up);
        self.mixed += u64::from(report.raised.is_some());
        self.raised += u64::from(report.raised == Some(true));
        self.moves = (self.moves.0 + report.moves.0, self.moves.1 + report.moves.1);
        self.joins += report.joins;
        self.layouts[0] += usize::from(report.layout == Some(LayoutEnd::Even));
        self.layouts[1] += usize::from(report.layout == Some(LayoutEnd::Waits));
        self.attempts = [0, 1, 2].map(|at| self.attempts[at] + report.attempts[at]);
        self.snapshots.0 += report.snapshots.0;
        self.snapshots.1 += report.snapshots.1;
        self.last_waves.extend(report.last_wave);
        self.restores.add(report.restores);
        self.redis.add(&report.redis);
        self.power.add(&report.power);
        self.standbys.add(&report.standbys);
        self.rescue.add(report.rescue);
        self.degraded += usize::from(report.was_degraded);
        let cut = report.cut.map(|it| (format!("{:?}", it.kind), it.taken_out.is_some(), it.stall));
        let sick = report.sick.as_ref();
        let sick = sick.map(|it| (format!("{:?}", it.sickness), it.is_taken_out, it.stall));
        if let Some((kind, is_taken_out, stall)) = cut.or(sick) {
            let totals = self.cuts.entry(kind).or_default();
            totals.seeds += 1;
            totals.taken_out += u64::from(is_taken_out);
            totals.stall = totals.stall.max(stall);
        }
        for (fault, times) in &report.faults {
            *self.faults.entry(*fault).or_default() += times;
        }
        self.virtual_seconds += report.virtual_seconds;
        if !report.beyond {
            let most = report.most;
            let had = [most.masters > 0, most.masters > 1, most.partitions > 1];
            for (seeds, had) in self.recovered.iter_mut().zip(had) {
                *seeds += u64::from(had);
            }
        }
        for (struck, times) in &report.struck {
            *self.struck.entry(*struck).or_default() += times;
        }
        self.cleaned += u64::from(has_cleaned(report));
        for (point, times) in &report.reached {
            *self.reached.entry(*point).or_default() += times;
        }
        if !report.findings.is_empty() {
            self.findings += 1;
            for finding in &report.findings {
                println!("seed {}: FINDING: {finding}", report.seed);
            }
        }
        if report.held_up {
            println!("seed {}: held up by a liar", report.seed);
        }
        if verbose {
            println!("seed {}: trace {:016x}", report.seed, report.trace);
        }
    }

    fn print_cuts(&self) {
        for (kind, CutTotals { seeds, taken_out, stall }) in &self.cuts {
            println!(
                "{kind}: {seeds} seeds, a server was taken out in {taken_out}; \
                 writes waited for at most {stall:?}"
            );
        }
    }

    fn print(&self, seconds: f64, jobs: usize) {
        let rate = self.seeds as f64 / seconds / jobs as f64;
        println!(
            "{} seeds, {} with findings; {} operations ({} refused or open), {} events, {} faults, \
             {} logs recovered, {} dead masters too large for the rest, \
             losses given up in {}, held up by a liar {}, segments cleaned in {}, {:.0} virtual seconds",
            self.seeds,
            self.findings,
            self.operations,
            self.refused,
            self.events,
            self.faults.values().sum::<u32>(),
            self.recoveries,
            self.too_full,
            self.gave_up,
            self.held_up,
            self.cleaned,
            self.virtual_seconds,
        );
        let [some, several, shared] = self.recovered;
        println!(
            "within the promise: {some} seeds with a master to recover, {several} with several at a time, \
             {shared} with a log in several partitions"
        );
        let mixed = self.mixed;
        let raised = self.raised;
        println!("mixed versions in {mixed} seeds; the cluster version rose in {raised} of them");
        let (committed, aborted) = self.moves;
        println!(
            "at least {committed} moves were committed, and {aborted} aborted; {} servers joined",
            self.joins
        );
        let [even, waiting] = self.layouts;
        println!("balancing has ended even in {even} seeds, and waits for a reason in {waiting}");
        let (checked, failed) = self.snapshots;
        println!("{checked} snapshots were completed and checked; {failed} failed with a reason");
        let [committed, aborted, unknown] = self.attempts;
        println!("transactions: {committed} committed, {aborted} aborted, {unknown} left in doubt");
        self.print_switches();
        println!("faults: {:?}", self.faults);
        self.print_cuts();
        let power = &self.power;
        if !power.stops.is_empty() {
            println!(
                "power failures: {:?}; {} at a chosen moment; {} machines never came back; \
                 {} logs lost acknowledged writes",
                power.stops, power.aimed, power.scrapped, power.tails
            );
        }
        self.print_crash_points();
        println!(
            "{seconds:.1} s with {jobs} jobs: {rate:.2} seeds/s per core, {:.0} per core-hour",
            rate * 3600.0
        );
    }

    /// Prints the counts of the workloads that only some runs have.
    fn print_switches(&self) {
        if self.restores != RestoreCounts::default() {
            println!("restores: {}", self.restores);
        }
        if let Some(slowest) = self.last_waves.iter().max() {
            println!(
                "crowds: {} last waves have drained, the slowest in {slowest:?}",
                self.last_waves.len()
            );
        }
        if self.redis.sent > 0 {
            println!("fronts: {}", self.redis);
        }
        if self.redis.waits != WaitCounts::default() {
            println!("waits: {}", self.redis.waits);
        }
        if self.standbys != StandbyCounts::default() {
            println!("standbys: {}", self.standbys);
        }
        if self.rescue.rescues > 0 {
            println!("rescues: {}", self.rescue);
        }
        if self.degraded > 0 {
            println!("degraded: {} seeds", self.degraded);
        }
    }

    fn print_crash_points(&self) {
        for point in CrashPoint::ALL {
            let struck = VictimRole::ALL.map(|role| self.struck.get(&(*point, role)).unwrap_or(&0));
            let [leader, master, backup] = struck;
            println!(
                "{}: {} times; the leader died {leader} times then, a master {master}, \
                 a backup {backup}",
                point.name(),
                self.reached.get(point).unwrap_or(&0),
            );
        }
    }
}
