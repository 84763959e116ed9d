//! Takes the figures of `docs/performance.md`, and prints its tables. `benches/figures` has the
//! arguments for each section.
#![forbid(unsafe_code)]

mod bullmq;
mod collections;
mod eviction;
mod footprint;
mod locks;
mod members;
mod network;
mod repair;
mod utilization;

use std::process::ExitCode;

use clap::Parser;

/// Measures Ramkeep, alone and beside other stores.
#[derive(Debug, Parser)]
enum Benchmark {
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
    Footprint(footprint::FootprintArgs),
    Utilization(utilization::UtilizationArgs),
}

fn main() -> ExitCode {
    let outcome = match Benchmark::parse() {
        Benchmark::Locks => locks::run(),
        Benchmark::Members(args) => members::run(&args),
        Benchmark::Collections(args) => collections::run(&args),
        Benchmark::Eviction => eviction::run(),
        Benchmark::Bullmq => bullmq::run(),
        Benchmark::Network => network::run(),
        Benchmark::Repair(args) => repair::run(&args),
        Benchmark::Footprint(args) => footprint::run(&args),
        Benchmark::Utilization(args) => utilization::run(&args),
    };
    let Err(failure) = outcome else { return ExitCode::SUCCESS };
    eprintln!("measure: {failure}");
    ExitCode::FAILURE
}
