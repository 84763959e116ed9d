//! The rates that `redis-benchmark` reaches on one key, for the types that `ramkeep bench` lacks.

use std::net::SocketAddr;
use std::path::Path;

use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::directory::{as_word, on_disk};
use ramkeep_benches::process::output;
use ramkeep_benches::rounds::in_turns;
use ramkeep_benches::{BenchResult, median, print_head, redis, short};

/// For each row: its name, the size of its load, and its command.
const LOADS: [(&str, &str, &str); 4] = [
    ("INCR, 50 clients", "-c 50 -n 15000", "-t incr"),
    ("HINCRBY, 3,000 fields, 1 client", "-c 1 -n 1000", "-r 3000 hincrby big f__rand_int__ 1"),
    ("HSET, 20,000 fields, 50 clients", "-c 50 -n 10000", "-r 20000 -t hset"),
    ("ZADD, 20,000 members, 50 clients", "-c 50 -n 10000", "-r 20000 -t zadd"),
];
const ROUNDS: u32 = 3;

/// The rate that `redis-benchmark` reports with these arguments.
fn benchmark(address: SocketAddr, arguments: &str) -> BenchResult<f64> {
    let text = output("redis-benchmark", &format!("--csv -p {} {arguments}", address.port()))?;
    let rate =
        text.lines().nth(1).and_then(|row| row.split(',').nth(1)?.trim_matches('"').parse().ok());
    Ok(rate.ok_or("redis-benchmark has printed no rate")?)
}

pub(crate) fn run(data: &Path) -> BenchResult<()> {
    let (primary, _processes) = redis::start()?;
    let folder = on_disk(data)?;
    let flags = format!("--servers 3 --transport tcp --data {}/data", as_word(folder.path())?);
    let cluster = BenchCluster::start(&flags)?;
    let (_first, default) = cluster.start_beside("resp --transport tcp")?;
    let (_second, fast) = cluster.start_beside("resp --transport tcp --fast-commits")?;
    let stores = [default.address.parse()?, fast.address.parse()?, primary];
    print_head("load | front, op/s | with fast commits, op/s | redis, op/s | front, ratio");
    for (name, load, command) in LOADS {
        // Both fronts serve the same keys, so one of them fills these.
        for address in &stores[1..] {
            benchmark(*address, &format!("-P 16 -n 60000 {command}"))?;
        }
        let arguments = format!("{load} {command}");
        let rounds = in_turns(ROUNDS, &stores, |address| benchmark(*address, &arguments))?;
        let rates = [0, 1, 2].map(|store| median(rounds[store].clone()));
        println!("| {name} | {} | {:.2} |", rates.map(short).join(" | "), rates[0] / rates[2]);
    }
    Ok(())
}
