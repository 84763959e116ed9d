//! Redis and Valkey with replicas, on loopback.
//!
//! # Invariants
//! 1. No old release is measured. The tables name no version, and a distribution's older Redis may
//!    come first on `PATH`.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ramkeep_cluster::RedisPlan;
use ramkeep_cluster::blocking::{Supervised, free_address};
use tempfile::{TempDir, tempdir_in};

use crate::BenchResult;
use crate::certificates::BenchCertificates;
use crate::process::{installed, output, tethered};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(300);

/// The server program of a current Redis or Valkey.
pub struct Rival(PathBuf);

/// A running server. The process is dropped before its files.
pub struct RedisNode {
    pub address: SocketAddr,
    pub process: Supervised,
    pub directory: TempDir,
}

impl Rival {
    pub fn redis() -> BenchResult<Self> {
        Self::find("redis-server", "Redis", 8)
    }

    pub fn valkey() -> BenchResult<Self> {
        Self::find("valkey-server", "Valkey", 9)
    }

    /// Valkey installs a `redis-server` too, so the name in the version must match.
    fn find(program: &str, name: &str, oldest: u32) -> BenchResult<Self> {
        let found = output(program, "--version")?;
        let version = found.strip_prefix(&format!("{name} server v="));
        if version.and_then(|version| version.split('.').next()?.parse().ok()) < Some(oldest) {
            return Err(format!("expected {name} {oldest} or later on PATH, not {found}").into());
        }
        Ok(Self(installed(program)?))
    }

    /// Starts a replica of `primary`, or the primary itself if it has that address.
    pub fn start_node(
        &self,
        address: SocketAddr,
        primary: SocketAddr,
        directory: TempDir,
        flags: &str,
    ) -> BenchResult<RedisNode> {
        let plan = RedisPlan::server(address).replica_of(primary).flags(flags);
        let plan = plan.flags("--tcp-backlog 2048 --shutdown-timeout 0");
        let plan = plan.arguments(&["--dir", &directory.path().to_string_lossy()]);
        Ok(RedisNode { address, process: plan.start(tethered(&self.0))?, directory })
    }

    /// Starts a primary, and then two replicas. Each gets one of `flags`, and a folder in `parent`.
    pub fn start(&self, parent: &Path, flags: [&str; 3]) -> BenchResult<Vec<RedisNode>> {
        let primary = free_address()?;
        let mut nodes = vec![self.start_node(primary, primary, tempdir_in(parent)?, flags[0])?];
        for flags in &flags[1..] {
            nodes.push(self.start_node(free_address()?, primary, tempdir_in(parent)?, flags)?);
        }
        until_at_rest(&nodes, 1)?;
        Ok(nodes)
    }

    /// Does what [`Self::start`] does, with replication in TLS. Also returns where the primary accepts
    /// TLS. Each node keeps its plain port for [`RedisNode::ask`].
    pub fn start_with_tls(
        &self,
        parent: &Path,
        flags: &str,
        certificates: &BenchCertificates,
    ) -> BenchResult<(SocketAddr, Vec<RedisNode>)> {
        let flags = format!("{flags} {}", certificates.redis_flags());
        let plain = free_address()?;
        let secure = free_address()?;
        let listening = format!("{flags} --tls-port {}", secure.port());
        let mut nodes = vec![self.start_node(plain, plain, tempdir_in(parent)?, &listening)?];
        for _ in 0..2 {
            nodes.push(self.start_node(free_address()?, secure, tempdir_in(parent)?, &flags)?);
        }
        until_at_rest(&nodes, 1)?;
        Ok((secure, nodes))
    }

    /// Starts a Redis Cluster of three primaries, which come first, with two replicas each.
    pub fn start_cluster(&self, parent: &Path, flags: &str) -> BenchResult<Vec<RedisNode>> {
        let mut nodes = Vec::new();
        let mut create = "--cluster-yes --cluster-replicas 2 --cluster create".to_owned();
        for _ in 0..9 {
            let address = free_address()?;
            let bus = free_address()?.port();
            let flags = format!("{flags} --cluster-enabled yes --cluster-port {bus}");
            nodes.push(self.start_node(address, address, tempdir_in(parent)?, &flags)?);
            create += &format!(" {address}");
        }
        output("redis-cli", &create)?;
        nodes.iter().try_for_each(|node| node.until("CLUSTER INFO", "cluster_state:ok"))?;
        until_at_rest(&nodes, 3)?;
        Ok(nodes)
    }
}

impl RedisNode {
    /// The answer to a command, if the server can be reached.
    pub fn ask(&self, command: &str) -> Option<String> {
        let mut stream = TcpStream::connect(self.address).ok()?;
        stream.write_all(format!("{command}\r\nQUIT\r\n").as_bytes()).ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        Some(answer)
    }

    /// The number after `label` in the answer to a command.
    pub fn number(&self, command: &str, label: &str) -> BenchResult<u64> {
        let answer = self.ask(command).unwrap_or_default();
        let number = answer.lines().find_map(|line| line.strip_prefix(label));
        Ok(number
            .ok_or_else(|| format!("Redis has answered {command} with {answer:?}"))?
            .parse()?)
    }

    /// Waits until the answer to a command has this line.
    pub fn until(&self, command: &str, line: &str) -> BenchResult<()> {
        let began = Instant::now();
        while !self.ask(command).is_some_and(|answer| answer.lines().any(|it| it == line)) {
            if began.elapsed() > TIMEOUT {
                return Err(format!("Redis has not reported {line} within {TIMEOUT:?}").into());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

/// Starts a Redis with two replicas and without files. Also returns the primary's address.
pub fn start() -> BenchResult<(SocketAddr, Vec<RedisNode>)> {
    let nodes = Rival::redis()?.start(&std::env::temp_dir(), [""; 3])?;
    Ok((nodes[0].address, nodes))
}

/// Waits until the nodes after the `primaries` have their data, and no node rewrites its file.
pub fn until_at_rest(nodes: &[RedisNode], primaries: usize) -> BenchResult<()> {
    nodes[primaries..].iter().try_for_each(|node| node.until("INFO", "master_link_status:up"))?;
    nodes.iter().try_for_each(|node| node.until("INFO", "aof_rewrite_in_progress:0"))
}
