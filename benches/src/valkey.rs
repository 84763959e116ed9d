//! A Valkey cluster on loopback.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ramkeep_cluster::RedisPlan;
use ramkeep_cluster::blocking::{Supervised, WAIT_TIMEOUT, free_address};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::BenchResult;
use crate::directory::as_word;
use crate::process::{self, spawn_redis};
use crate::resp::{Connection, ReplyExt};

/// The slots into which Valkey divides its keys.
pub const SLOTS: usize = 16_384;
/// The fewest primaries that can elect a replica.
pub const PRIMARIES: usize = 3;
/// Polling interval for the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// One process of the cluster.
pub struct Node {
    /// Where clients reach it.
    pub address: SocketAddr,
    bus_port: u16,
    /// Its id in the cluster.
    pub id: String,
    /// A connection for commands.
    pub admin: Connection,
    /// The process.
    pub process: Supervised,
}

/// A running cluster, gone when it is dropped.
pub struct ValkeyCluster {
    /// The primaries, and then their replicas in turns.
    pub nodes: Vec<Node>,
    _directory: TempDir,
}

/// The index of the primary that has a slot at the start.
#[must_use]
pub const fn first_owner(slot: usize) -> usize {
    slot * PRIMARIES / SLOTS
}

/// The slot of a key without a hash tag: its CRC-16/XMODEM, cut to 14 bits.
#[must_use]
pub fn slot(key: &str) -> usize {
    let step = |crc: u16, _| (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 };
    let add = |crc: u16, byte: u8| (0..8).fold(crc ^ (u16::from(byte) << 8), step);
    usize::from(key.bytes().fold(0, add)) % SLOTS
}

impl Node {
    async fn start(directory: &TempDir, flags: &str) -> BenchResult<Self> {
        let address = free_address()?;
        let bus_port = free_address()?.port();
        let port = address.port();
        let directory = as_word(directory.path())?;
        let plan = RedisPlan::server(address)
            .flags(flags)
            .flags(&format!("--dir {directory} --cluster-config-file {port}.conf"))
            .flags(&format!("--cluster-enabled yes --cluster-port {bus_port}"));
        let process = spawn_redis("valkey-server", plan)?;
        let admin = Connection::over(process::connect(address)?)?;
        // With the default limit, a replica that lags behind an import is cut off and copied again.
        let unlimited = ["CONFIG", "SET", "client-output-buffer-limit", "replica 0 0 0"];
        admin.call(&unlimited.map(str::as_bytes)).await?.text()?;
        Ok(Self { address, bus_port, id: admin.ask("CLUSTER MYID").await?.text()?, admin, process })
    }

    /// Repeats a command until its answer has `wanted` this many times.
    pub async fn until(&self, command: &str, wanted: &str, times: usize) -> BenchResult<()> {
        let began = Instant::now();
        loop {
            let answer = self.admin.ask(command).await?.text()?;
            if answer.matches(wanted).count() == times {
                return Ok(());
            }
            if began.elapsed() > WAIT_TIMEOUT {
                return Err(format!("Valkey's {command} lacks {wanted}: {answer}").into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl ValkeyCluster {
    /// Starts the primaries with this many replicas each, and waits until all are in service. Every
    /// node gets the further `flags`.
    pub async fn start(replicas: usize, flags: &str) -> BenchResult<Self> {
        let directory = tempfile::tempdir()?;
        let mut nodes = Vec::new();
        for _ in 0..PRIMARIES * (1 + replicas) {
            nodes.push(Node::start(&directory, flags).await?);
        }
        for (at, node) in nodes.iter().enumerate() {
            let mut commands = vec![format!("CLUSTER SET-CONFIG-EPOCH {}", at + 1)];
            let own = Vec::from_iter((0..SLOTS).filter(|slot| first_owner(*slot) == at));
            if let [first, .., last] = own[..] {
                commands.push(format!("CLUSTER ADDSLOTSRANGE {first} {last}"));
            }
            commands.extend(nodes[..at].iter().map(|other| {
                let port = other.address.port();
                let bus_port = other.bus_port;
                format!("CLUSTER MEET 127.0.0.1 {port} {bus_port}")
            }));
            for command in commands {
                node.admin.ask(&command).await?.text()?;
            }
        }
        for (at, replica) in nodes.iter().enumerate().skip(PRIMARIES) {
            let primary = &nodes[at % PRIMARIES].id;
            // The line of a node begins with its id and its address.
            let known = format!("{primary} 127.0.0.1:");
            replica.until("CLUSTER NODES", &known, 1).await?;
            let command = format!("CLUSTER REPLICATE {primary}");
            replica.admin.ask(&command).await?.text()?;
        }
        for node in &nodes {
            node.until("CLUSTER INFO", "cluster_state:ok", 1).await?;
        }
        for primary in &nodes[..PRIMARIES] {
            let online = primary.until("INFO replication", "state=online", replicas);
            online.await?;
        }
        Ok(Self { nodes, _directory: directory })
    }
}

#[cfg(test)]
#[test]
fn slots_are_valkeys() {
    assert_eq!(slot("123456789"), 0x31c3);
    assert_eq!(slot("foo"), 12_182);
    assert_eq!(first_owner(SLOTS - 1), PRIMARIES - 1);
}
