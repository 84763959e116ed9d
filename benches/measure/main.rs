//! Takes the figures of `docs/performance.md`, and prints its tables. `benches/figures` has the
//! arguments for each section.
#![forbid(unsafe_code)]

mod bullmq;
mod collections;
mod compare;
mod drills;
mod eviction;
mod footprint;
mod locks;
mod members;
mod network;
mod repair;
mod utilization;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;

/// Measures Ramkeep, alone and beside other stores.
#[derive(Debug, Parser)]
enum Benchmark {
    Compare(compare::CompareArgs),
    /// The opening table, from the runs that `benches/figures` has saved in FOLDER
    Summary {
        folder: PathBuf,
    },
    /// Three crash drills. The median one is drawn as FOLDER/crash.svg
    Recovery {
        folder: PathBuf,
    },
    /// The outage after each way in which a machine fails
    Machines,
    /// Commits with and without a lock
    Locks,
    Members(members::MembersArgs),
    /// Rates on one counter, hash or sorted set. Needs redis-benchmark
    Collections(collections::DiskArgs),
    /// The hits of a cache that evicts
    Eviction,
    /// Jobs a second of BullMQ. Needs what `.ci/run redis` installs
    Bullmq,
    /// The round trips of commands. Needs root, iproute2 and /dev/net/tun
    Network,
    Repair(repair::RepairArgs),
    /// Repairs with other sizes and loads, in a folder on a disk. Needs root and iproute2
    RepairEdges {
        data: String,
    },
    Footprint(footprint::FootprintArgs),
    Utilization(utilization::UtilizationArgs),
}

fn main() -> ExitCode {
    let outcome = match Benchmark::parse() {
        Benchmark::Compare(args) => compare::run(&args),
        Benchmark::Summary { folder } => compare::tables::summary(&folder),
        Benchmark::Recovery { folder } => drills::recovery(&folder),
        Benchmark::Machines => drills::machines(),
        Benchmark::Locks => locks::run(),
        Benchmark::Members(args) => members::run(&args),
        Benchmark::Collections(args) => collections::run(&args),
        Benchmark::Eviction => eviction::run(),
        Benchmark::Bullmq => bullmq::run(),
        Benchmark::Network => network::run(),
        Benchmark::Repair(args) => repair::run(&args),
        Benchmark::RepairEdges { data } => repair::edges(&data),
        Benchmark::Footprint(args) => footprint::run(&args),
        Benchmark::Utilization(args) => utilization::run(&args),
    };
    let Err(failure) = outcome else { return ExitCode::SUCCESS };
    eprintln!("measure: {failure}");
    ExitCode::FAILURE
}
