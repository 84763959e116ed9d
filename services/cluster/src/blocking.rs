//! Child processes for programs without an async runtime: benchmarks and tests.
//!
//! # Invariants
//! 1. Dropping a [`Supervised`] ends its running process, and the process group that it leads.
//! 2. Every wait has a timeout.
//! 3. What a child logs goes through `eprintln!`, so a test shows it only if the test fails.

use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::error::ClusterError;
use crate::event::{Announcement, ClusterEvent};

/// Timeout for events that must happen. Far longer than they normally take.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const MIN_POLL_DELAY: Duration = Duration::from_millis(5);
const MAX_POLL_DELAY: Duration = Duration::from_millis(250);
/// Time for the relay to print why a child has ended, before the caller fails.
const LOG_FLUSH_DELAY: Duration = Duration::from_millis(100);

/// Calls `poll` until it returns a value, for at most [`WAIT_TIMEOUT`]. The error names `what`.
pub fn eventually<T>(what: &str, poll: impl FnMut() -> Option<T>) -> Result<T, ClusterError> {
    eventually_within(WAIT_TIMEOUT, what, poll)
}

/// Like [`eventually`], for work that may take longer than a single event.
pub fn eventually_within<T>(
    timeout: Duration,
    what: &str,
    mut poll: impl FnMut() -> Option<T>,
) -> Result<T, ClusterError> {
    let begin = Instant::now();
    loop {
        let polled_at = Instant::now();
        if let Some(answer) = poll() {
            return Ok(answer);
        }
        if begin.elapsed() > timeout {
            return Err(ClusterError::new(format!("waited {timeout:?} for: {what}")));
        }
        // A check that starts a process is costly, and must leave the CPU to what it waits for.
        std::thread::sleep((polled_at.elapsed() * 3).clamp(MIN_POLL_DELAY, MAX_POLL_DELAY));
    }
}

/// A loopback address whose port is currently free.
pub fn free_address() -> std::io::Result<SocketAddr> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()
}

/// Kills a process, which need not be a child, and waits until it has ended.
pub fn kill(pid: i32) -> Result<(), ClusterError> {
    let process = Pid::from_raw(pid).ok_or_else(|| ClusterError::new("there is no process 0"))?;
    kill_process(process, Signal::KILL).map_err(ClusterError::new)?;
    eventually("a killed process is gone", || is_gone(pid).then_some(()))
}

/// Whether a process has exited with all its threads. An unreaped process counts as exited.
pub fn is_gone(pid: i32) -> bool {
    let process = Path::new("/proc").join(pid.to_string());
    let Ok(stat) = std::fs::read_to_string(process.join("stat")) else {
        return true;
    };
    // The state follows the program's name, which is in parentheses and may contain some.
    let state = stat.rsplit(')').next().unwrap_or_default();
    // The main thread may have ended while other threads still hold files.
    let threads = std::fs::read_dir(process.join("task")).map_or(0, Iterator::count);
    state.trim_start().starts_with('Z') && threads <= 1
}

/// Prints a child's standard error as that of this process, if it is piped. The thread that does
/// so inherits the capture of output from the test that calls this.
pub fn relay_log(child: &mut Child) {
    if let Some(log) = child.stderr.take() {
        std::thread::spawn(|| {
            for line in BufReader::new(log).split(b'\n').map_while(Result::ok) {
                eprintln!("{}", String::from_utf8_lossy(&line));
            }
        });
    }
}

/// A child process whose standard output is read line by line.
pub struct Supervised {
    pub child: Child,
    /// The lock lets threads share a process.
    lines: Mutex<Receiver<String>>,
    /// The signal that ends the process when this is dropped.
    signal_on_drop: Signal,
}

impl Supervised {
    /// Starts the command without standard input, and relays its standard error.
    pub fn start(command: &mut Command) -> std::io::Result<Self> {
        Self::start_logging(command, Stdio::piped())
    }

    /// Starts the command with `log` as its standard error. Only [`Stdio::piped`] is relayed.
    pub fn start_logging(command: &mut Command, log: Stdio) -> std::io::Result<Self> {
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log);
        let mut child = command.spawn()?;
        relay_log(&mut child);
        let stdout = child.stdout.take().expect("standard output is piped");
        let mut output = BufReader::new(stdout).lines().map_while(Result::ok);
        // A read of a pipe has no timeout, but a channel has (invariant 2).
        let (sender, lines) = channel();
        std::thread::spawn(move || output.try_for_each(|line| sender.send(line)));
        Ok(Self { child, lines: Mutex::new(lines), signal_on_drop: Signal::TERM })
    }

    /// Lets a drop kill the process instead of asking it to stop. An orderly stop of a server takes
    /// a second, which is wasted if its directory is removed afterwards.
    #[must_use]
    pub fn killed_on_drop(mut self) -> Self {
        self.signal_on_drop = Signal::KILL;
        self
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the next line of standard output.
    pub fn line(&self) -> Result<String, ClusterError> {
        let line = self.lines.lock().recv_timeout(WAIT_TIMEOUT);
        line.map_err(|_| {
            std::thread::sleep(LOG_FLUSH_DELAY);
            ClusterError::new("a process has ended or hangs; see its output above")
        })
    }

    /// Waits for the line by which a process with `--json` says that it is running.
    pub fn announcement(&self) -> Result<Announcement, ClusterError> {
        let line = self.line()?;
        let announcement = Announcement::parse(&line);
        announcement.ok_or_else(|| ClusterError::new(format!("expected an announcement: {line}")))
    }

    /// Reads the output of `ramkeep up --json` until the cluster is ready. Returns the cluster's
    /// processes and the addresses of its coordinators.
    pub fn until_ready(&self) -> Result<(Vec<Announcement>, Vec<String>), ClusterError> {
        let mut members = Vec::new();
        loop {
            let line = self.line()?;
            match serde_json::from_str(&line).map_err(ClusterError::new)? {
                ClusterEvent::Process(member) => members.push(member),
                ClusterEvent::Ready { coordinators, .. } => return Ok((members, coordinators)),
                _ => return Err(ClusterError::new(format!("the start failed: {line}"))),
            }
        }
    }

    /// Sends a signal to the running process, and waits until the process has ended.
    pub fn end(&mut self, signal: Signal) -> Result<(), ClusterError> {
        kill_process(Pid::from_child(&self.child), signal).map_err(ClusterError::new)?;
        self.wait().map(drop)
    }

    /// Waits until the process has ended.
    pub fn wait(&mut self) -> Result<ExitStatus, ClusterError> {
        eventually("the end of a process", || self.child.try_wait().ok()?)
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        // The pid of a process that was waited for may belong to another process by now.
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = self.end(self.signal_on_drop).or_else(|_| self.end(Signal::KILL));
            let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        }
    }
}
