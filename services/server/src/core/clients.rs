//! The open connections of clients and their slow batches, for `ramkeep clients` and `ramkeep slow`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use ramkeep_wire::inspect::{
    ClientName, ClientReport, InspectResponse, MAX_REPORTED_CLIENTS, MAX_SLOW_BATCHES, SLOW_US,
    SlowBatch,
};
use ramkeep_wire::{Micros, TableId};

/// A batch that has run.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimedBatch {
    pub(super) arrived: Micros,
    pub(super) ran: Micros,
    pub(super) reads: u32,
    pub(super) mutations: u32,
    /// The table of the batch's last operation.
    pub(super) table: TableId,
    /// How many of its replies are held.
    pub(super) held: usize,
}

impl TimedBatch {
    /// Splits off `held` mutations whose replies are held separately. `None` if `held` is 0.
    #[inline]
    pub(super) fn split_off(&mut self, held: usize) -> Option<Self> {
        if held == 0 {
            return None;
        }
        let mutations = self.mutations.min(u32::try_from(held).unwrap_or(u32::MAX));
        self.mutations -= mutations;
        Some(Self { reads: 0, mutations, held, ..*self })
    }
}

/// The counters of one connection. Only its worker writes to them.
#[derive(Debug)]
pub(super) struct ClientMeter {
    number: u64,
    name: ClientName,
    accepted: Micros,
    last_request: AtomicU64,
    reads: AtomicU64,
    writes: AtomicU64,
}

impl ClientMeter {
    #[inline]
    pub(super) fn count(&self, batch: &TimedBatch) {
        let add = |sum: &AtomicU64, more| sum.store(sum.load(Relaxed) + u64::from(more), Relaxed);
        add(&self.reads, batch.reads);
        add(&self.writes, batch.mutations);
        self.last_request.store(batch.arrived.0, Relaxed);
    }

    fn report(&self, now: Micros) -> ClientReport {
        ClientReport {
            client: self.name.clone(),
            age_us: now.0.saturating_sub(self.accepted.0),
            idle_us: now.0.saturating_sub(self.last_request.load(Relaxed)),
            reads: self.reads.load(Relaxed),
            writes: self.writes.load(Relaxed),
        }
    }
}

/// The open client connections and the slow log.
#[derive(Debug, Default)]
pub(super) struct Clients {
    opened: AtomicU64,
    open: Mutex<BTreeMap<u64, Arc<ClientMeter>>>,
    /// The latest slow batches, each with the time of its answer.
    slow: Mutex<VecDeque<(Arc<ClientMeter>, TimedBatch, Micros)>>,
}

impl Clients {
    pub(super) fn open(&self, name: ClientName, accepted: Micros) -> Arc<ClientMeter> {
        let client = Arc::new(ClientMeter {
            number: self.opened.fetch_add(1, Relaxed),
            name,
            accepted,
            last_request: accepted.0.into(),
            reads: AtomicU64::default(),
            writes: AtomicU64::default(),
        });
        self.open.lock().insert(client.number, client.clone());
        client
    }

    pub(super) fn close(&self, client: &ClientMeter) {
        self.open.lock().remove(&client.number);
    }

    /// The numbers of open connections, and of connections ever opened.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.open.lock().len() as u64, self.opened.load(Relaxed))
    }

    /// Adds a batch whose last reply is ready to the slow log, if it was slow.
    #[inline]
    pub(super) fn answered(&self, client: &Arc<ClientMeter>, batch: &TimedBatch, now: Micros) {
        if now.0.saturating_sub(batch.arrived.0) >= SLOW_US && batch.reads + batch.mutations > 0 {
            let mut slow = self.slow.lock();
            if slow.len() == MAX_SLOW_BATCHES {
                slow.pop_front();
            }
            slow.push_back((client.clone(), *batch, now));
        }
    }

    pub(super) fn report_open(&self, now: Micros) -> InspectResponse {
        let mut all = Vec::from_iter(self.open.lock().values().cloned());
        // Cached, because the counts grow meanwhile.
        all.sort_by_cached_key(|meter| {
            Reverse(meter.reads.load(Relaxed) + meter.writes.load(Relaxed))
        });
        let busiest = all.iter().take(MAX_REPORTED_CLIENTS);
        InspectResponse::Clients {
            open: all.len() as u64,
            busiest: busiest.map(|meter| meter.report(now)).collect(),
        }
    }

    pub(super) fn report_slow(&self, now: Micros) -> InspectResponse {
        let slow = self.slow.lock().clone().into_iter();
        let reports = slow.map(|(client, batch, answered)| SlowBatch {
            client: client.name.clone(),
            table: batch.table,
            reads: batch.reads,
            writes: batch.mutations,
            age_us: now.0.saturating_sub(batch.arrived.0),
            executing_us: batch.ran.0.saturating_sub(batch.arrived.0),
            waiting_us: answered.0.saturating_sub(batch.ran.0),
        });
        InspectResponse::Slow(reports.collect())
    }
}
