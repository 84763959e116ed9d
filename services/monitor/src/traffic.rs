//! The names of operations and their results, and their sums and rates.

use std::time::Duration;

use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::report::{LATENCY_BOUNDS_US, Latencies, TrafficReport};

/// Counts of the operations that got a final reply. Those that a client retries are not counted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OperationCounts {
    pub(crate) reads: u64,
    pub(crate) writes: u64,
    /// Operations refused for lack of memory, backups or quota.
    pub(crate) refused: u64,
    /// The reads and the mutations that are in the histograms of latency, but were refused or must
    /// be retried.
    pub(crate) timed_refusals: [u64; 2],
}

impl OperationCounts {
    pub(crate) fn of(report: &TrafficReport) -> Self {
        use Status::{
            LeaseOver, NotEnoughBackups, OutOfMemory, QuotaExceeded, RetryLater, WrongServer,
        };
        let mut served = Self::default();
        for &(op, status, count) in &report.operations {
            let op = Op::from_code(op);
            let mutates = op.is_some_and(Op::mutates);
            match Status::from_code(status) {
                Some(RetryLater | WrongServer | LeaseOver) => {}
                Some(OutOfMemory | NotEnoughBackups | QuotaExceeded) => served.refused += count,
                _ => {
                    *(if mutates { &mut served.writes } else { &mut served.reads }) += count;
                    continue;
                }
            }
            if mutates || matches!(op, Some(Op::Read | Op::Watch)) {
                served.timed_refusals[usize::from(mutates)] += count;
            }
        }
        served
    }
}

/// A master's operations a second between two reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// Reads, and pages of scans.
    pub reads: u64,
    /// Mutations.
    pub writes: u64,
    /// Operations refused for lack of memory, backups or quota.
    pub refused: u64,
    /// The bound of the bucket with the 99th percentile of the reads, in microseconds.
    pub read_p99_us: Option<u64>,
    /// The bound of the bucket with the 99th percentile of the mutations, in microseconds.
    pub write_p99_us: Option<u64>,
}

impl Rates {
    /// Computes the rates between two reports of one server, taken `elapsed` apart.
    pub fn between(old: &TrafficReport, new: &TrafficReport, elapsed: Duration) -> Self {
        let from = OperationCounts::of(old);
        let to = OperationCounts::of(new);
        let rate =
            |from, to: u64| (to.saturating_sub(from) as f64 / elapsed.as_secs_f64()).ceil() as u64;
        Self {
            reads: rate(from.reads, to.reads),
            writes: rate(from.writes, to.writes),
            refused: rate(from.refused, to.refused),
            read_p99_us: p99(&old.reads, &new.reads),
            write_p99_us: p99(&old.writes, &new.writes),
        }
    }
}

/// The bucket bound of the 99th percentile between two reports, capped at the last bound.
fn p99(old: &Latencies, new: &Latencies) -> Option<u64> {
    let both = new.buckets.iter().zip(&old.buckets);
    let counts = Vec::from_iter(both.map(|(new, old)| new.saturating_sub(*old)));
    let wanted = (counts.iter().sum::<u64>() * 99).div_ceil(100);
    let mut seen = 0;
    let bucket = counts.iter().position(|count| {
        seen += count;
        seen >= wanted.max(1)
    })?;
    Some(LATENCY_BOUNDS_US[bucket.min(LATENCY_BOUNDS_US.len() - 1)])
}

pub fn operation_name(code: u8) -> &'static str {
    match Op::from_code(code) {
        Some(Op::Read) => "read",
        Some(Op::Write) => "write",
        Some(Op::Remove) => "remove",
        Some(Op::Increment) => "increment",
        Some(Op::Scan) => "scan",
        Some(Op::Expire) => "expire",
        Some(Op::WriteKeepingTtl) => "write_keeping_ttl",
        Some(Op::Touch) => "touch",
        Some(Op::Restore) => "restore",
        Some(Op::Watch) => "watch",
        Some(Op::Prepare) => "prepare",
        Some(Op::Decide) => "decide",
        Some(Op::Range) => "range",
        Some(Op::Usage) => "usage",
        Some(Op::Wait) => "wait",
        Some(Op::Commit) => "commit",
        Some(Op::Follow) => "follow",
        Some(Op::Changes) => "changes",
        Some(Op::Count) => "count",
        None => "unknown",
    }
}

pub fn status_name(code: u8) -> &'static str {
    match Status::from_code(code) {
        Some(Status::Ok) => "ok",
        Some(Status::Absent) => "absent",
        Some(Status::Rejected) => "rejected",
        Some(Status::WrongServer) => "wrong_server",
        Some(Status::OutOfMemory) => "out_of_memory",
        Some(Status::RetryLater) => "retry_later",
        Some(Status::NotEnoughBackups) => "not_enough_backups",
        Some(Status::TooLarge) => "too_large",
        Some(Status::NotACounter) => "not_a_counter",
        Some(Status::Invalid) => "invalid",
        Some(Status::Stale) => "stale",
        Some(Status::LeaseOver) => "lease_over",
        Some(Status::Denied) => "denied",
        Some(Status::Overflow) => "overflow",
        Some(Status::Crowded) => "crowded",
        Some(Status::QuotaExceeded) => "quota_exceeded",
        Some(Status::BelowRemoval) => "below_removal",
        Some(Status::NoIndex) => "no_index",
        Some(Status::NoRoomForIndex) => "no_room_for_index",
        Some(Status::NeedsTwoPhases) => "needs_two_phases",
        Some(Status::OutOfBounds) => "out_of_bounds",
        None => "unknown",
    }
}

#[cfg(test)]
#[test]
fn rates_and_percentiles_are_those_between_two_reports() {
    let report = |reads, buckets: [u64; 3]| TrafficReport {
        operations: vec![
            (Op::Read as u8, Status::Absent as u8, reads),
            (Op::Write as u8, Status::RetryLater as u8, reads),
        ],
        reads: Latencies { buckets: buckets.to_vec(), sum_us: 0 },
        ..TrafficReport::default()
    };
    let old = report(500, [0, 0, 500]);
    let new = report(700, [190, 8, 502]);
    let expected = Rates { reads: 100, read_p99_us: Some(5), ..Rates::default() };
    assert_eq!(Rates::between(&old, &new, Duration::from_secs(2)), expected);
}
