//! The front for Redis clients: its speed beside redis, the cost of large collections, and what it keeps
//! through kills of servers beside Valkey with Sentinel.
#![forbid(unsafe_code)]

mod kills;
mod ramkeep;
mod speed;
mod store;
mod valkey;

use std::process::ExitCode;

use clap::Parser;
use ramkeep_benches::{BenchResult, end};

/// Measures the front for Redis clients.
#[derive(Debug, Parser)]
enum FrontPart {
    /// Rates and CPU time beside redis with two replicas. Needs redis-server on PATH
    Speed(speed::SpeedArgs),
    /// The time to change one element among ten, and among a million
    Sizes,
    /// Increments, transfers and a queue through two fronts, while servers are killed
    Kills(kills::KillArgs),
}

fn main() -> ExitCode {
    end("front", run(&FrontPart::parse()))
}

#[tokio::main(flavor = "current_thread")]
async fn run(part: &FrontPart) -> BenchResult<()> {
    match part {
        FrontPart::Speed(args) => speed::beside_redis(args).await,
        FrontPart::Sizes => speed::of_sizes().await,
        FrontPart::Kills(args) => kills::run(args).await,
    }
}
