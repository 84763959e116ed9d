//! All RAM that three copies of the same objects take: in a cluster as `ramkeep up` starts it, and
//! in redis with two replicas. Both are counted empty, after loading, and after overwrites. The
//! cluster is also counted during the overwrites, at its peak.

use std::net::SocketAddr;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use clap::{Parser, value_parser};
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::footprint::Footprint;
use ramkeep_benches::process::connect;
use ramkeep_benches::resp::Connection;
use ramkeep_benches::{BenchResult, print_head, redis, short};

/// Copies beside the server's own. It is the default of `ramkeep up`.
const REPLICAS: usize = 2;
const VALUE_BYTES: usize = 100;
/// Writes that redis gets at once.
const BATCH: u64 = 1_000;
/// Ramkeep is overwritten until writes have filled its memory this many times. Its logs have
/// stopped growing by then.
const LAPS: f64 = 1.5;
/// The pause between two counts during the overwrites.
const PEAK_PAUSE: Duration = Duration::from_millis(500);

/// Compares the RAM of Ramkeep and redis, each with three copies of 20-byte keys and 100-byte values.
#[derive(Debug, Parser)]
pub(crate) struct FootprintArgs {
    /// Numbers of objects; both systems restart for each
    #[arg(long, value_delimiter = ',', default_values_t = [2_500_000, 5_000_000],
        value_parser = value_parser!(u64).range(1..))]
    objects: Vec<u64>,
    /// Further flags of `ramkeep up`
    #[arg(last = true)]
    flags: Vec<String>,
}

pub(crate) fn run(args: &FootprintArgs) -> BenchResult<()> {
    print_head("objects | ramkeep, MiB | its frames, MiB | redis, MiB | ratio");
    let flags = format!("--replicas {REPLICAS} {}", args.flags.join(" "));
    let mut overhead = 0.0;
    for (number, &objects) in args.objects.iter().enumerate() {
        let cluster = BenchCluster::start(&flags)?.without_balancing()?;
        let (primary, redis) = redis::start()?;
        let ours = cluster.all_pids();
        let theirs: Vec<u32> = redis.iter().map(|node| node.process.pid()).collect();
        if number == 0 {
            print_row("none", &ours, &theirs)?;
        }
        let count = short(objects as f64);
        cluster.fill(objects, VALUE_BYTES as u64)?;
        write_all_keys(primary, objects)?;
        print_row(&format!("{count}, loaded"), &ours, &theirs)?;
        [overhead] = cluster.memory(["overhead_per_object"])?;

        let load =
            format!("--workload write --keys {objects} --value-size {VALUE_BYTES} --depth 512");
        let peak = peak_during(&ours, || cluster.age(&load, LAPS))?;
        write_all_keys(primary, objects)?;
        let name = format!("{count}, during overwrites");
        print_counts(&name, peak, Footprint::settled(&theirs)?);
        print_row(&format!("{count}, overwritten"), &ours, &theirs)?;
    }
    println!(
        "\nA master needs {overhead:.1} bytes per object above key and value, its index included."
    );
    Ok(())
}

fn print_row(name: &str, ours: &[u32], theirs: &[u32]) -> BenchResult<()> {
    print_counts(name, Footprint::settled(ours)?, Footprint::settled(theirs)?);
    Ok(())
}

fn print_counts(name: &str, ours: Footprint, theirs: Footprint) {
    let [total, frames, redis] = [ours.total(), ours.files, theirs.total()].map(|sum| sum >> 20);
    let ratio = ours.total() as f64 / theirs.total() as f64;
    println!("| {name} | {total} | {frames} | {redis} | {ratio:.2} |");
}

/// The highest count of these processes while `work` runs.
fn peak_during(pids: &[u32], work: impl FnOnce() -> BenchResult<()>) -> BenchResult<Footprint> {
    let (working, ended) = mpsc::channel::<()>();
    thread::scope(|scope| {
        let counting = scope.spawn(move || {
            let mut counts = Vec::new();
            while ended.recv_timeout(PEAK_PAUSE) == Err(RecvTimeoutError::Timeout) {
                counts.extend(Footprint::count(pids));
            }
            counts.into_iter().max_by_key(|count| count.total())
        });
        let worked = work();
        drop(working);
        let peak = counting.join().map_err(|_| "the counting thread panicked")?;
        worked?;
        peak.map_or_else(|| Footprint::count(pids), Ok)
    })
}

/// Writes the keys of `ramkeep bench` to redis. Each batch waits for the replicas, so that no buffer
/// of the primary grows.
#[tokio::main(flavor = "current_thread")]
async fn write_all_keys(primary: SocketAddr, objects: u64) -> BenchResult<()> {
    let mut redis = Connection::over(connect(primary)?)?;
    let value = ".".repeat(VALUE_BYTES);
    for first in (0..objects).step_by(BATCH as usize) {
        let numbers = first..objects.min(first + BATCH);
        let writes = numbers.map(|number| format!("SET user{number:016} {value}"));
        redis.pipeline(writes.chain([format!("WAIT {REPLICAS} 0")])).await?;
    }
    Ok(())
}
