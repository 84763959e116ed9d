//! A command with all processes that descend from it. They stay in this process's group, so that they keep
//! their terminal.
//!
//! # Invariants
//! 1. A signal that the whole group has received is not sent to its members again.
//! 2. The children that this process had before the command are neither signalled nor awaited, and nor are
//!    their descendants.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use ramkeep_command_runtime::{Failure, Printer, SignalProbe};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait};
use tokio::signal::unix::{SignalKind, signal};

/// A running command.
pub(super) struct ProcessTree {
    command: Pid,
    /// The command's exit code, as a shell gives it.
    code: Option<u8>,
    ends: tokio::signal::unix::Signal,
    probe: Option<SignalProbe>,
    /// The children and further descendants that a shell has left to this process by `exec`.
    inherited: Vec<ProcessInfo>,
    /// A variable that only the command and its descendants have, as `NAME=value`.
    marker: Vec<u8>,
    output: Printer,
    /// The pairs of pid and signal whose failed delivery was already reported.
    unsent: BTreeSet<(i32, i32)>,
}

/// A line of `/proc/PID/stat`.
#[derive(Clone, Copy)]
struct ProcessInfo {
    pid: Pid,
    parent: i32,
    group: i32,
    /// The start time, which distinguishes processes with a reused id.
    start_time: u64,
}

impl ProcessInfo {
    fn read(pid: Pid) -> Option<Self> {
        let stat = std::fs::read(format!("/proc/{}/stat", pid.as_raw_pid())).ok()?;
        // The name before the last bracket can have any bytes.
        let rest = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
        let field = |index| rest.split_whitespace().nth(index);
        Some(Self {
            pid,
            parent: field(1)?.parse().ok()?,
            group: field(2)?.parse().ok()?,
            start_time: field(19)?.parse().ok()?,
        })
    }
}

/// The children of this process that are `wanted`, and all their descendants, parents first.
fn descendants(wanted: impl Fn(&ProcessInfo) -> bool) -> Vec<ProcessInfo> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    let mut others = Vec::from_iter(pids.filter_map(ProcessInfo::read));
    let own = getpid().as_raw_pid();
    let mut found =
        Vec::from_iter(others.extract_if(.., |other| other.parent == own && wanted(other)));
    let mut visited = 0;
    while let Some(parent) = found.get(visited).map(|parent| parent.pid.as_raw_pid()) {
        found.extend(others.extract_if(.., |other| other.parent == parent));
        visited += 1;
    }
    found
}

impl ProcessTree {
    /// Starts a command. The first variable that was set for it marks its descendants.
    pub(super) fn start(command: &mut Command, output: Printer) -> Result<Self, Failure> {
        let ends = signal(SignalKind::child())?;
        // Listed before any child starts, so that only those of the shell are in it.
        let inherited = descendants(|_| true);
        // Without a probe, a signal to the group reaches the command twice.
        let probe = SignalProbe::start()
            .inspect_err(|error| tracing::warn!(%error, "cannot start a signal probe"))
            .ok();
        // Orphans are reparented to this process, so all descendants can be tracked.
        set_child_subreaper(Some(getpid())).map_err(std::io::Error::from)?;
        let child = command.spawn().map_err(|error| {
            Failure::new(format_args!("cannot run {}: {error}", command.get_program().display()))
        })?;
        let (name, value) = command.get_envs().next().unwrap_or_default();
        Ok(Self {
            command: Pid::from_child(&child),
            code: None,
            ends,
            probe,
            inherited,
            marker: [name.as_bytes(), b"=", value.unwrap_or_default().as_bytes()].concat(),
            output,
            unsent: BTreeSet::new(),
        })
    }

    /// Sends a signal to every process of the tree, parents first.
    pub(super) fn send(&mut self, signal: Signal) {
        self.members().into_iter().for_each(|pid| self.send_to(pid, signal));
    }

    /// Forwards a received signal to the processes that have not received it too.
    pub(super) fn relay(&mut self, signal: Signal) {
        let was_for_group = self.probe.as_ref().is_some_and(|probe| probe.has_received(signal));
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
                    let code = status
                        .exit_status()
                        .or(status.terminating_signal().map(|signal| 128 + signal));
                    self.code = code.map(|code| code as u8);
                }
                (Ok(Some(_)), _) => {}
                (Ok(None), Some(code)) if !for_all || self.members().is_empty() => return code,
                (Ok(None), _) => _ = self.ends.recv().await,
                // No child is left.
                (Err(_), code) => return code.unwrap_or(u8::MAX),
            }
        }
    }

    fn members(&self) -> Vec<Pid> {
        let found = descendants(|child| self.is_member(child));
        let mut members = Vec::from_iter(found.iter().map(|process| process.pid));
        // `/proc` may be missing, or may hide the command.
        if self.code.is_none() && !members.contains(&self.command) {
            members.push(self.command);
        }
        members
    }

    /// Whether a child of this process is the command, or an orphan that descends from it.
    fn is_member(&self, child: &ProcessInfo) -> bool {
        let is_same =
            |other: &ProcessInfo| other.pid == child.pid && other.start_time == child.start_time;
        if self.inherited.iter().any(is_same)
            || self.probe.as_ref().is_some_and(|probe| probe.pid() == child.pid)
        {
            return false;
        }
        if child.pid == self.command || self.inherited.is_empty() {
            return true;
        }
        // An inherited child can leave orphans too. One that shows no variables counts as the command's.
        let variables =
            std::fs::read(format!("/proc/{}/environ", child.pid.as_raw_pid())).unwrap_or_default();
        variables.is_empty()
            || variables.split(|byte| *byte == 0).any(|variable| variable == self.marker)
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
