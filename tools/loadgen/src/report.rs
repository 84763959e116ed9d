//! The result of one run, as text and as JSON.

use std::fmt::Write as _;
use std::time::Duration;

use ramkeep_wire::plural;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::latencies::QUANTILES;
use crate::measured::Measured;

/// An open loop is overloaded if more than one in this many operations is not done in time.
const OVERLOAD_ONE_IN: u64 = 20;

/// The result of one run at one rate. The field `raw` of the JSON holds it for `bench report`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BenchReport {
    pub(crate) workload: String,
    pub(crate) measured: Measured,
    /// The reads that found no value, because it had expired.
    pub(crate) misses: u64,
    pub(crate) seconds: f64,
    /// The target rate of an open loop, in operations per second.
    pub(crate) rate: Option<f64>,
    /// The cores that each group of processes kept busy.
    pub(crate) cores: Vec<(String, f64)>,
    /// The TCP segments with data that this machine has sent in the measured time.
    pub(crate) tcp_segments: Option<u64>,
    /// The failed runs at this rate that a sweep has discarded.
    #[serde(default)]
    pub(crate) repeats: usize,
    /// The highest 99th percentile that passes, from `--p99`.
    #[serde(default)]
    pub(crate) p99_limit_us: Option<u64>,
}

impl BenchReport {
    /// Why the run did not pass, if it did not.
    pub(crate) fn failure(&self) -> Option<String> {
        match self.measured.error_count() {
            0 if !self.is_overloaded() => self.slowness(),
            0 => self.rates().map(|rates| {
                format!(
                    "overloaded: {rates}; unless the store has stalled, lower --rate, or \
                     raise --clients, --depth or --threads"
                )
            }),
            failed => Some(format!(
                "{failed} of {} operations failed; the report lists the errors",
                self.measured.operations
            )),
        }
    }

    /// Names a kind of operation whose 99th percentile is above `--p99`.
    pub(crate) fn slowness(&self) -> Option<String> {
        let limit = Duration::from_micros(self.p99_limit_us?);
        let mut all = self.measured.latencies().map(|(kind, all)| (kind, all.micros_at(0.99)));
        let (kind, p99) = all.find(|(_, p99)| *p99 > limit.as_micros() as f64)?;
        Some(format!("too slow: the p99 of {kind} is {p99:.0} us, and --p99 allows {limit:?}"))
    }

    /// The result for `--json`.
    pub(crate) fn json(&self) -> Value {
        let measured = &self.measured;
        let latencies = measured.latencies().map(|(label, histogram)| (label, histogram.summary()));
        let cpu = self.cores.iter().map(|(who, cores)| {
            (who, json!({ "cores": cores, "us_per_operation": self.micros_per_operation(*cores) }))
        });
        let open_loop = self.intended().map(|intended| {
            json!({
                "rate": self.rate,
                "intended": intended,
                "started": measured.operations,
                "done": measured.done,
                "queued": measured.queued,
                "unsent": measured.unsent,
                "pacer_late_us": measured.pacer_lateness.summary(),
            })
        });
        json!({
            "workload": self.workload,
            "operations": measured.operations,
            "errors": measured.error_count(),
            "misses": self.misses,
            "throughput_per_s": (self.throughput() * 10.0).round() / 10.0,
            "latency_us": latencies.collect::<Value>(),
            "seconds": self.seconds,
            "error_kinds": measured.errors,
            "open_loop": open_loop,
            "overloaded": self.is_overloaded(),
            "too_slow": self.slowness().is_some(),
            "cpu": cpu.collect::<Value>(),
            "tcp_segments": self.tcp_segments,
            "raw": self,
        })
    }

    fn intended(&self) -> Option<u64> {
        Some((self.rate? * self.seconds).ceil() as u64)
    }

    pub(crate) fn is_overloaded(&self) -> bool {
        let all = self.intended().unwrap_or(0);
        let ended = self.measured.done + self.measured.error_count();
        all.saturating_sub(ended) > all.div_ceil(OVERLOAD_ONE_IN)
    }

    fn rates(&self) -> Option<String> {
        let asked = self.rate?;
        let done = self.throughput();
        let started = self.measured.operations as f64 / self.seconds;
        Some(format!("asked {asked}/s, started {started:.0}/s, done {done:.0}/s"))
    }

    pub(crate) fn throughput(&self) -> f64 {
        self.measured.done as f64 / self.seconds
    }

    /// Processor time per operation, if there was an operation.
    fn micros_per_operation(&self, cores: f64) -> Option<f64> {
        (self.measured.done > 0).then(|| cores * 1e6 / self.throughput())
    }

    /// A table for people.
    pub(crate) fn text(&self) -> String {
        let Measured { operations, queued, unsent, pacer_lateness, .. } = &self.measured;
        let mut text = format!(
            "workload {}: {operations} operations in {:.1} s, {}, {}\n",
            self.workload,
            self.seconds,
            self.rates().unwrap_or_else(|| format!("{:.0}/s", self.throughput())),
            plural::count(self.measured.error_count(), "error")
        );
        let _ = writeln!(
            text,
            "{:<18}{:>11}{:>11}{:>11}{:>11}{:>11}  (us)",
            "", "p50", "p90", "p99", "p99.9", "max"
        );
        let pacer = (pacer_lateness.count() > 0).then_some(("pacer late by", pacer_lateness));
        for (label, histogram) in self.measured.latencies().chain(pacer) {
            let _ = write!(text, "{label:<18}");
            for (_, quantile) in QUANTILES {
                let _ = write!(text, "{:>11.1}", histogram.micros_at(quantile));
            }
            text.push('\n');
        }
        if *queued > 0 || *unsent > 0 {
            let _ = writeln!(
                text,
                "{} sent late because of --depth, and {unsent} were never sent; \
                 the latencies include their waits",
                plural::count_with(queued, "operation was", "operations were")
            );
        }
        if self.misses > 0 {
            let _ = writeln!(text, "{} reads found no value", self.misses);
        }
        for (error, count) in &self.measured.errors {
            let _ = writeln!(text, "{}: {error}", plural::count(count, "time"));
        }
        for (who, cores) in &self.cores {
            let _ = write!(text, "CPU of the {}: {cores:.3} cores", who.replace('_', " "));
            if let Some(micros) = self.micros_per_operation(*cores) {
                let _ = write!(text, ", {micros:.2} us per operation");
            }
            text.push('\n');
        }
        text.trim_end().to_owned()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use ramkeep_command_runtime::Failure;

    use super::*;
    use crate::measured::LatencyRecorder;
    use crate::mix::BenchOp;

    fn recorder() -> LatencyRecorder {
        LatencyRecorder::new(Duration::ZERO..Duration::from_secs(1), true)
    }

    /// A run of one second, whose reads all began at its start and took these microseconds.
    pub(crate) fn reads(rate: Option<f64>, micros: &[u64]) -> BenchReport {
        let mut recorder = recorder();
        for micros in micros {
            recorder.ended(BenchOp::Read, &(Duration::ZERO..Duration::from_micros(*micros)), None);
        }
        BenchReport { seconds: 1.0, rate, measured: recorder.measured, ..BenchReport::default() }
    }

    #[test]
    fn an_open_loop_fails_if_it_starts_too_few_or_ends_them_late() {
        for (rate, done, failure) in [
            (None, 100, None),
            (Some(101.0), 100, None),
            (Some(200.0), 100, Some("asked 200/s, started 100/s, done 100/s")),
            (Some(100.0), 50, Some("asked 100/s, started 100/s, done 50/s")),
        ] {
            let report = reads(rate, &[vec![1; done], vec![2_000_000; 100 - done]].concat());
            assert_eq!(report.json()["overloaded"], failure.is_some());
            let said = report.failure();
            assert_eq!(said.is_some(), failure.is_some());
            assert!(said.unwrap_or_default().contains(failure.unwrap_or_default()));
        }
    }

    #[test]
    fn the_measurements_of_threads_add_up_and_include_failures() {
        let mut all = reads(None, &[10, 20, 30]);
        all.cores.push(("bench".to_owned(), 0.75));
        for _ in 0..2 {
            let mut other = recorder();
            let error = Some(Failure::new("no answer in time"));
            other.ended(BenchOp::Read, &(Duration::ZERO..Duration::from_secs(10)), error);
            all.measured.merge(other.measured);
        }
        let json = all.json();
        assert_eq!(json["cpu"]["bench"]["us_per_operation"], 250_000.0);
        assert_eq!((json["operations"].as_u64(), json["errors"].as_u64()), (Some(5), Some(2)));
        let latency = |name: &str| json["latency_us"]["read"][name].as_f64().unwrap();
        assert!((30.0..30.3).contains(&latency("p50")) && latency("p90") >= 1e7, "{json}");
        assert!(all.text().contains("2 times: no answer in time"));
    }
}
