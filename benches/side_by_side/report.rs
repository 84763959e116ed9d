//! From samples to tables: medians over the rounds, and the ratios between systems.

use std::time::Duration;

use ramkeep_benches::{Goal, by_key, median, short};
use serde::Serialize;

use crate::measure::{
    DURABLE_BATCH, DURABLE_ONE, READ_FULL, READ_MULTI, READ_ONE, Sample, Test, WRITE_FULL,
    WRITE_ONE,
};

/// One system in one test.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ComparisonRow {
    #[serde(skip)]
    test: Test,
    #[serde(rename = "test")]
    name: &'static str,
    system: &'static str,
    /// Median over the rounds, in microseconds; of tests that measure round trips.
    #[serde(skip_serializing_if = "Option::is_none")]
    latency_us: Option<Latency>,
    /// Median over the rounds.
    operations_per_s: f64,
    /// Processor time of the servers over elapsed time, all rounds together.
    server_cores: f64,
    /// Operations over the servers' processor time, all rounds together.
    operations_per_server_core_s: f64,
}

/// Percentiles of the round trip in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
struct Latency {
    p50: f64,
    p99: f64,
    p999: f64,
}

/// All that was measured.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Comparison {
    rows: Vec<ComparisonRow>,
    goals: Vec<Goal>,
}

impl Comparison {
    /// Medians of the samples; rows stay in the order in which tests and systems first came.
    pub(crate) fn new(samples: &[Sample]) -> Self {
        let groups = by_key(samples, |sample| (sample.test, sample.system));
        let rows = groups.into_iter();
        let rows: Vec<ComparisonRow> = rows
            .map(|(key, samples)| ComparisonRow::new(key, &samples))
            .collect();
        let goals = goals(&rows);
        Self { rows, goals }
    }

    /// Prints the tables for a person.
    pub(crate) fn print(&self) {
        let mut last = None;
        for row in &self.rows {
            if last.replace(row.test) != Some(row.test) {
                print_heading(row.test);
            }
            row.print(&self.rows);
        }
        Goal::print(&self.goals);
    }
}

/// A figure of a row.
type Figure = fn(&ComparisonRow) -> f64;
const P50: Figure = |row| row.latency_us.map_or(f64::NAN, |latency| latency.p50);
const PER_SECOND: Figure = |row| row.operations_per_s;
const PER_CORE: Figure = |row| row.operations_per_server_core_s;

/// One system's figure in a test.
fn figure(rows: &[ComparisonRow], test: Test, system: &str, figure: Figure) -> Option<f64> {
    let mut rows = rows.iter();
    let row = rows.find(|row| row.test == test && row.system == system);
    row.map(figure)
}

fn goals(rows: &[ComparisonRow]) -> Vec<Goal> {
    let over = |system: &str, test: Test, of: Figure| {
        Some(figure(rows, test, "ramkeep", of)? / figure(rows, test, system, of)?)
    };
    let goals = [
        Goal::at_most(
            "read, median over the echo's",
            1.4,
            over("echo", READ_ONE, P50),
        ),
        Goal::at_least(
            "read at depth 64, throughput of one core, over redis",
            3.0,
            over("redis", READ_FULL, PER_SECOND),
        ),
        Goal::at_least(
            "the same per second of CPU time used, over redis",
            3.0,
            over("redis", READ_FULL, PER_CORE),
        ),
        Goal::at_least(
            "read at depth 64, throughput of one core, over memcached",
            3.0,
            over("memcached", READ_FULL, PER_SECOND),
        ),
        Goal::at_least(
            "the same per second of CPU time used, over memcached",
            3.0,
            over("memcached", READ_FULL, PER_CORE),
        ),
        Goal::at_least(
            "multi-read, objects a second per server core",
            1.5e6,
            figure(rows, READ_MULTI, "ramkeep", PER_CORE),
        ),
        Goal::at_most(
            "write without copies, median over the echo's",
            1.5,
            over("echo", WRITE_ONE, P50),
        ),
        Goal::at_least(
            "write at depth 64, throughput over redis",
            2.0,
            over("redis", WRITE_FULL, PER_SECOND),
        ),
        Goal::at_most(
            "durable write, median over redis's",
            0.4,
            over("redis", DURABLE_ONE, P50),
        ),
        Goal::at_least(
            "durable writes in batches of 64, throughput over redis",
            3.0,
            over("redis", DURABLE_BATCH, PER_SECOND),
        ),
    ];
    goals.into_iter().flatten().collect()
}

impl ComparisonRow {
    fn new((test, system): (Test, &'static str), samples: &[&Sample]) -> Self {
        let sum = |of: fn(&Sample) -> Duration| {
            let times = samples.iter().map(|sample| of(sample));
            times.sum::<Duration>().as_secs_f64()
        };
        let (cpu, elapsed) = (sum(|s| s.cpu), sum(|s| s.elapsed));
        let operations = samples.iter().map(|s| s.operations).sum::<u64>() as f64;
        let percentile = |i: usize| median(samples.iter().map(|s| s.percentiles[i] as f64 / 1e3));
        let rate = |s: &&Sample| s.operations as f64 / s.elapsed.as_secs_f64();
        Self {
            test,
            name: test.name,
            system,
            latency_us: test.is_latency().then(|| Latency {
                p50: percentile(0),
                p99: percentile(1),
                p999: percentile(2),
            }),
            operations_per_s: median(samples.iter().map(rate)),
            server_cores: cpu / elapsed,
            operations_per_server_core_s: operations / cpu.max(f64::EPSILON),
        }
    }

    /// Prints a line, with this row's figures over those of others among `rows`.
    fn print(&self, rows: &[Self]) {
        let over = |system: &str, of: Figure| {
            let other = figure(rows, self.test, system, of);
            other.map_or("-".into(), |other| format!("{:.2}", of(self) / other))
        };
        let system = self.system;
        if let Some(Latency { p50, p99, p999 }) = self.latency_us {
            let (echo, ramkeep) = (over("echo", P50), over("ramkeep", P50));
            println!("  {system:<16}{p50:>12.1}{p99:>12.1}{p999:>12.1}{echo:>12}{ramkeep:>12}");
        } else {
            let (all, cores) = (short(self.operations_per_s), self.server_cores);
            let each = short(self.operations_per_server_core_s);
            let (wall, core) = (over("ramkeep", PER_SECOND), over("ramkeep", PER_CORE));
            println!("  {system:<16}{all:>12}{cores:>12.2}{each:>12}{wall:>12}{core:>12}");
        }
    }
}

fn print_heading(test: Test) {
    let columns = if test.is_latency() {
        "      p50 us      p99 us    p99.9 us     of echo  of ramkeep"
    } else {
        "   objects/s  cores used  per core s    /ramkeepcore/ramkeep"
    };
    println!("\n{}\n  {:<16}{columns}", test.title, "");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(test: Test, system: &'static str, p50: u64, operations: u64) -> Sample {
        let second = Duration::from_secs(1);
        Sample {
            test,
            system,
            operations,
            elapsed: second,
            cpu: second / 2,
            percentiles: [p50; 3],
        }
    }

    #[test]
    fn medians_and_goals_come_from_all_rounds() {
        let samples = [
            sample(READ_ONE, "echo", 10_000, 1),
            sample(READ_ONE, "ramkeep", 12_000, 1),
            sample(READ_ONE, "ramkeep", 90_000, 1),
            sample(READ_ONE, "ramkeep", 13_000, 1),
            sample(READ_FULL, "ramkeep", 0, 400),
            sample(READ_FULL, "redis", 0, 200),
        ];
        let report = Comparison::new(&samples);
        let read = &report.goals[0];
        assert!(
            read.reached && (read.measured - 1.3).abs() < 1e-9,
            "{read:?}"
        );
        let redis = &report.goals[1];
        assert!(
            !redis.reached && (redis.measured - 2.0).abs() < 1e-9,
            "{redis:?}"
        );
        assert!((report.rows[2].operations_per_server_core_s - 800.0).abs() < 1e-9);
    }
}
