//! Takes the figures of `docs/performance.md`, and prints its tables. `benches/figures` has the
//! arguments for each section.
#![forbid(unsafe_code)]

mod ageing;
mod bullmq;
mod capacity;
mod cold_start;
mod collections;
mod compare;
mod contention;
mod drills;
mod eviction;
mod footprint;
mod locks;
mod members;
mod network;
mod prefixes;
mod repair;
mod sales;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;

/// Measures Ramkeep, alone and beside other stores.
#[derive(Debug, Parser)]
enum Benchmark {
    /// Ramkeep beside Redis and Valkey. `benches/compare` calls this
    Compare(compare::CompareArgs),
    /// The opening table, from the runs that `benches/figures` has saved in FOLDER
    Summary { folder: PathBuf },
    /// Three crash drills. The median one is drawn as FOLDER/crash.svg
    Recovery { folder: PathBuf },
    /// The outage after each way in which a machine fails
    Machines,
    /// Commits with and without a lock
    Locks,
    /// Sales from one stock, with frames in DATA on a disk. Needs redis-server
    Sales { data: PathBuf },
    /// Contended transactions through a burst, with frames in DATA on a disk. Runs all SHAPES unless some are named
    Contention { data: PathBuf, shapes: Vec<contention::Shape> },
    /// Writes beside watchers of prefixes
    Prefixes,
    /// How soon a group drops dead members. It starts itself with the number of each PROCESS
    Members { process: Option<u8> },
    /// Rates on one counter, hash or sorted set, with frames in DATA on a disk. Needs redis-benchmark
    Collections { data: PathBuf },
    /// The hits of a cache that evicts
    Eviction,
    /// Jobs a second of BullMQ, with frames in DATA on a disk. Needs what `.ci/run redis` installs
    Bullmq {
        #[arg(default_value = "target")]
        data: PathBuf,
    },
    /// The round trips of commands. Needs root, iproute2 and /dev/net/tun
    Network,
    /// The time of each repair
    Repair(repair::RepairArgs),
    /// The outage and the throughput with and without `--replica-memory`, in a folder on a disk
    ReplicaMemory { data: String },
    /// The bytes that a cold start sends
    ColdStart(cold_start::ColdStartArgs),
    /// Repairs with other sizes and loads, in a folder on a disk. Needs root and iproute2
    RepairEdges { data: String },
    /// Placements and throughput through restarts, a kill, a join and a drain, in a folder on a disk
    Ageing { data: PathBuf },
    /// The objects that three containers hold, with frames in DATA on a disk. Needs root
    Capacity {
        #[arg(default_value = "target")]
        data: PathBuf,
    },
    /// The RAM of three copies, also with frames in DATA on a disk. Needs fincore
    Footprint {
        #[arg(default_value = "target")]
        data: PathBuf,
    },
}

fn main() -> ExitCode {
    let outcome = match Benchmark::parse() {
        Benchmark::Compare(args) => compare::run(&args),
        Benchmark::Summary { folder } => compare::tables::summary(&folder),
        Benchmark::Recovery { folder } => drills::recovery(&folder),
        Benchmark::Machines => drills::machines(),
        Benchmark::Locks => locks::run(),
        Benchmark::Sales { data } => sales::run(&data),
        Benchmark::Contention { data, shapes } => contention::run(&data, &shapes),
        Benchmark::Prefixes => prefixes::run(),
        Benchmark::Members { process } => members::run(process),
        Benchmark::Collections { data } => collections::run(&data),
        Benchmark::Eviction => eviction::run(),
        Benchmark::Bullmq { data } => bullmq::run(&data),
        Benchmark::Network => network::run(),
        Benchmark::Repair(args) => repair::run(&args),
        Benchmark::ReplicaMemory { data } => repair::replica_memory(&data),
        Benchmark::ColdStart(args) => cold_start::run_rounds(&args),
        Benchmark::RepairEdges { data } => repair::edges(&data),
        Benchmark::Ageing { data } => ageing::run(&data),
        Benchmark::Capacity { data } => capacity::run(&data),
        Benchmark::Footprint { data } => footprint::run(&data),
    };
    let Err(failure) = outcome else { return ExitCode::SUCCESS };
    eprintln!("measure: {failure}");
    ExitCode::FAILURE
}
