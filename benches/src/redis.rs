//! Redis with replicas, on loopback.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use ramkeep_cluster::blocking::{Supervised, eventually};

use crate::BenchResult;
use crate::directory::as_word;
use crate::process::{Cores, free_address, installed, spawn};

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
pub fn start(cores: Cores, replicas: usize) -> BenchResult<(SocketAddr, Vec<Supervised>)> {
    start_with(cores, replicas, None)
}

/// The same, with these files.
pub fn start_with(
    cores: Cores,
    replicas: usize,
    files: Option<SyncedFiles<'_>>,
) -> BenchResult<(SocketAddr, Vec<Supervised>)> {
    let program = installed("redis-server")?;
    let primary = free_address()?;
    let mut processes = Vec::new();
    for number in 0..=replicas {
        let (port, replicates) = match number {
            0 => (primary.port(), String::new()),
            _ => (free_address()?.port(), format!("--replicaof 127.0.0.1 {} ", primary.port())),
        };
        let storage = match files.filter(|files| number > 0 || files.on_primary) {
            // A rewrite of the file would slow redis down.
            Some(files) => format!(
                "--appendonly yes --appendfsync always --auto-aof-rewrite-percentage 0 \
                 --dir {} --appenddirname {port}",
                as_word(files.directory)?
            ),
            None => "--appendonly no --dir /".to_owned(),
        };
        // Diskless both ways and without snapshots, so that redis has no other file to leave behind.
        let args = format!(
            "--port {port} --bind 127.0.0.1 {storage} --loglevel warning \
             --tcp-backlog 2048 \
             --repl-diskless-sync yes --repl-diskless-sync-delay 0 \
             --repl-diskless-load on-empty-db {replicates}--save "
        );
        processes.push(spawn(cores, &program, &args)?);
    }
    let is_whole = |answer: &String| answer.matches("state=online").count() == replicas;
    eventually("redis to have its replicas", || replication(primary).filter(is_whole))?;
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
