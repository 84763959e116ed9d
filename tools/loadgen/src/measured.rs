//! What a run records.
//!
//! # Invariants
//! 1. The histograms have every operation of the measured time, also if it failed or was never sent.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use ramkeep_command_runtime::Failure;
use serde::{Deserialize, Serialize};

use crate::latencies::LatencyHistogram;
use crate::mix::BenchOp;

/// The number of equal intervals into which the timeline divides a run.
pub(crate) const INTERVALS: u32 = 100;
/// Maximum number of distinct error messages. Others are counted together.
const MAX_ERROR_KINDS: usize = 20;

/// The counts and latencies of one thread, or merged ones of several threads or machines.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Measured {
    /// Operations of the measured time that were sent, plus those that failed at any time.
    pub operations: u64,
    /// Operations that succeeded within the measured time.
    pub(crate) done: u64,
    /// Operations that were due, but never sent.
    pub(crate) unsent: u64,
    /// Operations that were due while all clients were at their depth.
    pub(crate) queued: u64,
    pub(crate) errors: BTreeMap<String, u64>,
    /// How long after its due time the pacer started an operation that was not queued.
    pub(crate) pacer_lateness: LatencyHistogram,
    /// The latencies for each of `BenchOp::LABELS`.
    latencies: Vec<LatencyHistogram>,
    /// The latencies by the interval in which operations were due. Empty unless they are drawn.
    #[serde(skip)]
    pub(crate) timeline: Vec<LatencyHistogram>,
    /// The transports of the connections to servers, each with whether it uses TLS.
    #[serde(skip)]
    pub(crate) transports: BTreeSet<(String, bool)>,
}

impl Measured {
    /// Adds what another thread or machine measured.
    pub fn merge(&mut self, other: Self) {
        self.operations = self.operations.saturating_add(other.operations);
        self.done = self.done.saturating_add(other.done);
        self.unsent = self.unsent.saturating_add(other.unsent);
        self.queued = self.queued.saturating_add(other.queued);
        self.pacer_lateness.merge(&other.pacer_lateness);
        merge_each(&mut self.latencies, &other.latencies);
        merge_each(&mut self.timeline, &other.timeline);
        self.transports.extend(other.transports);
        for (error, count) in other.errors {
            self.count_error(error, count);
        }
    }

    /// The number of failed operations.
    pub fn error_count(&self) -> u64 {
        self.errors.values().sum()
    }

    /// The latencies of each kind of operation that has occurred.
    pub(crate) fn latencies(&self) -> impl Iterator<Item = (&'static str, &LatencyHistogram)> {
        let all = BenchOp::LABELS.into_iter().zip(&self.latencies);
        all.filter(|(_, histogram)| histogram.count() > 0)
    }

    fn count_error(&mut self, mut error: String, count: u64) {
        if self.errors.len() >= MAX_ERROR_KINDS && !self.errors.contains_key(&error) {
            error = "other errors".to_owned();
        }
        *self.errors.entry(error).or_default() += count;
    }
}

fn merge_each(own: &mut Vec<LatencyHistogram>, others: &[LatencyHistogram]) {
    own.resize_with(own.len().max(others.len()), LatencyHistogram::default);
    own.iter_mut().zip(others).for_each(|(own, other)| own.merge(other));
}

/// Records the operations of one thread. Of the warm-up it counts only failures.
pub(crate) struct LatencyRecorder {
    pub(crate) measured: Measured,
    time: Range<Duration>,
}

impl LatencyRecorder {
    pub(crate) fn new(time: Range<Duration>, has_timeline: bool) -> Self {
        let intervals = if has_timeline { INTERVALS as usize } else { 0 };
        let measured = Measured {
            latencies: vec![LatencyHistogram::default(); BenchOp::LABELS.len()],
            timeline: vec![LatencyHistogram::default(); intervals],
            ..Measured::default()
        };
        Self { measured, time }
    }

    /// Records a start in an open loop, by a task that has been idle since `idle_since`.
    pub(crate) fn paced(&mut self, due: Duration, idle_since: Duration, started: Duration) {
        match due {
            _ if due < self.time.start => {}
            // The task was still busy, so this delay is not the pacer's.
            _ if due < idle_since => self.measured.queued += 1,
            _ => self.measured.pacer_lateness.record(started - due, 1),
        }
    }

    /// Records an operation from its due time to its end.
    #[inline]
    pub(crate) fn ended(&mut self, kind: BenchOp, span: &Range<Duration>, error: Option<Failure>) {
        let is_measured = span.start >= self.time.start;
        self.measured.operations += u64::from(is_measured || error.is_some());
        match error {
            // Throughput is divided by the measured time, so a later end must not count.
            None => self.measured.done += u64::from(is_measured && span.end <= self.time.end),
            Some(error) => self.measured.count_error(error.to_string(), 1),
        }
        if is_measured {
            self.record(kind, span, 1);
        }
    }

    /// Records operations that were never sent. Their wait is a lower bound of their latency.
    pub(crate) fn unsent(&mut self, kind: BenchOp, wait: &Range<Duration>, count: u64) {
        self.measured.unsent += count;
        self.record(kind, wait, count);
    }

    #[inline]
    fn record(&mut self, kind: BenchOp, span: &Range<Duration>, count: u64) {
        let latency = span.end.saturating_sub(span.start);
        self.measured.latencies[kind.label()].record(latency, count);
        if let Some(last) = self.measured.timeline.len().checked_sub(1) {
            let part =
                (span.start - self.time.start).div_duration_f64(self.time.end - self.time.start);
            let interval = (part * f64::from(INTERVALS)) as usize;
            self.measured.timeline[interval.min(last)].record(latency, count);
        }
    }
}
