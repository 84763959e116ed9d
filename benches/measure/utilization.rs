//! Overwrite throughput at several utilizations. Each utilization has a cluster of its own, and the
//! clusters take turns. Clients and servers share the processors.

use std::thread::sleep;

use ramkeep_benches::cluster::{BenchCluster, HEARTBEATS};
use ramkeep_benches::rounds::in_turns;
use ramkeep_benches::{BenchResult, figure, median, print_head, short};

const SERVERS: u32 = 3;
/// The index grows in steps, so the number of objects is found in several loads. Each reaches this
/// share of the wanted utilization.
const LOADS: [f64; 2] = [0.8, 1.0];
/// Bytes that an object takes at most beside its value, while the index is small.
const MAX_OVERHEAD: u64 = 200;
/// Before the measurements, writes fill the memory this many times. The ages of the segments are
/// stable by then.
const LAPS: f64 = 3.0;
/// The shares of the memory that live objects and the index take. Ratios are to the first.
const UTILIZATIONS: [f64; 2] = [0.4, 0.85];
const VALUE_BYTES: u64 = 1_000;
const ROUNDS: u32 = 3;
/// A log sheds its dead bytes while the other cluster is measured. It copies nothing until it has grown
/// back, which must be a small part of a round.
const SECONDS: u32 = 30;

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

pub(crate) fn run() -> BenchResult<()> {
    let clusters = UTILIZATIONS.into_iter().map(AgedCluster::start);
    let clusters = clusters.collect::<BenchResult<Vec<_>>>()?;
    let all = in_turns(ROUNDS, &clusters, AgedCluster::measure)?;
    print_head(
        "full, % | op/s | ratio | p99, us | bytes copied per byte | writers waited, % of time",
    );
    for (subject, runs) in clusters.iter().zip(&all) {
        let median_of = |figure: fn(&Overwrites) -> f64| median(runs.iter().map(figure));
        println!(
            "| {:.0} | {} | {:.2} | {:.0} | {:.2} | {:.1} |",
            100.0 * utilization(&subject.cluster)?,
            short(median_of(|run| run.per_second)),
            median(runs.iter().zip(&all[0]).map(|(run, first)| run.per_second / first.per_second)),
            median_of(|run| run.p99_us),
            median_of(|run| run.copied),
            100.0 * median_of(|run| run.waited),
        );
    }
    Ok(())
}

impl AgedCluster {
    fn start(wanted: f64) -> BenchResult<Self> {
        let flags = format!("--servers {SERVERS} --transport tcp");
        let cluster = BenchCluster::start(&flags)?.without_balancing()?;
        sleep(HEARTBEATS);
        let [limit] = cluster.memory(["limit"])?;
        let mut keys = (limit * wanted / 2.0) as u64 / (VALUE_BYTES + MAX_OVERHEAD);
        cluster.fill(keys, VALUE_BYTES)?;
        for share in LOADS {
            keys = keys.max((keys as f64 * share * wanted / utilization(&cluster)?) as u64);
            cluster.fill(keys, VALUE_BYTES)?;
        }
        let data = format!("--keys {keys} --value-size {VALUE_BYTES}");
        let load = format!("--transport tcp --workload write {data} --clients 2 --depth 32");
        cluster.age(&load, LAPS)?;
        Ok(Self { cluster, load })
    }

    fn measure(&self) -> BenchResult<Overwrites> {
        let counters = ["cleaning/relocated", "cleaning/written", "cleaning/waited_ms"];
        let before = self.cluster.memory(counters)?;
        // With one seed for all, every measurement would overwrite the same keys.
        let flags = format!("--no-fill --seconds {SECONDS} --seed {}", before[1]);
        let report = self.cluster.run(&format!("bench {} {flags}", self.load))?;
        sleep(HEARTBEATS);
        let after = self.cluster.memory(counters)?;
        Ok(Overwrites {
            per_second: figure(&report, "/throughput_per_s"),
            p99_us: figure(&report, "/latency_us/write/p99"),
            copied: (after[0] - before[0]) / (after[1] - before[1]),
            waited: (after[2] - before[2]) / 1e3 / f64::from(SECONDS * SERVERS),
        })
    }
}

/// Live objects and index as a share of the masters' memory.
fn utilization(cluster: &BenchCluster) -> BenchResult<f64> {
    let [live, index, limit] = cluster.memory(["live", "index", "limit"])?;
    Ok((live + index) / limit)
}
