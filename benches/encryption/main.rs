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
const SHAPE: &str = "--coordinators 1 --servers 1 --backups 2 --replicas 2";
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
    let encrypted = format!("--encrypt --key-file {}", key.path().display());
    let plain = Contender::start("--insecure")?;
    let encrypted = Contender::start(&encrypted)?;
    println!("| us for each | in plain | encrypted | |\n|---|---|---|---|");
    for (name, workload, depth) in LOADS {
        let (mut before, mut after) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            before.push(plain.time(workload, depth)?);
            after.push(encrypted.time(workload, depth)?);
        }
        let (before, after) = (median(before), median(after));
        let times = after / before;
        println!("| {name} | {before:.2} | {after:.2} | {times:.2} |");
    }
    Ok(())
}

/// A cluster, and the flags that its clients need.
struct Contender {
    cluster: BenchCluster,
    flags: String,
}

impl Contender {
    fn start(flags: &str) -> BenchResult<Self> {
        let cluster = BenchCluster::start(Cores::choose(false)?, &format!("{SHAPE} {flags}"))?;
        let flags = flags.to_owned();
        Ok(Self { cluster, flags })
    }

    /// Microseconds per operation: the median latency at depth 1, or else the inverse throughput.
    fn time(&self, workload: &str, depth: u16) -> BenchResult<f64> {
        let flags = &self.flags;
        let measured = self.cluster.run(&format!(
            "bench --seconds 2 --keys 10000 --workload {workload} --depth {depth} {flags}"
        ))?;
        let time = match depth {
            1 => measured["latency_us"][workload]["p50"].as_f64(),
            _ => measured["throughput_per_s"].as_f64().map(|rate| 1e6 / rate),
        };
        time.ok_or_else(|| "`ramkeep bench` measured nothing".into())
    }
}
