//! Ramkeep as a store whose range moves: `ramkeep move`, and the client library.

use ramkeep_benches::BenchResult;
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_client::{Client, PollMode, Table, Transport};

use crate::load::{MovingStore, StoreClient};
use crate::{MOVED_256THS, OWNERS};

const TABLE: &str = "moves";

/// A cluster whose first server owns the range.
pub(crate) struct RamkeepStore(BenchCluster);

impl RamkeepStore {
    /// Starts masters with `memory` MiB each. Clients and replicas use TCP, as Valkey's do.
    pub(crate) async fn start(replicas: usize, memory: u64) -> BenchResult<Self> {
        let flags = format!(
            "--servers {OWNERS} --replicas {replicas} --memory {memory}MiB --transport tcp"
        );
        let store = Self(BenchCluster::start(&flags)?);
        store.0.run(&format!("table create {TABLE}"))?;
        store.move_range(0, 0).await?;
        Ok(store)
    }
}

impl MovingStore for RamkeepStore {
    type Client = Table;

    async fn connect(&self) -> BenchResult<Table> {
        let builder = Client::builder().coordinators(self.0.up.coordinators.clone());
        let builder = builder.transport(Transport::Tcp).poll_mode(PollMode::Never);
        let client = builder.connect().await?;
        Ok(client.table(TABLE).await?)
    }

    async fn move_range(&self, _: usize, to: usize) -> BenchResult<u64> {
        let last = MOVED_256THS - 1;
        let id = to + 1;
        let command = format!("move {TABLE} --range 0-{last:02x} --to {id}");
        let moved = self.0.run(&command)?;
        let moves = moved["moves"].as_array().into_iter().flatten();
        Ok(moves.filter_map(|report| report["bytes"].as_u64()).sum())
    }
}

impl StoreClient for Table {
    async fn read(&self, key: &str) -> BenchResult<Option<usize>> {
        Ok(Self::read(self, key).await?.map(|found| found.value.len()))
    }

    async fn write(&self, key: &str, value: &[u8]) -> BenchResult<()> {
        Ok(Self::write(self, key, value).await.map(drop)?)
    }
}
