//! Whether a front frees short-lived collections as fast as its clients can make them.

use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::{try_join, try_join_all};
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::directory::{as_word, on_disk};
use ramkeep_benches::process::connect;
use ramkeep_benches::resp::{Connection, ReplyExt};
use ramkeep_benches::{BenchResult, print_head, short};

const CONNECTIONS: usize = 50;
const PIPELINE_DEPTH: usize = 8;
const DURATION: Duration = Duration::from_secs(15);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The longest wait for the last parts.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// A hash has three such values.
const VALUE_BYTES: usize = 1_000;

async fn used_memory(connection: &Connection) -> BenchResult<u64> {
    tokio::time::sleep(SAMPLE_INTERVAL).await;
    let info = connection.ask("INFO memory").await?.text()?;
    let used = info.lines().find_map(|line| line.strip_prefix("used_memory:"));
    Ok(used.ok_or("INFO has no used_memory")?.parse()?)
}

/// Writes hashes that live for one second, until `end`.
async fn write(connection: &Connection, written: &Cell<u64>, end: Instant) -> BenchResult<()> {
    let value = "v".repeat(VALUE_BYTES);
    while Instant::now() < end {
        let key = written.replace(written.get() + 1);
        let commands =
            [format!("HSET {key} a {value} b {value} c {value}"), format!("EXPIRE {key} 1")];
        for reply in try_join_all(commands.iter().map(|command| connection.ask(command))).await? {
            reply.text()?;
        }
    }
    Ok(())
}

async fn measure(name: &str, flags: &str) -> BenchResult<()> {
    let cluster = BenchCluster::start_unchanged(None, flags)?;
    let open = || Connection::over(connect(cluster.front()?)?);
    let observer = open()?;
    let connections = (0..CONNECTIONS).map(|_| open()).collect::<BenchResult<Vec<_>>>()?;
    let written = Cell::new(0);
    let end = Instant::now() + DURATION;
    let writers = connections.iter().cycle().take(CONNECTIONS * PIPELINE_DEPTH);
    let writing = try_join_all(writers.map(|connection| write(connection, &written, end)));
    let observing = async {
        let mut peak = 0;
        while Instant::now() < end {
            peak = used_memory(&observer).await?.max(peak);
        }
        Ok(peak)
    };
    let (_, peak) = try_join(writing, observing).await?;
    while used_memory(&observer).await? > 0 {
        if end.elapsed() > DRAIN_TIMEOUT {
            return Err(format!("parts are left after {DRAIN_TIMEOUT:?}").into());
        }
    }
    let rate = written.get() as f64 / DURATION.as_secs_f64();
    let live = (rate as usize * 3 * VALUE_BYTES) >> 20;
    let drained = end.elapsed().as_secs_f64();
    println!("| {name} | {} | {live} MiB | {} MiB | {drained:.1} s |", short(rate), peak >> 20);
    Ok(())
}

pub(crate) async fn run() -> BenchResult<()> {
    print_head(&["backups", "hashes a second", "live", "peak of `used_memory`", "empty after"]);
    measure("in tmpfs", "--resp").await?;
    let directory = on_disk(Path::new("target"))?;
    measure("on a disk", &format!("--resp --data {}/data", as_word(directory.path())?)).await
}
