//! A full cluster of three servers gets three more, and nobody asks it to balance.
//!
//! # Invariants
//! 1. Times count from just before the first new server is started.
//! 2. The cluster takes writes again from the moment after which no tablet refuses a new object.

use std::time::{Duration, Instant};

use ramkeep_benches::cluster::{BenchCluster, program};
use ramkeep_benches::directory::as_word;
use ramkeep_benches::process::spawn;
use ramkeep_benches::rounds::repeat;
use ramkeep_benches::{BenchResult, print_head};
use ramkeep_client::{Client, Error, PollMode, Table};
use ramkeep_cluster::blocking::Supervised;
use ramkeep_wire::coordinator::ServerState;
use tokio::time::sleep;

use crate::MIB;
use crate::load::{key, value};

/// Servers at the start, and as many that join.
const SERVERS: usize = 3;
/// Objects in one batch of the filling.
const BATCH: u64 = 256;
/// The cluster is full when it has refused this many whole batches in a row.
const REFUSED_BATCHES: u32 = 20;
/// Pause between two writes to all tablets, and after a refused batch.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// Masters are even if the live bytes of each are within this share of their mean.
const EVEN_WITHIN: f64 = 0.1;
/// Longest time until the cluster takes writes and is even.
const GROWTH_TIMEOUT: Duration = Duration::from_secs(300);

/// What one round has measured.
struct GrowthRound {
    live_mib: f64,
    writable: Duration,
    even: Duration,
}

/// Lets a cluster whose masters have `memory` MiB grow in each round, and prints a table.
pub(crate) async fn measure(memory: u64, count: u32) -> BenchResult<()> {
    let rounds = repeat(count, async || round(memory).await).await?;
    let live = rounds.median(|round| round.live_mib);
    let title = format!("{SERVERS} full servers with {live:.0} MiB get {SERVERS} more");
    print_head(&[&title, "seconds", "worst round"]);
    let row = |name: &str, of: fn(&GrowthRound) -> Duration| {
        let seconds = |round: &GrowthRound| of(round).as_secs_f64();
        println!("| {name} | {:.2} | {:.2} |", rounds.median(seconds), rounds.most(seconds));
    };
    row("every tablet takes writes again", |round| round.writable);
    row("the masters are even within 10 %", |round| round.even);
    Ok(())
}

async fn round(memory: u64) -> BenchResult<GrowthRound> {
    // Where `up` keeps the frames of its own servers.
    let directory = tempfile::tempdir_in("/dev/shm")?;
    // Dropped after the cluster, so that it does not recover them.
    let mut joined: Vec<Supervised> = Vec::new();
    let flags = format!("--memory {memory}MiB");
    let shape = format!("--servers {SERVERS} {flags}");
    let cluster = BenchCluster::start_unchanged(None, &shape)?;
    let builder = Client::builder().coordinators(cluster.up.coordinators.clone());
    let client = builder.poll_mode(PollMode::Never).connect().await?;
    let mut writer = NewObjects { table: client.create_table("growth").await?, client, next: 0 };
    writer.fill().await?;
    let live_mib = writer.live().await?.iter().sum::<f64>() / MIB;

    let began = Instant::now();
    let coordinators = cluster.up.coordinators.join(",");
    for number in 0..SERVERS {
        let data = format!("{}/{number}", as_word(directory.path())?);
        let arguments = format!(
            "server --coordinators {coordinators} --listen 127.0.0.1:0 --data {data} {flags} \
             --trace error"
        );
        joined.push(spawn(&program()?, &arguments)?);
    }
    let mut writable = None;
    let mut even = None;
    while began.elapsed() < GROWTH_TIMEOUT {
        let takes_writes = writer.write_everywhere().await?;
        writable = takes_writes.then(|| writable.unwrap_or(began.elapsed()));
        even = is_even(&writer.live().await?).then(|| even.unwrap_or(began.elapsed()));
        if let (Some(writable), Some(even)) = (writable, even) {
            return Ok(GrowthRound { live_mib, writable, even });
        }
        sleep(PROBE_INTERVAL).await;
    }
    let live = writer.live().await?;
    let moves = cluster.run("balance status")?;
    let state = format!("takes writes since {writable:?}, live bytes {live:?}, {moves}");
    Err(format!("the cluster has not settled in {GROWTH_TIMEOUT:?}: {state}").into())
}

fn is_even(live: &[f64]) -> bool {
    let mean = live.iter().sum::<f64>() / live.len() as f64;
    let is_near = |bytes: &f64| (bytes - mean).abs() <= mean * EVEN_WITHIN;
    live.len() == 2 * SERVERS && live.iter().all(is_near)
}

/// Writes objects that the table does not have yet.
struct NewObjects {
    client: Client,
    table: Table,
    /// The number of the next key.
    next: u64,
}

impl NewObjects {
    /// Writes these keys, and counts those that are refused for lack of memory.
    async fn refused(&self, keys: &[String]) -> BenchResult<usize> {
        let value = value();
        let items = Vec::from_iter(keys.iter().map(|key| (key, &value)));
        let mut refused = 0;
        for written in self.table.multi_write(&items).await {
            match written {
                Err(Error::OutOfMemory) => refused += 1,
                other => drop(other?),
            }
        }
        Ok(refused)
    }

    /// Writes until every master refuses.
    async fn fill(&mut self) -> BenchResult<()> {
        let mut in_a_row = 0;
        while in_a_row < REFUSED_BATCHES {
            let keys = Vec::from_iter((self.next..self.next + BATCH).map(key));
            self.next += BATCH;
            if self.refused(&keys).await? == keys.len() {
                in_a_row += 1;
                sleep(PROBE_INTERVAL).await;
            } else {
                in_a_row = 0;
            }
        }
        Ok(())
    }

    /// Writes one object to each tablet. Returns whether all were stored.
    async fn write_everywhere(&mut self) -> BenchResult<bool> {
        let map = self.client.tablet_map().await?;
        let hasher = self.client.key_hasher();
        let mut keys = Vec::new();
        for tablet in map.iter().flat_map(|table| &table.tablets) {
            keys.push(loop {
                let key = key(self.next);
                self.next += 1;
                let hash = hasher.hash(tablet.table, key.as_bytes());
                if (tablet.first..=tablet.last).contains(&hash) {
                    break key;
                }
            });
        }
        Ok(self.refused(&keys).await? == 0)
    }

    /// The live bytes of each master that is up.
    async fn live(&self) -> BenchResult<Vec<f64>> {
        let servers = self.client.status().await?.servers.into_iter();
        let up = servers.filter(|server| server.entry.state == ServerState::Up);
        let masters = up.filter_map(|server| server.heartbeat?.master);
        Ok(masters.map(|stats| stats.live as f64).collect())
    }
}
