//! Overwrite throughput at several utilizations. Each utilization has a cluster of its own, and the
//! clusters take turns. Clients and servers share the processors.

use std::thread::sleep;

use clap::{Parser, value_parser};
use ramkeep_benches::cluster::{BenchCluster, HEARTBEATS};
use ramkeep_benches::rounds::in_turns_blocking;
use ramkeep_benches::{BenchResult, median, print_head, short};

const SERVERS: u32 = 3;
/// The index grows in steps, so the number of objects is found in several loads. Each reaches this
/// share of the wanted utilization.
const LOADS: [f64; 2] = [0.8, 1.0];
/// Bytes that an object takes at most beside its value, while the index is small.
const MAX_OVERHEAD: u64 = 200;
/// Before the measurements, writes fill the memory this many times. The ages of the segments are
/// stable by then.
const LAPS: f64 = 3.0;

/// Measures overwrites on masters that are more and less full, with the cleaner in a steady state.
#[derive(Debug, Parser)]
pub(crate) struct UtilizationArgs {
    /// Live objects and index, in per cent of --memory; ratios are to the first
    #[arg(long, value_name = "PERCENT", value_delimiter = ',', default_values_t = [40, 85],
        value_parser = value_parser!(u8).range(10..=95))]
    full: Vec<u8>,
    /// Bytes of each value
    #[arg(long, default_value_t = 1000)]
    value_size: u64,
    /// write chooses keys evenly, write-hot by a zipfian law
    #[arg(long, default_value = "write", value_parser = ["write", "write-hot"])]
    workload: String,
    /// Clients
    #[arg(long, default_value_t = 2)]
    clients: u16,
    /// Writes that each client has under way
    #[arg(long, default_value_t = 32)]
    depth: u16,
    /// Seconds of one measurement
    #[arg(long, default_value_t = 3)]
    seconds: u32,
    /// Rounds; the table shows medians over them
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Also measure this `ramkeep`
    #[arg(long, value_name = "PATH")]
    also: Option<String>,
}

/// One measurement.
struct Overwrites {
    per_second: f64,
    p99_us: f64,
    /// Bytes that the cleaner copied for each byte written.
    copied: f64,
    /// The share of the time in which a master told writers to wait for the cleaner.
    waited: f64,
}

/// A cluster of three servers, filled and aged.
struct AgedCluster {
    cluster: BenchCluster,
    /// The flags of `ramkeep bench` that overwrite its objects.
    load: String,
}

pub(crate) fn run(args: &UtilizationArgs) -> BenchResult<()> {
    let mut clusters = Vec::new();
    for program in [None].into_iter().chain(args.also.as_deref().map(Some)) {
        for &full in &args.full {
            clusters.push(AgedCluster::start(args, program, full)?);
        }
    }
    let all = in_turns_blocking(args.rounds, &clusters, |subject| subject.measure(args.seconds))?;
    print_head(
        "full, % | op/s | ratio | p99, us | bytes copied per byte | writers waited, % of time",
    );
    for (at, subject) in clusters.iter().enumerate() {
        let first = at - at % args.full.len();
        let rounds = all[at].0.iter().zip(&all[first].0);
        let other = args.also.as_ref().filter(|_| first > 0);
        println!(
            "| {}{:.0} | {} | {:.2} | {:.0} | {:.2} | {:.1} |",
            other.map(|path| format!("{path}, ")).unwrap_or_default(),
            100.0 * utilization(&subject.cluster)?,
            short(all[at].median(|run| run.per_second)),
            median(rounds.map(|(run, first)| run.per_second / first.per_second)),
            all[at].median(|run| run.p99_us),
            all[at].median(|run| run.copied),
            100.0 * all[at].median(|run| run.waited),
        );
    }
    Ok(())
}

impl AgedCluster {
    fn start(args: &UtilizationArgs, program: Option<&str>, percent: u8) -> BenchResult<Self> {
        let value = args.value_size;
        let flags = format!("--servers {SERVERS} --transport tcp");
        let cluster = BenchCluster::start_from(program, &flags)?.without_balancing()?;
        let wanted = f64::from(percent) / 100.0;
        sleep(HEARTBEATS);
        let [limit] = cluster.memory(["limit"])?;
        let mut keys = (limit * wanted / 2.0) as u64 / (value + MAX_OVERHEAD);
        cluster.fill(keys, value)?;
        for share in LOADS {
            keys = keys.max((keys as f64 * share * wanted / utilization(&cluster)?) as u64);
            cluster.fill(keys, value)?;
        }
        let load = format!(
            "--transport tcp --workload {} --keys {keys} --value-size {value} --clients {} --depth {}",
            args.workload, args.clients, args.depth
        );
        cluster.age(&load, LAPS)?;
        Ok(Self { cluster, load })
    }

    fn measure(&self, seconds: u32) -> BenchResult<Overwrites> {
        let counters = ["cleaning/relocated", "cleaning/written", "cleaning/waited_ms"];
        let before = self.cluster.memory(counters)?;
        // With one seed for all, every measurement would overwrite the same keys.
        let load = &self.load;
        let seed = before[1];
        let report = self
            .cluster
            .run(&format!("bench {load} --no-fill --seconds {seconds} --seed {seed}"))?;
        sleep(HEARTBEATS);
        let after = self.cluster.memory(counters)?;
        let figure = |path: &str| report.pointer(path).and_then(|figure| figure.as_f64());
        Ok(Overwrites {
            per_second: figure("/throughput_per_s").ok_or("the report has no throughput")?,
            p99_us: figure("/latency_us/write/p99").ok_or("the report has no latency")?,
            copied: (after[0] - before[0]) / (after[1] - before[1]),
            waited: (after[2] - before[2]) / 1e3 / f64::from(seconds * SERVERS),
        })
    }
}

/// Live objects and index as a share of the masters' memory.
fn utilization(cluster: &BenchCluster) -> BenchResult<f64> {
    let [live, index, limit] = cluster.memory(["live", "index", "limit"])?;
    Ok((live + index) / limit)
}
