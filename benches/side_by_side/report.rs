//! From samples to tables: medians over the rounds, and the ratios between systems.

use std::time::Duration;

use ramkeep_benches::{Goal, by_key, median, short};
use serde::Serialize;

use crate::measure::Sample;

/// One system in one test. Every figure is the median over the rounds.
#[derive(Clone, Debug, Serialize)]
struct ComparisonRow<'a> {
    test: &'a str,
    system: &'static str,
    #[serde(skip)]
    is_rival: bool,
    server_cpu_us_per_operation: f64,
    client_cpu_us_per_operation: f64,
    operations_per_s: f64,
    value_bytes_per_s: f64,
    /// Processor time of the servers over elapsed time.
    server_cores: f64,
    latency_us: Latency,
}

/// Percentiles of a batch's round trip in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
struct Latency {
    p50: f64,
    p99: f64,
    p999: f64,
}

/// All that was measured.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Comparison<'a> {
    rows: Vec<ComparisonRow<'a>>,
    goals: Vec<Goal>,
}

/// A figure of a row, with its name in goals.
type Figure = (&'static str, fn(&ComparisonRow<'_>) -> f64);
const P50: Figure = ("median", |row| row.latency_us.p50);
const PER_SECOND: Figure = ("throughput", |row| row.operations_per_s);
const CPU: Figure = ("CPU time", |row| row.server_cpu_us_per_operation);
const PER_CORE: Figure = ("work per CPU second", |row| 1e6 / CPU.1(row));

impl<'a> Comparison<'a> {
    /// Medians of the samples; rows stay in the order in which tests and systems first came.
    pub(crate) fn new(samples: &[Sample<'a>]) -> Self {
        let mut groups = by_key(samples, |sample| (sample.test, sample.system));
        groups.sort_by_cached_key(|((test, _), _)| samples.iter().position(|s| s.test == *test));
        let rows = groups.iter().map(|(_, group)| ComparisonRow::new(group));
        let mut report = Self {
            rows: rows.collect(),
            goals: Vec::new(),
        };
        report.goals = report.goals();
        report
    }

    /// Prints the tables for a person.
    pub(crate) fn print(&self) {
        println!("CPU time per operation and round trips of a batch are in microseconds.");
        for rows in self.rows.chunk_by(|one, next| one.test == next.test) {
            println!(
                "\n{:<20} server CPU /ramkeep     op/s /ramkeep   MB/s cores client CPU      \
                 p50      p99    p99.9",
                rows[0].test
            );
            for row in rows {
                row.print(self.row(row.test, "ramkeep"));
            }
        }
        Goal::print(&self.goals);
    }

    fn row(&self, test: &str, system: &str) -> Option<&ComparisonRow<'a>> {
        let mut rows = self.rows.iter();
        rows.find(|row| row.test == test && row.system == system)
    }

    fn fastest_rival(&self, test: &str) -> Option<&'static str> {
        let rows = self.rows.iter();
        let rivals = rows.filter(|row| row.test == test && row.is_rival);
        let fastest = rivals.max_by(|a, b| a.operations_per_s.total_cmp(&b.operations_per_s));
        fastest.map(|row| row.system)
    }

    fn goals(&self) -> Vec<Goal> {
        type Bound = fn(&str, f64, Option<f64>) -> Option<Goal>;
        let over = |test: &str, (name, of): Figure, system: &str, bound: Bound, goal| {
            let ratio = of(self.row(test, "ramkeep")?) / of(self.row(test, system)?);
            bound(&format!("{test}: {name} over {system}"), goal, Some(ratio))
        };
        let multi = self.row("multiread_100", "ramkeep").map(PER_CORE.1);
        let (at_most, at_least): (Bound, Bound) = (Goal::at_most, Goal::at_least);
        let mut goals = vec![
            over("read_c1_d1", P50, "echo", at_most, 1.4),
            over("write_c1_d1", P50, "echo", at_most, 1.3),
            over("read_filled_d64", PER_CORE, "redis", at_least, 4.0),
            over("read_filled_d64", PER_CORE, "memcached", at_least, 3.5),
            over("read_filled_d64", PER_SECOND, "redis", at_least, 3.0),
            over("read_filled_d64", PER_SECOND, "memcached", at_least, 3.0),
            over("write_filled_d64", PER_SECOND, "redis", at_least, 2.0),
            at_least("multiread_100: objects per CPU second", 1.5e6, multi),
            over("durable_c1_d1", P50, "redis", at_most, 0.25),
            over("durable_c1_d64", PER_SECOND, "redis", at_least, 5.0),
        ];
        for connections in [1, 50, 200, 1_000] {
            for depth in [1, 16] {
                let test = format!("read_c{connections}_d{depth}");
                goals.push(over(&test, CPU, "pogocache", at_most, 1.0));
                if connections > 1 && depth > 1 {
                    goals.push(over(&test, CPU, "redis", at_most, 0.5));
                }
                if let Some(rival) = self.fastest_rival(&test) {
                    goals.push(over(&test, PER_SECOND, rival, at_least, 1.0));
                }
            }
        }
        goals.into_iter().flatten().collect()
    }
}

impl<'a> ComparisonRow<'a> {
    fn new(samples: &[&Sample<'a>]) -> Self {
        let of = |figure: &dyn Fn(&Sample<'_>) -> f64| median(samples.iter().map(|s| figure(s)));
        let each = |time: Duration, count: u64| time.as_secs_f64() * 1e6 / count as f64;
        let [p50, p99, p999] = [0, 1, 2].map(|i| of(&|s| s.percentiles[i] as f64 / 1e3));
        let operations_per_s = of(&|s| s.operations as f64 / s.elapsed.as_secs_f64());
        let first = samples[0];
        Self {
            test: &first.test.name,
            system: first.system,
            is_rival: first.is_rival,
            server_cpu_us_per_operation: of(&|s| each(s.server_cpu, s.operations)),
            client_cpu_us_per_operation: of(&|s| each(s.client_cpu, s.operations)),
            operations_per_s,
            value_bytes_per_s: operations_per_s * first.test.shape.value_bytes as f64,
            server_cores: of(&|s| s.server_cpu.div_duration_f64(s.elapsed)),
            latency_us: Latency { p50, p99, p999 },
        }
    }

    /// Prints a line, with this row's figures over those of Ramkeep.
    fn print(&self, ramkeep: Option<&Self>) {
        let over = |(_, of): Figure| ramkeep.map_or("-".into(), |row| short(of(self) / of(row)));
        let Latency { p50, p99, p999 } = self.latency_us;
        println!(
            "  {:<18}{:>11.3}{:>9}{:>9}{:>9}{:>7.0}{:>6.2}{:>11.3}{p50:>9.1}{p99:>9.1}{p999:>9.1}",
            self.system,
            self.server_cpu_us_per_operation,
            over(CPU),
            short(self.operations_per_s),
            over(PER_SECOND),
            self.value_bytes_per_s / 1e6,
            self.server_cores,
            self.client_cpu_us_per_operation,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::matrix::{self, Test};

    fn sample<'a>(test: &'a Test, system: &'static str, operations: u64) -> Sample<'a> {
        let second = Duration::from_secs(1);
        Sample {
            test,
            system,
            is_rival: !["echo", "ramkeep"].contains(&system),
            operations,
            elapsed: second,
            server_cpu: second / 2,
            client_cpu: second / 4,
            percentiles: [1; 3],
        }
    }

    #[test]
    fn goals_compare_medians_with_the_named_and_the_fastest_rival() {
        let tests = matrix::all();
        let test = tests.iter().find(|t| t.name == "read_c50_d16").unwrap();
        let samples = [
            ("echo", 9_000),
            ("ramkeep", 10),
            ("ramkeep", 410),
            ("ramkeep", 400),
            ("redis", 100),
            ("pogocache", 800),
        ];
        let report = Comparison::new(&samples.map(|(system, count)| sample(test, system, count)));
        let goals = report.goals.iter();
        let goals: Vec<_> = goals.map(|goal| (goal.measured, goal.reached)).collect();
        assert_eq!(goals, [(2.0, false), (0.25, true), (0.5, false)]);
        assert!((report.rows[1].client_cpu_us_per_operation - 625.0).abs() < 1e-9);
    }

    #[test]
    fn every_goal_names_a_test_that_exists() {
        let tests = matrix::all();
        let systems = ["echo", "ramkeep", "redis", "memcached", "pogocache"];
        let of = |test| systems.map(|system| sample(test, system, 1));
        let samples: Vec<_> = tests.iter().flat_map(of).collect();
        assert_eq!(Comparison::new(&samples).goals.len(), 29);
    }
}
