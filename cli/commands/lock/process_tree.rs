//! A command with all processes that descend from it. They stay in this process's group, so that they keep
//! their terminal.
//!
//! # Invariants
//! 1. A signal that the whole group has received is not sent to its members again.
//! 2. The command is the only child that this process starts. So all descendants of this process are the
//!    command's.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use ramkeep_command_runtime::{Failure, Printer};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

/// Interval at which SIGKILL is repeated, because a process can fork between the listing of the tree and
/// the signal.
const KILL_INTERVAL: Duration = Duration::from_millis(50);

/// A running command.
pub(super) struct ProcessTree {
    command: Pid,
    /// The command's exit code, as a shell gives it.
    code: Option<u8>,
    ends: tokio::signal::unix::Signal,
    output: Printer,
    /// The pairs of pid and signal whose failed delivery was already reported.
    unsent: BTreeSet<(i32, i32)>,
}

/// The code that a shell gives for a process that has exited with `code`, or died of `signal`.
pub(super) fn shell_code(code: Option<i32>, signal: Option<i32>) -> u8 {
    code.or(signal.map(|signal| 128 + signal)).map_or(u8::MAX, |code| code as u8)
}

/// A line of `/proc/PID/stat`.
#[derive(Clone, Copy)]
struct ProcessInfo {
    pid: Pid,
    parent: i32,
    group: i32,
}

impl ProcessInfo {
    fn read(pid: Pid) -> Option<Self> {
        let stat = std::fs::read(format!("/proc/{}/stat", pid.as_raw_pid())).ok()?;
        // The name before the last bracket can have any bytes.
        let rest = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
        let field = |index| rest.split_whitespace().nth(index);
        Some(Self { pid, parent: field(1)?.parse().ok()?, group: field(2)?.parse().ok()? })
    }
}

/// The descendants of this process, parents first.
fn descendants() -> Vec<ProcessInfo> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    let mut others = Vec::from_iter(pids.filter_map(ProcessInfo::read));
    let own = getpid().as_raw_pid();
    let mut found = Vec::from_iter(others.extract_if(.., |other| other.parent == own));
    let mut visited = 0;
    while let Some(parent) = found.get(visited).map(|parent| parent.pid.as_raw_pid()) {
        found.extend(others.extract_if(.., |other| other.parent == parent));
        visited += 1;
    }
    found
}

impl ProcessTree {
    /// Starts a command, which the kernel kills if this thread ends first.
    pub(super) fn start(mut command: Command, output: Printer) -> Result<Self, Failure> {
        let ends = signal(SignalKind::child())?;
        // Orphans are reparented to this process, so all descendants can be tracked.
        set_child_subreaper(Some(getpid())).map_err(std::io::Error::from)?;
        ramkeep_memory::kill_with_parent(&mut command);
        let child = command.spawn().map_err(|error| {
            Failure::new(format_args!("cannot run {}: {error}", command.get_program().display()))
        })?;
        let command = Pid::from_child(&child);
        Ok(Self { command, code: None, ends, output, unsent: BTreeSet::new() })
    }

    /// Kills every process of the tree, and returns the command's exit code. Parents go first, so a script
    /// does not begin its next line when its program dies.
    pub(super) async fn kill(&mut self) -> u8 {
        loop {
            self.members().into_iter().for_each(|pid| self.send_to(pid, Signal::KILL));
            if let Ok(code) = timeout(KILL_INTERVAL, self.wait(true)).await {
                return code;
            }
        }
    }

    /// Forwards a signal to the processes that have not received it too.
    pub(super) fn relay(&mut self, signal: Signal, was_for_group: bool) {
        let group_of = |pid| ProcessInfo::read(pid).map(|process| process.group);
        let own_group = group_of(getpid());
        for pid in self.members() {
            if !was_for_group || group_of(pid).is_some_and(|group| Some(group) != own_group) {
                self.send_to(pid, signal);
            }
        }
    }

    /// Waits for the command's exit code. With `for_all`, also waits for all its descendants.
    pub(super) async fn wait(&mut self, for_all: bool) -> u8 {
        loop {
            match (wait(WaitOptions::NOHANG), self.code) {
                (Ok(Some((pid, status))), None) if pid == self.command => {
                    self.code = Some(shell_code(status.exit_status(), status.terminating_signal()));
                }
                (Ok(Some(_)), _) => {}
                (Ok(None), Some(code)) if !for_all => return code,
                (Ok(None), _) => _ = self.ends.recv().await,
                // No child is left.
                (Err(_), code) => return code.unwrap_or(u8::MAX),
            }
        }
    }

    fn members(&self) -> Vec<Pid> {
        let mut members = Vec::from_iter(descendants().iter().map(|process| process.pid));
        // `/proc` may hide the command.
        if self.code.is_none() && !members.contains(&self.command) {
            members.push(self.command);
        }
        members
    }

    fn send_to(&mut self, pid: Pid, signal: Signal) {
        // A process may have ended just now.
        let failure = kill_process(pid, signal).err().filter(|error| *error != Errno::SRCH);
        let pid = pid.as_raw_pid();
        let signal = signal.as_raw();
        if let Some(error) = failure
            && self.unsent.insert((pid, signal))
        {
            let message = format!(
                "cannot send signal {signal} to process {pid}: {error}; it runs on until you stop it"
            );
            self.output.warn("signal_not_sent", &message);
        }
    }
}
