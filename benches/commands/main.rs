//! Ramkeep's coordinators beside etcd: small commands through a group of three, synced to disk.
#![forbid(unsafe_code)]

mod disk;
mod engine;
mod etcd;
mod grpc;
mod ramkeep;
mod report;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use ramkeep_benches::{BenchResult, Turns, end};
use ramkeep_rpc::PollMode;
use tokio::runtime::{Builder, Runtime};

use crate::engine::{ConsensusGroup, measure};
use crate::etcd::Etcd;
use crate::ramkeep::RamkeepGroup;
use crate::report::CommandsReport;

/// Commands outstanding at most: what one connection of the Ramkeep client carries.
const MAX_OUTSTANDING: u16 = ramkeep_rpc::caller::MAX_CALLS as u16;

/// Compares Ramkeep's coordinators with etcd on this machine: commands a second and latency, each
/// command synced to disk by a majority before it is answered.
#[derive(Debug, Parser)]
struct CommandsArgs {
    /// Fewer and shorter rounds: under a minute
    #[arg(long)]
    quick: bool,
    /// Only these systems
    #[arg(long, value_delimiter = ',', value_parser = ["ramkeep", "etcd"])]
    only: Vec<String>,
    /// Commands outstanding, in turns
    #[arg(long, value_delimiter = ',', value_name = "N", default_values_t = [1, 16, 64, 256, 1024],
        value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_OUTSTANDING)))]
    outstanding: Vec<u16>,
    /// Processes of each group
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=5))]
    members: u8,
    /// Connections to the leader, at most
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=64))]
    connections: u16,
    /// Rounds; the table shows medians over them
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: Option<u32>,
    /// Seconds of one measurement, after its warm-up
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: Option<u32>,
    /// How the Ramkeep client waits for its socket: adaptive, always or never
    #[arg(long, default_value = "never")]
    poll: PollMode,
    /// Both groups keep their data in a new directory below this one, which must lie on a disk
    #[arg(long, default_value = "/var/tmp", value_name = "DIR")]
    data: PathBuf,
    /// One JSON object on standard output
    #[arg(long)]
    json: bool,
}

fn main() -> ExitCode {
    let args = CommandsArgs::parse();
    end("commands", compare(&args))
}

fn compare(args: &CommandsArgs) -> BenchResult<()> {
    let directory = ramkeep_benches::directory::on_disk(&args.data)?;
    // The groups use relative paths for their data.
    std::env::set_current_dir(&directory)?;
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let mut turns = Turns::new(start(args, &runtime)?);
    let (rounds, seconds) = if args.quick { (2, 1) } else { (5, 3) };
    let length = Duration::from_secs(args.seconds.unwrap_or(seconds).into());

    let mut disks = Vec::new();
    let mut samples = Vec::new();
    for _ in 0..args.rounds.unwrap_or(rounds) {
        disks.push(disk::measure(directory.path())?);
        turns.round(&args.outstanding, |group, outstanding| {
            let connections = args.connections.min(outstanding);
            samples.push(measure(&runtime, group, outstanding, connections, length)?);
            Ok(())
        });
    }
    let mut counters = Vec::new();
    for group in &turns.systems {
        counters.extend(group.counters()?);
    }
    let report = CommandsReport::new(args.members, &disks, &samples, counters);
    if args.json {
        println!("{}", serde_json::to_string(&report)?);
    } else {
        report.print();
    }
    turns.failure.map_or(Ok(()), Err)
}

fn start<'r>(
    args: &CommandsArgs,
    runtime: &'r Runtime,
) -> BenchResult<Vec<Box<dyn ConsensusGroup + 'r>>> {
    let wants = |name: &str| args.only.is_empty() || args.only.iter().any(|one| one == name);
    let mut groups: Vec<Box<dyn ConsensusGroup + 'r>> = Vec::new();
    if wants("ramkeep") {
        let coordinators = RamkeepGroup::start(args.members, args.poll, runtime);
        groups.push(Box::new(coordinators?));
    }
    if wants("etcd") {
        groups.push(Box::new(Etcd::start(args.members, runtime)?));
    }
    Ok(groups)
}
