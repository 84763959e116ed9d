//! A cluster on an emulated network: bulk transfers beside plain TCP, the traffic on narrow links,
//! and the round trips of commands. The README explains the figures.
#![forbid(unsafe_code)]

mod bulk;
mod light;
mod narrow;
mod region;
mod tcp;
mod trips;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, ValueEnum, value_parser};
use ramkeep_benches::{BenchResult, end};

use crate::region::EmulatedRegion;

/// A table of the benchmark.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum NetworkPart {
    /// Load, export, snapshot, restore and drain, beside a light client
    Bulk,
    /// The traffic of a load and of an idle cluster, on 100 Mbit/s
    Narrow,
    /// The round trips of commands
    Trips,
}

/// Measures four servers in network namespaces. Needs root, iproute2 and /dev/net/tun.
#[derive(Debug, Parser)]
struct NetworkBenchArgs {
    /// The parts to run
    #[arg(long, value_enum, value_delimiter = ',', default_value = "bulk,narrow,trips")]
    only: Vec<NetworkPart>,
    /// The binary of the cluster, the fronts and the commands [default: the one beside this program]
    #[arg(long, value_name = "FILE")]
    ramkeep: Option<PathBuf>,
    /// The round trips of the part bulk, in ms
    #[arg(long, value_delimiter = ',', default_value = "2,20", value_parser = value_parser!(u64).range(..=200))]
    round_trips: Vec<u64>,
    /// Megabits a second on each machine's link in the part bulk
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..=10_000))]
    mbit: u32,
    /// All values together, in MiB; each has 1,000 bytes
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u64).range(1..=1 << 16))]
    size: u64,
    /// Rounds; the tables show medians over them
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
}

fn main() -> ExitCode {
    end("network", measure(&NetworkBenchArgs::parse()))
}

// A network namespace belongs to a thread, so all tasks run on this one.
#[tokio::main(flavor = "current_thread")]
async fn measure(args: &NetworkBenchArgs) -> BenchResult<()> {
    let mut region = EmulatedRegion::make(args)?;
    for part in &args.only {
        match part {
            NetworkPart::Bulk => bulk::print(&mut region, args).await?,
            NetworkPart::Narrow => narrow::print(&mut region, args.rounds).await?,
            NetworkPart::Trips => trips::print(&mut region, args.rounds).await?,
        }
        println!();
    }
    Ok(())
}
