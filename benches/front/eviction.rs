//! A cache that is too small for its keys, beside redis with two replicas, `allkeys-lru` and room for as
//! many keys.

use std::net::SocketAddr;

use fastrand::Rng;
use futures_util::future::try_join_all;
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::process::connect;
use ramkeep_benches::resp::{Connection, ReplyExt};
use ramkeep_benches::{BenchResult, print_head, redis};

const SERVERS: usize = 3;
const MEMORY: usize = 64 << 20;
const VALUE: [u8; 1_000] = [b'.'; 1_000];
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
        let client = Self(Connection::over(connect(address)?)?);
        client.0.ask("CONFIG SET maxmemory-policy allkeys-lru").await?.bytes()?;
        Ok(client)
    }

    async fn set(&self, key: usize) -> BenchResult<()> {
        self.0.call(&[b"SET", format!("{key:08}").as_bytes(), &VALUE]).await?.bytes().map(drop)
    }

    /// Writes this many keys that nobody reads.
    async fn fill(&self, count: usize) -> BenchResult<()> {
        for some in Vec::from_iter(KEYS..KEYS + count).chunks(AT_ONCE) {
            try_join_all(some.iter().map(|key| self.set(*key))).await?;
            self.0.ask("WAIT 2 0").await?.bytes()?;
        }
        Ok(())
    }

    async fn keys(&self) -> BenchResult<usize> {
        Ok(self.0.ask("DBSIZE").await?.text()?.parse()?)
    }

    /// Reads keys, and writes those that it misses. Returns the rate of hits.
    async fn read_through(&self, keys: &[usize]) -> BenchResult<f64> {
        let mut misses = 0;
        for some in keys.chunks(AT_ONCE) {
            let miss = async |key: &usize| {
                let reply = self.0.ask(&format!("GET {key:08}")).await?;
                BenchResult::Ok(reply.bytes()?.is_none().then_some(*key))
            };
            let missed = try_join_all(some.iter().map(miss)).await?.into_iter().flatten();
            misses += try_join_all(missed.map(|key| self.set(key))).await?.len();
        }
        Ok(1.0 - misses as f64 / keys.len() as f64)
    }

    /// The percentage of hits in the second half of a load.
    async fn hits(&self, load: &[usize]) -> BenchResult<f64> {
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

pub(crate) async fn run() -> BenchResult<()> {
    let load = zipf_load();
    let flags = format!("--resp --servers {SERVERS} --memory {MEMORY}");
    let cluster = BenchCluster::start_unchanged(None, &flags)?;
    let ours = CacheClient::open(cluster.front()?).await?;
    ours.fill(SERVERS * MEMORY / VALUE.len()).await?;

    let (address, _process) = redis::start(2)?;
    let theirs = CacheClient::open(address).await?;
    theirs.fill(ours.keys().await?).await?;
    let info = theirs.0.ask("INFO memory").await?.text()?;
    let used = info.lines().find_map(|line| line.strip_prefix("used_memory:"));
    let limit = format!("CONFIG SET maxmemory {}", used.ok_or("INFO has no used_memory")?);
    theirs.0.ask(&limit).await?.bytes()?;

    print_head(&["a full cache", "Ramkeep", "redis"]);
    let hits = [ours.hits(&load).await?, theirs.hits(&load).await?];
    println!("| hits, % | {:.1} | {:.1} |", hits[0], hits[1]);
    println!("| keys kept | {} | {} |", ours.keys().await?, theirs.keys().await?);
    Ok(())
}
