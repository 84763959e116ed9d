//! The front for Redis clients beside redis, under the loads that `ramkeep bench` cannot make.
#![forbid(unsafe_code)]

mod bullmq;
mod collections;
mod eviction;

use std::process::ExitCode;

use clap::Parser;
use ramkeep_benches::{BenchResult, end};

/// Measures the front for Redis clients.
#[derive(Debug, Parser)]
enum FrontPart {
    /// Rates on one counter, hash or sorted set, beside redis. Needs redis-server and redis-benchmark on PATH
    Collections(collections::DiskArgs),
    /// The hits of a cache that evicts, beside redis. Needs redis-server on PATH
    Eviction,
    /// Jobs a second of BullMQ, beside redis. Needs what `.ci/run redis` installs
    Bullmq,
}

fn main() -> ExitCode {
    end("front", run(&FrontPart::parse()))
}

fn run(part: &FrontPart) -> BenchResult<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match part {
        FrontPart::Collections(args) => runtime.block_on(collections::beside_redis(args)),
        FrontPart::Eviction => runtime.block_on(eviction::run()),
        FrontPart::Bullmq => runtime.block_on(bullmq::run()),
    }
}
