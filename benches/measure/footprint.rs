//! All RAM that three copies of the same objects take: in a cluster as `ramkeep up` starts it, and
//! in redis with two replicas. Both are counted empty, after loading, and after overwrites. The
//! cluster is also counted during the overwrites, at its peak. A second one has `--replica-memory`.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::directory::{as_word, on_disk};
use ramkeep_benches::footprint::Footprint;
use ramkeep_benches::process::connect;
use ramkeep_benches::resp::Connection;
use ramkeep_benches::{BenchResult, print_head, redis, short};

const OBJECTS: u64 = 2_500_000;
pub(crate) const VALUE_BYTES: usize = 100;
/// Writes that redis gets at once.
const BATCH: u64 = 1_000;
/// Ramkeep is overwritten until writes have filled its memory this many times. Its logs have
/// stopped growing by then.
const LAPS: f64 = 1.5;
/// The pause between two counts during the overwrites.
const PEAK_PAUSE: Duration = Duration::from_millis(500);
/// Enough for a standby of the masters of `ramkeep up`.
const REPLICA_MEMORY: &str = "--replica-memory 304MiB";

pub(crate) fn run(disk: &Path) -> BenchResult<()> {
    print_head("objects | ramkeep, MiB | its frames, MiB | redis, MiB | ratio");
    let cluster = BenchCluster::start("--min-replicas 2")?.without_balancing()?;
    let (primary, redis) = redis::start()?;
    let ours = cluster.all_pids();
    let theirs: Vec<u32> = redis.iter().map(|node| node.process.pid()).collect();
    print_row("none", &ours, &theirs)?;
    let count = short(OBJECTS as f64);
    cluster.fill(OBJECTS, VALUE_BYTES as u64)?;
    write_keys(primary, OBJECTS)?;
    print_row(&format!("{count}, loaded"), &ours, &theirs)?;
    let [overhead] = cluster.memory(["overhead_per_object"])?;

    let load = format!("--workload write --keys {OBJECTS} --value-size {VALUE_BYTES} --depth 512");
    let peak = peak_during(&ours, || cluster.age(&load, LAPS))?;
    write_keys(primary, OBJECTS)?;
    let name = format!("{count}, during overwrites");
    print_counts(&name, peak, Footprint::settled(&theirs)?);
    print_row(&format!("{count}, overwritten"), &ours, &theirs)?;
    drop(cluster);
    with_replica_memory(disk, &load, &theirs)?;
    println!(
        "\nA master needs {overhead:.1} bytes per object above key and value, its index included."
    );
    Ok(())
}

fn with_replica_memory(disk: &Path, load: &str, theirs: &[u32]) -> BenchResult<()> {
    let directory = on_disk(disk)?;
    let data = as_word(directory.path())?;
    let flags = format!("--min-replicas 2 {REPLICA_MEMORY} --new-cluster --data {data}");
    let cluster = BenchCluster::start(&flags)?.without_balancing()?;
    cluster.fill(OBJECTS, VALUE_BYTES as u64)?;
    cluster.age(load, LAPS)?;
    let name = format!("{}, overwritten, with `{REPLICA_MEMORY}`", short(OBJECTS as f64));
    print_row(&name, &cluster.all_pids(), theirs)?;
    let status = cluster.run("status")?;
    match status["standbys"].as_array().into_iter().flatten().all(|it| it["state"] == "ready") {
        true => Ok(()),
        false => Err(format!("a standby is not ready: {}", status["standbys"]).into()),
    }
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

/// Writes the first keys of `ramkeep bench` to redis. Each batch waits for the replicas, so that no buffer
/// of the primary grows.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn write_keys(primary: SocketAddr, count: u64) -> BenchResult<()> {
    let mut redis = Connection::over(connect(primary)?)?;
    let value = ".".repeat(VALUE_BYTES);
    for first in (0..count).step_by(BATCH as usize) {
        let numbers = first..count.min(first + BATCH);
        let writes = numbers.map(|number| format!("SET user{number:016} {value}"));
        redis.pipeline(writes.chain(["WAIT 2 0".to_owned()])).await?;
    }
    Ok(())
}
