//! Collects metrics, and writes them as text.

use std::fmt;
use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry, Unit};
use ramkeep_wire::report::{LATENCY_BOUNDS_US, Latencies};

const PREFIX: &str = "ramkeep";
const MICROS: f64 = 1e6;

/// Metrics that only grow within one process, which exports them as counters.
const CUMULATIVE: [&str; 12] = [
    "cleaner_waited",
    "cleaner_waits",
    "disk_syncs",
    "disk_written",
    "log_emptied",
    "log_relocated",
    "log_written",
    "process_cpu",
    "process_dropped_audit_lines",
    "process_dropped_lines",
    "worker_cpu_wait",
    "worker_held_up",
];

pub(super) type Labels = Vec<(&'static str, String)>;

pub(super) fn label(name: &'static str, value: &impl fmt::Display) -> Labels {
    vec![(name, value.to_string())]
}

/// A registered metric with labels.
pub(super) struct Labelled {
    family: LabelledFamily,
    /// Converts a reported value into the metric's unit.
    divisor: f64,
}

enum LabelledFamily {
    Gauges(Family<Labels, Gauge<f64, AtomicU64>>),
    Counters(Family<Labels, Counter<f64, AtomicU64>>),
}

impl Labelled {
    pub(super) fn set(self, values: impl IntoIterator<Item = (Labels, u64)>) {
        self.set_each(&mut values.into_iter());
    }

    fn set_each(self, values: &mut dyn Iterator<Item = (Labels, u64)>) {
        for (labels, value) in values {
            self.set_one(&labels, value as f64 / self.divisor);
        }
    }

    pub(super) fn set_one(&self, labels: &Labels, value: f64) {
        match &self.family {
            LabelledFamily::Gauges(all) => _ = all.get_or_create(labels).set(value),
            LabelledFamily::Counters(all) => _ = all.get_or_create(labels).inc_by(value),
        }
    }
}

/// Histograms that were measured elsewhere.
#[derive(Debug)]
struct Histograms(Vec<(Labels, Latencies)>);

impl EncodeMetric for Histograms {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for (labels, Latencies { buckets, sum_us }) in &self.0 {
            let bounds =
                LATENCY_BOUNDS_US.iter().map(|us| *us as f64 / MICROS).chain([f64::INFINITY]);
            let sum = *sum_us as f64 / MICROS;
            let count = buckets.iter().sum();
            let buckets = Vec::from_iter(bounds.zip(buckets.iter().copied()));
            encoder
                .encode_family(labels)?
                .encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// The metrics of one scrape.
pub(super) struct Metrics {
    registry: Registry,
    is_per_process: bool,
}

impl Metrics {
    /// Gauges, as OpenMetrics.
    pub(super) fn of_cluster() -> Self {
        let registry = Registry::with_prefix(PREFIX);
        Self { registry, is_per_process: false }
    }

    /// Gauges, counters and histograms, in Prometheus's own text format.
    pub(super) fn of_process() -> Self {
        Self { is_per_process: true, ..Self::of_cluster() }
    }

    fn register(&mut self, name: &str, help: &str, unit: Option<&Unit>, metric: impl Metric) {
        match unit.cloned() {
            Some(unit) => self.registry.register_with_unit(name, help, unit, metric),
            None => self.registry.register(name, help, metric),
        }
    }

    /// Registers a gauge, or a counter for a process's [`CUMULATIVE`] metric.
    pub(super) fn gauge(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<&Unit>,
        divisor: f64,
    ) -> Labelled {
        if self.is_per_process && CUMULATIVE.contains(&name) {
            return Labelled { divisor, ..self.counter_of(name, help, unit) };
        }
        let family = Family::default();
        self.register(name, help, unit, family.clone());
        Labelled { family: LabelledFamily::Gauges(family), divisor }
    }

    fn counter_of(&mut self, name: &str, help: &str, unit: Option<&Unit>) -> Labelled {
        let family = Family::default();
        self.register(name, help, unit, family.clone());
        Labelled { family: LabelledFamily::Counters(family), divisor: 1.0 }
    }

    pub(super) fn counter(&mut self, name: &str, help: &str) -> Labelled {
        self.counter_of(name, help, None)
    }

    pub(super) fn count(&mut self, name: &str, help: &str) -> Labelled {
        self.gauge(name, help, None, 1.0)
    }

    pub(super) fn bytes(&mut self, name: &str, help: &str) -> Labelled {
        self.gauge(name, help, Some(&Unit::Bytes), 1.0)
    }

    /// A duration. Its values are set in microseconds.
    pub(super) fn seconds(&mut self, name: &str, help: &str) -> Labelled {
        self.gauge(name, help, Some(&Unit::Seconds), MICROS)
    }

    /// A gauge without labels.
    pub(super) fn single(&mut self, name: &str, help: &str, value: u64) {
        let gauge = Gauge::<f64, AtomicU64>::default();
        gauge.set(value as f64);
        self.register(name, help, None, gauge);
    }

    pub(super) fn histograms(&mut self, name: &str, help: &str, each: Vec<(Labels, Latencies)>) {
        self.register(name, help, Some(&Unit::Seconds), Histograms(each));
    }

    pub(super) fn text(&self) -> Result<String, fmt::Error> {
        let mut text = String::new();
        encode(&mut text, &self.registry)?;
        Ok(if self.is_per_process { as_prometheus_text(&text) } else { text })
    }
}

/// Turns OpenMetrics into the text format 0.0.4, which all tools read. There the comments of a counter
/// have its `_total` too.
fn as_prometheus_text(open_metrics: &str) -> String {
    let counter = |line| str::strip_circumfix(line, "# TYPE ", " counter");
    let counters = Vec::from_iter(open_metrics.lines().filter_map(counter));
    let convert = |line: &str| match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        ["#", "UNIT" | "EOF", ..] => String::new(),
        ["#", kind, name, rest] if counters.contains(&name) => {
            format!("# {kind} {name}_total {rest}\n")
        }
        _ => format!("{line}\n"),
    };
    open_metrics.lines().map(convert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_has(metrics: &Metrics, lines: &[&str]) {
        let text = metrics.text().unwrap();
        for line in lines {
            assert!(text.lines().any(|found| found == *line), "{line}\n{text}");
        }
    }

    #[test]
    fn a_cluster_exports_gauges_in_their_units() {
        let mut metrics = Metrics::of_cluster();
        let took = (label("master", &7), 1_500_000);
        metrics.seconds("recovery_duration", "Time").set([took]);
        metrics.single("frames_required", "Frames", 3);
        assert_has(
            &metrics,
            &[
                r#"ramkeep_recovery_duration_seconds{master="7"} 1.5"#,
                "ramkeep_frames_required 3.0",
            ],
        );
    }

    #[test]
    fn a_process_exports_counters_and_cumulative_buckets() {
        let mut metrics = Metrics::of_process();
        metrics.seconds("cleaner_waited", "Time").set([(label("server", &7), 500_000)]);
        let mut buckets = vec![0; LATENCY_BOUNDS_US.len() + 1];
        buckets[1] = 3;
        buckets[LATENCY_BOUNDS_US.len()] = 1;
        let latencies = Latencies { buckets, sum_us: 11_000_000 };
        metrics.histograms("took", "Time", vec![(label("kind", &"read"), latencies)]);
        assert_has(
            &metrics,
            &[
                "# TYPE ramkeep_cleaner_waited_seconds_total counter",
                r#"ramkeep_cleaner_waited_seconds_total{server="7"} 0.5"#,
                r#"ramkeep_took_seconds_bucket{le="10.0",kind="read"} 3"#,
                r#"ramkeep_took_seconds_bucket{le="+Inf",kind="read"} 4"#,
            ],
        );
    }
}
