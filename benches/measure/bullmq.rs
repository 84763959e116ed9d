//! The jobs a second of one BullMQ queue, beside redis with two replicas.

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::process::installed;
use ramkeep_benches::rounds::in_turns;
use ramkeep_benches::{BenchResult, print_head, redis};

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run() -> BenchResult<()> {
    let cluster = BenchCluster::start("--resp --servers 3 --transport tcp")?;
    let (primary, _processes) = redis::start()?;
    print_head("concurrency | front, jobs/s | redis, jobs/s | ratio");
    for concurrency in ["1", "100"] {
        let rate = async |address: &SocketAddr| {
            let mut node = Command::new(installed("node")?);
            node.args([
                concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/system/redis/applications/rate.js"),
                concurrency,
            ]);
            let done = node
                .env("REDIS_URL", format!("redis://{address}"))
                .stderr(Stdio::inherit())
                .output()?;
            Ok(String::from_utf8(done.stdout)?.trim().parse::<f64>()?)
        };
        let rates = in_turns(3, &[cluster.front()?, primary], rate).await?;
        let [ours, theirs] = [0, 1].map(|at| rates[at].median(|rate| *rate));
        println!("| {concurrency} | {ours:.0} | {theirs:.0} | {:.2} |", ours / theirs);
    }
    Ok(())
}
