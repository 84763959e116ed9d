//! A histogram of latencies that can be saved and merged.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Longer latencies are recorded as this: a week.
const MAX_NANOS: u64 = 7 * 86_400 * 1_000_000_000;
/// A recorded latency is less than 1 % too high.
const SIGNIFICANT_DIGITS: u8 = 2;
/// The quantiles of reports, with their names in JSON.
pub(crate) const QUANTILES: [(&str, f64); 5] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p999", 0.999), ("max", 1.0)];

/// Latencies in nanoseconds. In JSON, it is a list of pairs of a latency and its count.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "Vec<[u64; 2]>", into = "Vec<[u64; 2]>")]
pub(crate) struct LatencyHistogram(Histogram<u64>);

impl LatencyHistogram {
    #[inline]
    pub(crate) fn record(&mut self, latency: Duration, count: u64) {
        self.0.saturating_record_n(latency.as_nanos().try_into().unwrap_or(MAX_NANOS), count);
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.0.add(&other.0).expect("all have the same bounds");
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.len()
    }

    /// The latency at a quantile, in microseconds with one decimal.
    pub(crate) fn micros_at(&self, quantile: f64) -> f64 {
        (self.0.value_at_quantile(quantile) as f64 / 100.0).round() / 10.0
    }

    /// The [`QUANTILES`] by name, or null if nothing was recorded.
    pub(crate) fn summary(&self) -> Value {
        let named = QUANTILES.map(|(name, quantile)| (name, self.micros_at(quantile)));
        json!((self.count() > 0).then(|| Value::from_iter(named)))
    }
}

impl Default for LatencyHistogram {
    fn default() -> Self {
        Self(Histogram::new_with_max(MAX_NANOS, SIGNIFICANT_DIGITS).expect("constant bounds fit"))
    }
}

impl From<Vec<[u64; 2]>> for LatencyHistogram {
    fn from(buckets: Vec<[u64; 2]>) -> Self {
        let mut histogram = Self::default();
        for [nanos, count] in buckets {
            histogram.record(Duration::from_nanos(nanos), count);
        }
        histogram
    }
}

impl From<LatencyHistogram> for Vec<[u64; 2]> {
    fn from(histogram: LatencyHistogram) -> Self {
        let buckets = histogram.0.iter_recorded();
        buckets.map(|bucket| [bucket.value_iterated_to(), bucket.count_at_value()]).collect()
    }
}
