//! The like events in redis with two replicas and append-only files.

use std::time::{Duration, Instant};

use ramkeep_benches::BenchResult;
use ramkeep_benches::cluster::{FILL_ONLY, program, run};
use ramkeep_benches::directory::on_disk;
use ramkeep_benches::process::spawn;
use ramkeep_benches::redis::{RedisNode, Rival, until_at_rest};
use rustix::process::Signal;

use super::load::RATE;
use super::{EVENTS, Event, Goal, RepairArgs, VALUE_BYTES};

const FLAGS: &str = "--appendonly yes";

/// Fills a new redis, and measures all rounds on it.
pub(super) fn measure(args: &RepairArgs, redis: &Rival) -> BenchResult<Vec<(Goal, Duration)>> {
    let objects = args.objects;
    let mut nodes = redis.start(&args.data, [FLAGS; 3])?;
    let primary = nodes[0].address;
    let start = |address, directory| redis.start_node(address, primary, directory, FLAGS);
    let bench =
        format!("bench --redis redis://{primary} --keys {objects} --value-size {VALUE_BYTES}");
    run(&format!("{bench} --wait 2 {FILL_ONLY}"))?;
    // One replica is away at times, as one backup is.
    let load =
        format!("{bench} --wait 1 --no-fill --workload mixed --rate {RATE} --seconds 3600 --json");
    let mut all = Vec::new();
    for event in EVENTS.repeat(args.rounds as usize) {
        until_at_rest(&nodes, 1)?;
        let mut load = spawn(&program()?, &load)?;
        let mut began = Instant::now();
        match event {
            Event::Snapshot => {
                let answer = nodes[0].ask("BGSAVE").unwrap_or_default();
                if !answer.starts_with("+Background saving started") {
                    return Err(format!("redis has not begun a snapshot: {answer}").into());
                }
                nodes[0].until("INFO", "rdb_bgsave_in_progress:0")?;
                all.push((Goal::Snapshot, began.elapsed()));
            }
            Event::Replace => {
                let mut lost = nodes.remove(2);
                lost.process.end(Signal::KILL)?;
                nodes.push(start(lost.address, on_disk(&args.data)?)?);
                nodes[2].until("INFO", "master_link_status:up")?;
                all.push((Goal::Replaced, began.elapsed()));
            }
            Event::Cold => {
                load.end(Signal::KILL)?;
                nodes.iter_mut().try_for_each(|node| node.process.end(Signal::KILL))?;
                began = Instant::now();
                let restart = |node: RedisNode| start(node.address, node.directory);
                nodes = nodes.into_iter().map(restart).collect::<BenchResult<_>>()?;
                nodes[0].until("INFO", "loading:0")?;
                all.push((Goal::ServedCold, began.elapsed()));
                continue;
            }
            Event::Restart | Event::Late => {}
        }
        load.end(Signal::KILL)?;
    }
    Ok(all)
}
