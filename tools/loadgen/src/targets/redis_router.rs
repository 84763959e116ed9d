//! Sends each call to the Redis that has its key. A single server is a cluster with one range of slots.
//!
//! # Invariants
//! 1. A call is sent again only after a redirect, which says that the node has not run it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use ramkeep_command_runtime::Failure;
use ramkeep_resp::protocol::Reply;

use super::redis::RedisTarget;
use super::redis_connection::{EncodedCommands, PipelinedConnection};
use super::redis_slots::{RedisNodeAddress, SlotOwners, SlotRedirect};

/// Maximum nodes that one call tries. Two nodes may name each other while a migration ends.
const MAX_TRIES: usize = 16;

/// Which connection of a node a call takes.
#[derive(Clone, Copy)]
pub(super) enum RedisLane {
    Reads,
    Writes,
}

/// The connections of one client to all primaries.
pub(super) struct RedisRouter {
    target: RedisTarget,
    owners: Mutex<SlotOwners<Arc<NodeConnections>>>,
    /// Locked while a node is dialled, so that tasks with the same redirect share its connections.
    nodes: tokio::sync::Mutex<BTreeMap<RedisNodeAddress, Arc<NodeConnections>>>,
}

impl RedisRouter {
    pub(super) async fn connect(target: &RedisTarget) -> Result<Self, Failure> {
        let named = RedisNodeAddress { host: target.server.host.clone(), port: target.server.port };
        let address = target.primaries.get(&0).cloned().unwrap_or(named);
        let node = NodeConnections::open(target, &address).await?;
        let router = Self {
            target: target.clone(),
            owners: Mutex::new(SlotOwners::new(node.clone())),
            nodes: BTreeMap::from([(address, node)]).into(),
        };
        for (first, address) in &target.primaries {
            let node = router.node_at(address).await?;
            router.owners.lock().begin_range(*first, node);
        }
        Ok(router)
    }

    /// Returns the last reply, or fails with the first error. `encode` runs again after a redirect,
    /// so that other calls need no copy of their commands.
    pub(super) async fn call(
        &self,
        lane: RedisLane,
        key: &[u8],
        encode: impl Fn(&mut EncodedCommands),
    ) -> Result<Reply, Failure> {
        let mut node = self.owners.lock().owner(key);
        let mut commands = EncodedCommands::default();
        for _ in 0..MAX_TRIES {
            encode(&mut commands);
            let connection = match lane {
                RedisLane::Reads => &node.reads,
                RedisLane::Writes => &node.writes,
            };
            let redirect = match connection.call(std::mem::take(&mut commands)).await? {
                Reply::Error(why) => SlotRedirect::parse(&why, &node.host)
                    .ok_or_else(|| Failure::new(why).within("Redis"))?,
                reply => return Ok(reply),
            };
            // This future is large and rare. The box keeps each call small.
            node = Box::pin(self.node_at(&redirect.to)).await?;
            if redirect.is_ask {
                commands.push(&[b"ASKING"]);
            } else {
                self.owners.lock().reassign(key, node.clone());
            }
        }
        Err(Failure::new(format_args!(
            "the Redis Cluster redirected a command {MAX_TRIES} times; run `redis-cli --cluster check`"
        )))
    }

    async fn node_at(&self, address: &RedisNodeAddress) -> Result<Arc<NodeConnections>, Failure> {
        let mut nodes = self.nodes.lock().await;
        if let Some(node) = nodes.get(address) {
            return Ok(node.clone());
        }
        let node = NodeConnections::open(&self.target, address).await?;
        nodes.insert(address.clone(), node.clone());
        Ok(node)
    }
}

/// The connections to one node. `WAIT` blocks its connection, so writes then have one of their own.
struct NodeConnections {
    host: String,
    reads: PipelinedConnection,
    writes: PipelinedConnection,
}

impl NodeConnections {
    async fn open(target: &RedisTarget, address: &RedisNodeAddress) -> Result<Arc<Self>, Failure> {
        let mut target = target.clone();
        target.server.host.clone_from(&address.host);
        target.server.port = address.port;
        let reads = PipelinedConnection::open(target.without_wait()).await?;
        let writes = match target.wait {
            Some(_) => PipelinedConnection::open(target).await?,
            None => reads.clone(),
        };
        Ok(Arc::new(Self { host: address.host.clone(), reads, writes }))
    }
}
