//! Many long-lived clients, each with its own connections and client lease.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ramkeep_client::{Client, PollMode, Table};
use ramkeep_command_runtime::{Failure, machine};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::harness::background::{Background, RepeatCounts};
use crate::harness::workload::TABLE;

/// Clients that connect, or write, at the same time.
const MAX_CONCURRENT: usize = 64;
/// After this many refusals the remaining clients count as refused without trying.
const MAX_FAILURES: u64 = 128;
/// Timeout for connecting and for each write.
const DEADLINE: Duration = Duration::from_secs(10);
/// Pause between two checks of whether all clients have connected.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Open files per client: two connections to coordinators, and one to a server.
const FILES_PER_CLIENT: u64 = 3;
/// Files for everything else.
const RESERVED_FILES: u64 = 512;

/// The clients. They live on a thread of their own.
#[derive(Debug)]
pub(super) struct Crowd {
    clients: u64,
    background: Background<RepeatCounts>,
    seen: Arc<ConnectCounts>,
}

/// Progress of the clients while they connect.
#[derive(Debug, Default)]
struct ConnectCounts {
    connected: AtomicU64,
    refused: AtomicU64,
}

impl Crowd {
    /// Starts to connect this many clients.
    pub(super) fn start(addresses: &[String], clients: u64) -> Self {
        let seen = Arc::new(ConnectCounts::default());
        let addresses = addresses.to_vec();
        let counted = seen.clone();
        let background = Background::start(move |stop| async move {
            let connect_permits = Semaphore::new(MAX_CONCURRENT);
            let finish_permits = Semaphore::new(0);
            let connect_permits = Arc::new(connect_permits);
            let finish_permits = Arc::new(finish_permits);
            let mut all = JoinSet::new();
            for number in 0..clients {
                all.spawn(run_client(
                    addresses.clone(),
                    number,
                    counted.clone(),
                    connect_permits.clone(),
                    finish_permits.clone(),
                ));
            }
            stop.wait().await;
            finish_permits.add_permits(MAX_CONCURRENT);
            let mut written = RepeatCounts::default();
            for took in all.join_all().await.into_iter().flatten() {
                written.done += 1;
                match took {
                    Some(took) => written.slowest = written.slowest.max(took),
                    None => written.failed += 1,
                }
            }
            Ok(written)
        });
        Self { clients, background, seen }
    }

    /// Waits until all clients have tried to connect. Returns (connected, refused).
    pub(super) async fn complete(&self) -> (u64, u64) {
        loop {
            let read = |count: &AtomicU64| count.load(Relaxed);
            let connected = read(&self.seen.connected);
            let refused = read(&self.seen.refused);
            if connected + refused >= self.clients {
                return (connected, refused);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Tells each client to write once more and disconnect. Returns the counts of these writes.
    pub(super) async fn finish(&mut self) -> Result<RepeatCounts, Failure> {
        self.background.finish().await
    }
}

/// Runs one client. Its first write gives it a lease and a connection to a server. Returns the
/// duration of its last write, `Some(None)` if that failed, or `None` if it could not connect.
async fn run_client(
    addresses: Vec<String>,
    number: u64,
    seen: Arc<ConnectCounts>,
    connect_permits: Arc<Semaphore>,
    finish_permits: Arc<Semaphore>,
) -> Option<Option<Duration>> {
    let turn = connect_permits.acquire().await;
    let came = match seen.refused.load(Relaxed) {
        ..MAX_FAILURES => connect(addresses, number).await,
        _ => Err(Failure::new("too many were refused")),
    };
    let table = match came {
        Ok(table) => table,
        Err(failure) => {
            if seen.refused.fetch_add(1, Relaxed) == 0 {
                tracing::warn!(number, %failure, "a client was refused");
            }
            return None;
        }
    };
    seen.connected.fetch_add(1, Relaxed);
    drop(turn);
    let _turn = finish_permits.acquire().await;
    let began = Instant::now();
    let written = table.write(format!("crowd {number}"), b"goes").await;
    if let Err(error) = &written {
        tracing::warn!(%error, "a client's last write failed");
    }
    Some(written.is_ok().then(|| began.elapsed()))
}

async fn connect(addresses: Vec<String>, number: u64) -> Result<Table, Failure> {
    let builder = Client::builder().coordinators(addresses).deadline(DEADLINE);
    let client = builder.poll_mode(PollMode::Never).connect().await?;
    let table = client.open_table(TABLE).await?;
    table.write(format!("crowd {number}"), b"is here").await?;
    Ok(table)
}

/// Raises the limit of open files, and returns how many of `clients` the limit allows.
pub(super) fn fit_file_limit(clients: u64) -> Result<u64, Failure> {
    let allowed = machine::raise_file_limit()?;
    Ok(clients.min(allowed.saturating_sub(RESERVED_FILES) / FILES_PER_CLIENT))
}
