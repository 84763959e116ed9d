//! What encryption costs: the same load on a cluster over TLS and on one in plain TCP, in turns.
#![forbid(unsafe_code)]

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::rounds::in_turns_blocking;
use ramkeep_benches::{BenchResult, end, print_head};
use tempfile::NamedTempFile;

/// A master and the backups of its writes.
const SHAPE: &str = "--coordinators 1 --servers 1 --backups 2 --replicas 2 --transport tcp";
/// Name, workload of `ramkeep bench`, and operations under way.
const LOADS: [(&str, &str, u16); 4] = [
    ("read_c1_d1", "read", 1),
    ("read_c1_d64", "read", 64),
    ("durable_c1_d1", "write", 1),
    ("durable_c1_d64", "write", 64),
];

/// Compares a cluster over TLS with one over plain TCP.
#[derive(Debug, Parser)]
struct EncryptionArgs {
    /// Rounds; the table shows medians over them
    #[arg(long, default_value_t = 5)]
    rounds: u32,
}

fn main() -> ExitCode {
    end("encryption", compare(&EncryptionArgs::parse()))
}

fn compare(args: &EncryptionArgs) -> BenchResult<()> {
    let mut key = NamedTempFile::new()?;
    key.write_all(b"nothing that is kept secret")?;
    let tls = format!("--encrypt --key-file {}", key.path().display());
    let plain = BenchCluster::start(&format!("{SHAPE} --insecure"))?;
    let encrypted = BenchCluster::start(&format!("{SHAPE} {tls}"))?;
    let clusters = [(plain, "--insecure"), (encrypted, tls.as_str())];
    print_head(&["us per operation", "plain", "TLS", "ratio"]);
    for (name, workload, depth) in LOADS {
        let rounds = in_turns_blocking(args.rounds, &clusters, |(cluster, flags)| {
            time(cluster, flags, workload, depth)
        })?;
        let before = rounds[0].median(|time| *time);
        let after = rounds[1].median(|time| *time);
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
