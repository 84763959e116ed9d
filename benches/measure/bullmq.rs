//! The jobs a second of one BullMQ queue, beside redis with two replicas.

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::process::installed;
use ramkeep_benches::rounds::in_turns;
use ramkeep_benches::{BenchResult, median, print_head, redis};

const SCRIPT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/system/redis/applications/rate.js");

pub(crate) fn run() -> BenchResult<()> {
    let cluster = BenchCluster::start("--resp --servers 3 --transport tcp")?;
    let (primary, _processes) = redis::start()?;
    print_head("concurrency | front, jobs/s | redis, jobs/s | ratio");
    for concurrency in ["1", "100"] {
        let rate = |address: &SocketAddr| {
            let mut node = Command::new(installed("node")?);
            node.args([SCRIPT, concurrency]);
            node.env("REDIS_URL", format!("redis://{address}"));
            let done = node.stderr(Stdio::inherit()).output()?;
            Ok(String::from_utf8(done.stdout)?.trim().parse::<f64>()?)
        };
        let rates = in_turns(3, &[cluster.front()?, primary], rate)?;
        let [ours, theirs] = [0, 1].map(|at| median(rates[at].clone()));
        println!("| {concurrency} | {ours:.0} | {theirs:.0} | {:.2} |", ours / theirs);
    }
    Ok(())
}
