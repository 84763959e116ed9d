//! What each part does in the turn of one store.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{fs, thread};

use ramkeep_benches::cluster::run;
use ramkeep_benches::directory::as_word;
use ramkeep_benches::{BenchResult, figure};

use super::stores::{Contender, StoreTurn};

/// The operations that each client of `ramkeep bench` runs ahead of its warm-up.
const FIRST_OPERATIONS: f64 = 32.0;
/// The time to live in the mass expiry. All its keys must be written in this time.
const EXPIRY: Duration = Duration::from_secs(25);

/// The row that has the servers' CPU time for each write.
pub(super) const WRITE_COST: &str = "write, 1 x 512, 4 million keys";
/// The keys of a table of the size that real data has.
const LARGE_TABLE_KEYS: u32 = 4_000_000;
/// That table and its index take half of three such masters.
const HALF_FULL_MIB: u32 = 400;

/// Reads come first. A master packs its log while writes pause, which would spare later writes
/// their cleaning.
pub(super) fn throughput(turn: &mut StoreTurn) -> BenchResult<()> {
    let mixed = [("A", 1, 16), ("A", 1, 64), ("A", 50, 16)];
    turn.start("")?;
    if turn.store == Contender::RedisCluster {
        turn.turn_over(1024)?;
        return closed_loops(turn, &mixed);
    }
    if matches!(turn.store, Contender::RamkeepTls | Contender::RedisTls) {
        closed_loops(turn, &[("C", 1, 64)])?;
        turn.turn_over(1024)?;
        closed_loops(turn, &[("A", 1, 64)])?;
        return medium_reads(turn);
    }
    closed_loops(turn, &[("read", 1, 1), ("C", 1, 64)])?;
    turn.turn_over(1024)?;
    closed_loops(turn, &mixed)?;
    closed_loops(turn, &[("A", 1, 256), ("B", 1, 64), ("write", 1, 1)])?;
    if matches!(turn.store, Contender::Ramkeep | Contender::Redis) {
        medium_reads(turn)?;
    }
    // Each size gets a fresh store, because the dead space of another is cheap to clean.
    start_with(turn, 100_000, 1_000)?;
    large_writes(turn, "1,000 bytes", 64)?;
    start_with(turn, 2_000, 128 << 10)?;
    large_writes(turn, "128 KiB", 4)?;
    large_reads(turn)?;
    large_table(turn)?;
    match turn.store {
        Contender::Redis => measure_write_cost(turn),
        // Filling and ageing take most of the time, so this cluster runs only in the first round.
        Contender::Spread if turn.first_run(WRITE_COST, turn.store).is_none() => write_cost(turn),
        _ => Ok(()),
    }
}

/// Gives the first keys of the running store larger values, and reads them.
fn medium_reads(turn: &mut StoreTurn) -> BenchResult<()> {
    turn.keys = 500;
    turn.value_bytes = 100_000;
    turn.fill("")?;
    turn.measure("read 100 KB, 1 x 4", "--workload read --depth 4 --seconds 2")
}

/// Small overwrites in a large table, which fills the masters by half.
pub(super) fn write_cost(turn: &mut StoreTurn) -> BenchResult<()> {
    turn.memory_mib = HALF_FULL_MIB;
    start_with(turn, LARGE_TABLE_KEYS, 100)?;
    turn.turn_over(1024)?;
    (0..3).try_for_each(|_| measure_write_cost(turn))
}

fn measure_write_cost(turn: &mut StoreTurn) -> BenchResult<()> {
    turn.measure(WRITE_COST, "--workload write --depth 512 --seconds 2")
}

pub(super) fn large_reads(turn: &mut StoreTurn) -> BenchResult<()> {
    start_with(turn, 50, 1 << 20)?;
    turn.measure("read 1 MiB, 1 x 4", "--workload read --depth 4 --seconds 2")
}

/// By default, a table of this size spreads.
pub(super) fn large_table(turn: &mut StoreTurn) -> BenchResult<()> {
    if turn.store == Contender::Spread {
        return Ok(());
    }
    start_with(turn, LARGE_TABLE_KEYS, 100)?;
    turn.turn_over(1024)?;
    turn.measure("A, 50 x 16, 4 million keys", "--workload a --clients 50 --depth 16 --seconds 2")
}

pub(super) fn pipelines(turn: &mut StoreTurn) -> BenchResult<()> {
    turn.start("")?;
    closed_loops(
        turn,
        &[
            ("A", 1, 1),
            ("A", 1, 4),
            ("A", 1, 16),
            ("B", 1, 64),
            ("write", 1, 1),
            ("write", 1, 16),
            ("A", 50, 16),
        ],
    )
}

pub(super) fn scaling(turn: &mut StoreTurn) -> BenchResult<()> {
    turn.start("")?;
    if turn.store == Contender::Ramkeep {
        // Its master is busy enough for the table to spread.
        run(&format!("balance off {}", turn.running.direct))?;
    }
    turn.slow_down()?;
    closed_loops(turn, &[("A", 400, 1), ("A", 100, 32), ("B", 100, 32)])
}

pub(super) fn front_throughput(turn: &mut StoreTurn) -> BenchResult<()> {
    turn.start("")?;
    closed_loops(turn, &[("read", 1, 1)])?;
    if turn.store != Contender::Echo {
        turn.turn_over(1024)?;
    }
    closed_loops(turn, &[("write", 1, 1), ("B", 1, 64), ("A", 50, 16)])
}

/// A synced commit waits for the disks of two backups or replicas, and a fast one for their memory.
pub(super) fn transactions(turn: &mut StoreTurn) -> BenchResult<()> {
    // A primary that synced too would do so before it replicates, and wait for two syncs in a row.
    turn.start("--appendonly yes --appendfsync always")?;
    turn.turn_over(1024)?;
    if matches!(turn.store, Contender::Redis | Contender::Valkey) {
        commits(turn, "synced", "--wait-aof")?;
        turn.start("")?;
        turn.turn_over(1024)?;
        return commits(turn, "fast", "");
    }
    commits(turn, "synced", "")?;
    if turn.store == Contender::Front { Ok(()) } else { commits(turn, "fast", "--fast-commits") }
}

/// Each p99 rests on at least 50 operations above it.
pub(super) fn rates(turn: &mut StoreTurn) -> BenchResult<()> {
    turn.start("")?;
    if turn.store == Contender::Echo {
        return at_rate(turn, "10,000", 10_000, 4);
    }
    at_rate(turn, "1,000", 1_000, 10)?;
    at_rate(turn, "10,000", 10_000, 10)?;
    at_rate(turn, "1,000 after 10,000", 1_000, 10)?;
    at_rate(turn, "25,000", 25_000, 4)
}

pub(super) fn curve(turn: &mut StoreTurn) -> BenchResult<()> {
    turn.start("")?;
    turn.measure("sweep", "--workload mixed --sweep --rate 4k --seconds 1")
}

pub(super) fn bulk(turn: &mut StoreTurn) -> BenchResult<()> {
    start_with(turn, 1_000_000, 100)?;
    // Spreading needs balancing.
    fill_expiring(turn, 1, "--spread")?;
    run(&format!("balance off {}", turn.running.direct))?;
    at_rate(turn, "nothing", 2_000, 5)?;
    let snapshots = tempfile::tempdir_in(&turn.args.scratch)?;
    let folder = as_word(snapshots.path())?;
    beside(turn, "a snapshot", |count| format!("snapshot create {folder}/{count}"))?;
    beside(turn, "a move", |count| format!("move bench --range 0-7 --to {}", count % 2 + 1))?;
    // The first keys expire when the run begins.
    let began = Instant::now();
    fill_expiring(turn, 2_000_000, &format!("--ttl {}s", EXPIRY.as_secs()))?;
    let left = EXPIRY.checked_sub(began.elapsed());
    thread::sleep(left.ok_or("keys have expired before all were written; raise EXPIRY")?);
    at_rate(turn, "a mass expiry", 2_000, 10)
}

pub(super) fn start_with(turn: &mut StoreTurn, keys: u32, value_bytes: u32) -> BenchResult<()> {
    turn.keys = keys;
    turn.value_bytes = value_bytes;
    turn.start("")
}

fn fill_expiring(turn: &mut StoreTurn, keys: u32, flags: &str) -> BenchResult<()> {
    let measured_keys = std::mem::replace(&mut turn.keys, keys);
    turn.fill(&format!("--table expiring {flags}"))?;
    turn.keys = measured_keys;
    Ok(())
}

fn closed_loops(turn: &mut StoreTurn, loads: &[(&str, u32, u32)]) -> BenchResult<()> {
    loads.iter().try_for_each(|(workload, clients, tasks)| {
        let load = format!("--workload {workload} --clients {clients} --depth {tasks} --seconds 2");
        turn.measure(&format!("{workload}, {clients} x {tasks}"), &load)
    })
}

fn commits(turn: &mut StoreTurn, kind: &str, flags: &str) -> BenchResult<()> {
    let load = format!("--workload write --transaction-keys 2 --seconds 1 {flags}");
    turn.measure(&format!("{kind}, 1 x 1"), &format!("{load} --depth 1"))?;
    turn.measure(&format!("{kind}, 1 x 64"), &format!("{load} --depth 64"))
}

fn at_rate(turn: &mut StoreTurn, row: &str, rate: u32, seconds: u32) -> BenchResult<()> {
    turn.measure(row, &format!("--workload mixed --rate {rate} --seconds {seconds}"))
}

fn large_writes(turn: &mut StoreTurn, size: &str, tasks: u32) -> BenchResult<()> {
    turn.turn_over(tasks)?;
    let before = disk_bytes(turn)?;
    // The bytes of a warm-up would reach the disks, but its operations are not counted.
    let load = format!("--workload write --depth {tasks} --warm-up 0s --seconds 3");
    let mut run = turn.load(&turn.running.direct, &load)?;
    if turn.args.disk {
        let bytes = (figure(&run, "/operations") + FIRST_OPERATIONS) * f64::from(turn.value_bytes);
        run["disk_bytes_per_byte"] = ((disk_bytes(turn)? - before) / bytes).into();
    }
    turn.record(&format!("write {size}, 1 x {tasks}"), run)
}

/// The bytes that this machine has written to its disks, once no page is left dirty.
fn disk_bytes(turn: &StoreTurn) -> BenchResult<f64> {
    rustix::fs::syncfs(fs::File::open(&turn.args.scratch)?)?;
    let counters = fs::read_to_string("/proc/vmstat")?;
    let kib = counters.lines().find_map(|line| line.strip_prefix("pgpgout "));
    Ok(kib.ok_or("/proc/vmstat has no pgpgout")?.parse::<f64>()? * 1024.0)
}

/// Measures a light load while the commands of `work` follow each other.
fn beside(turn: &mut StoreTurn, row: &str, work: impl Fn(u32) -> String + Sync) -> BenchResult<()> {
    let cluster = turn.running.direct.clone();
    let is_measured = AtomicBool::new(false);
    let mut commands = (0..).take_while(|_| !is_measured.load(Relaxed)).map(&work);
    let run_all = || commands.try_for_each(|next| run(&format!("{next} {cluster}")).map(drop));
    thread::scope(|scope| {
        let working = scope.spawn(run_all);
        let measured = at_rate(turn, row, 2_000, 5);
        is_measured.store(true, Relaxed);
        working.join().map_err(|_| "the thread of the bulk work panicked")?.and(measured)
    })
}
