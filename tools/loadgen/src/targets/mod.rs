//! The stores that a benchmark can load: a cluster through the public client, or a Redis.

mod native;
mod redis;
mod redis_connection;
mod redis_router;
mod redis_slots;
mod redis_wait;

use fastrand::Rng;
use ramkeep_client::Builder;
use ramkeep_client::internal::server_transports;
use ramkeep_command_runtime::Failure;

use self::native::NativeClient;
use self::redis::RedisBenchClient;
pub use self::redis::RedisTarget;
pub(crate) use self::redis_wait::RedisWait;
use crate::keys::{KEY_LEN, key_text};
use crate::workload::{BenchRequest, Workload};

/// Maximum keys in one batch while the store is filled.
const FILL_BATCH_KEYS: usize = 500;
/// Maximum bytes of values in such a batch.
const FILL_BATCH_BYTES: usize = 8 << 20;

/// A key with its value.
type FillItem<'a> = ([u8; KEY_LEN], &'a [u8]);

/// The store that gets the load.
#[derive(Clone)]
pub enum BenchTarget {
    /// A table of a cluster.
    Native {
        /// The settings of each client.
        builder: Builder,
        /// The table's name.
        table: String,
        /// Whether transactions wait for no disk.
        has_fast_commits: bool,
    },
    /// A Redis, or a front.
    Redis(RedisTarget),
}

/// One client of a store. Many tasks can share it.
pub(crate) enum BenchClient {
    Native(NativeClient),
    Redis(Box<RedisBenchClient>),
}

impl BenchTarget {
    pub(crate) async fn connect(&self) -> Result<BenchClient, Failure> {
        Ok(match self {
            Self::Native { builder, table, has_fast_commits } => BenchClient::Native(
                NativeClient::connect(builder.clone(), table, *has_fast_commits).await?,
            ),
            Self::Redis(redis) => BenchClient::Redis(Box::new(redis.connect().await?)),
        })
    }

    /// Writes every key. Calls `progress` with the number of keys that are done.
    pub async fn fill(
        &self,
        workload: &Workload,
        mut progress: impl FnMut(u64),
    ) -> Result<(), Failure> {
        let client = self.connect().await?;
        let mut random = Rng::with_seed(0);
        let batch = (FILL_BATCH_BYTES / (workload.sizes.end() + 1)).clamp(1, FILL_BATCH_KEYS);
        for first in (0..workload.keys).step_by(batch) {
            let end = workload.keys.min(first + batch as u64);
            let items: Vec<FillItem<'_>> =
                (first..end).map(|key| (key_text(key), workload.value(&mut random))).collect();
            match &client {
                BenchClient::Native(client) => client.write_all(&items, workload.ttl).await?,
                BenchClient::Redis(client) => client.write_all(&items, workload.ttl).await?,
            }
            progress(end);
        }
        Ok(())
    }
}

impl BenchClient {
    /// The transport of each connection to a server of a cluster, and whether it uses TLS.
    pub(crate) fn transports(&self) -> Vec<(String, bool)> {
        let Self::Native(native) = self else { return Vec::new() };
        let all = server_transports(&native.client).into_iter();
        all.map(|(transport, has_tls)| (transport.to_string(), has_tls)).collect()
    }

    /// Runs one operation, and verifies its result.
    pub(crate) async fn execute(
        &self,
        request: BenchRequest<'_>,
        workload: &Workload,
    ) -> Result<(), Failure> {
        let inserted =
            if let BenchRequest::Insert { key, .. } = request { Some(key) } else { None };
        match self {
            Self::Native(client) => client.execute(request, workload).await?,
            Self::Redis(client) => client.execute(request, workload).await?,
        }
        if let Some(key) = inserted {
            workload.inserts.acknowledge(key);
        }
        Ok(())
    }
}
