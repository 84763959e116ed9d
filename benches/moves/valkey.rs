//! A Valkey cluster on loopback as a store whose range moves: `CLUSTER MIGRATESLOTS`, and a client
//! that follows `MOVED`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ramkeep_benches::BenchResult;
use ramkeep_benches::process;
use ramkeep_benches::resp::{Connection, Reply};
use ramkeep_benches::valkey::{Node, PRIMARIES, SLOTS, ValkeyCluster, first_owner, slot};
use ramkeep_cluster::blocking::PATIENCE;
use tokio::time::sleep;

use crate::load::{KEY_BYTES, MovingStore, StoreClient, VALUE_BYTES};
use crate::{MOVED_256THS, OWNERS};

/// The slots below this one move.
const MOVED_SLOTS: usize = SLOTS / 256 * MOVED_256THS as usize;
const _: () = assert!(OWNERS == PRIMARIES && first_owner(MOVED_SLOTS) == 0);
/// Pause between two looks at a migration.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Longest time that a migration may take.
const MIGRATION_PATIENCE: Duration = Duration::from_secs(600);

/// A cluster whose first primary owns the range.
pub(crate) struct ValkeyStore(ValkeyCluster);

async fn keys(node: &Node) -> BenchResult<u64> {
    Ok(node.admin.ask("DBSIZE").await?.text()?.parse()?)
}

/// Whether all migrations that this node remembers have succeeded. Fails if one has failed.
async fn has_migrated(node: &Node) -> BenchResult<bool> {
    let migrations = node.admin.ask("CLUSTER GETSLOTMIGRATIONS").await?;
    let mut has_migrated = true;
    for one in migrations.items()? {
        match one.field("state")?.as_str() {
            "success" => {}
            "failed" | "cancelled" => {
                return Err(format!("a migration has failed: {}", one.field("message")?).into());
            }
            _ => has_migrated = false,
        }
    }
    Ok(has_migrated)
}

impl ValkeyStore {
    /// Starts the primaries with so many replicas each.
    pub(crate) async fn start(replicas: usize) -> BenchResult<Self> {
        Ok(Self(ValkeyCluster::start(replicas, "").await?))
    }
}

impl MovingStore for ValkeyStore {
    type Client = ValkeyClient;

    async fn connect(&self) -> BenchResult<ValkeyClient> {
        let mut primaries = Vec::new();
        for node in &self.0.nodes[..OWNERS] {
            let connection = Connection::over(process::connect(node.address)?)?;
            primaries.push((node.address, connection));
        }
        Ok(ValkeyClient { primaries: primaries.into(), owner: Arc::default() })
    }

    async fn move_range(&self, from: usize, to: usize) -> BenchResult<u64> {
        let source = &self.0.nodes[from];
        let target = &self.0.nodes[to];
        let had = keys(target).await?;
        let began = Instant::now();
        let last = MOVED_SLOTS - 1;
        let id = &target.id;
        let command = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 {last} NODE {id}");
        source.admin.ask(&command).await?.text()?;
        while !has_migrated(source).await? {
            if began.elapsed() > MIGRATION_PATIENCE {
                return Err(format!("a migration has not ended in {MIGRATION_PATIENCE:?}").into());
            }
            sleep(LOOK_EVERY).await;
        }
        let arrived = keys(target).await?.saturating_sub(had);
        Ok(arrived * (KEY_BYTES + VALUE_BYTES) as u64)
    }
}

/// A connection to each primary.
#[derive(Clone)]
pub(crate) struct ValkeyClient {
    primaries: Arc<[(SocketAddr, Connection)]>,
    /// The index of the range's owner. One `MOVED` redirects all of the range, as it does in a
    /// client that then fetches the whole map.
    owner: Arc<AtomicUsize>,
}

impl ValkeyClient {
    async fn call(&self, key: &str, words: &[&[u8]]) -> BenchResult<Reply> {
        let slot = slot(key);
        let began = Instant::now();
        while began.elapsed() < PATIENCE {
            let at = match slot < MOVED_SLOTS {
                true => self.owner.load(Relaxed),
                false => first_owner(slot),
            };
            let reply = self.primaries[at].1.call(words).await?;
            let Some(address) = reply.moved_to() else {
                return Ok(reply);
            };
            let named = self.primaries.iter().position(|one| one.0 == address);
            let named = named.ok_or("Valkey redirects to a node that was no primary")?;
            self.owner.store(named, Relaxed);
        }
        Err(format!("Valkey has redirected {key} for {PATIENCE:?}").into())
    }
}

impl StoreClient for ValkeyClient {
    async fn read(&self, key: &str) -> BenchResult<Option<usize>> {
        let reply = self.call(key, &[b"GET", key.as_bytes()]).await?;
        Ok(reply.bytes()?.map(<[u8]>::len))
    }

    async fn write(&self, key: &str, value: &[u8]) -> BenchResult<()> {
        let reply = self.call(key, &[b"SET", key.as_bytes(), value]).await?;
        reply.bytes().map(drop)
    }
}
