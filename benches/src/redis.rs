//! Redis with replicas, on loopback.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use ramkeep_cluster::RedisPlan;
use ramkeep_cluster::blocking::{Supervised, eventually, free_address};

use crate::BenchResult;
use crate::process::spawn_redis;

/// Starts a primary and its replicas without files, and waits until they are online. Returns the
/// primary's address and all processes.
pub fn start(replicas: usize) -> BenchResult<(SocketAddr, Vec<Supervised>)> {
    let primary = free_address()?;
    let mut processes = Vec::new();
    for number in 0..=replicas {
        let address = if number == 0 { primary } else { free_address()? };
        let plan = RedisPlan::server(address).replica_of(primary).flags("--tcp-backlog 2048");
        processes.push(spawn_redis("redis-server", plan)?);
    }
    let are_online = |answer: &String| answer.matches("state=online").count() == replicas;
    eventually("redis to have its replicas", || {
        ask(primary, "INFO replication").filter(are_online)
    })?;
    Ok((primary, processes))
}

/// What redis answers to a command, if it can be reached.
pub fn ask(redis: SocketAddr, command: &str) -> Option<String> {
    let mut stream = TcpStream::connect(redis).ok()?;
    stream.write_all(format!("{command}\r\nQUIT\r\n").as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}
