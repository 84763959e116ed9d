//! The load beside a move, the same for every store: reads and writes of evenly chosen keys.
//!
//! # Invariants
//! 1. Each operation has a time at which it is due, and its wait counts from then. So a stall is
//!    charged to every operation that it delays.
//! 2. An error, or a read that finds no value of the right length, ends the benchmark.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_benches::store::Random;
use ramkeep_benches::{BenchError, BenchResult};
use ramkeep_cluster::blocking::PATIENCE;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

pub(crate) const KEY_BYTES: usize = 20;
pub(crate) const VALUE_BYTES: usize = 1_000;
/// Clients, each with a connection to every server.
const CLIENTS: u32 = 2;
/// Operations that each client has under way at most. With few, a short stall would hold up
/// operations on other servers too.
const DEPTH: u32 = 128;
/// Writes under way while the store is filled.
const FILL_DEPTH: u64 = 256;
/// Pause between two looks at whether the load has caught up.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// A cluster in which a range of keys can move.
pub(crate) trait MovingStore {
    type Client: StoreClient;

    /// A client with connections of its own.
    async fn connect(&self) -> BenchResult<Self::Client>;

    /// Moves the range between the owners with these indexes. Returns the bytes that have arrived.
    async fn move_range(&self, from: usize, to: usize) -> BenchResult<u64>;
}

/// A client. Its clones share its connections, and their requests are pipelined.
pub(crate) trait StoreClient: Clone + Send + Sync + 'static {
    /// The length of the key's value, if it has one.
    fn read(&self, key: &str) -> impl Future<Output = BenchResult<Option<usize>>> + Send;

    fn write(&self, key: &str, value: &[u8]) -> impl Future<Output = BenchResult<()>> + Send;
}

/// A key of [`KEY_BYTES`].
pub(crate) fn key(number: u64) -> String {
    format!("user{number:016}")
}

/// Bytes that do not compress. Valkey compresses the values of a snapshot.
pub(crate) fn value() -> Vec<u8> {
    let mut random = Random::default();
    Vec::from_iter((0..VALUE_BYTES).map(|_| random.below(256) as u8))
}

/// Writes each key once.
pub(crate) async fn fill(store: &impl MovingStore, keys: u64) -> BenchResult<()> {
    let client = store.connect().await?;
    let mut writers = JoinSet::new();
    for first in 0..FILL_DEPTH {
        let client = client.clone();
        let value = value();
        writers.spawn(async move {
            for number in (first..keys).step_by(FILL_DEPTH as usize) {
                client.write(&key(number), &value).await?;
            }
            Ok(())
        });
    }
    writers.join_all().await.into_iter().collect()
}

/// The waits of the operations that ended in some time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waits {
    pub(crate) p99_ms: f64,
    pub(crate) longest_ms: f64,
}

/// What the lanes have seen. A lane does one operation at a time.
struct Seen {
    waits: Vec<Duration>,
    /// For each lane, when its present operation is due.
    due: Vec<Instant>,
    failure: Option<BenchError>,
    random: Random,
}

/// The running load. It ends when this is dropped.
pub(crate) struct MixedLoad {
    seen: Arc<Mutex<Seen>>,
    _lanes: JoinSet<()>,
}

impl MixedLoad {
    /// Starts `rate` operations a second on the first `keys` keys.
    pub(crate) async fn start(store: &impl MovingStore, keys: u64, rate: u32) -> BenchResult<Self> {
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            clients.push(store.connect().await?);
        }
        let began = Instant::now();
        let apart = Duration::from_secs(1) / rate;
        let count = CLIENTS * DEPTH;
        let seen = Arc::new(Mutex::new(Seen {
            waits: Vec::new(),
            due: Vec::from_iter((0..count).map(|lane| began + apart * lane)),
            failure: None,
            random: Random::default(),
        }));
        let mut lanes = JoinSet::new();
        for (lane, client) in (0..count as usize).zip(clients.iter().cycle()) {
            let client = client.clone();
            let seen = seen.clone();
            lanes.spawn(async move {
                let failure = run_lane(&client, &seen, lane, keys, apart * count).await;
                seen.lock().failure = Some(failure);
            });
        }
        Ok(Self { seen, _lanes: lanes })
    }

    /// Waits until every operation that is due by now has ended.
    pub(crate) async fn catch_up(&self) -> BenchResult<()> {
        let now = Instant::now();
        while self.seen.lock().due.iter().any(|due| *due < now) {
            self.check()?;
            if now.elapsed() > PATIENCE {
                return Err("the load does not keep its rate: lower --rate".into());
            }
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// The waits since the last call.
    pub(crate) fn take_waits(&self) -> BenchResult<Waits> {
        self.check()?;
        let mut waits = std::mem::take(&mut self.seen.lock().waits);
        waits.sort_unstable();
        let last = waits.len().checked_sub(1).ok_or("no operation has ended")?;
        let ms = |at: usize| waits[at].as_secs_f64() * 1e3;
        Ok(Waits { p99_ms: ms(last * 99 / 100), longest_ms: ms(last) })
    }

    fn check(&self) -> BenchResult<()> {
        match self.seen.lock().failure.take() {
            Some(failure) => Err(format!("an operation has failed: {failure}").into()),
            None => Ok(()),
        }
    }
}

/// Does an operation at every `pace`, until one fails.
async fn run_lane(
    client: &impl StoreClient,
    seen: &Mutex<Seen>,
    lane: usize,
    keys: u64,
    pace: Duration,
) -> BenchError {
    let value = value();
    loop {
        let (due, drawn) = {
            let mut seen = seen.lock();
            (seen.due[lane], seen.random.below(2 * keys))
        };
        // The timer would round a time that has passed up to its next millisecond.
        if due > Instant::now() {
            sleep_until(due).await;
        }
        let key = key(drawn / 2);
        let done = match drawn % 2 {
            0 => client.write(&key, &value).await,
            _ => client.read(&key).await.and_then(|found| match found {
                Some(VALUE_BYTES) => Ok(()),
                _ => Err(format!("the length of {key} is {found:?}").into()),
            }),
        };
        if let Err(failure) = done {
            return failure;
        }
        let mut seen = seen.lock();
        seen.waits.push(due.elapsed());
        seen.due[lane] += pace;
    }
}
