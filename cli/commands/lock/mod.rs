//! `ramkeep lock`: runs a command while it holds a lock.
//!
//! # Invariants
//! 1. The lock is released only after the command has ended. After a signal, its descendants must have too.
//!
//! # Signals and cleanup
//! - SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2 and SIGALRM reach the command and its
//!   descendants once, whether they were sent to `lock` or to its process group. The reaper
//!   (`reaper.rs`), a child named `signal-witness`, tells these cases apart. After a signal, `lock`
//!   holds the lock until all of them have ended.
//! - If `lock` dies, the reaper kills the command and its descendants, and the lock expires. If the
//!   reaper dies, the kernel kills the command, but not its descendants.
//! - A signal that is sent by the path of the binary, as with `killall /usr/bin/ramkeep`, also
//!   reaches the reaper. It then counts as the group's, and the command may not get it. Name the
//!   process or its group instead.
//! - If Ctrl-C ends the command, `lock` releases the lock and dies of SIGINT, so a shell leaves its
//!   loop.
//! - A signal that is ignored when `lock` starts stays ignored. Children that it has inherited by
//!   `exec` get no signals.
//! - If it may not signal a process, it warns with `signal_not_sent`, and waits for that process.
//! - If the cluster does not answer the request for the lock, `lock` waits for one further
//!   `--deadline` to release it. With `--timeout` or after a signal, it waits 2 s. Whenever the
//!   lock may stay taken, it warns with `lock_not_released`.

mod process_tree;
mod reaper;

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressFinish};
use ramkeep_client::internal::finish_locks;
use ramkeep_client::{Error, LockGuard};
use ramkeep_command_runtime::output::escaped;
use ramkeep_command_runtime::units::{duration, time_to_live};
use ramkeep_command_runtime::{ConnectArgs, Failure, FailureKind, Printer};
use ramkeep_command_runtime::{RelayedSignals, exit_by_sigint};
use ramkeep_time_text::format_duration;
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::objects::{ObjectArgs, OpenedKey};

pub(crate) use reaper::Reaper;

/// The variable in which the command gets its token.
pub(crate) const TOKEN_VARIABLE: &str = "RAMKEEP_FENCING_TOKEN";
/// Divides the time to live to give the command's grace period after the lock is lost. The guard
/// reports the loss a tenth early, so the command is gone before the lock expires.
const GRACE_DIVISOR: u32 = 20;
/// Timeout for leaving the queue after a wait is cancelled.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
const SPINNER_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between reads of the holder's name, and the timeout of each.
const HOLDER_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of bytes shown of the holder's name.
const MAX_HOLDER_NAME: usize = 100;

#[derive(Clone, Debug, Args)]
pub(crate) struct LockArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// How long the lock stays held after its holder dies
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = time_to_live, env = "RAMKEEP_LOCK_TTL")]
    ttl: Duration,
    /// Exit with 4 if the lock is not free within this time
    #[arg(long, value_name = "DURATION", value_parser = duration, env = "RAMKEEP_LOCK_TIMEOUT")]
    timeout: Option<Duration>,
    /// Exit with 3 if the lock is held or has waiters, whatever --timeout says
    #[arg(long, env = "RAMKEEP_LOCK_NO_WAIT")]
    no_wait: bool,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// How the command, or the wait for its lock, has ended.
struct CommandEnd {
    code: u8,
    /// Whether this process has received SIGINT.
    is_interrupted: bool,
}

impl CommandEnd {
    fn exit(self) -> Result<(), Failure> {
        // A shell stops its script only if the child dies of SIGINT. Exit code 130 is not enough.
        if self.is_interrupted && self.code == exit_code(Signal::INT) {
            exit_by_sigint();
        }
        match self.code {
            0 => Ok(()),
            code => Err(Failure::ChildExit(code)),
        }
    }
}

fn exit_code(signal: Signal) -> u8 {
    128 + signal.as_raw() as u8
}

/// The signal to forward. SIGPWR becomes SIGTERM, because few programs handle it.
fn forwarded_signal(signal: Signal) -> Signal {
    if signal == Signal::POWER { Signal::TERM } else { signal }
}

async fn describe_holder(at: &OpenedKey<'_>) -> String {
    match at.table.with_deadline(HOLDER_INTERVAL).read(at.key).await {
        Ok(Some(holder)) if holder.value.is_empty() => "its holder has given no name".to_owned(),
        Ok(Some(holder)) => {
            let name = holder.value.get(..MAX_HOLDER_NAME).unwrap_or(&holder.value);
            format!("it is held by {}", escaped(name))
        }
        Ok(None) => "nobody holds it at this moment, but others may wait for it".to_owned(),
        Err(error) => format!("its holder is unknown: {error}"),
    }
}

/// Shows a spinner on a terminal, until it is dropped.
async fn show_waiting(at: &OpenedKey<'_>, output: Printer) -> ! {
    let spinner = if output.is_json() { ProgressBar::hidden() } else { ProgressBar::new_spinner() };
    let spinner = spinner.with_finish(ProgressFinish::AndClear);
    let waiting = format!("waiting for the lock {}", escaped(at.key));
    spinner.set_message(waiting.clone());
    spinner.enable_steady_tick(SPINNER_INTERVAL);
    // Without a terminal, nobody sees the holder, so it is not read.
    while !spinner.is_hidden() {
        sleep(HOLDER_INTERVAL).await;
        spinner.set_message(format!("{waiting}; {}", describe_holder(at).await));
    }
    std::future::pending().await
}

/// Gives the client time to leave the queue, and to release a lock that the cluster grants late.
async fn clean_up(at: &OpenedKey<'_>, time: Duration, output: Printer) {
    if timeout(time, finish_locks(&at.table)).await.is_err() {
        let message =
            "the cluster does not answer; if it still grants the lock, that stays until it expires";
        output.warn("lock_not_released", message);
    }
}

/// Cleans up and exits after a signal that arrived while no command was running.
async fn give_up(at: &OpenedKey<'_>, signal: Signal, output: Printer) -> Result<(), Failure> {
    clean_up(at, CLEANUP_TIMEOUT, output).await;
    CommandEnd { code: exit_code(forwarded_signal(signal)), is_interrupted: signal == Signal::INT }
        .exit()
}

fn lost() -> Failure {
    Failure::new(
        "the lock was lost while the command ran: its key was changed, its table was dropped, or no renewal succeeded within --ttl",
    )
}

impl LockArgs {
    pub(super) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let at = OpenedKey::open(&self.object, &self.connect).await?;
        let mut signals = RelayedSignals::listen()?;
        let guard = tokio::select! {
            biased;
            signal = signals.next() => return give_up(&at, signal, output).await,
            taken = self.acquire(&at, output) => taken?,
        };
        let ended = self.supervise(&guard, &mut signals, output).await;
        let was_held = guard.is_held();
        let released = tokio::select! {
            biased;
            released = guard.release() => released,
            signal = signals.next() => return give_up(&at, signal, output).await,
        };
        // After the release, so that a command that could not start leaves no lock behind.
        let end = ended?;
        match released {
            Ok(true) => {}
            // The lock covered the whole command, so the command's result stands.
            Err(error) if was_held => output
                .warn("lock_not_released", &format!("the lock stays until it expires: {error}")),
            _ => return Err(lost()),
        }
        end.exit()
    }

    /// Waits for the lock for as long as the flags allow.
    async fn acquire(&self, at: &OpenedKey<'_>, output: Printer) -> Result<LockGuard, Failure> {
        // A timer of zero would end the wait before the cluster could grant even a free lock.
        let taken = if self.no_wait || self.timeout == Some(Duration::ZERO) {
            at.table.try_lock(at.key, self.ttl).await
        } else {
            tokio::select! {
                biased;
                taken = at.table.lock(at.key, self.ttl) => taken.map(Some),
                () = sleep(self.timeout.unwrap_or(Duration::MAX)) => Ok(None),
                never = show_waiting(at, output) => match never {},
            }
        };
        match taken {
            Ok(Some(guard)) => return Ok(guard),
            // The cluster may still grant the lock, which would then block others until it expires.
            Err(Error::Timeout { maybe_applied: true }) if self.timeout.is_none() => {
                clean_up(at, self.connect.deadline.max(CLEANUP_TIMEOUT), output).await;
            }
            _ => clean_up(at, CLEANUP_TIMEOUT, output).await,
        }
        at.explain_write(taken).await?;
        let key = escaped(at.key);
        let failure = match self.timeout.filter(|_| !self.no_wait).map(format_duration) {
            Some(time) => FailureKind::Timeout
                .with_message(format_args!("the lock {key} was not free within --timeout {time}")),
            None => FailureKind::Rejected.with_message(format_args!("the lock {key} is not free")),
        };
        Err(failure.because(describe_holder(at).await))
    }

    /// Runs the command to its end, and passes signals on to it.
    async fn supervise(
        &self,
        guard: &LockGuard,
        signals: &mut RelayedSignals,
        output: Printer,
    ) -> Result<CommandEnd, Failure> {
        let mut reaper =
            Reaper::start(&self.command, &guard.token().to_string(), output).map_err(|error| {
                Failure::new(format_args!("cannot start a supervisor from /proc/self/exe: {error}"))
            })?;
        let mut is_interrupted = false;
        loop {
            let signal = tokio::select! {
                biased;
                // First, so that neither signals nor the end of the command can hide a loss.
                () = guard.lost() => break,
                signal = signals.next() => signal,
                code = reaper.wait() => match signals.pending().await {
                    // A signal to the group can end the command before this process has noticed it.
                    Some(signal) => signal,
                    None => return Ok(CommandEnd { code: code?, is_interrupted }),
                },
            };
            is_interrupted |= signal == Signal::INT;
            reaper.relay(forwarded_signal(signal));
        }
        reaper.relay(Signal::TERM);
        if timeout(self.ttl / GRACE_DIVISOR, reaper.wait()).await.is_err() {
            reaper.kill();
            reaper.wait().await?;
        }
        Err(lost())
    }
}
