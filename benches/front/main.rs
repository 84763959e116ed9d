//! The front for Redis clients: the cost of large collections, and what it keeps
//! through kills of servers beside Valkey with Sentinel.
#![forbid(unsafe_code)]

mod collections;
mod eviction;
mod garbage;
mod kills;
mod large;
mod locks;
mod ramkeep;
mod store;
mod valkey;
mod waits;

use std::process::ExitCode;

use clap::Parser;
use ramkeep_benches::{BenchResult, end};

/// Measures the front for Redis clients.
#[derive(Debug, Parser)]
enum FrontPart {
    /// Rates on one counter, hash or sorted set, beside redis. Needs redis-server and redis-benchmark on PATH
    Collections(collections::DiskArgs),
    /// The largest commands, and the waits of other keys meanwhile. Needs redis-server on PATH
    Large,
    /// The hits of a cache that evicts, beside redis. Needs redis-server on PATH
    Eviction,
    /// Short-lived collections at the highest rate, and the memory that their parts keep
    Garbage,
    /// Increments, transfers and a queue through two fronts, while servers are killed
    Kills(kills::KillArgs),
    /// The time from a change to those who wait for it, and the CPU time of idle waiters
    Waits,
    /// Jobs a second of BullMQ, beside redis. Needs what `.ci/run redis` installs
    Bullmq,
    /// Processes contend for a lock, while they and the servers are killed and paused
    Locks,
    /// One of those processes
    #[command(hide = true)]
    Contender { coordinators: Vec<String> },
}

fn main() -> ExitCode {
    end("front", run(&FrontPart::parse()))
}

fn run(part: &FrontPart) -> BenchResult<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match part {
        FrontPart::Collections(args) => runtime.block_on(collections::beside_redis(args)),
        FrontPart::Large => runtime.block_on(large::run()),
        FrontPart::Eviction => runtime.block_on(eviction::run()),
        FrontPart::Garbage => runtime.block_on(garbage::run()),
        FrontPart::Kills(args) => runtime.block_on(kills::run(args)),
        FrontPart::Waits => runtime.block_on(waits::run()),
        FrontPart::Bullmq => runtime.block_on(waits::bullmq()),
        FrontPart::Locks => runtime.block_on(locks::run()),
        FrontPart::Contender { coordinators } => runtime.block_on(locks::contend(coordinators)),
    }
}
