//! The clients' load during a repair: half reads and half writes of evenly chosen keys.
//!
//! `ramkeep bench` runs for a given time, and nobody knows beforehand how long a repair takes.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use ramkeep_benches::{BenchResult, quantile};
use ramkeep_client::Table;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::VALUE_BYTES;

/// Operations a second.
pub(super) const RATE: u32 = 2_000;

/// A key as `ramkeep bench` writes it.
pub(super) fn key(number: u64) -> String {
    format!("user{number:016}")
}

/// A running load.
pub(super) struct RepairLoad {
    state: Arc<LoadState>,
    tasks: JoinSet<()>,
}

struct LoadState {
    table: Table,
    objects: u64,
    is_stopped: AtomicBool,
    /// When each operation was due, and how long after that it ended.
    latencies: Mutex<Vec<(Instant, Duration)>>,
    failure: OnceLock<String>,
}

impl LoadState {
    async fn operate(self: Arc<Self>, due: Instant) {
        let key = key(fastrand::u64(..self.objects));
        let is_there = if fastrand::bool() {
            self.table.read(&key).await.map(|found| found.is_some())
        } else {
            self.table.write(&key, [b'.'; VALUE_BYTES]).await.map(|_| true)
        };
        let failure = match is_there {
            Ok(true) => {
                return self.latencies.lock().expect("no holder panics").push((due, due.elapsed()));
            }
            Ok(false) => format!("{key} is lost"),
            Err(error) => format!("an operation has failed: {error}"),
        };
        self.failure.get_or_init(|| failure);
    }

    /// Starts operations at [`RATE`]. It blocks, because tokio's timers are too coarse.
    fn pace(self: Arc<Self>) {
        let mut operations = JoinSet::new();
        let mut due = Instant::now();
        while !self.is_stopped.load(Relaxed) {
            due += Duration::from_secs(1) / RATE;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            operations.spawn(self.clone().operate(due));
            while operations.try_join_next().is_some() {}
        }
        Handle::current().block_on(operations.join_all());
    }

    async fn run_at_full_speed(self: Arc<Self>) {
        while !self.is_stopped.load(Relaxed) {
            self.clone().operate(Instant::now()).await;
        }
    }
}

impl RepairLoad {
    /// Starts this many `closed_loops`, or else operations at [`RATE`].
    pub(super) fn start(table: Table, objects: u64, closed_loops: Option<usize>) -> Self {
        let state = Arc::new(LoadState {
            table,
            objects,
            is_stopped: AtomicBool::new(false),
            latencies: Mutex::default(),
            failure: OnceLock::new(),
        });
        let loops = (0..closed_loops.unwrap_or(0)).map(|_| state.clone().run_at_full_speed());
        let mut tasks = JoinSet::from_iter(loops);
        if tasks.is_empty() {
            let state = state.clone();
            tasks.spawn_blocking(|| state.pace());
        }
        Self { state, tasks }
    }

    /// Ends the load, and waits for its last operations. Fails if any operation has.
    pub(super) async fn finish(&mut self) -> BenchResult<()> {
        self.state.is_stopped.store(true, Relaxed);
        std::mem::take(&mut self.tasks).join_all().await;
        self.state.failure.get().map_or(Ok(()), |why| Err(why.as_str().into()))
    }

    /// The 99th percentile of the operations that were due in this time, if there are enough for one.
    pub(super) fn p99(&self, time: &Range<Instant>) -> Option<Duration> {
        let all = self.state.latencies.lock().expect("no holder panics");
        let within =
            Vec::from_iter(all.iter().filter(|(due, _)| time.contains(due)).map(|(_, took)| *took));
        (within.len() >= RATE as usize / 2).then(|| quantile(within, 0.99))
    }
}

impl Drop for RepairLoad {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, Relaxed);
    }
}
