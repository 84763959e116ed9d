//! An ordered table: the time of a range beside that of a multi-read, and the memory of the order.
#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, value_parser};
use ramkeep_benches::cluster::{BenchCluster, HEARTBEATS};
use ramkeep_benches::footprint::Footprint;
use ramkeep_benches::rounds::in_turns;
use ramkeep_benches::{BenchResult, end, median, print_head, short};
use ramkeep_client::{Client, Table};

/// Objects of a range, and of a multi-read.
const WANTED: u64 = 100;
/// Operations of each kind in a round.
const TIMED: usize = 2_000;
const ROUNDS: u32 = 5;
/// Memory of a master beside the objects, and for each object.
const MEMORY: (u64, u64) = (128 << 20, 240);
const SERVERS: u64 = 4;

/// Fills a table on four servers without copies, orders it, and reads it.
#[derive(Debug, Parser)]
struct RangeArgs {
    /// Objects, with keys of 20 bytes and values of 100
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u64).range(1_000..))]
    objects: u64,
}

fn main() -> ExitCode {
    end("ranges", run(RangeArgs::parse().objects))
}

fn key(number: u64) -> String {
    format!("user{number:016}")
}

#[tokio::main(flavor = "current_thread")]
async fn run(objects: u64) -> BenchResult<()> {
    let memory = MEMORY.0 + MEMORY.1 * objects / SERVERS;
    let flags = format!("--servers {SERVERS} --replicas 0 --memory {memory} --lease 2s");
    let cluster = BenchCluster::start(&flags)?;
    cluster.fill(objects, 100)?;
    let used = || {
        BenchResult::Ok([
            cluster.memory(["index"])?[0],
            Footprint::settled(&cluster.pids("server"))?.total() as f64,
        ])
    };
    let before = used()?;
    let began = Instant::now();
    cluster.run("table create bench --ordered")?;
    let seconds = began.elapsed().as_secs_f64();
    tokio::time::sleep(HEARTBEATS).await;
    let after = used()?;
    let [counted, resident] = [0, 1].map(|at| (after[at] - before[at]) / objects as f64);
    let table = Client::connect(&cluster.up.coordinators).await?.table("bench").await?;
    let mut numbers = 0_u64..;
    let rounds = in_turns(ROUNDS, &[false, true], async |&is_range| {
        let mut times = Vec::new();
        for number in numbers.by_ref().take(TIMED) {
            let first = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) % (objects - WANTED);
            times.push(measure(&table, first, is_range).await?.as_secs_f64() * 1e6);
        }
        Ok(median(times))
    })
    .await?;
    let multi_read = rounds[0].median(|time| *time);
    let range = rounds[1].median(|time| *time);
    print_head(&[
        "objects",
        "multi-read, us",
        "range, us",
        "ratio",
        "bytes an object, counted and resident",
        "sorted in, s",
    ]);
    let objects = short(objects as f64);
    let ratio = range / multi_read;
    println!(
        "| {objects} | {multi_read:.0} | {range:.0} | {ratio:.2} | {counted:.1}, {resident:.1} | {seconds:.1} |"
    );
    Ok(())
}

/// The time to get the objects from the key `first` on.
async fn measure(table: &Table, first: u64, is_range: bool) -> BenchResult<Duration> {
    let keys = Vec::from_iter((first..first + WANTED).map(key));
    let began = Instant::now();
    let mut found = 0;
    if is_range {
        let mut range = table.range(&keys[0]..).limit(WANTED);
        while let Some((key, _)) = range.next().await.transpose()? {
            found += usize::from(keys.get(found).is_some_and(|wanted| key == wanted));
        }
    } else {
        found = table.multi_read(&keys).await?.iter().flatten().count();
    }
    match found == keys.len() {
        true => Ok(began.elapsed()),
        false => Err(format!("{found} of the {WANTED} objects from {} on", keys[0]).into()),
    }
}
