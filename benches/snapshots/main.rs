//! Snapshots under load: how long they pause writes, how long they take, and whether a restore has
//! the state of one instant. Each round has new clusters.
#![forbid(unsafe_code)]

mod writers;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{Parser, value_parser};
use ramkeep_benches::cluster::{BenchCluster, HEARTBEATS};
use ramkeep_benches::directory::{as_word, on_disk};
use ramkeep_benches::load::Waits;
use ramkeep_benches::rounds::{Series, repeat_blocking};
use ramkeep_benches::{BenchResult, end, print_head, short};

use crate::writers::{PAIRS, PairLoad, VALUE_BYTES};

/// The load runs for this long before anything is measured.
const WARM_UP: Duration = Duration::from_secs(2);

/// Takes two snapshots of four servers under load, and restores the second into a new cluster.
#[derive(Debug, Parser)]
struct SnapshotsArgs {
    /// The snapshots lie in a new directory below this one, which must be on a disk
    #[arg(long, value_name = "DIR", default_value = "target")]
    data: PathBuf,
    /// All values together, in MiB; each has 1,000 bytes
    #[arg(long, default_value_t = 1_024, value_parser = value_parser!(u64).range(1..=1 << 20))]
    size: u64,
    /// Memory of each master
    #[arg(long, default_value = "512MiB")]
    memory: String,
    /// Rounds; the table shows medians over them
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
}

/// A time under load.
#[derive(Clone, Copy, Debug)]
struct LoadedSpan {
    took: Duration,
    /// The times that writers went without an acknowledgement.
    gaps: Waits,
    /// What the directory of snapshots grew by.
    bytes: u64,
}

/// The spans of a round. The one without a snapshot is as long as the first snapshot.
const SPANS: [&str; 3] = ["first snapshot", "no snapshot", "second snapshot"];

fn main() -> ExitCode {
    end("snapshots", compare(&SnapshotsArgs::parse()))
}

fn compare(args: &SnapshotsArgs) -> BenchResult<()> {
    let rounds = repeat_blocking(args.rounds, || round(args))?;
    print_head(&[
        "under load",
        "seconds",
        "MiB copied",
        "writes/s",
        "longest gap, ms",
        "in the worst round",
    ]);
    for (at, name) in SPANS.iter().enumerate() {
        let spans = Series(rounds.0.iter().map(|(spans, _)| spans[at]).collect());
        let rate = |span: &LoadedSpan| span.gaps.answered as f64 / span.took.as_secs_f64();
        println!(
            "| {name} | {:.2} | {:.0} | {} | {:.1} | {:.1} |",
            spans.median(|span| span.took.as_secs_f64()),
            spans.median(|span| (span.bytes >> 20) as f64),
            short(spans.median(rate)),
            spans.median(|span| span.gaps.longest_ms),
            spans.most(|span| span.gaps.longest_ms),
        );
    }
    println!(
        "\nA restore takes {:.2} s. Each had all objects, and none of {} writers had B without A.",
        rounds.median(|(_, restore)| restore.as_secs_f64()),
        rounds.0.len() * PAIRS,
    );
    Ok(())
}

/// Returns the spans and the time of the restore. Fails if the restore is wrong.
fn round(args: &SnapshotsArgs) -> BenchResult<([LoadedSpan; 3], Duration)> {
    let directory = on_disk(&args.data)?;
    let store = as_word(directory.path())?;
    let flags = format!("--servers 4 --replicas 2 --memory {}", args.memory);
    let keys = (args.size << 20) / VALUE_BYTES as u64;
    let cluster = BenchCluster::start(&flags)?;
    cluster.fill(keys, VALUE_BYTES as u64)?;
    let mut load = PairLoad::start(&cluster.up.coordinators, keys)?;
    sleep(WARM_UP);
    let span = |load: &mut PairLoad, action: &dyn Fn() -> BenchResult<()>| {
        let before = bytes_below(directory.path())?;
        load.take_gaps()?;
        let began = Instant::now();
        action()?;
        let took = began.elapsed();
        let gaps = load.take_gaps()?;
        BenchResult::Ok(LoadedSpan {
            took,
            gaps,
            bytes: bytes_below(directory.path())?.saturating_sub(before),
        })
    };
    let create = || cluster.run(&format!("snapshot create {store}")).map(drop);
    let first = span(&mut load, &create)?;
    let calm = span(&mut load, &|| {
        sleep(first.took);
        Ok(())
    })?;
    let reached = load.reached();
    let second = span(&mut load, &create)?;
    drop((load, cluster));

    let cluster = BenchCluster::start(&flags)?;
    let began = Instant::now();
    cluster.run(&format!("snapshot restore {store}"))?;
    let restore = began.elapsed();
    writers::check(&cluster.up.coordinators, &reached)?;
    sleep(HEARTBEATS);
    let [objects] = cluster.memory(["objects"])?;
    let written = keys + 2 * PAIRS as u64;
    if objects as u64 != written {
        return Err(format!("the restore has {objects} of {written} objects").into());
    }
    Ok(([first, calm, second], restore))
}

/// The length of all files below a directory.
fn bytes_below(directory: &Path) -> BenchResult<u64> {
    let bytes = std::fs::read_dir(directory)?.map(|entry| {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => bytes_below(&entry.path()),
            false => Ok(entry.metadata()?.len()),
        }
    });
    bytes.sum()
}
