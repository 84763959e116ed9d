//! `ramkeep lock`: runs a command while it holds a lock.
//!
//! # Invariants
//! 1. The lock is released only after the command has ended.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressFinish};
use ramkeep_cli_support::output::escaped;
use ramkeep_cli_support::units::time_to_live;
use ramkeep_cli_support::{ConnectArgs, Failure, Printer};
use ramkeep_cli_support::{StopSignal, StopSignals};
use ramkeep_client::LockGuard;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use super::objects::{ObjectArgs, OpenedKey};

/// The variable in which the command gets its token.
pub(crate) const TOKEN_VARIABLE: &str = "RAMKEEP_FENCING_TOKEN";
/// After the loss of the lock, the command has this part of the time to live to end by itself. The
/// guard gives up a tenth early, so the command is gone before the lock expires.
const GRACE_PART: u32 = 20;
const SPINNER_STEP: Duration = Duration::from_millis(200);

/// Arguments of `lock`.
#[derive(Clone, Debug, Args)]
pub(crate) struct LockArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// How long the lock outlasts a holder that dies
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = time_to_live, env = "RAMKEEP_LOCK_TTL")]
    ttl: Duration,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The running command.
struct LockedCommand {
    child: Child,
    /// Whether it leads a process group, so that signals reach its children too. On a terminal it must
    /// stay in the foreground group.
    has_group: bool,
    ends: tokio::signal::unix::Signal,
}

impl LockedCommand {
    fn start(words: &[OsString], token: u64) -> Result<Self, Failure> {
        let ends = signal(SignalKind::child())?;
        let has_group = !std::io::stdin().is_terminal();
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).env(TOKEN_VARIABLE, token.to_string());
        if has_group {
            command.process_group(0);
        }
        let failed =
            |error| Failure::new(format_args!("cannot run {}: {error}", words[0].display()));
        Ok(Self { child: command.spawn().map_err(failed)?, has_group, ends })
    }

    fn send(&self, signal: Signal) {
        let send = if self.has_group { kill_process_group } else { kill_process };
        // It may have ended just now.
        let _ = send(Pid::from_child(&self.child), signal);
    }

    async fn wait(&mut self) -> Result<ExitStatus, Failure> {
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            self.ends.recv().await;
        }
    }
}

fn lost() -> Failure {
    Failure::new(
        "the lock was lost while the command ran: its key was changed, or no renewal succeeded within --ttl",
    )
}

impl LockArgs {
    pub(super) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let at = OpenedKey::open(&self.object, &self.connect).await?;
        let spinner =
            if output.is_json() { ProgressBar::hidden() } else { ProgressBar::new_spinner() };
        let spinner = spinner.with_finish(ProgressFinish::AndClear);
        spinner.set_message(format!("waiting for the lock {}", escaped(at.key)));
        spinner.enable_steady_tick(SPINNER_STEP);
        let taken = at.table.lock(at.key, self.ttl).await;
        spinner.finish_and_clear();
        let guard = at.explain_write(taken).await?;
        let ended = self.supervise(&guard).await;
        let was_held = guard.is_held();
        let released = guard.release().await;
        let status = ended?;
        match released {
            Ok(true) => {}
            Err(error) if was_held => output
                .warn("lock_not_released", &format!("the lock stays until it expires: {error}")),
            _ => return Err(lost()),
        }
        match status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)) {
            0 => Ok(()),
            code => Err(Failure::OfCommand(code as u8)),
        }
    }

    /// Runs the command to its end, and passes signals on to it.
    async fn supervise(&self, guard: &LockGuard) -> Result<ExitStatus, Failure> {
        let mut signals = StopSignals::listen()?;
        let mut command = LockedCommand::start(&self.command, guard.token())?;
        loop {
            tokio::select! {
                status = command.wait() => return status,
                () = guard.lost() => break,
                signal = signals.next() => command.send(match signal {
                    StopSignal::Interrupt => Signal::INT,
                    StopSignal::Hangup => Signal::HUP,
                    StopSignal::Terminate | StopSignal::Power => Signal::TERM,
                }),
            }
        }
        command.send(Signal::TERM);
        if timeout(self.ttl / GRACE_PART, command.wait()).await.is_err() || command.has_group {
            command.send(Signal::KILL);
        }
        command.wait().await?;
        Err(lost())
    }
}
