//! Starts Redis or Valkey, with which tests and benchmarks compare Ramkeep.
//!
//! # Invariants
//! 1. A server listens only on the address that its plan has.
//! 2. A server writes no file unless further flags ask for one.

use std::ffi::OsString;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use crate::blocking::{Supervised, eventually};
use crate::error::ClusterError;

/// How one process of Redis or Valkey is started.
#[derive(Debug)]
#[must_use]
pub struct RedisPlan {
    address: SocketAddr,
    arguments: Vec<OsString>,
}

impl RedisPlan {
    /// A server without snapshots, which replicates without a disk in both directions.
    pub fn server(address: SocketAddr) -> Self {
        Self { address, arguments: vec!["--save".into(), "".into()] }
            .flags(&format!("--bind {} --port {}", address.ip(), address.port()))
            .flags("--loglevel warning --dir / --repl-diskless-load on-empty-db")
            .flags("--repl-diskless-sync yes --repl-diskless-sync-delay 0")
    }

    /// A sentinel with these lines of settings. It needs a file, which is written into `directory`.
    pub fn sentinel(address: SocketAddr, directory: &Path, settings: &str) -> io::Result<Self> {
        let port = address.port();
        let file = directory.join(format!("sentinel-{port}.conf"));
        std::fs::write(&file, format!("bind {}\nport {port}\n{settings}\n", address.ip()))?;
        Ok(Self { address, arguments: vec![file.into(), "--sentinel".into()] })
    }

    /// Adds space-separated flags and values. A later flag overrides an earlier one.
    pub fn flags(self, flags: &str) -> Self {
        self.arguments(&Vec::from_iter(flags.split_whitespace()))
    }

    /// Adds arguments, which may be empty or have spaces.
    pub fn arguments(mut self, arguments: &[&str]) -> Self {
        self.arguments.extend(arguments.iter().map(OsString::from));
        self
    }

    /// Makes the server a replica of `primary`, unless that is its own address.
    pub fn replica_of(self, primary: SocketAddr) -> Self {
        if primary == self.address {
            return self;
        }
        self.flags(&format!("--replicaof {} {}", primary.ip(), primary.port()))
    }

    /// Starts `program`, which runs `redis-server` or `valkey-server`, and waits until it listens.
    pub fn start(self, mut program: Command) -> Result<Supervised, ClusterError> {
        let process = Supervised::start(program.args(self.arguments)).map_err(|error| {
            ClusterError::new(format!("cannot start {}: {error}", program.get_program().display()))
        })?;
        let what = format!("{} listens on {}", program.get_program().display(), self.address);
        eventually(&what, || TcpStream::connect(self.address).ok())?;
        Ok(process)
    }
}
