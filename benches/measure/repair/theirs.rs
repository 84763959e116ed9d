//! The like events in redis with two replicas and append-only files.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ramkeep_benches::BenchResult;
use ramkeep_benches::cluster::{program, run};
use ramkeep_benches::directory::{as_word, on_disk};
use ramkeep_benches::process::{spawn, spawn_redis};
use ramkeep_benches::redis::ask;
use ramkeep_cluster::RedisPlan;
use ramkeep_cluster::blocking::{Supervised, free_address};
use rustix::process::Signal;
use tempfile::TempDir;

use super::load::RATE;
use super::{Event, Goal, RepairArgs, VALUE_BYTES};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(300);

struct RedisNode {
    address: SocketAddr,
    process: Supervised,
    directory: TempDir,
}

impl RedisNode {
    fn start(address: SocketAddr, primary: SocketAddr, directory: TempDir) -> BenchResult<Self> {
        let plan = RedisPlan::server(address).replica_of(primary);
        let flags =
            format!("--appendonly yes --shutdown-timeout 0 --dir {}", as_word(directory.path())?);
        Ok(Self { address, process: spawn_redis("redis-server", plan.flags(&flags))?, directory })
    }

    /// Waits until `INFO` has this line.
    fn until(&self, line: &str) -> BenchResult<()> {
        let began = Instant::now();
        while !ask(self.address, "INFO").is_some_and(|info| info.lines().any(|it| it == line)) {
            if began.elapsed() > TIMEOUT {
                return Err(format!("redis has not reported {line} within {TIMEOUT:?}").into());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

/// Fills a new redis, and measures all rounds on it.
pub(super) fn measure(args: &RepairArgs, objects: u64) -> BenchResult<Vec<(Goal, Duration)>> {
    let primary = free_address()?;
    let start = |address| RedisNode::start(address, primary, on_disk(&args.data)?);
    let mut nodes = vec![start(primary)?, start(free_address()?)?, start(free_address()?)?];
    let bench =
        format!("bench --redis redis://{primary} --keys {objects} --value-size {VALUE_BYTES}");
    until_at_rest(&nodes)?;
    run(&program()?, &format!("{bench} --wait 2 --rate 0 --warm-up 0s --seconds 1"))?;
    // One replica is away at times, as one backup is.
    let load =
        format!("{bench} --wait 1 --no-fill --workload mixed --rate {RATE} --seconds 3600 --json");
    let mut all = Vec::new();
    for event in args.events.repeat(args.rounds as usize) {
        until_at_rest(&nodes)?;
        let mut load = spawn(&program()?, &load)?;
        let mut began = Instant::now();
        match event {
            Event::Snapshot => {
                let answer = ask(primary, "BGSAVE").unwrap_or_default();
                if !answer.starts_with("+Background saving started") {
                    return Err(format!("redis has not begun a snapshot: {answer}").into());
                }
                nodes[0].until("rdb_bgsave_in_progress:0")?;
                all.push((Goal::Snapshot, began.elapsed()));
            }
            Event::Replace => {
                let mut lost = nodes.remove(2);
                lost.process.end(Signal::KILL)?;
                nodes.push(start(lost.address)?);
                nodes[2].until("master_link_status:up")?;
                all.push((Goal::Replaced, began.elapsed()));
            }
            Event::Cold => {
                load.end(Signal::KILL)?;
                nodes.iter_mut().try_for_each(|node| node.process.end(Signal::KILL))?;
                began = Instant::now();
                let restart =
                    |node: RedisNode| RedisNode::start(node.address, primary, node.directory);
                nodes = nodes.into_iter().map(restart).collect::<BenchResult<_>>()?;
                nodes[0].until("loading:0")?;
                all.push((Goal::ServedCold, began.elapsed()));
                continue;
            }
            Event::Restart | Event::Late => {}
        }
        load.end(Signal::KILL)?;
    }
    Ok(all)
}

fn until_at_rest(nodes: &[RedisNode]) -> BenchResult<()> {
    nodes[1..].iter().try_for_each(|replica| replica.until("master_link_status:up"))?;
    nodes.iter().try_for_each(|node| node.until("aof_rewrite_in_progress:0"))
}
