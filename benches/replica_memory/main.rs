//! All RAM of a cluster whose frames are on a disk, page cache included, and the time of a recovery
//! from there. Each measurement has a cluster of its own, and the kinds of cluster take turns.
#![forbid(unsafe_code)]

use std::path::PathBuf;
use std::process::ExitCode;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum, value_parser};
use ramkeep_benches::cluster::{BenchCluster, program, run};
use ramkeep_benches::directory::{as_word, on_disk};
use ramkeep_benches::footprint::Footprint;
use ramkeep_benches::rounds::in_turns_blocking;
use ramkeep_benches::{BenchResult, end, print_head, short};
use ramkeep_client::Client;
use rustix::process::{Pid, Signal, kill_process};

const VALUE_BYTES: u64 = 1_000;
/// Pause between two counts of the RAM.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// Polling interval for the recovery.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// Where the replicas are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum FramesIn {
    /// In tmpfs
    Tmpfs,
    /// On the disk, and in the page cache
    Disk,
    /// On the disk, with --replica-memory
    Limited,
}

/// Overwrites values of 1,000 bytes on four servers, counts all RAM, and then kills a server.
#[derive(Debug, Parser)]
struct ReplicaMemoryArgs {
    /// The frames lie in a new directory below this one, which must be on a disk
    #[arg(long, value_name = "DIR", default_value = "target")]
    data: PathBuf,
    /// The kinds of cluster
    #[arg(long, value_enum, value_delimiter = ',', default_value = "tmpfs,disk,limited")]
    only: Vec<FramesIn>,
    /// All values together, in MiB
    #[arg(long, default_value_t = 544, value_parser = value_parser!(u64).range(1..=1 << 20))]
    size: u64,
    /// Memory of each master
    #[arg(long, default_value = "256MiB")]
    memory: String,
    /// The limit of each backup
    #[arg(long, default_value = "32MiB")]
    replica_memory: String,
    /// Seconds of overwrites
    #[arg(long, default_value_t = 60)]
    seconds: u32,
    /// Rounds; the table shows medians over them
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
}

/// One measurement.
struct RamSample {
    /// The most bytes during loading and overwriting.
    peak: u64,
    /// The last count while the overwrites ran.
    last: Footprint,
    overwrites_per_s: f64,
    /// From the decision that the server has crashed until its tablets have new owners.
    recovery: Duration,
}

fn main() -> ExitCode {
    end("replica_memory", compare(&ReplicaMemoryArgs::parse()))
}

fn compare(args: &ReplicaMemoryArgs) -> BenchResult<()> {
    let all = in_turns_blocking(args.rounds, &args.only, |&frames| measure(args, frames))?;
    print_head(&[
        "replicas",
        "RAM at the peak, over the data",
        "at the end",
        "at the end, MiB",
        "of it files",
        "overwrites/s",
        "recovery, s",
    ]);
    let data = (args.size << 20) as f64;
    for (frames, rounds) in args.only.iter().zip(all) {
        let name = match frames {
            FramesIn::Tmpfs => "in tmpfs".to_owned(),
            FramesIn::Disk => "on a disk".to_owned(),
            FramesIn::Limited => format!("`--replica-memory {}`", args.replica_memory),
        };
        println!(
            "| {name} | {:.2} | {:.2} | {:.0} | {:.0} | {} | {:.2} |",
            rounds.median(|round| round.peak as f64) / data,
            rounds.median(|round| round.last.total() as f64) / data,
            rounds.median(|round| (round.last.total() >> 20) as f64),
            rounds.median(|round| (round.last.files >> 20) as f64),
            short(rounds.median(|round| round.overwrites_per_s)),
            rounds.median(|round| round.recovery.as_secs_f64()),
        );
    }
    Ok(())
}

fn measure(args: &ReplicaMemoryArgs, frames: FramesIn) -> BenchResult<RamSample> {
    let directory = on_disk(&args.data)?;
    let mut flags = format!("--servers 4 --replicas 2 --memory {}", args.memory);
    if frames != FramesIn::Tmpfs {
        flags += &format!(" --data {}", as_word(directory.path())?);
    }
    if frames == FramesIn::Limited {
        flags += &format!(" --replica-memory {}", args.replica_memory);
    }
    // A takeover would not show how long a recovery takes to read the replicas.
    flags += " --standby-from never";
    let cluster = BenchCluster::start(&flags)?;
    let load = format!(
        "bench --workload write --keys {} --value-size {VALUE_BYTES} --depth 128 --seconds {} \
         --coordinators {}",
        (args.size << 20) / VALUE_BYTES,
        args.seconds,
        cluster.up.coordinators.join(",")
    );
    let pids = cluster.all_pids();
    let mut peak = 0;
    let mut last = Footprint::default();
    let report = scope(|scope| {
        let load = scope.spawn(|| run(&program()?, &load));
        while !load.is_finished() {
            last = Footprint::count(&pids)?;
            peak = peak.max(last.total());
            sleep(SAMPLE_INTERVAL);
        }
        load.join().map_err(|_| "the load has panicked")?
    })?;
    let overwrites_per_s = report["throughput_per_s"].as_f64();
    Ok(RamSample {
        peak,
        last,
        overwrites_per_s: overwrites_per_s.ok_or("the load has reported no throughput")?,
        recovery: recover(&cluster)?,
    })
}

/// Kills a server, and returns the time of its recovery by the leader's clock.
#[tokio::main(flavor = "current_thread")]
async fn recover(cluster: &BenchCluster) -> BenchResult<Duration> {
    let client = Client::connect(cluster.up.coordinators.clone()).await?;
    if !client.status().await?.recovered.is_empty() {
        return Err("a server was declared crashed during the overwrites".into());
    }
    let victim = Pid::from_raw(cluster.pids("server")[0].cast_signed());
    kill_process(victim.ok_or("a server has no process id")?, Signal::KILL)?;
    let killed = Instant::now();
    loop {
        let status = client.status().await?;
        let mut recovered = status.recovered.iter();
        if let Some(micros) = recovered.find_map(|recovery| recovery.moments.committed_us) {
            return Ok(Duration::from_micros(micros));
        }
        if killed.elapsed() > RECOVERY_TIMEOUT {
            let phase = status.recoveries.first().map_or("", |recovery| &recovery.phase);
            return Err(format!("no recovery within {RECOVERY_TIMEOUT:?}: {phase}").into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
