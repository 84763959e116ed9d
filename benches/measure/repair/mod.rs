//! How long three servers take to repair themselves, and what their clients notice of it. Redis with two
//! replicas does the like, with the same data and load.

mod load;
mod ours;
mod theirs;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum, value_parser};
use ramkeep_benches::region::EmulatedRegion;
use ramkeep_benches::{BenchResult, median, print_head, short};
use ramkeep_command_runtime::network::LinkShape;
use ramkeep_command_runtime::{Size, units};

const VALUE_BYTES: usize = 100;

/// Measures repairs on three servers with their frames on a disk. It fails if an operation fails, an
/// object is lost, or a healthy server is declared crashed.
#[derive(Debug, Parser)]
pub(crate) struct RepairArgs {
    /// Numbers of objects with values of 100 bytes; each gets new clusters
    #[arg(long, value_delimiter = ',', default_value = "6000000", value_parser = value_parser!(u64).range(1..))]
    objects: Vec<u64>,
    /// What to measure
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "snapshot,restart,replace,late,cold"
    )]
    events: Vec<Event>,
    /// How often each event happens
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Memory of each master [default: 180 bytes for each object of the cluster, and at least 128MiB]
    #[arg(long)]
    memory: Option<Size>,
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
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
    (Goal::HasShare, "that server then has its share"),
    (Goal::Copied, "the standby has copied a lost server's data"),
    (Goal::ReplacedLate, "whole, after an empty server starts only then"),
    (Goal::HasShareLate, "that late server then has its share"),
    (Goal::ServedCold, "served, after a cold start"),
    (Goal::Snapshot, "a snapshot is taken"),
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
    // This comes first, because only later threads enter the clients' namespace.
    let mut region = None;
    if let Some(round_trip) = args.round_trip {
        region
            .insert(EmulatedRegion::make()?)
            .network
            .shape(LinkShape { round_trip, mbit: None })?;
    }
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    print_head(&["objects", "until", "s", "range", "predicted, s", "p99, ms", "redis, s"]);
    for &objects in &args.objects {
        let ours = runtime.block_on(ours::measure(args, objects, region.as_ref()))?;
        let theirs = if args.no_redis { Vec::new() } else { theirs::measure(args, objects)? };
        for (goal, name) in ROWS {
            let runs = || ours.iter().filter(|run| run.goal == goal);
            let times = || runs().map(|run| run.took);
            let Some((least, most)) = times().min().zip(times().max()) else { continue };
            println!(
                "| {} | {name} | {} | {:.1} to {:.1} | {} | {} | {} |",
                short(objects as f64),
                cell(times(), 1.0),
                least.as_secs_f64(),
                most.as_secs_f64(),
                cell(runs().map(|run| run.predicted), 1.0),
                cell(runs().filter_map(|run| run.p99), 1e3),
                cell(theirs.iter().filter(|(of, _)| *of == goal).map(|(_, took)| *took), 1.0),
            );
        }
    }
    Ok(())
}

/// The median of some times, in a unit of which a second has `per_second`. Empty if there is none.
fn cell(times: impl Iterator<Item = Duration>, per_second: f64) -> String {
    let middle = median(times.map(|time| time.as_secs_f64() * per_second));
    if middle.is_nan() { String::new() } else { format!("{middle:.1}") }
}
