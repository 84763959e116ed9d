//! Measures how busy the workers are with requests, by which the leader spreads tables.

use ramkeep_wire::Micros;

/// The totals at the last measurement.
#[derive(Debug, Default)]
pub(super) struct BusyMeter {
    at: Micros,
    workers_us: Vec<u64>,
    bulk_us: u64,
}

impl BusyMeter {
    /// The percentage of the time since the last call in which the busiest worker has worked. The
    /// arguments are totals: of each worker's work, and of scans, moves and snapshots. Those take
    /// whatever time is free, so they do not count.
    pub(super) fn measure(&mut self, now: Micros, workers_us: Vec<u64>, bulk_us: u64) -> u8 {
        let last = std::mem::replace(self, Self { at: now, workers_us, bulk_us });
        let each = self.workers_us.iter().zip(&last.workers_us).map(|(total, last)| total - last);
        let busy_us = each.max().unwrap_or(0).saturating_sub(bulk_us - last.bulk_us);
        (busy_us * 100 / (now.0 - last.at.0).max(1)).min(100) as u8
    }
}

#[cfg(test)]
#[test]
fn the_busiest_worker_counts_without_bulk_work() {
    let mut meter = BusyMeter::default();
    assert_eq!(meter.measure(Micros(1_000), vec![900, 0], 0), 0);
    assert_eq!(meter.measure(Micros(2_000), vec![1_000, 950], 0), 95);
    assert_eq!(meter.measure(Micros(3_000), vec![2_000, 950], 700), 30);
}
