//! Writes to more and less full masters and to a cache that evicts, and the same data in Redis.
//!
//! # Invariants
//! 1. Writes do not pause between the ageing of a cluster and its last run. An idle master sheds dead
//!    bytes, which would spare the next writes their cleaning.

use std::thread::sleep;

use ramkeep_benches::cluster::{BenchCluster, HEARTBEATS};
use ramkeep_benches::redis::RedisNode;
use ramkeep_benches::rounds::in_turns;
use ramkeep_benches::{BenchResult, figure};
use serde_json::{Value, json};

use super::loads::start_with;
use super::stores::{Contender, StoreTurn};

const MASTERS: f64 = 3.0;
const MEMORY_MIB: u32 = 256;
/// The shares of the memory that live objects and the index take, in percent.
const HALF: u32 = 50;
const FULLEST: u32 = 85;
const UTILIZATIONS: [u32; 3] = [HALF, 75, FULLEST];
/// The bytes of an object beside its value: its key, its header and its share of the index.
const OBJECT_OVERHEAD: f64 = 57.0;
/// The keys of the load on a cache, for each key that the cache holds.
const KEYS_PER_CACHED_KEY: u32 = 10;
/// Before the runs, writers and cleaners together fill the masters' memory this many times. So the
/// cleaners have emptied about all segments that the fill has left.
const TURNOVERS: f64 = 1.5;
const SECONDS: u32 = 3;
const FULL_RATE: &str = "--workload write --depth 512";

/// A size of values. The fixed rates are about an eighth and a quarter of a full cluster's full rate.
struct WriteSize {
    name: &'static str,
    value_bytes: u32,
    rates: [u32; 2],
}

const SMALL: WriteSize = WriteSize { name: "100 bytes", value_bytes: 100, rates: [20_000, 40_000] };
const LARGE: WriteSize =
    WriteSize { name: "1,000 bytes", value_bytes: 1_000, rates: [10_000, 20_000] };

pub(super) fn run(turn: &mut StoreTurn) -> BenchResult<()> {
    turn.memory_mib = MEMORY_MIB;
    // Moves during a fast fill leave the masters unequally full, and the fullest sets the pace.
    turn.has_balancing = false;
    // Redis has no cleaner and no limit here, so it gets only the largest data set.
    let steps: &[u32] = if turn.store == Contender::Redis { &[FULLEST] } else { &UTILIZATIONS };
    grow(turn, &SMALL, steps, "")?;
    cache(turn, &SMALL)?;
    grow(turn, &LARGE, steps, "")?;
    turn.memory_mib = 1024;
    grow(turn, &LARGE, &[FULLEST], ", masters of 1 GiB")
}

/// Starts a store, and measures it at each of these utilizations.
fn grow(turn: &mut StoreTurn, size: &WriteSize, steps: &[u32], suffix: &str) -> BenchResult<()> {
    start_with(turn, keys_at(turn, size, steps[0]), size.value_bytes)?;
    for &percent in steps {
        if percent != steps[0] {
            turn.keys = keys_at(turn, size, percent);
            turn.fill("")?;
        }
        measure(turn, size, &format!("{}, {percent} %{suffix}", size.name))?;
    }
    Ok(())
}

/// Starts a store that evicts, and writes keys that do not fit. Redis gets room for as many keys as
/// Ramkeep has held.
fn cache(turn: &mut StoreTurn, size: &WriteSize) -> BenchResult<()> {
    let row = format!("{}, evicting", size.name);
    let held = turn.first_run(&row, Contender::Spread).map(|run| figure(run, "/keys") as u32);
    start_with(turn, held.unwrap_or_else(|| keys_at(turn, size, HALF)), size.value_bytes)?;
    if let Some(cluster) = turn.running.part::<BenchCluster>() {
        cluster.run("table evict bench all")?;
    } else {
        let primary = primary(turn)?;
        let used = primary.number("INFO memory", "used_memory:")?;
        let limit = format!("CONFIG SET maxmemory {used} maxmemory-policy allkeys-lru");
        primary.until(&limit, "+OK")?;
    }
    turn.keys *= KEYS_PER_CACHED_KEY;
    measure(turn, size, &row)
}

fn keys_at(turn: &StoreTurn, size: &WriteSize, percent: u32) -> u32 {
    let bytes = MASTERS * f64::from(turn.memory_mib << 20) * f64::from(percent) / 100.0;
    (bytes / (f64::from(size.value_bytes) + OBJECT_OVERHEAD)) as u32
}

fn primary<'a>(turn: &'a StoreTurn) -> BenchResult<&'a RedisNode> {
    Ok(&turn.running.part::<Vec<RedisNode>>().ok_or("the store is no Redis")?[0])
}

/// Ages the running store, and adds a record for each repeat to a row. The cleaners' figures in each
/// record are sums over all repeats, because a median would hide a rare wait.
fn measure(turn: &mut StoreTurn, size: &WriteSize, row: &str) -> BenchResult<()> {
    let repeats = turn.args.rounds;
    let timed = |load: &String| turn.warm_run(&format!("{load} --seconds {SECONDS}"));
    let fixed_loads = size.rates.map(|rate| format!("--workload write --rate {rate}"));

    let aged = age(turn)?;
    let fastest = in_turns(repeats, &[FULL_RATE.to_owned()], timed)?;
    // The status lags by a heartbeat. Without this run, waits of the full rate would count for the
    // fixed rates.
    turn.warm_run(&format!("{} --seconds 1", fixed_loads[1]))?;
    let slowed = memory(turn)?;
    let fixed = in_turns(repeats, &fixed_loads, timed)?;
    sleep(HEARTBEATS);
    let ended = memory(turn)?;

    let keys = match ended["objects"].as_u64() {
        Some(objects) => objects,
        None => primary(turn)?.number("DBSIZE", ":")?,
    };
    let full = (figure(&ended, "/live") + figure(&ended, "/index")) / figure(&ended, "/limit");
    (0..repeats as usize).try_for_each(|repeat| {
        let record = json!({
            "keys": keys,
            "full": full,
            "fastest": fastest[0][repeat],
            "lower": fixed[0][repeat],
            "higher": fixed[1][repeat],
            "at_full_rate": cleaning_between(&aged, &slowed),
            "at_fixed_rates": cleaning_between(&slowed, &ended),
        });
        turn.record(row, record)
    })
}

/// Writes at the full rate until the logs have turned over, and returns their [`memory`]. Redis has no
/// log, so it gets only one run.
fn age(turn: &StoreTurn) -> BenchResult<Value> {
    let filled = memory(turn)?;
    loop {
        turn.load(&turn.running.direct, &format!("{FULL_RATE} --warm-up 0s --seconds 2"))?;
        let now = memory(turn)?;
        let cleaning = cleaning_between(&filled, &now);
        let appended = figure(&cleaning, "/written") + figure(&cleaning, "/relocated");
        if now.is_null() || appended >= TURNOVERS * figure(&now, "/limit") {
            return Ok(now);
        }
    }
}

/// What the status says about the memory of all masters together. Null for Redis.
fn memory(turn: &StoreTurn) -> BenchResult<Value> {
    let Some(cluster) = turn.running.part::<BenchCluster>() else { return Ok(Value::Null) };
    Ok(cluster.run("status")?["memory"].take())
}

/// How much the cleaners' counters have grown from one [`memory`] to a later one.
fn cleaning_between(earlier: &Value, later: &Value) -> Value {
    Value::from_iter(["written", "relocated", "waited_ms", "waits"].map(|name| {
        let path = format!("/cleaning/{name}");
        (name, figure(later, &path) - figure(earlier, &path))
    }))
}
