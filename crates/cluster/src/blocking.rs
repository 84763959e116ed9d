//! Child processes for programs without an async runtime: benchmarks and tests.
//!
//! # Invariants
//! 1. Dropping a [`Supervised`] ends its running process, and the process group that it leads.
//! 2. Every wait has a timeout.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::error::ClusterError;
use crate::event::{Announcement, ClusterEvent};

/// Timeout for events that must happen. Far longer than they normally take.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// Pause between two checks of a condition.
const POLL_EVERY: Duration = Duration::from_millis(5);

/// Calls `ask` until it returns a value, for at most [`PATIENCE`]. The error names `what`.
pub fn eventually<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> Result<T, ClusterError> {
    let begin = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return Ok(answer);
        }
        if begin.elapsed() > PATIENCE {
            return Err(ClusterError::new(format!("waited {PATIENCE:?} for: {what}")));
        }
        std::thread::sleep(POLL_EVERY);
    }
}

/// A child process whose standard output is read line by line.
pub struct Supervised {
    /// The process.
    pub child: Child,
    lines: Receiver<String>,
}

impl Supervised {
    /// Starts the command without standard input.
    pub fn start(command: &mut Command) -> std::io::Result<Self> {
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let stdout = child.stdout.take().expect("standard output is piped");
        let mut output = BufReader::new(stdout).lines().map_while(Result::ok);
        let (sender, lines) = channel();
        std::thread::spawn(move || output.try_for_each(|line| sender.send(line)));
        Ok(Self { child, lines })
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the next line of standard output.
    pub fn line(&self) -> Result<String, ClusterError> {
        let line = self.lines.recv_timeout(PATIENCE);
        line.map_err(|_| ClusterError::new("a process has ended or hangs; see its output above"))
    }

    /// Reads the output of `ramkeep up --json` until the cluster is ready. Returns the cluster's
    /// processes and the addresses of its coordinators.
    pub fn until_ready(&self) -> Result<(Vec<Announcement>, Vec<String>), ClusterError> {
        let mut members = Vec::new();
        loop {
            match serde_json::from_str(&self.line()?).map_err(ClusterError::new)? {
                ClusterEvent::Process(member) => members.push(member),
                ClusterEvent::Ready { coordinators, .. } => return Ok((members, coordinators)),
                event => return Err(ClusterError::new(format!("the start failed: {event:?}"))),
            }
        }
    }

    /// Sends a signal to the running process, and waits until the process has ended.
    pub fn end(&mut self, signal: Signal) -> Result<(), ClusterError> {
        kill_process(Pid::from_child(&self.child), signal).map_err(ClusterError::new)?;
        eventually("the end of a process", || self.child.try_wait().ok()?).map(drop)
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        // The pid of a process that was waited for may belong to another process by now.
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = self.end(Signal::TERM).or_else(|_| self.end(Signal::KILL));
            let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        }
    }
}
