//! The objects that three containers hold, so that they survive the loss of one: in Ramkeep without any setting of
//! size, and in Redis with two replicas and the usual quarter of the RAM kept free.

use std::path::Path;
use std::process::Command;

use ramkeep_benches::cluster::{FILL_ONLY, program, run as command};
use ramkeep_benches::directory::{as_word, on_disk};
use ramkeep_benches::{BenchResult, print_head, redis, short};
use ramkeep_cluster::Cgroup;
use ramkeep_cluster::blocking::Supervised;

use crate::footprint::{VALUE_BYTES, write_keys};

/// The RAM of each container.
const LIMIT: u64 = 1 << 30;
/// The objects from which the leader computes the headroom.
const SAMPLE: u64 = 1_000_000;
/// The cluster is filled to this percentage of its headroom, as in the tables of `docs/sizing.md`.
const FILLED_PERCENT: u64 = 94;

pub(crate) fn run(disk: &Path) -> BenchResult<()> {
    print_head("RAM of each container | ramkeep, objects | redis, objects | ratio");
    let cgroups = (0..3).map(|_| Cgroup::new(LIMIT)).collect::<Result<Vec<_>, _>>();
    let cgroups = cgroups.map_err(|error| format!("cannot make cgroups without root: {error}"))?;
    let held = [in_ramkeep(disk, &cgroups)?, in_redis(&cgroups)?].map(|objects| objects as f64);
    for cgroup in &cgroups {
        if cgroup.kills()? > 0 {
            return Err("a process was killed for lack of memory".into());
        }
    }
    let ratio = held[0] / held[1];
    println!("| {} GiB | {} | {ratio:.2} |", LIMIT >> 30, held.map(short).join(" | "));
    Ok(())
}

fn in_ramkeep(disk: &Path, cgroups: &[Cgroup]) -> BenchResult<u64> {
    let directory = on_disk(disk)?;
    let data = as_word(directory.path())?;
    let member = |flags: String| -> BenchResult<Command> {
        let mut command = Command::new(program()?);
        command.args(flags.split(' ')).args(["--json", "--listen", "127.0.0.1:0"]);
        Ok(command)
    };
    let coordinator =
        Supervised::start(&mut member(format!("coordinator --new-cluster --data {data}/c"))?)?;
    let cluster = format!("--coordinators {}", coordinator.announcement()?.address);
    let mut servers = Vec::new();
    for (number, cgroup) in cgroups.iter().enumerate() {
        // The containers stand for machines.
        let server = member(format!("server {cluster} --domain m{number} --data {data}/{number}"))?;
        servers.push(Supervised::start(&mut cgroup.run(&server))?.killed_on_drop());
    }
    let whole = format!("status --wait-whole --servers 3 {cluster}");
    command(&whole)?;
    let fill = |keys: u64| {
        command(&format!(
            "bench --spread --keys {keys} --value-size {VALUE_BYTES} {FILL_ONLY} {cluster}"
        ))
    };
    fill(SAMPLE)?;
    let headroom = command(&whole)?["headroom"]["objects"].as_u64().ok_or("no headroom")?;
    let objects = (SAMPLE + headroom) * FILLED_PERCENT / 100;
    fill(objects)?;
    // A cluster is whole only if it has room for the data of a lost server.
    command(&whole)?;
    Ok(objects)
}

fn in_redis(cgroups: &[Cgroup]) -> BenchResult<u64> {
    let (primary, nodes) = redis::start()?;
    for (node, cgroup) in nodes.iter().zip(cgroups) {
        cgroup.add(node.process.pid())?;
        node.until(&format!("CONFIG SET maxmemory {}", LIMIT / 4 * 3), "+OK")?;
    }
    match write_keys(primary, u64::MAX) {
        Err(error) if error.to_string().contains("OOM") => {}
        other => return Err(format!("Redis has not filled up: {other:?}").into()),
    }
    nodes[0].number("DBSIZE", ":")
}
