//! All RAM of a cluster as `ramkeep up` starts it: empty, loaded, and after all objects have expired.
#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, value_parser};
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::footprint::Footprint;
use ramkeep_benches::{BenchResult, end, print_head};
use ramkeep_client::Client;
use tokio::task::JoinSet;
use tokio::time::sleep_until;

/// Longer than the load takes.
const TIME_TO_LIVE: Duration = Duration::from_secs(15);
/// Seconds after the last deadline at which the RAM is counted.
const COUNTED_AFTER: [u64; 3] = [10, 30, 60];
/// Writes under way.
const DEPTH: u64 = 256;

/// Loads objects with a time to live, and counts the RAM when they are gone.
#[derive(Debug, Parser)]
struct ExpiryArgs {
    /// Objects
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1..))]
    objects: u64,
    /// Bytes of each value
    #[arg(long, default_value_t = 300)]
    value_size: usize,
    /// Also measure this `ramkeep`
    #[arg(long, value_name = "PATH")]
    also: Option<String>,
}

fn main() -> ExitCode {
    end("expiry", run(&ExpiryArgs::parse()))
}

#[tokio::main(flavor = "current_thread")]
async fn run(args: &ExpiryArgs) -> BenchResult<()> {
    let later = COUNTED_AFTER.map(|seconds| format!("{seconds} s after the expiry"));
    let later = later.each_ref().map(String::as_str);
    print_head(&[&["MiB (over empty)", "empty", "loaded"][..], &later].concat());
    measure(args, None).await?;
    if let Some(program) = &args.also {
        measure(args, Some(program)).await?;
    }
    Ok(())
}

async fn measure(args: &ExpiryArgs, program: Option<&str>) -> BenchResult<()> {
    let cluster = BenchCluster::start_from(program, "--replicas 2")?;
    let pids = cluster.all_pids();
    let empty = Footprint::settled(&pids)?.total();
    let client = Client::connect(&cluster.up.coordinators).await?;
    let table = client.create_table("expiry").await?;
    let mut writers = JoinSet::new();
    for first in 0..DEPTH {
        let table = table.clone();
        let value = vec![b'.'; args.value_size];
        let numbers = (first..args.objects).step_by(DEPTH as usize);
        writers.spawn(async move {
            for key in numbers.map(|number| format!("user{number:016}")) {
                table.write_for(key, &value, TIME_TO_LIVE).await?;
            }
            BenchResult::Ok(())
        });
    }
    let written = writers.join_all().await;
    written.into_iter().collect::<BenchResult<()>>()?;
    let expired = Instant::now() + TIME_TO_LIVE;
    let mut counts = vec![empty, Footprint::count(&pids)?.total()];
    for seconds in COUNTED_AFTER {
        sleep_until((expired + Duration::from_secs(seconds)).into()).await;
        counts.push(Footprint::count(&pids)?.total());
    }
    let cell = |bytes: &u64| format!("{} ({:.2})", bytes >> 20, *bytes as f64 / empty as f64);
    let cells = Vec::from_iter(counts.iter().map(cell)).join(" | ");
    println!("| {} | {cells} |", program.unwrap_or("Ramkeep"));
    Ok(())
}
