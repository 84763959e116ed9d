//! Network namespaces, which give a process a private network.
//!
//! # Invariants
//! 1. A namespace has no name in the file system. The kernel removes it with its last process or
//!    handle, even if this process is killed.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::process::{Command, Stdio};
use std::sync::Arc;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::error::ClusterError;

/// A handle on a network namespace, which lives as long as the handle.
#[derive(Clone, Debug)]
pub struct Namespace(Arc<File>);

impl Namespace {
    /// Creates a namespace that has only a loopback interface, which is down.
    pub fn make() -> Result<Self, ClusterError> {
        let why = |error| ClusterError::new(format!("cannot make a network namespace: {error}"));
        // A `cat` process keeps the namespace alive until this process has opened it.
        let mut holder = Command::new("unshare")
            .args(["--net", "cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| why(format!("unshare: {error}")))?;
        let mut input = holder.stdin.take().expect("standard input is piped");
        let mut output = holder.stdout.take().expect("standard output is piped");
        // The echo shows that `unshare` has made the namespace. Until then, the path below would
        // lead to this process's own.
        let is_there = input.write_all(b"\n").is_ok() && output.read_exact(&mut [0]).is_ok();
        let opened = File::open(format!("/proc/{}/ns/net", holder.id()));
        drop((input, output));
        let ended = holder.wait_with_output().map_err(ClusterError::new)?;
        if !is_there {
            let message = String::from_utf8_lossy(&ended.stderr);
            return Err(why(message.trim().to_owned()));
        }
        let file = opened.map_err(|error| why(error.to_string()))?;
        Ok(Self(Arc::new(file)))
    }

    /// The namespace of this thread.
    fn current() -> Result<Self, ClusterError> {
        let file = File::open("/proc/thread-self/ns/net").map_err(ClusterError::new)?;
        Ok(Self(Arc::new(file)))
    }

    /// Moves this thread into the namespace. New threads and processes inherit it.
    pub fn enter(&self) -> Result<(), ClusterError> {
        let kind = Some(LinkNameSpaceType::Network);
        let moved = move_into_link_name_space(self.0.as_fd(), kind);
        moved.map_err(|error| {
            ClusterError::new(format!("cannot enter a network namespace: {error}"))
        })
    }

    /// Runs `action` in the namespace. Processes and sockets that it creates stay there.
    pub fn within<T>(&self, action: impl FnOnce() -> T) -> Result<T, ClusterError> {
        let before = Self::current()?;
        self.enter()?;
        let done = action();
        before.enter()?;
        Ok(done)
    }

    /// The path by which other processes can open the namespace while this handle lives.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}
