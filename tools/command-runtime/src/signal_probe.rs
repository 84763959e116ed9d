//! Detects whether a signal was sent to this process alone, or to its whole process group.
//!
//! The kernel does not report this, so an idle child, the *probe*, stays in the group and records
//! its signals. Linux signals the newest member of a group first, so the probe has a signal
//! before its parent queries it.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal};

use crate::relay::RELAYED;

/// The name under which this program is a probe. `pkill ramkeep` must not match it, or that signal would
/// seem to be the group's. Operators know it from `ps`, so it must not change.
const NAME: &str = "signal-witness";
/// Timeout for a query. After a timeout, the probe is no longer used.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The parent's end of a probe, which exits when this is dropped.
pub struct SignalProbe {
    pid: Pid,
    socket: UnixStream,
}

impl SignalProbe {
    /// Starts a probe, and waits until it listens.
    pub fn start() -> io::Result<Self> {
        let (socket, other_end) = UnixStream::pair()?;
        socket.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        let child = Command::new("/proc/self/exe")
            .arg0(NAME)
            .stdin(OwnedFd::from(other_end))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let probe = Self { pid: Pid::from_child(&child), socket };
        // The probe answers only after it has installed its handlers.
        probe.has_received(Signal::INT);
        Ok(probe)
    }

    /// The probe's process id.
    pub fn pid(&self) -> Pid {
        self.pid
    }

    /// Whether the group has received this signal since the last query for it. False if unknown.
    pub fn has_received(&self, signal: Signal) -> bool {
        let mut socket = &self.socket;
        let mut answer = [0];
        let asked = socket
            .write_all(&[signal.as_raw() as u8])
            .and_then(|()| socket.read_exact(&mut answer));
        if asked.is_err() {
            // A late response must not be matched to the next query.
            let _ = socket.shutdown(std::net::Shutdown::Both);
        }
        answer == [1]
    }

    /// Whether this process was started as a probe.
    pub fn is_this_process() -> bool {
        std::env::args_os().eq([NAME])
    }

    /// Answers the parent's queries until the parent exits.
    pub fn serve() -> io::Result<()> {
        let mut received = BTreeMap::<i32, Arc<AtomicBool>>::new();
        for signal in RELAYED.map(Signal::as_raw) {
            signal_hook::flag::register(signal, received.entry(signal).or_default().clone())?;
        }
        let mut answers = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        for query in io::stdin().lock().bytes() {
            let flag = received.get(&query?.into());
            answers
                .write_all(&[flag.is_some_and(|flag| flag.swap(false, Ordering::SeqCst)).into()])?;
        }
        Ok(())
    }
}
