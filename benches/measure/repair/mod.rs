//! How long three servers take to repair themselves, and what their clients notice of it. Redis with two
//! replicas does the like, with the same data and load.

mod load;
mod ours;
mod theirs;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, value_parser};
use ramkeep_benches::redis::Rival;
use ramkeep_benches::region::EmulatedRegion;
use ramkeep_benches::{BenchResult, cell, median, print_head, print_table, range, short};
use ramkeep_command_runtime::network::LinkShape;
use ramkeep_command_runtime::{Size, units};

const VALUE_BYTES: usize = 100;

/// Measures repairs on three servers with their frames on a disk. It fails if an operation fails, an
/// object is lost, or a healthy server is declared crashed.
#[derive(Debug, Parser)]
pub(crate) struct RepairArgs {
    /// Objects with values of 100 bytes
    #[arg(long, default_value_t = 6_000_000, value_parser = value_parser!(u64).range(1..))]
    objects: u64,
    /// How often each event happens
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Memory of each master [default: 180 bytes for each object of the cluster, and at least 128MiB]
    #[arg(long)]
    memory: Option<Size>,
    /// The servers' flag of this name
    #[arg(long)]
    replica_memory: Option<Size>,
    /// Run this many tasks at full speed, instead of 2,000 operations a second
    #[arg(long, requires = "no_redis")]
    tasks: Option<usize>,
    /// Put the servers on emulated links with this round trip. Needs root and iproute2
    #[arg(long, value_parser = units::duration, requires = "no_redis")]
    round_trip: Option<Duration>,
    /// Leave redis out
    #[arg(long)]
    no_redis: bool,
    /// A directory on a disk
    #[arg(long, default_value = "target")]
    data: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    /// A snapshot is taken
    Snapshot,
    /// A server is killed, and restarts at once
    Restart,
    /// A server is killed, and an empty one starts at once
    Replace,
    /// A server is killed, and an empty one starts when the standby has copied its data
    Late,
    /// All processes are killed, and restart
    Cold,
}

const EVENTS: [Event; 5] =
    [Event::Snapshot, Event::Restart, Event::Replace, Event::Late, Event::Cold];

/// A state that the cluster reaches after an event. Each is a row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    Restarted,
    Replaced,
    HasShare,
    Copied,
    ReplacedLate,
    HasShareLate,
    ServedCold,
    Snapshot,
}

const ROWS: [(Goal, &str); 8] = [
    (Goal::Restarted, "whole, after a server restarts"),
    (Goal::Replaced, "whole, after an empty server replaces a lost one"),
    (Goal::HasShare, "that server has its share of the data"),
    (Goal::Copied, "the standby has copied a lost server's data"),
    (Goal::ReplacedLate, "whole, after an empty server joins after that copying"),
    (Goal::HasShareLate, "that late server has its share"),
    (Goal::ServedCold, "served, after a cold start"),
    (Goal::Snapshot, "a snapshot is taken"),
];

/// The delayed link comes last, because the program stays in its network namespace.
const EDGES: [(&str, &str); 5] = [
    ("1.5 million", "--objects 1500000"),
    ("15 million", "--objects 15000000"),
    ("1.5 million, in masters of 160 MiB", "--objects 1500000 --memory 160MiB"),
    ("1.5 million, beside 64 tasks at full speed", "--objects 1500000 --tasks 64"),
    ("450,000, with a round trip of 10 ms", "--objects 450000 --round-trip 10ms"),
];

/// One measurement of Ramkeep.
#[derive(Clone, Copy, Debug)]
struct Measured {
    goal: Goal,
    took: Duration,
    predicted: Duration,
    /// Of the operations that were due meanwhile, but after the outage.
    p99: Option<Duration>,
}

pub(crate) fn run(args: &RepairArgs) -> BenchResult<()> {
    let redis = (!args.no_redis).then(Rival::redis).transpose()?;
    let ours = measure_ours(args)?;
    let theirs = redis.map_or(Ok(Vec::new()), |redis| theirs::measure(args, &redis))?;
    let lines = ROWS.map(|(goal, name)| {
        let runs = || ours.iter().filter(|run| run.goal == goal);
        let times = Vec::from_iter(runs().map(|run| run.took.as_secs_f64()));
        let cells = [
            cell(median(times.clone()), 1),
            range(&times, 1),
            cell(seconds(runs().map(|run| run.predicted)), 1),
            cell(seconds(runs().filter_map(|run| run.p99)) * 1e3, 1),
            cell(seconds(theirs.iter().filter(|(of, _)| *of == goal).map(|(_, took)| *took)), 1),
        ];
        (name, cells.join(" | "))
    });
    print_table("until | ramkeep, s | range, s | predicted, s | p99, ms | redis, s", lines);
    Ok(())
}

pub(crate) fn edges(data: &str) -> BenchResult<()> {
    let goals = [Goal::Restarted, Goal::Replaced, Goal::ServedCold, Goal::Snapshot];
    print_head(
        "objects | restart, s | replacement, s | cold start, s | snapshot, s | worst p99, ms",
    );
    for (name, flags) in EDGES {
        let common = ["repair", "--no-redis", "--rounds=1", "--data", data].into_iter();
        let all = measure_ours(&RepairArgs::parse_from(common.chain(flags.split(' '))))?;
        let runs = goals.iter().filter_map(|goal| all.iter().find(|run| run.goal == *goal));
        let times = Vec::from_iter(runs.map(|run| cell(run.took.as_secs_f64(), 1)));
        let p99 = seconds(all.iter().filter_map(|run| run.p99).max());
        println!("| {name} | {} | {} |", times.join(" | "), cell(p99 * 1e3, 0));
    }
    Ok(())
}

/// Kills and restarts servers with and without `--replica-memory`, at two sizes.
pub(crate) fn replica_memory(data: &str) -> BenchResult<()> {
    print_head("objects | `--replica-memory` | outage, s | range, s | A, 50 x 16, op/s");
    for objects in [1_500_000, 6_000_000] {
        let flags = ["repair", "--data", data, &format!("--objects={objects}")];
        let mut args = RepairArgs::parse_from(flags);
        let enough = Size((ours::memory(&args).0 / 8 * 9).next_multiple_of(1 << 20));
        for limit in [None, Some(enough)] {
            args.replica_memory = limit;
            let (outages, rate) = runtime()?.block_on(ours::outages_and_rate(&args))?;
            let limit = limit.map_or("none".to_owned(), |limit| limit.to_string());
            let cells = [
                short(objects.into()),
                limit,
                cell(median(outages.clone()), 2),
                range(&outages, 2),
                short(rate),
            ];
            println!("| {} |", cells.join(" | "));
        }
    }
    Ok(())
}

/// The median of some times. NaN if there is none.
fn seconds(times: impl IntoIterator<Item = Duration>) -> f64 {
    median(times.into_iter().map(|time| time.as_secs_f64()))
}

fn measure_ours(args: &RepairArgs) -> BenchResult<Vec<Measured>> {
    // This comes first, because only later threads enter the clients' namespace.
    let mut region = None;
    if let Some(round_trip) = args.round_trip {
        let shape = LinkShape { round_trip, mbit: None };
        region.insert(EmulatedRegion::make()?).network.shape(shape)?;
    }
    runtime()?.block_on(ours::measure(args, region.as_ref()))
}

fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()
}
