//! All RAM that three copies of the same objects take: in a cluster as `ramkeep up` starts it, and
//! in redis with two replicas. Both are counted empty, after loading, and after overwrites. The
//! cluster is also counted during the overwrites, at its peak.

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use clap::{Parser, value_parser};
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::footprint::Footprint;
use ramkeep_benches::process::connect;
use ramkeep_benches::{BenchResult, print_head, redis, short};
use ramkeep_cluster::blocking::{Supervised, WAIT_TIMEOUT};
use ramkeep_resp::protocol::write_request;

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
    print_head(&[
        "objects",
        "ramkeep, MiB",
        "of it frames",
        "bytes each",
        "redis, MiB",
        "bytes each",
        "ratio",
    ]);
    let flags = format!("--replicas {REPLICAS} {}", args.flags.join(" "));
    let mut overhead = 0.0;
    for (number, &objects) in args.objects.iter().enumerate() {
        let cluster = BenchCluster::start(flags.trim_end())?;
        let (primary, redis) = redis::start(REPLICAS)?;
        let ours = cluster.all_pids();
        let theirs: Vec<u32> = redis.iter().map(Supervised::pid).collect();
        if number == 0 {
            print_row("none", 0, &ours, &theirs)?;
        }
        let count = short(objects as f64);
        cluster.fill(objects, VALUE_BYTES as u64)?;
        write_all_keys(primary, objects)?;
        print_row(&format!("{count}, loaded"), objects, &ours, &theirs)?;
        [overhead] = cluster.memory(["overhead_per_object"])?;

        let load =
            format!("--workload write --keys {objects} --value-size {VALUE_BYTES} --depth 512");
        let peak = peak_during(&ours, || cluster.age(&load, LAPS))?;
        write_all_keys(primary, objects)?;
        let name = format!("{count}, during overwrites");
        print_counts(&name, objects, peak, Footprint::settled(&theirs)?);
        print_row(&format!("{count}, overwritten"), objects, &ours, &theirs)?;
    }
    println!(
        "\nA master needs {overhead:.1} bytes per object above key and value, its index included."
    );
    Ok(())
}

fn print_row(name: &str, objects: u64, ours: &[u32], theirs: &[u32]) -> BenchResult<()> {
    print_counts(name, objects, Footprint::settled(ours)?, Footprint::settled(theirs)?);
    Ok(())
}

fn print_counts(name: &str, objects: u64, ours: Footprint, theirs: Footprint) {
    let each = |all: Footprint| all.total().checked_div(objects).map(|bytes| bytes.to_string());
    println!(
        "| {name} | {} | {} | {} | {} | {} | {:.2} |",
        ours.total() >> 20,
        ours.files >> 20,
        each(ours).unwrap_or_default(),
        theirs.total() >> 20,
        each(theirs).unwrap_or_default(),
        ours.total() as f64 / theirs.total() as f64,
    );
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
fn write_all_keys(primary: SocketAddr, objects: u64) -> BenchResult<()> {
    let mut stream = connect(primary)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    let value = ".".repeat(VALUE_BYTES);
    for first in (0..objects).step_by(BATCH as usize) {
        let mut out = Vec::new();
        let mut expected = Vec::new();
        for number in first..objects.min(first + BATCH) {
            write_request(&["SET", &format!("user{number:016}"), &value], &mut out);
            write!(expected, "+OK\r\n")?;
        }
        write!(out, "WAIT {REPLICAS} 0\r\n")?;
        write!(expected, ":{REPLICAS}\r\n")?;
        stream.write_all(&out)?;
        let mut answers = vec![0; expected.len()];
        stream.read_exact(&mut answers)?;
        if answers != expected {
            return Err(format!("redis refused a write of the batch from key {first}").into());
        }
    }
    Ok(())
}
