//! Records the latency and the completion time of each operation, for the picture.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Maximum number of samples. Later operations are not drawn.
const MAX_SAMPLES: usize = 2 << 20;

/// One operation that was answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LatencySample {
    /// When the answer arrived.
    pub(crate) at: Instant,
    /// The latency.
    pub(crate) took: Duration,
    /// The index of the key's group.
    pub(crate) group: u16,
}

/// All samples, ordered by the time of the answer.
#[derive(Debug, Default)]
pub(crate) struct Samples(Mutex<Vec<LatencySample>>);

impl Samples {
    /// Records an operation on a key of `group` that has just completed.
    pub(crate) fn record(&self, group: usize, took: Duration) {
        let mut all = self.0.lock();
        if all.len() < MAX_SAMPLES {
            all.push(LatencySample {
                at: Instant::now(),
                took,
                group: u16::try_from(group).unwrap_or(u16::MAX),
            });
        }
    }

    /// The time of the last sample, if no more fit.
    pub(crate) fn full_at(&self) -> Option<Instant> {
        self.0.lock().get(MAX_SAMPLES - 1).map(|sample| sample.at)
    }

    /// The samples that ended in this interval.
    pub(crate) fn between(&self, from: Instant, to: Instant) -> Vec<LatencySample> {
        let all = self.0.lock();
        let first = all.partition_point(|sample| sample.at < from);
        let after = all.partition_point(|sample| sample.at < to);
        all[first..after.max(first)].to_vec()
    }
}

/// The nearest-rank percentile of `sorted`, or zero if it is empty.
pub(crate) fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let at = (sorted.len() * percent).div_ceil(100).max(1) - 1;
    sorted.get(at).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_values_that_were_measured() {
        let sorted: Vec<Duration> = (1..=10).map(Duration::from_millis).collect();
        let at = |percent| percentile(&sorted, percent).as_millis();
        assert_eq!([at(50), at(90), at(100)], [5, 9, 10]);
        assert_eq!(percentile(&sorted[..1], 50).as_millis(), 1);
    }
}
