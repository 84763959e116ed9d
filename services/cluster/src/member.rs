//! Starts, kills, restarts and stops one process of a cluster.
//!
//! # Invariants
//! 1. A process is signalled only while it has not been waited for, so that its pid is still its
//!    own.
//! 2. A child ends when its [`ChildProcess`] is dropped. It also watches its parent and ends with
//!    it, even if the parent is killed.
//! 3. A restarted process has the same arguments, and so the same directory and port. That holds
//!    with another program too, which must therefore know every flag of the plan.
//! 4. An end that this process did not ask for becomes an [`UnexpectedExit`], unless it was an event.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::path::{self, Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_monitor::shell_words;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use crate::binary::{Binary, TRACE};
use crate::error::{ClusterError, PARENT_REPORTS};
use crate::event::{Announcement, ClusterEvent, ProcessRole};
use crate::exits::{ExpectedExit, UnexpectedExit};
use crate::namespace::Namespace;

/// Time between SIGTERM and SIGKILL, beyond the time that a server may take to seal.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a new process to announce itself.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// The switches that a process does not get when an operator restarts it. The first two are for a parent that
/// reads the output. With the last, a coordinator that has lost its directory would make a second cluster.
const NOT_FOR_OPERATORS: [&str; 3] = ["--json", "--text-errors", "--new-cluster"];

/// One process to start.
#[derive(Clone, Debug)]
pub struct Planned {
    /// The `ramkeep` binary to run. `None` for that of the parent.
    pub program: Option<PathBuf>,
    /// Its arguments, without those that name its parent and the coordinators.
    pub arguments: Vec<OsString>,
    /// The directory of its files.
    pub directory: PathBuf,
    /// Its network namespace. `None` for that of the parent.
    pub namespace: Option<Namespace>,
    /// How long it may take to seal its replicas. Zero if they are not kept on a disk.
    pub longest_seal: Duration,
}

impl Planned {
    /// A process of this program with JSON output, such as a `server`. It has no directory yet.
    pub fn new(subcommand: &str) -> Self {
        Self {
            program: None,
            arguments: vec![subcommand.into(), "--json".into()],
            directory: PathBuf::new(),
            namespace: None,
            longest_seal: Duration::ZERO,
        }
    }

    /// The command that starts the process as a child of this one.
    pub fn command(&self) -> Result<Command, ClusterError> {
        let mut command = command(self.program.as_deref())?;
        command
            .args(&self.arguments)
            .arg("--parent")
            .arg(std::process::id().to_string())
            .env(PARENT_REPORTS, "1");
        Ok(command)
    }

    /// The line with which an operator starts the process again, in any working directory.
    fn restart_line(&self) -> String {
        let program = self.program.clone().or_else(|| std::env::current_exe().ok());
        let mut words = vec![program.unwrap_or_else(|| "ramkeep".into()).into_os_string()];
        for argument in &self.arguments {
            // The plan's other paths are absolute.
            if words.last().is_some_and(|flag| flag == "--key-file") {
                words.push(path::absolute(argument).map_or_else(|_| argument.clone(), Into::into));
            } else if NOT_FOR_OPERATORS.iter().all(|switch| argument != switch) {
                words.push(argument.clone());
            }
        }
        shell_words::join(words.iter().map(|word| word.to_string_lossy()))
    }

    /// Adds a flag with a value.
    pub fn flag(&mut self, name: &str, value: impl Into<OsString>) -> &mut Self {
        self.optional(name, Some(value))
    }

    /// Adds a flag if there is a value for it.
    pub fn optional(&mut self, name: &str, value: Option<impl Into<OsString>>) -> &mut Self {
        if let Some(value) = value {
            self.arguments.extend([name.into(), value.into()]);
        }
        self
    }

    /// Adds a flag without a value if `is_on`.
    pub fn switch(&mut self, name: &str, is_on: bool) -> &mut Self {
        self.arguments.extend(is_on.then(|| name.into()));
        self
    }
}

/// A process, which may be down.
#[derive(Debug)]
pub struct ChildProcess {
    planned: Planned,
    process: Child,
    /// The unread lines of its standard output.
    lines: Lines<BufReader<ChildStdout>>,
    /// Its latest announcement.
    pub announcement: Announcement,
    expected_exit: Mutex<ExpectedExit>,
}

impl ChildProcess {
    /// Starts a process as planned, and waits until the child announces itself.
    pub async fn start(planned: Planned) -> Result<Self, ClusterError> {
        let mut command = planned.command()?;
        let spawned = match &planned.namespace {
            Some(namespace) => namespace.within(|| command.spawn())?,
            None => command.spawn(),
        };
        let mut process = spawned
            .map_err(|error| ClusterError::new(format!("cannot start a process: {error}")))?;
        let name = planned.arguments[0].to_string_lossy();
        let stdout = process.stdout.take().expect("standard output is piped");
        let mut lines = BufReader::new(stdout).lines();
        let Ok(line) = timeout(START_TIMEOUT, lines.next_line()).await else {
            return Err(ClusterError::new(format!(
                "a {name} is not in service after {START_TIMEOUT:?}; RAMKEEP_TRACE=debug shows more"
            )));
        };
        let line = line.ok().flatten().unwrap_or_default();
        // A child that cannot start prints its error on this line instead (`PARENT_REPORTS`).
        let Some(announcement) = Announcement::parse(&line) else {
            let pid = process.id().unwrap_or_default();
            let status = process.wait().await.ok();
            // A child that a signal has ended could not say why.
            if let Some(status) = status.filter(|status| status.signal().is_some()) {
                UnexpectedExit { process: format!("a {name} (pid {pid})"), status }.record();
            }
            let status = status.map(describe).unwrap_or_default();
            let reported =
                serde_json::from_str(&line).unwrap_or_else(|_| ClusterError::new(status));
            let message = format!("a {name} did not start: {reported}");
            return Err(ClusterError { message, ..reported });
        };
        let expected_exit = Mutex::new(ExpectedExit::None);
        Ok(Self { planned, process, lines, announcement, expected_exit })
    }

    /// Starts the process again with the same arguments.
    pub async fn restart(&mut self) -> Result<(), ClusterError> {
        *self = Self::start(self.planned.clone()).await?;
        Ok(())
    }

    /// Stops the process with SIGTERM, and starts `program` in its place. `None` is the parent's.
    pub async fn replace(&mut self, program: Option<&Path>) -> Result<(), ClusterError> {
        self.terminate().await;
        self.planned.program = program.map(Path::to_owned);
        self.restart().await
    }

    /// How the process is started.
    pub fn planned(&self) -> &Planned {
        &self.planned
    }

    /// The address on which the process listens.
    pub fn address(&self) -> String {
        self.announcement.address.clone()
    }

    /// The directory of its files.
    pub fn directory(&self) -> &Path {
        &self.planned.directory
    }

    /// Whether the process runs only a backup.
    pub fn is_backup(&self) -> bool {
        self.announcement.role == ProcessRole::Backup
    }

    /// Whether the process has exited and was reaped.
    pub(crate) fn is_down(&self) -> bool {
        self.process.id().is_none()
    }

    /// Waits for the next event that the process prints, or else for its end. Cancel safe.
    pub(crate) async fn next(&mut self) -> ClusterEvent {
        while let Ok(Some(line)) = self.lines.next_line().await {
            match serde_json::from_str(&line) {
                Ok(ClusterEvent::Process(announcement)) => {
                    self.announcement = announcement.clone();
                    return ClusterEvent::Process(announcement);
                }
                Ok(event @ ClusterEvent::Shutdown) => return event,
                _ => {}
            }
        }
        let status = self.process.wait().await;
        *self.expected_exit.get_mut() = ExpectedExit::Reported;
        ClusterEvent::Exited {
            role: self.announcement.role,
            id: self.announcement.id,
            pid: self.announcement.pid,
            status: status.map_or_else(|error| format!("unknown ({error})"), describe),
            restart: self.planned.restart_line(),
        }
    }

    /// The exit status, if the process has ended.
    pub fn ended(&mut self) -> Option<String> {
        self.process.try_wait().ok().flatten().map(describe)
    }

    /// Notes how the process may end from now on, unless it has ended already.
    fn expect_exit(&self, exit: ExpectedExit) {
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        if self
            .signal_target()
            .is_some_and(|pid| matches!(waitid(WaitId::Pid(pid), peek), Ok(None)))
        {
            let mut expected = self.expected_exit.lock();
            *expected = exit.max(*expected);
        }
    }

    /// Notes that `ramkeep shutdown` stops the process, or has stopped it.
    pub(crate) fn expect_shutdown(&self) {
        let mut expected = self.expected_exit.lock();
        *expected = ExpectedExit::Stop.max(*expected);
    }

    fn signal_target(&self) -> Option<Pid> {
        self.pid().and_then(|pid| Pid::from_raw(pid.cast_signed()))
    }

    pub fn signal(&self, signal: Signal) -> Result<(), ClusterError> {
        let process = self.announcement.text();
        self.expect_exit(ExpectedExit::after(signal));
        let pid = self.signal_target();
        let pid = pid.ok_or_else(|| ClusterError::new(format!("{process} has ended")))?;
        kill_process(pid, signal).map_err(|error| {
            ClusterError::new(format!("no signal can be sent to {process}: {error}"))
        })
    }

    /// Kills the process, if it runs, and waits until it has ended.
    pub async fn kill(&mut self) -> Result<(), ClusterError> {
        if self.is_down() {
            return Ok(());
        }
        self.expect_exit(ExpectedExit::Kill);
        self.process.kill().await.map_err(|error| {
            let process = self.announcement.text();
            ClusterError::new(format!("{process} cannot be killed: {error}"))
        })
    }

    /// Stops the process permanently. Fails if it was running and did not exit cleanly.
    pub(crate) async fn stop(mut self) -> Result<(), ClusterError> {
        if self.ended().is_some() {
            return Ok(());
        }
        self.terminate_checked().await
    }

    /// Sends SIGTERM and waits. Fails unless the process has exited with 0.
    pub async fn terminate_checked(&mut self) -> Result<(), ClusterError> {
        self.terminate().await;
        let Announcement { role, id, .. } = self.announcement;
        match self.process.try_wait() {
            Ok(Some(status)) if !status.success() => Err(ClusterError::new(format!(
                "{} {id} did not stop well: {}",
                role.name(),
                describe(status)
            ))),
            _ => Ok(()),
        }
    }

    /// Sends SIGTERM and waits. Kills the process if it still runs after `STOP_TIMEOUT` plus
    /// [`Planned::longest_seal`].
    pub async fn terminate(&mut self) {
        if self.is_down() {
            return;
        }
        // A process that was paused by SIGSTOP handles SIGTERM only after SIGCONT.
        if self.signal(Signal::TERM).and(self.signal(Signal::CONT)).is_ok() {
            if timeout(STOP_TIMEOUT, self.process.wait()).await.is_ok() {
                return;
            }
            let server = self.announcement.id;
            let seal = self.planned.longest_seal;
            if !seal.is_zero() {
                tracing::warn!("waiting up to {seal:?} for server {server} to seal");
                if timeout(seal, self.process.wait()).await.is_ok() {
                    return;
                }
            }
        }
        let Announcement { role, id, pid, .. } = self.announcement;
        tracing::warn!(pid, "{} {id} ignores SIGTERM; killing it", role.name());
        if let Err(failure) = self.kill().await {
            tracing::warn!(%failure);
        }
    }

    /// The process id, unless the process is known to have ended.
    pub fn pid(&self) -> Option<u32> {
        self.process.id()
    }
}

impl Drop for ChildProcess {
    /// Waits for the end, so that the next cluster finds the memory of this one free.
    fn drop(&mut self) {
        if let Ok(Some(status)) = self.process.try_wait() {
            let Announcement { role, id, pid, .. } = self.announcement;
            let process = format!("{} {id} (pid {pid})", role.name());
            let exit = UnexpectedExit { process, status };
            if !self.expected_exit.get_mut().excuses(&exit) {
                exit.record();
            }
        } else if let Some(pid) = self.signal_target()
            && kill_process(pid, Signal::KILL).is_ok()
        {
            // Tokio reaps the process later. An interrupted wait does no harm.
            let _ = waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
        }
    }
}

/// A command that runs `program`, or this process's own, without the settings of the environment.
/// Its standard output is piped, and dropping the child kills it.
pub fn command(program: Option<&Path>) -> Result<Command, ClusterError> {
    let program = program
        .map_or_else(std::env::current_exe, |given| Ok(given.to_owned()))
        .map_err(|error| ClusterError::new(format!("cannot find this program's file: {error}")))?;
    let mut command = Command::from(Binary::new(program).command());
    command
        // A child gets all its settings as flags.
        .env_remove(TRACE)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        // Ctrl-C in a terminal is for the parent alone, which stops its children in order.
        .process_group(0)
        .kill_on_drop(true);
    Ok(command)
}

fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "unknown".to_owned(),
    }
}
