//! The jobs a second of one BullMQ queue, beside redis with two replicas.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::directory::{as_word, on_disk};
use ramkeep_benches::process::installed;
use ramkeep_benches::rounds::in_turns;
use ramkeep_benches::{BenchResult, median, print_head, redis};

const SCRIPT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/system/redis/applications/rate.js");

pub(crate) fn run(data: &Path) -> BenchResult<()> {
    let folder = on_disk(data)?;
    let flags = format!("--servers 3 --transport tcp --data {}/data", as_word(folder.path())?);
    let cluster = BenchCluster::start(&flags)?;
    let (_first, default) = cluster.start_beside("resp --transport tcp")?;
    let (_second, fast) = cluster.start_beside("resp --transport tcp --fast-commits")?;
    let (primary, _processes) = redis::start()?;
    let stores = [default.address.parse()?, fast.address.parse()?, primary];
    print_head("concurrency | front, jobs/s | with fast commits | redis | front, ratio");
    for concurrency in ["1", "100"] {
        let rate = |address: &SocketAddr| {
            let mut node = Command::new(installed("node")?);
            node.args([SCRIPT, concurrency]);
            node.env("REDIS_URL", format!("redis://{address}"));
            let done = node.stderr(Stdio::inherit()).output()?;
            Ok(String::from_utf8(done.stdout)?.trim().parse::<f64>()?)
        };
        let rates = in_turns(3, &stores, rate)?;
        let [ours, fast, theirs] = [0, 1, 2].map(|at| median(rates[at].clone()));
        println!("| {concurrency} | {ours:.0} | {fast:.0} | {theirs:.0} | {:.2} |", ours / theirs);
    }
    Ok(())
}
