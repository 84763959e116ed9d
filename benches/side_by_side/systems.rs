//! The rivals: how each is started, and how a connection to it is opened.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use ramkeep_benches::process::{connect, free_address, installed, spawn};
use ramkeep_benches::{BenchResult, System};
use ramkeep_cluster::blocking::{Supervised, eventually};

use crate::echo::{EchoProtocol, EchoSizes};
use crate::engine::{ProtocolConnection, Wait};
use crate::memcache::Memcache;
use crate::protocol::Protocol;
use crate::ramkeep::Ramkeep;
use crate::resp::Resp;
use crate::setting::Setting;

/// What `--only` takes.
pub(crate) const NAMES: [&str; 4] = ["echo", "ramkeep", "redis", "memcached"];

/// Any of the systems that are compared.
pub(crate) type AnySystem = dyn System<Connection = ProtocolConnection>;

/// Starts the systems in `only` (all if it is empty) that support this number of copies.
pub(crate) fn start(only: &[String], setting: Setting) -> BenchResult<Vec<Box<AnySystem>>> {
    let wants = |name: &str| only.is_empty() || only.iter().any(|one| one == name);
    let mut systems: Vec<Box<AnySystem>> = Vec::new();
    if wants("echo") && setting.replicas == 0 {
        systems.push(Box::new(echo("echo", Wait::Spin, setting)?));
        systems.push(Box::new(echo("echo, yielding", Wait::Yield, setting)?));
    }
    if wants("ramkeep") {
        systems.push(Box::new(Ramkeep::start(setting)?));
    }
    if wants("redis") {
        systems.push(Box::new(redis(setting)?));
    }
    if wants("memcached") && setting.replicas == 0 {
        systems.push(Box::new(memcached(setting)?));
    }
    Ok(systems)
}

/// A system whose connections need no handshake.
struct Rival {
    name: &'static str,
    processes: Vec<Supervised>,
    address: SocketAddr,
    wait: Wait,
    protocol: Box<dyn Fn() -> Box<dyn Protocol>>,
}

impl System for Rival {
    type Connection = ProtocolConnection;

    fn name(&self) -> &'static str {
        self.name
    }

    fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Supervised::pid).collect()
    }

    fn connect(&self) -> BenchResult<ProtocolConnection> {
        ProtocolConnection::new(connect(self.address)?, (self.protocol)(), self.wait)
    }
}

/// The bare echo, both sides waiting alike.
fn echo(name: &'static str, wait: Wait, setting: Setting) -> BenchResult<Rival> {
    let sizes = setting.sizes;
    let EchoSizes { request, response } = sizes;
    let way = if wait == Wait::Spin { "spin" } else { "yield" };
    let args = format!("echo-server {way} --echo-request {request} --echo-response {response}");
    let child = spawn(setting.cores, &std::env::current_exe()?, &args)?;
    Ok(Rival {
        name,
        address: child.line()?.trim().parse()?,
        processes: vec![child],
        wait,
        protocol: Box::new(move || Box::new(EchoProtocol(sizes))),
    })
}

fn redis(setting: Setting) -> BenchResult<Rival> {
    let program = installed("redis-server")?;
    let primary = free_address()?;
    let mut processes = Vec::new();
    for number in 0..=setting.replicas {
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
             --repl-diskless-sync yes --repl-diskless-sync-delay 0 \
             --repl-diskless-load on-empty-db {replicates}--save "
        );
        processes.push(spawn(setting.cores, &program, &args)?);
    }
    let is_whole = |answer: &String| answer.matches("state=online").count() == setting.replicas;
    eventually("redis to have its replicas", || {
        replication(primary).filter(is_whole)
    })?;
    Ok(Rival {
        name: "redis",
        processes,
        address: primary,
        wait: setting.wait,
        protocol: Box::new(|| Box::new(Resp::default())),
    })
}

/// What redis says of its replicas.
fn replication(redis: SocketAddr) -> Option<String> {
    let mut stream = TcpStream::connect(redis).ok()?;
    stream.write_all(b"INFO replication\r\nQUIT\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

fn memcached(setting: Setting) -> BenchResult<Rival> {
    let address = free_address()?;
    // -R: let a worker answer a whole batch at once; the default of 20 is slower here. -u: allow
    // running as root, because a change of user would clear the parent-death signal.
    let port = address.port();
    let args = format!("-l 127.0.0.1 -p {port} -U 0 -t 1 -m 256 -R 1000 -u root");
    Ok(Rival {
        name: "memcached",
        processes: vec![spawn(setting.cores, &installed("memcached")?, &args)?],
        address,
        wait: setting.wait,
        protocol: Box::new(|| Box::new(Memcache::default())),
    })
}
