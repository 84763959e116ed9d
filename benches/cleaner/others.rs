//! Redis and memcached with as much memory as the log here, filled in the same way.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use ramkeep_benches::process::{connect, find, resident, spawn, spawn_redis};
use ramkeep_cluster::RedisPlan;
use ramkeep_cluster::blocking::{Supervised, free_address};
use ramkeep_resp::protocol::write_request;

use super::filled::Filled;

/// Operations sent in one go.
const BATCH: u64 = 256;
/// Bytes of a key, as in the log.
const KEY: usize = 20;

/// The system to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// `defrag` enables active defragmentation, which not every build supports.
    Redis {
        defrag: bool,
    },
    Memcached,
}

/// A server that refuses what does not fit.
pub(crate) struct Other {
    kind: Kind,
    child: Supervised,
    stream: BufReader<TcpStream>,
    memory: u64,
    /// For each unsent command, the change in live bytes.
    waiting: Vec<i64>,
    out: Vec<u8>,
    live: i64,
    is_full: bool,
}

impl Other {
    /// Starts the server. `None` if it is not installed or does not start with these options.
    pub(crate) fn start(kind: Kind, memory: u64) -> Option<Self> {
        let address = free_address().unwrap();
        let port = address.port();
        let child = match kind {
            Kind::Redis { defrag } => {
                let plan = RedisPlan::server(address)
                    .flags(if defrag { "--activedefrag yes" } else { "--activedefrag no" })
                    .flags(&format!("--maxmemory {memory} --maxmemory-policy noeviction"));
                spawn_redis("redis-server", plan).ok()?
            }
            Kind::Memcached => {
                // -M: refuse writes instead of evicting objects.
                let flags = format!("-l 127.0.0.1 -p {port} -U 0 -m {} -M -u root", memory >> 20);
                spawn(&find("memcached")?, &flags).unwrap()
            }
        };
        Some(Self {
            kind,
            child,
            stream: BufReader::new(connect(address).ok()?),
            memory,
            waiting: Vec::new(),
            out: Vec::new(),
            live: 0,
            is_full: false,
        })
    }

    /// Records a buffered command that changes the live bytes by `bytes`, and sends a full batch.
    fn add(&mut self, bytes: i64) {
        self.waiting.push(bytes);
        if self.waiting.len() as u64 == BATCH {
            self.send();
        }
    }

    fn send(&mut self) {
        self.stream.get_mut().write_all(&self.out).unwrap();
        self.out.clear();
        for bytes in self.waiting.drain(..) {
            let mut line = String::new();
            self.stream.read_line(&mut line).unwrap();
            match line.trim_end() {
                "+OK" | ":1" | "STORED" | "DELETED" => self.live += bytes,
                refused => {
                    let is_full = refused.contains("memory");
                    assert!(is_full, "{:?}: {refused}", self.kind);
                    self.is_full = true;
                }
            }
        }
    }
}

impl Filled for Other {
    fn put(&mut self, number: u64, len: usize) -> bool {
        let key = format!("user{number:016}");
        let value = "7".repeat(len);
        match self.kind {
            Kind::Redis { .. } => write_request(&["SET", &key, &value], &mut self.out),
            Kind::Memcached => write!(self.out, "set {key} 0 0 {len}\r\n{value}\r\n").unwrap(),
        }
        self.add((KEY + len) as i64);
        !self.is_full
    }

    fn remove(&mut self, number: u64, len: usize) {
        let key = format!("user{number:016}");
        match self.kind {
            Kind::Redis { .. } => write_request(&["DEL", &key], &mut self.out),
            Kind::Memcached => write!(self.out, "delete {key}\r\n").unwrap(),
        }
        self.add(-((KEY + len) as i64));
    }

    fn payload(&mut self) -> f64 {
        self.live as f64 / self.memory as f64
    }

    fn share(&mut self) -> f64 {
        self.send();
        self.live as f64 / resident(self.child.pid()).unwrap() as f64
    }
}
