//! The result of one `ramkeep bench`: a single run, or the steps of a sweep.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_command_runtime::{Columns, one_line};
use ramkeep_wire::plural;
use serde_json::{Map, Value, json};

use crate::conditions::in_words;
use crate::report::BenchReport;

/// The rates of a sweep within one power of ten.
const RATE_FACTORS: [f64; 5] = [1.0, 1.6, 2.5, 4.0, 6.3];
/// The bound on the 99th percentile for `highest_rate_p99_under_1ms`, in microseconds.
const LOW_LATENCY_US: f64 = 1_000.0;

/// The rising rates of a sweep.
pub(crate) fn sweep_rates(first: f64) -> impl Iterator<Item = f64> {
    let decades = std::iter::successors(Some(first), |rate| Some(rate * 10.0));
    decades.flat_map(|rate| RATE_FACTORS.map(|factor| (rate * factor).round()))
}

/// Runs of one load on one store.
#[derive(Debug, Default)]
pub(crate) struct RunSeries {
    /// The name in tables and pictures.
    pub(crate) name: String,
    /// The settings, the store, the build and the machine.
    pub(crate) context: Map<String, Value>,
    pub(crate) is_sweep: bool,
    /// At least one run, once it is measured.
    pub(crate) steps: Vec<BenchReport>,
}

impl RunSeries {
    /// Replaces the transport that the flags allow by those that the clients have used, if they have used any.
    pub(crate) fn record_transports(&mut self) {
        let used = || self.steps.iter().flat_map(|step| &step.measured.transports);
        let names = BTreeSet::from_iter(used().map(|(name, _)| name.as_str()));
        if let Some(store) = self.context.get_mut("store").filter(|_| !names.is_empty()) {
            store["transport"] = Vec::from_iter(names).join("+").into();
            store["tls"] = used().any(|(_, has_tls)| *has_tls).into();
        }
    }

    /// The result for `--json`.
    pub(crate) fn json(&self) -> Value {
        let mut json = match self.is_sweep {
            false => self.steps[0].json(),
            true => json!({
                "workload": self.steps[0].workload,
                "sweep": Value::from_iter(self.steps.iter().map(BenchReport::json)),
                "highest_rate": self.highest_rate(f64::INFINITY),
                "stopped": self.is_stopped_sweep(),
                "highest_rate_p99_under_1ms": self.highest_rate(LOW_LATENCY_US),
            }),
        };
        json["name"] = self.name.as_str().into();
        for (name, value) in &self.context {
            json[name] = value.clone();
        }
        json
    }

    /// The result for people.
    pub(crate) fn text(&self) -> String {
        match self.is_sweep {
            false => {
                let lines = [self.steps[0].text()].into_iter().chain(self.conditions());
                Vec::from_iter(lines).join("\n")
            }
            true => comparison(std::slice::from_ref(self)),
        }
    }

    /// A line with its name and conditions, or one for each run that was merged into it.
    pub(crate) fn conditions(&self) -> Vec<String> {
        let merged = self.context.get("merged").and_then(Value::as_array).into_iter().flatten();
        let contexts = merged.filter_map(Value::as_object).chain([&self.context]);
        let lines = contexts.filter_map(|context| {
            let name = context.get("name").and_then(Value::as_str).unwrap_or(&self.name);
            let words = in_words(context);
            (!words.is_empty()).then(|| format!("{}: {words}", one_line(name)))
        });
        lines.collect()
    }

    /// Why the series did not pass. A sweep is meant to end in an overload, but not to begin in one.
    pub(crate) fn failure(&self) -> Option<String> {
        let last = self.steps.last()?;
        last.failure().filter(|_| self.steps.len() == 1 || last.measured.error_count() > 0)
    }

    /// Whether a sweep has ended before it found the store's limit.
    fn is_stopped_sweep(&self) -> bool {
        self.is_sweep && self.steps.last().is_some_and(|last| last.failure().is_none())
    }

    /// The highest rate that was kept, with the 99th percentile of every kind below `bound_us`.
    fn highest_rate(&self, bound_us: f64) -> Option<f64> {
        let is_fast = |step: &&BenchReport| {
            step.measured.latencies().all(|(_, latencies)| latencies.micros_at(0.99) < bound_us)
        };
        self.steps.iter().filter(|step| step.failure().is_none()).rfind(is_fast)?.rate
    }
}

/// One table of all runs, with a row for each kind of operation.
pub(crate) fn comparison(all: &[RunSeries]) -> String {
    let mut table = Columns::new([
        "run",
        "workload",
        ">asked/s",
        ">done/s",
        "operation",
        ">p50 us",
        ">p99 us",
        ">p99.9 us",
        ">max us",
        "",
    ]);
    let mut notes = String::new();
    for series in all {
        let name = &series.name;
        notes.extend(series.conditions().into_iter().map(|line| line + "\n"));
        for step in &series.steps {
            for (kind, latencies) in step.measured.latencies() {
                let at = |quantile| format!("{:.1}", latencies.micros_at(quantile));
                table.row([
                    name.clone(),
                    step.workload.clone(),
                    step.rate.map_or("-".to_owned(), |rate| rate.to_string()),
                    format!("{:.0}", step.throughput()),
                    kind.to_owned(),
                    at(0.5),
                    at(0.99),
                    at(0.999),
                    at(1.0),
                    remarks(step),
                ]);
            }
            for (error, count) in &step.measured.errors {
                notes += &format!("{name}: {}: {error}\n", plural::count(count, "time"));
            }
        }
        if series.is_sweep {
            let [kept, fast] = [f64::INFINITY, LOW_LATENCY_US].map(|bound| {
                series.highest_rate(bound).map_or("no rate".to_owned(), |rate| format!("{rate}/s"))
            });
            notes += &match series.steps[0].p99_limit_us.map(Duration::from_micros) {
                Some(limit) => format!("{name} kept {kept} with a p99 of at most {limit:?}\n"),
                None => format!("{name} kept {kept}, and {fast} with a p99 under 1 ms\n"),
            };
        }
        if series.is_stopped_sweep() {
            notes += &format!("{name} was stopped early, and may keep higher rates\n");
        }
    }
    format!("{table}{notes}").trim_end().to_owned()
}

fn remarks(step: &BenchReport) -> String {
    let overload = match (step.is_overloaded(), step.repeats) {
        (true, _) => Some("overloaded".to_owned()),
        _ if step.slowness().is_some() => Some("too slow".to_owned()),
        (false, 0) => None,
        (false, repeats) => Some(format!("try {}", repeats + 1)),
    };
    let misses = (step.misses > 0).then(|| format!("{} reads missed", step.misses));
    Vec::from_iter(overload.into_iter().chain(misses)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::reads;

    #[test]
    fn a_sweep_names_the_highest_rates_that_were_kept() {
        let rates: Vec<f64> = sweep_rates(10.0).take(6).collect();
        assert_eq!(rates, [10.0, 16.0, 25.0, 40.0, 63.0, 100.0]);
        let steps = vec![
            reads(Some(10.0), &[900; 10]),
            reads(Some(16.0), &[1_100; 16]),
            reads(Some(25.0), &[900; 20]),
        ];
        let mut sweep =
            RunSeries { name: "x".to_owned(), context: Map::new(), is_sweep: true, steps };
        assert!(sweep.text().ends_with("x kept 16/s, and 10/s with a p99 under 1 ms"));
        assert_eq!(sweep.failure(), None);
        sweep.steps.pop();
        assert!(sweep.text().ends_with("x was stopped early, and may keep higher rates"));
    }

    #[test]
    fn a_limit_on_the_p99_ends_a_sweep_and_fails_a_single_run() {
        let step = |rate: u8, micros| BenchReport {
            p99_limit_us: Some(2_000),
            ..reads(Some(rate.into()), &vec![micros; rate.into()])
        };
        let steps = vec![step(10, 900), step(16, 1_900), step(25, 2_100)];
        let mut series =
            RunSeries { name: "x".to_owned(), is_sweep: true, steps, ..<_>::default() };
        assert!(series.text().ends_with("too slow\nx kept 16/s with a p99 of at most 2ms"));
        assert_eq!((series.json()["highest_rate"].as_f64(), series.failure()), (Some(16.0), None));
        series.steps.drain(..2);
        assert!(series.failure().unwrap().ends_with("--p99 allows 2ms"));
    }
}
