//! A cache that is too small for its keys, beside redis with two replicas, `allkeys-lru` and room for as
//! many keys.

use std::net::SocketAddr;

use fastrand::Rng;
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::process::connect;
use ramkeep_benches::resp::Connection;
use ramkeep_benches::{BenchResult, print_head, redis, short};

const SERVERS: usize = 3;
const MEMORY: usize = 64 << 20;
const VALUE_BYTES: usize = 1_000;
/// The keys of the Zipf load, and its exponent.
const KEYS: usize = 1_000_000;
const SKEW: f64 = 0.99;
/// Reads that warm the cache. As many are then counted.
const READS: usize = 400_000;
const AT_ONCE: usize = 200;

/// A connection to a cache. Any error of a command ends the benchmark.
struct CacheClient(Connection);

impl CacheClient {
    async fn open(address: SocketAddr) -> BenchResult<Self> {
        let mut client = Self(Connection::over(connect(address)?)?);
        client.0.ask("CONFIG SET maxmemory-policy allkeys-lru").await?;
        Ok(client)
    }

    async fn set(&mut self, keys: &[usize]) -> BenchResult<()> {
        let value = ".".repeat(VALUE_BYTES);
        self.0.pipeline(keys.iter().map(|key| format!("SET {key:08} {value}"))).await.map(drop)
    }

    /// Writes this many keys that nobody reads.
    async fn fill(&mut self, count: usize) -> BenchResult<()> {
        for some in Vec::from_iter(KEYS..KEYS + count).chunks(AT_ONCE) {
            self.set(some).await?;
            self.0.ask("WAIT 2 0").await?;
        }
        Ok(())
    }

    async fn keys(&mut self) -> BenchResult<usize> {
        Ok(self.0.ask("DBSIZE").await?.parse()?)
    }

    /// Reads keys, and writes those that it misses. Returns the rate of hits.
    async fn read_through(&mut self, keys: &[usize]) -> BenchResult<f64> {
        let mut misses = 0;
        for some in keys.chunks(AT_ONCE) {
            let found = self.0.pipeline(some.iter().map(|key| format!("GET {key:08}"))).await?;
            let missed = some.iter().zip(found).filter(|(_, value)| value.is_none());
            let missed = Vec::from_iter(missed.map(|(key, _)| *key));
            misses += missed.len();
            self.set(&missed).await?;
        }
        Ok(1.0 - misses as f64 / keys.len() as f64)
    }

    /// The percentage of hits in the second half of a load.
    async fn hits(&mut self, load: &[usize]) -> BenchResult<f64> {
        self.read_through(&load[..READS]).await?;
        Ok(100.0 * self.read_through(&load[READS..]).await?)
    }
}

fn zipf_load() -> Vec<usize> {
    let mut total = 0.0;
    let sums = Vec::from_iter((1..=KEYS).map(|rank| {
        total += (rank as f64).powf(-SKEW);
        total
    }));
    let mut random = Rng::with_seed(1);
    let draws = (0..2 * READS).map(|_| random.f64() * total);
    draws.map(|draw| sums.partition_point(|sum| *sum < draw)).collect()
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run() -> BenchResult<()> {
    let load = zipf_load();
    let flags = format!("--resp --servers {SERVERS} --memory {MEMORY}");
    let cluster = BenchCluster::start(&flags)?;
    let mut ours = CacheClient::open(cluster.front()?).await?;
    ours.fill(SERVERS * MEMORY / VALUE_BYTES).await?;

    let (address, _process) = redis::start()?;
    let mut theirs = CacheClient::open(address).await?;
    theirs.fill(ours.keys().await?).await?;
    let info = theirs.0.ask("INFO memory").await?;
    let used = info.lines().find_map(|line| line.strip_prefix("used_memory:"));
    let limit = format!("CONFIG SET maxmemory {}", used.ok_or("INFO has no used_memory")?);
    theirs.0.ask(&limit).await?;

    print_head("keys in the cache | front, % hits | redis, % hits");
    let hits = [ours.hits(&load).await?, theirs.hits(&load).await?];
    println!("| {} | {:.1} | {:.1} |", short(ours.keys().await? as f64), hits[0], hits[1]);
    Ok(())
}
