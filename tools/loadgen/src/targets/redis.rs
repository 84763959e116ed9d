//! Runs operations as Redis commands.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::try_join_all;
use ramkeep_command_runtime::Failure;
use ramkeep_resp::protocol::Reply;
use ramkeep_resp::shell::copy::RedisSource;
use serde_json::{Value, json};

use super::FillItem;
use super::redis_connection::{EncodedCommands, PipelinedConnection};
use super::redis_router::{RedisLane, RedisRouter};
use super::redis_slots::{RedisNodeAddress, primaries};
use super::redis_wait::RedisWait;
use crate::keys::key_text;
use crate::workload::{BenchRequest, Workload};

/// The fields of `INFO` that describe a server in the report.
const INFO_FIELDS: [&str; 5] =
    ["redis_version", "valkey_version", "ramkeep_version", "connected_slaves", "aof_enabled"];

/// A Redis, a Redis Cluster or a front.
#[derive(Clone)]
pub struct RedisTarget {
    pub(crate) server: RedisSource,
    /// The replicas that must confirm each write.
    pub(crate) wait: Option<RedisWait>,
    /// Timeout of connecting, and of each reply.
    pub(crate) deadline: Duration,
    /// The primaries of a Redis Cluster, by the first slots of their ranges. Empty for other stores.
    pub(super) primaries: BTreeMap<u16, RedisNodeAddress>,
}

/// A client of a Redis.
pub(crate) struct RedisBenchClient(RedisRouter);

impl RedisTarget {
    pub(crate) fn new(server: RedisSource, wait: Option<RedisWait>, deadline: Duration) -> Self {
        Self { server, wait, deadline, primaries: BTreeMap::new() }
    }

    pub(super) async fn connect(&self) -> Result<RedisBenchClient, Failure> {
        RedisRouter::connect(self).await.map(RedisBenchClient)
    }

    pub(super) fn without_wait(&self) -> Self {
        Self { wait: None, ..self.clone() }
    }

    pub(crate) fn is_cluster(&self) -> bool {
        !self.primaries.is_empty()
    }

    /// Learns the slots of a Redis Cluster. Describes the store for the report, without credentials.
    pub(crate) async fn discover(&mut self) -> Result<Value, Failure> {
        let RedisSource { host, port, tls, .. } = &self.server;
        let mut store =
            json!({ "protocol": "redis", "host": host, "port": port, "tls": tls.is_some() });
        let connection = PipelinedConnection::open(self.without_wait()).await?;
        // A user without the right to `INFO` can still measure.
        if let Ok(Reply::Bulk(info)) = connection.call(EncodedCommands::of(&[b"INFO"])).await {
            let info = String::from_utf8_lossy(&info);
            let fields = info.lines().filter_map(|line| line.split_once(':'));
            for (name, value) in fields.filter(|(name, _)| INFO_FIELDS.contains(name)) {
                store[name] = value.into();
            }
        }
        // A user without the right to this command learns the slots from redirects.
        if let Ok(slots) = connection.call(EncodedCommands::of(&[b"CLUSTER", b"SLOTS"])).await {
            self.primaries = primaries(&slots, host);
        }
        if self.is_cluster() {
            store["primaries"] = BTreeSet::from_iter(self.primaries.values()).len().into();
        }
        Ok(store)
    }
}

impl RedisBenchClient {
    pub(super) async fn write_all(
        &self,
        items: &[FillItem<'_>],
        ttl: Option<Duration>,
    ) -> Result<(), Failure> {
        try_join_all(items.iter().map(|(key, value)| self.write(key, value, ttl))).await.map(drop)
    }

    pub(super) async fn execute(
        &self,
        request: BenchRequest<'_>,
        workload: &Workload,
    ) -> Result<(), Failure> {
        match request {
            BenchRequest::Read { key } => self.read(&key_text(key), workload).await,
            BenchRequest::Write { key, value } | BenchRequest::Insert { key, value } => {
                self.write(&key_text(key), value, workload.ttl).await
            }
            BenchRequest::ReadModifyWrite { key, value } => {
                let key = key_text(key);
                self.read(&key, workload).await?;
                self.write(&key, value, workload.ttl).await
            }
            BenchRequest::Transaction { keys, value } => {
                let encode = |commands: &mut EncodedCommands| {
                    commands.push(&[b"MULTI"]);
                    for key in keys.iter().copied().map(key_text) {
                        commands.push(&[b"GET", &key]);
                        push_set(commands, &key, value, workload.ttl);
                    }
                    commands.push(&[b"EXEC"]);
                };
                self.0.call(RedisLane::Writes, &key_text(keys[0]), encode).await.map(drop)
            }
            BenchRequest::Range { .. } | BenchRequest::Scan { .. } => {
                Err(Failure::new("Redis has no ranges of keys"))
            }
        }
    }

    async fn write(&self, key: &[u8], value: &[u8], ttl: Option<Duration>) -> Result<(), Failure> {
        let encode = |commands: &mut EncodedCommands| push_set(commands, key, value, ttl);
        self.0.call(RedisLane::Writes, key, encode).await.map(drop)
    }

    async fn read(&self, key: &[u8], workload: &Workload) -> Result<(), Failure> {
        let encode = |commands: &mut EncodedCommands| commands.push(&[b"GET", key]);
        let size = match self.0.call(RedisLane::Reads, key, encode).await? {
            Reply::Bulk(value) => Some(value.len()),
            _ => None,
        };
        workload.verify(size).map_err(Failure::new)
    }
}

fn push_set(commands: &mut EncodedCommands, key: &[u8], value: &[u8], ttl: Option<Duration>) {
    match ttl.map(|ttl| ttl.as_millis().max(1).to_string()) {
        None => commands.push(&[b"SET", key, value]),
        Some(millis) => commands.push(&[b"SET", key, value, b"PX", millis.as_bytes()]),
    }
}
