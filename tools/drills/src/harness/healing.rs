//! Measures healing: the time in which masters replace the replicas of a crashed backup.

use std::ops::Range;
use std::time::{Duration, Instant};

use ramkeep_cluster::Cluster;
use ramkeep_command_runtime::Failure;
use ramkeep_monitor::health::{self, Evidence, Expectations, evaluate};
use ramkeep_wire::ListVersion;
use ramkeep_wire::coordinator::ClusterStatus;
use serde_json::{Value, json};

use super::counts::ms;
use super::samples::{Samples, percentile};

/// A cluster in which nothing changes for this long will not become whole by itself.
const STANDSTILL: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(30);

/// Waits until all servers have a list newer than `known`, and the cluster is whole. If the repair comes
/// to a standstill, as for lack of room, returns what is missing.
pub(crate) async fn until_whole(cluster: &Cluster, known: u64) -> Result<Option<String>, Failure> {
    let expected =
        Expectations { list: ListVersion(known + 1), slot: Some(0), ..Expectations::default() };
    let mut fewest = (u32::MAX, Instant::now());
    loop {
        let led = cluster.leader().await?;
        let missing = evaluate(&Evidence::of_status(&led.status, expected)).unhealed();
        fewest = fewest.min((lacking(&led.status, known).unwrap_or(u32::MAX), led.at));
        if missing.is_none() || fewest.1.elapsed() > STANDSTILL {
            return Ok(missing);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Compares the workload's latency during healing with that before the kill.
pub(crate) fn latency_impact(
    samples: &Samples,
    before: Range<Instant>,
    during: Range<Instant>,
) -> Value {
    let (healthy, healthy_p99) = latency(samples, before.start, before.end);
    let (healing, healing_p99) = latency(samples, during.start, during.end);
    let ratio = healing_p99.as_secs_f64() / healthy_p99.as_secs_f64().max(1e-9);
    json!({
        "ms": ms(during.end.duration_since(during.start)),
        "healthy": healthy,
        "healing": healing,
        "p99_ratio": (ratio * 100.0).round() / 100.0,
    })
}

/// Latency figures of the operations that ended in this interval, and their 99th percentile.
fn latency(samples: &Samples, from: Instant, to: Instant) -> (Value, Duration) {
    let ended = samples.between(from, to);
    let mut sorted: Vec<Duration> = ended.iter().map(|sample| sample.took).collect();
    sorted.sort_unstable();
    let p99 = percentile(&sorted, 99);
    let facts = json!({
        "operations": sorted.len(),
        "p50_ms": ms(percentile(&sorted, 50)),
        "p99_ms": ms(p99),
    });
    (facts, p99)
}

/// The newest server list that any server has.
pub(crate) fn newest_list(status: &ClusterStatus) -> u64 {
    health::newest_list(status).0
}

/// Counts segments that lack a copy. `None` until all live servers have a list newer than `known`.
pub(crate) fn lacking(status: &ClusterStatus, known: u64) -> Option<u32> {
    health::lacking_segments(status, ListVersion(known + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_counts_in_the_span_in_which_it_ended() {
        let samples = Samples::default();
        let baseline = Instant::now();
        (0..100).for_each(|_| samples.record(0, Duration::from_millis(2)));
        let killed = Instant::now();
        samples.record(0, Duration::from_secs(1));
        let from = Instant::now();
        (0..100).for_each(|_| samples.record(0, Duration::from_millis(3)));
        let to = Instant::now();
        let impact = latency_impact(&samples, baseline..killed, from..to);
        assert_eq!(impact["healthy"]["p99_ms"], 2.0);
        assert_eq!(impact["healing"]["p99_ms"], 3.0);
        assert_eq!(impact["p99_ratio"], 1.5);
        let nothing = latency_impact(&samples, to..to, to..to);
        assert_eq!(nothing["healing"]["operations"], 0);
    }
}
