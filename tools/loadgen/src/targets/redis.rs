//! Runs operations as Redis commands.

use std::time::Duration;

use ramkeep_command_runtime::Failure;
use ramkeep_resp::protocol::Reply;
use ramkeep_resp::shell::copy::RedisSource;
use serde_json::{Value, json};

use super::FillItem;
use super::redis_connection::{EncodedCommands, PipelinedConnection};
use crate::keys::key_text;
use crate::workload::{BenchRequest, Workload};

/// The fields of `INFO` that describe a server in the report.
const INFO_FIELDS: [&str; 5] =
    ["redis_version", "valkey_version", "ramkeep_version", "connected_slaves", "aof_enabled"];

/// A Redis or a front.
#[derive(Clone)]
pub struct RedisTarget {
    pub(crate) server: RedisSource,
    /// The replicas that must confirm each write.
    pub(crate) wait: Option<u8>,
    /// Timeout of connecting, and of each reply.
    pub(crate) deadline: Duration,
}

/// A client of a Redis. `WAIT` blocks its connection, so writes then have one of their own.
pub(crate) struct RedisBenchClient {
    reads: PipelinedConnection,
    writes: PipelinedConnection,
}

impl RedisTarget {
    pub(super) async fn connect(&self) -> Result<RedisBenchClient, Failure> {
        let reads = PipelinedConnection::open(Self { wait: None, ..self.clone() }).await?;
        let writes = match self.wait {
            Some(_) => PipelinedConnection::open(self.clone()).await?,
            None => reads.clone(),
        };
        Ok(RedisBenchClient { reads, writes })
    }

    /// Describes the server for the report, without its credentials.
    pub(crate) async fn describe(&self) -> Result<Value, Failure> {
        let RedisSource { host, port, tls, .. } = &self.server;
        let mut store =
            json!({ "protocol": "redis", "host": host, "port": port, "tls": tls.is_some() });
        let client = self.connect().await?;
        // A user without the right to `INFO` can still measure.
        if let Ok(Reply::Bulk(info)) = client.reads.call(EncodedCommands::of(&[b"INFO"])).await {
            let info = String::from_utf8_lossy(&info);
            let fields = info.lines().filter_map(|line| line.split_once(':'));
            for (name, value) in fields.filter(|(name, _)| INFO_FIELDS.contains(name)) {
                store[name] = value.into();
            }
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
        let mut commands = EncodedCommands::default();
        for (key, value) in items {
            push_set(&mut commands, key, value, ttl);
        }
        self.writes.call(commands).await.map(drop)
    }

    pub(super) async fn execute(
        &self,
        request: BenchRequest<'_>,
        workload: &Workload,
    ) -> Result<(), Failure> {
        let mut commands = EncodedCommands::default();
        match request {
            BenchRequest::Read { key } => return self.read(key, workload).await,
            BenchRequest::Write { key, value } | BenchRequest::Insert { key, value } => {
                push_set(&mut commands, &key_text(key), value, workload.ttl);
            }
            BenchRequest::ReadModifyWrite { key, value } => {
                self.read(key, workload).await?;
                push_set(&mut commands, &key_text(key), value, workload.ttl);
            }
            BenchRequest::Transaction { keys, value } => {
                commands.push(&[b"MULTI"]);
                for key in keys.into_iter().map(key_text) {
                    commands.push(&[b"GET", &key]);
                    push_set(&mut commands, &key, value, workload.ttl);
                }
                commands.push(&[b"EXEC"]);
            }
            BenchRequest::Range { .. } | BenchRequest::Scan { .. } => {
                return Err(Failure::new("Redis has no ranges of keys"));
            }
        }
        self.writes.call(commands).await.map(drop)
    }

    async fn read(&self, key: u64, workload: &Workload) -> Result<(), Failure> {
        let size = match self.reads.call(EncodedCommands::of(&[b"GET", &key_text(key)])).await? {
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
