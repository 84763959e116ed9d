//! What encryption costs: the same load on a cluster over TLS and on one in plain TCP, in turns.
#![forbid(unsafe_code)]

use std::io::Write;
use std::process::ExitCode;

use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::process::Cores;
use ramkeep_benches::{BenchResult, end, median};
use tempfile::NamedTempFile;

/// Turns of each; the table has medians.
const ROUNDS: usize = 5;
/// A master and the backups of its writes.
const SHAPE: &str = "--coordinators 1 --servers 1 --backups 2 --replicas 2 --transport tcp";
/// Name, workload of `ramkeep bench`, and operations under way.
const LOADS: [(&str, &str, u16); 4] = [
    ("reads, one at a time", "read", 1),
    ("reads, 64 under way", "read", 64),
    ("writes with two copies, one at a time", "write", 1),
    ("writes with two copies, 64 under way", "write", 64),
];

fn main() -> ExitCode {
    end("encryption", compare())
}

fn compare() -> BenchResult<()> {
    let mut key = NamedTempFile::new()?;
    key.write_all(b"nothing that is kept secret")?;
    let tls = format!("--encrypt --key-file {}", key.path().display());
    let cores = Cores::choose(false)?;
    let plain = BenchCluster::start(cores, &format!("{SHAPE} --insecure"))?;
    let encrypted = BenchCluster::start(cores, &format!("{SHAPE} {tls}"))?;
    println!("| us for each | in plain | encrypted | |\n|---|---|---|---|");
    for (name, workload, depth) in LOADS {
        let (mut before, mut after) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            before.push(time(&plain, "--insecure", workload, depth)?);
            after.push(time(&encrypted, &tls, workload, depth)?);
        }
        let (before, after) = (median(before), median(after));
        let times = after / before;
        println!("| {name} | {before:.2} | {after:.2} | {times:.2} |");
    }
    Ok(())
}

/// Microseconds per operation: the median latency at depth 1, or else the inverse throughput.
fn time(cluster: &BenchCluster, flags: &str, workload: &str, depth: u16) -> BenchResult<f64> {
    let measured = cluster.run(&format!(
        "bench --seconds 2 --keys 10000 --workload {workload} --depth {depth} {flags}"
    ))?;
    let time = match depth {
        1 => measured["latency_us"][workload]["p50"].as_f64(),
        _ => measured["throughput_per_s"].as_f64().map(|rate| 1e6 / rate),
    };
    time.ok_or_else(|| "`ramkeep bench` measured nothing".into())
}
