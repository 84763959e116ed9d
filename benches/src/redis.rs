//! Redis with replicas, on loopback.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use ramkeep_cluster::RedisPlan;
use ramkeep_cluster::blocking::{Supervised, eventually, free_address};

use crate::BenchResult;
use crate::directory::as_word;
use crate::process::spawn_redis;

/// The append-only files of a group. Each is synced before its process acknowledges a write.
#[derive(Clone, Copy, Debug)]
pub struct SyncedFiles<'a> {
    /// Where they are.
    pub directory: &'a Path,
    /// Whether the primary has one too, beside the replicas.
    pub on_primary: bool,
}

/// Starts a primary and its replicas without files, and waits until they are online. Returns the
/// primary's address and all processes.
pub fn start(replicas: usize) -> BenchResult<(SocketAddr, Vec<Supervised>)> {
    start_with(replicas, None)
}

/// Starts a primary and its replicas with these files, and waits until they are online.
pub fn start_with(
    replicas: usize,
    files: Option<SyncedFiles<'_>>,
) -> BenchResult<(SocketAddr, Vec<Supervised>)> {
    let primary = free_address()?;
    let mut processes = Vec::new();
    for number in 0..=replicas {
        let address = if number == 0 { primary } else { free_address()? };
        let mut plan = RedisPlan::server(address).following(primary).flags("--tcp-backlog 2048");
        if let Some(files) = files.filter(|files| number > 0 || files.on_primary) {
            let directory = as_word(files.directory)?;
            plan = plan
                .flags(&format!("--dir {directory} --appenddirname {}", address.port()))
                .flags("--appendonly yes --appendfsync always")
                // A rewrite of the file would slow redis down.
                .flags("--auto-aof-rewrite-percentage 0");
        }
        processes.push(spawn_redis("redis-server", plan)?);
    }
    let are_online = |answer: &String| answer.matches("state=online").count() == replicas;
    eventually("redis to have its replicas", || replication(primary).filter(are_online))?;
    Ok((primary, processes))
}

/// What redis says of its replicas.
fn replication(redis: SocketAddr) -> Option<String> {
    let mut stream = TcpStream::connect(redis).ok()?;
    stream.write_all(b"INFO replication\r\nQUIT\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}
