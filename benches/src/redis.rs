//! Redis with replicas, on loopback and without files.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use ramkeep_cluster::blocking::{Supervised, eventually};

use crate::BenchResult;
use crate::process::{Cores, free_address, installed, spawn};

/// Starts a primary and its replicas, and waits until they are online. Returns the primary's
/// address and all processes.
pub fn start(cores: Cores, replicas: usize) -> BenchResult<(SocketAddr, Vec<Supervised>)> {
    let program = installed("redis-server")?;
    let primary = free_address()?;
    let mut processes = Vec::new();
    for number in 0..=replicas {
        let (port, replicates) = match number {
            0 => (primary.port(), String::new()),
            _ => (
                free_address()?.port(),
                format!("--replicaof 127.0.0.1 {} ", primary.port()),
            ),
        };
        // Diskless both ways and without snapshots, so that redis never has a file to leave behind.
        let args = format!(
            "--port {port} --bind 127.0.0.1 --appendonly no --dir / --loglevel warning \
             --tcp-backlog 2048 \
             --repl-diskless-sync yes --repl-diskless-sync-delay 0 \
             --repl-diskless-load on-empty-db {replicates}--save "
        );
        processes.push(spawn(cores, &program, &args)?);
    }
    let is_whole = |answer: &String| answer.matches("state=online").count() == replicas;
    eventually("redis to have its replicas", || {
        replication(primary).filter(is_whole)
    })?;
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
