//! One round, the same for every store: fills the master that fails, lets it fail, and watches.
//!
//! # Invariants
//! 1. The outage ends when [`PROBES`] keys of the failed master are read, which meets all its parts.
//! 2. The wait of another master's read counts from the time at which it was due.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use ramkeep_benches::BenchResult;
use ramkeep_benches::footprint::Footprint;
use ramkeep_benches::load::{BackgroundLoad, LoadLane};
use ramkeep_benches::store::Random;
use rustix::process::{Pid, Signal, kill_process};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::DataSize;

pub(crate) const KEY_BYTES: usize = 20;
/// No operation waits longer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);
/// Keys of the failed master that are read.
const PROBES: usize = 64;
/// Writes under way while the master is filled.
const FILL_DEPTH: usize = 512;
/// The other masters are measured for this long before the failure.
const QUIET: Duration = Duration::from_secs(1);
/// The time between two reads of other masters.
const PACE: Duration = Duration::from_millis(1);
/// Writes under way at the failure, and for how long they run before it.
const WRITERS: usize = 16;
const WRITING: Duration = Duration::from_millis(50);

/// A cluster, and a client of it whose calls wait through a failure.
pub(crate) trait FailingStore: Send + Sync + 'static {
    /// The process that fails.
    fn victim(&self) -> u32;

    /// All processes of the cluster.
    fn pids(&self) -> &[u32];

    /// Whether that process owns the key at the start.
    fn is_of_victim(&self, key: &str) -> bool;

    /// Whether the key has a value.
    fn read(&self, key: &str) -> impl Future<Output = BenchResult<bool>> + Send;

    fn write(&self, key: &str, value: &[u8]) -> impl Future<Output = BenchResult<()>> + Send;
}

/// What a round has shown.
#[derive(Default)]
pub(crate) struct Outage {
    pub(crate) seconds: f64,
    pub(crate) quiet_p99_ms: f64,
    pub(crate) others_p99_ms: f64,
    pub(crate) acknowledged: usize,
    pub(crate) lost: usize,
}

/// Every `step`-th key from the number `first` on, of the victim or of the others.
fn keys<S: FailingStore>(
    store: &S,
    of_victim: bool,
    first: usize,
    step: usize,
) -> impl Iterator<Item = String> {
    let all = (first..).step_by(step);
    let all = all.map(|number| format!("user{number:016}"));
    all.filter(move |key| store.is_of_victim(key) == of_victim)
}

async fn fill<S: FailingStore>(store: &Arc<S>, size: DataSize) -> BenchResult<()> {
    let mut random = Random::default();
    let value = Vec::from_iter((0..size.value_bytes).map(|_| random.below(256) as u8));
    let mut writers = JoinSet::new();
    for lane in 0..FILL_DEPTH {
        let store = store.clone();
        let value = value.clone();
        let count = (size.objects as usize).div_ceil(FILL_DEPTH);
        writers.spawn(async move {
            for key in keys(&*store, true, lane, FILL_DEPTH).take(count) {
                store.write(&key, &value).await?;
            }
            Ok(())
        });
    }
    writers.join_all().await.into_iter().collect()
}

/// Reads keys of the other masters at a steady pace, and notes the waits.
async fn read_others(store: Arc<impl FailingStore>, lane: LoadLane) -> BenchResult<()> {
    let mut due = Instant::now();
    for key in keys(&*store, false, 0, 1) {
        if due > Instant::now() {
            sleep_until(due).await;
            // The timer is late by up to a millisecond.
            due = Instant::now();
            lane.schedule(due);
        }
        store.read(&key).await?;
        due += PACE;
        lane.answered_and_schedule(due);
    }
    Err("there are no more keys".into())
}

/// Writes new keys of the victim, and notes those that are acknowledged.
async fn write_new(
    store: Arc<impl FailingStore>,
    writer: usize,
    written: Arc<Mutex<Vec<String>>>,
) -> BenchResult<()> {
    for key in keys(&*store, true, 10_usize.pow(15) + writer, WRITERS) {
        store.write(&key, b"new").await?;
        written.lock().push(key);
    }
    Err("there are no more keys".into())
}

pub(crate) async fn measure(
    store: impl FailingStore,
    size: DataSize,
    signal: Signal,
) -> BenchResult<Outage> {
    let store = Arc::new(store);
    fill(&store, size).await?;
    // As in a cluster that has run for a while, backups have their stock of frames, and replicas
    // have caught up.
    Footprint::settled(store.pids())?;
    let mut load = BackgroundLoad::default();
    load.spawn(read_others(store.clone(), load.lane()));
    sleep(QUIET).await;
    let quiet_p99_ms = load.take_waits()?.p99_ms;
    let written = Arc::new(Mutex::default());
    for writer in 0..WRITERS {
        load.spawn(write_new(store.clone(), writer, written.clone()));
    }
    sleep(WRITING).await;
    let lanes = (0..PROBES).map(|lane| keys(&*store, true, lane, FILL_DEPTH).next());
    let probes = Vec::from_iter(lanes.flatten());
    let victim = Pid::from_raw(store.victim().try_into()?).ok_or("there is no process 0")?;
    load.take_waits()?;
    let began = Instant::now();
    kill_process(victim, signal)?;
    // A signal takes effect a little later.
    sleep(PACE * 5).await;
    let found = try_join_all(probes.iter().map(|key| store.read(key))).await;
    let seconds = began.elapsed().as_secs_f64();
    let meanwhile = load.take_waits();
    // A stopped process would not end with its cluster. A killed one is gone already.
    if signal != Signal::KILL {
        kill_process(victim, Signal::KILL)?;
    }
    let others_p99_ms = meanwhile?.p99_ms;
    load.stop().await;
    if found?.contains(&false) {
        return Err("an object from the fill is lost".into());
    }
    let written = std::mem::take(&mut *written.lock());
    let found = try_join_all(written.iter().map(|key| store.read(key))).await?;
    Ok(Outage {
        seconds,
        quiet_p99_ms,
        others_p99_ms,
        acknowledged: written.len(),
        lost: found.iter().filter(|is_there| !**is_there).count(),
    })
}
