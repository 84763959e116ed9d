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

use crate::failure::Failure;

/// A handle on a network namespace, which lives as long as the handle.
#[derive(Clone, Debug)]
pub(crate) struct Namespace(Arc<File>);

impl Namespace {
    /// Creates a namespace that has only a loopback interface, which is down.
    pub(crate) fn make() -> Result<Self, Failure> {
        let why = |error| Failure::new(format_args!("cannot make a network namespace: {error}"));
        // A `cat` process keeps the namespace alive until this process has opened it.
        let mut holder = Command::new("unshare")
            .args(["--net", "cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| why(format!("unshare: {error}")))?;
        let (mut input, mut output) = (holder.stdin.take(), holder.stdout.take());
        let is_there = input
            .as_mut()
            .is_some_and(|input| input.write_all(b"\n").is_ok())
            && output
                .as_mut()
                .is_some_and(|output| output.read_exact(&mut [0]).is_ok());
        let opened = File::open(format!("/proc/{}/ns/net", holder.id()));
        drop((input, output));
        let ended = holder.wait_with_output()?;
        if !is_there {
            let words = String::from_utf8_lossy(&ended.stderr);
            return Err(why(words.trim().to_owned()));
        }
        Ok(Self(Arc::new(
            opened.map_err(|error| why(error.to_string()))?,
        )))
    }

    /// The namespace of this thread.
    fn current() -> Result<Self, Failure> {
        Ok(Self(Arc::new(File::open("/proc/thread-self/ns/net")?)))
    }

    /// Moves this thread into the namespace. New threads and processes inherit it.
    pub(crate) fn enter(&self) -> Result<(), Failure> {
        let kind = Some(LinkNameSpaceType::Network);
        let moved = move_into_link_name_space(self.0.as_fd(), kind);
        moved.map_err(|error| {
            Failure::new(format_args!("cannot enter a network namespace: {error}"))
        })
    }

    /// Runs `action` in the namespace. Processes and sockets that it creates stay there.
    pub(crate) fn within<T>(&self, action: impl FnOnce() -> T) -> Result<T, Failure> {
        let before = Self::current()?;
        self.enter()?;
        let done = action();
        before.enter()?;
        Ok(done)
    }

    /// The path by which other processes can open the namespace while this handle lives.
    pub(crate) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}
