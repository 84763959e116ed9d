//! Measures how long operations take on this server, and counts waits.
//!
//! # Invariants
//! 1. Measuring adds no reading of the clock: operations share the timestamps that their batch needs anyway.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ramkeep_master::store::{MAX_DEFERRAL, Store};
use ramkeep_wire::Micros;
use ramkeep_wire::report::{LATENCY_BOUNDS_US, Latencies, MAX_REPORTED_TABLES, TrafficReport};
use ramkeep_wire::standby::FailoverReport;

use super::clients::{ClientMeter, Clients, TimedBatch};

/// After a write that became durable within [`MAX_DEFERRAL`], backups count as *prompt* for this long.
const PROMPT_FOR: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
struct Histogram {
    buckets: [AtomicU64; LATENCY_BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl Histogram {
    #[inline]
    fn add(&self, from: Micros, to: Micros, count: u32) {
        if count > 0 {
            let took = to.0.saturating_sub(from.0);
            let bucket = LATENCY_BOUNDS_US.iter().take_while(|bound| **bound < took).count();
            self.buckets[bucket].fetch_add(count.into(), Relaxed);
            self.sum_us.fetch_add(took.saturating_mul(count.into()), Relaxed);
        }
    }

    fn report(&self) -> Latencies {
        Latencies {
            buckets: self.buckets.iter().map(|bucket| bucket.load(Relaxed)).collect(),
            sum_us: self.sum_us.load(Relaxed),
        }
    }
}

/// The measurements of all connections.
#[derive(Debug, Default)]
pub(super) struct Meters {
    reads: Histogram,
    writes: Histogram,
    executing: Histogram,
    replicating: Histogram,
    pub(super) clients: Clients,
    pub(super) lease_waits: AtomicU64,
    /// Until this microsecond, backups count as prompt.
    prompt_until: AtomicU64,
}

impl Meters {
    pub(super) fn report(&self, store: &Store, failover: FailoverReport) -> TrafficReport {
        let (connections, connections_opened) = self.clients.counts();
        TrafficReport {
            operations: store.operations().collect(),
            reads: self.reads.report(),
            writes: self.writes.report(),
            executing: self.executing.report(),
            replicating: self.replicating.report(),
            connections,
            connections_opened,
            lease_waits: self.lease_waits.load(Relaxed),
            tables: store.largest_tables(MAX_REPORTED_TABLES),
            indexes: store.index_report(),
            failover,
        }
    }
}

/// Measures the batches of one connection.
#[derive(Debug)]
pub(super) struct BatchTimer {
    pub(super) client: Arc<ClientMeter>,
    /// The batches whose replies are held, oldest first.
    held: VecDeque<TimedBatch>,
}

impl BatchTimer {
    pub(super) fn new(client: Arc<ClientMeter>) -> Self {
        let held = VecDeque::new();
        Self { client, held }
    }

    /// Records the latency of immediate replies. Held replies are attributed to mutations first.
    #[inline]
    pub(super) fn add(&mut self, meters: &Meters, batch: TimedBatch) {
        self.client.count(&batch);
        let held = u32::try_from(batch.held).unwrap_or(u32::MAX);
        let mutations = batch.mutations.min(held);
        let reads = batch.reads.min(held - mutations);
        meters.reads.add(batch.arrived, batch.ran, batch.reads - reads);
        meters.writes.add(batch.arrived, batch.ran, batch.mutations - mutations);
        if held > 0 {
            self.held.push_back(TimedBatch { reads, mutations, ..batch });
        } else {
            meters.clients.answered(&self.client, &batch, batch.ran);
        }
    }

    /// Whether writes are dense, and become durable so soon that reads may wait for them. That is not so
    /// while a backup is distant or hangs.
    #[inline]
    pub(super) fn are_backups_prompt(&self, meters: &Meters, now: Micros) -> bool {
        now.0 < meters.prompt_until.load(Relaxed)
            && self.held.front().is_none_or(|oldest| now < oldest.ran + MAX_DEFERRAL)
    }

    /// Records that `replies` held replies were sent.
    #[inline]
    pub(super) fn release(&mut self, meters: &Meters, now: Micros, mut replies: usize) {
        while let Some(batch) = self.held.pop_front_if(|first| first.held <= replies) {
            replies -= batch.held;
            meters.reads.add(batch.arrived, now, batch.reads);
            meters.writes.add(batch.arrived, now, batch.mutations);
            meters.executing.add(batch.arrived, batch.ran, batch.mutations);
            meters.replicating.add(batch.ran, now, batch.mutations);
            if batch.mutations > 0 && now < batch.ran + MAX_DEFERRAL {
                meters.prompt_until.store((now + PROMPT_FOR).0, Relaxed);
            }
            meters.clients.answered(&self.client, &batch, now);
        }
        if let Some(first) = self.held.front_mut() {
            first.held -= replies;
        }
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::TableId;
    use ramkeep_wire::inspect::{ClientName, InspectResponse, MAX_SLOW_BATCHES, SLOW_US};

    use super::*;

    const BATCH: TimedBatch = TimedBatch {
        arrived: Micros(100),
        ran: Micros(105),
        reads: 3,
        mutations: 2,
        table: TableId(1),
        held: 2,
    };

    fn connection() -> (Meters, BatchTimer) {
        let meters = Meters::default();
        let timer = BatchTimer::new(meters.clients.open(ClientName::default(), Micros(0)));
        (meters, timer)
    }

    #[test]
    fn a_held_write_is_measured_when_the_last_reply_of_its_batch_leaves() {
        let (meters, mut timer) = connection();
        timer.add(&meters, BATCH);
        timer.release(&meters, Micros(120), 1);
        assert_eq!(meters.reads.report().buckets[1], 3);
        assert_eq!(meters.writes.report().sum_us, 0);
        timer.release(&meters, Micros(140), 1);
        let sums = [&meters.writes, &meters.executing, &meters.replicating]
            .map(|histogram| histogram.report().sum_us);
        assert_eq!((sums, meters.writes.report().buckets[4]), ([80, 10, 70], 2));
    }

    #[test]
    fn the_last_slow_batches_are_kept_also_after_their_connection() {
        let (meters, mut timer) = connection();
        for took in (SLOW_US..SLOW_US + 200).chain([SLOW_US - 1]) {
            timer.add(&meters, BATCH);
            timer.release(&meters, Micros(100 + took), 2);
        }
        meters.clients.close(&timer.client);
        let InspectResponse::Slow(slow) = meters.clients.report_slow(Micros(50_100)) else {
            panic!("another answer");
        };
        let last = &slow[MAX_SLOW_BATCHES - 1];
        assert_eq!((slow.len(), meters.clients.counts()), (128, (0, 1)));
        let times = [last.age_us, last.executing_us, last.waiting_us];
        assert_eq!(times, [50_000, 5, SLOW_US + 194]);
    }
}
