//! The parent process of `--instances`. It starts each instance as a child, restarts the children that exit,
//! and reports their status to systemd.
//!
//! # Invariants
//! 1. A child that exits is restarted, unless a signal or `ramkeep shutdown` is stopping the instances.
//! 2. If a child's first start fails, the parent stops all children: a setting is wrong, and no retry can fix
//!    that. A start lasts until the child has joined its cluster, because only the cluster can refuse some
//!    settings.
//! 3. A child that cannot use its directory is the exception to 2, because the other directories may be sound
//!    and hold last copies. The other children serve, and the parent retries the failed one.
//! 4. If no child can start, whatever the reasons, the parent stops.
//! 5. The parent exits after its last child, and fails if a child did not stop cleanly.

use std::cell::{Cell, RefCell};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use futures_util::future::join_all;
use ramkeep_command_runtime::sizing::Budget;
use ramkeep_command_runtime::{Failure, StopSignal, StopSignals};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::watch;

use super::Instance;
use crate::process;
use crate::process::systemd::{self, ChildNews};

const RESTART_DELAY: Duration = Duration::from_secs(1);
/// The delay after a failed start. It is longer, because each try logs the same error until an operator acts.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Why no child is started again.
#[derive(Clone, Copy, Debug)]
enum Ending {
    /// The children get this signal.
    Signal(Signal),
    /// `ramkeep shutdown` stops each of them itself.
    Shutdown,
}

/// How far a child's present process has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum StartStage {
    #[default]
    Starting,
    UnusableDirectory,
    Joined,
}

/// What the parent knows of one instance.
#[derive(Default)]
struct InstanceState {
    stage: Cell<StartStage>,
    /// Whether a start has failed, and none has succeeded since.
    cannot_start: Cell<bool>,
    /// Its part of the status for systemd. `None` until it has listened or ended.
    status: RefCell<Option<String>>,
}

struct Supervisor {
    ending: watch::Sender<Option<Ending>>,
    instances: Vec<InstanceState>,
    /// The flag with the size that the instances share.
    budget: String,
}

/// Runs `count` instances. Call this on the main thread: children die with the thread that starts them.
pub(crate) async fn run(
    count: u16,
    budget: &Budget,
    signals: &mut StopSignals,
) -> Result<(), Failure> {
    let instances = (0..count).map(|_| InstanceState::default()).collect();
    let budget = format!("--budget={}", serde_json::json!(budget));
    let supervisor = Supervisor { ending: watch::Sender::new(None), instances, budget };
    let children = Instance::all(count).map(|instance| supervisor.keep(instance));
    let forward = async {
        loop {
            let signal = if signals.next().await == StopSignal::Power {
                Signal::POWER
            } else {
                Signal::TERM
            };
            supervisor.ending.send_replace(Some(Ending::Signal(signal)));
        }
    };
    tokio::select! {
        ends = join_all(children) => ends.into_iter().collect(),
        never = forward => never,
    }
}

impl Supervisor {
    fn state(&self, instance: Instance) -> &InstanceState {
        &self.instances[usize::from(instance.number - 1)]
    }

    /// Keeps one instance running until the end.
    async fn keep(&self, instance: Instance) -> Result<(), Failure> {
        let mut ending = self.ending.subscribe();
        let number = instance.number;
        let state = self.state(instance);
        let mut is_first_start = true;
        loop {
            let ended = self.run_once(instance, &mut ending).await;
            let ended = ended
                .map_err(|error| Failure::new(error).within(format_args!("instance {number}")));
            let stage = state.stage.take();
            if ending.borrow().is_some() {
                // An instance that was down has nothing to stop, so it does not fail the parent. A service
                // manager would restart a failed parent, and so undo the shutdown.
                let was_down = state.cannot_start.get() || stage == StartStage::UnusableDirectory;
                return if was_down { Ok(()) } else { outcome(number, ended?) };
            }
            // Death by a signal, such as that of the OOM killer, is no sign of a wrong setting.
            let has_failed = !matches!(ended.as_ref().map(ExitStatus::code), Ok(None | Some(0)));
            if has_failed && stage != StartStage::Joined {
                state.cannot_start.set(true);
                let has_wrong_setting = is_first_start && stage == StartStage::Starting;
                if has_wrong_setting || self.instances.iter().all(|it| it.cannot_start.get()) {
                    self.ending.send_replace(Some(Ending::Signal(Signal::TERM)));
                    return outcome(number, ended?);
                }
            }
            is_first_start = false;
            self.set_status(instance, format!("instance {number} is down"));
            match ended {
                Ok(status) => {
                    tracing::warn!("instance {number} has ended ({status}), and starts again");
                }
                Err(failure) => tracing::warn!("{failure}; trying again"),
            }
            let delay = if state.cannot_start.get() { RETRY_DELAY } else { RESTART_DELAY };
            if tokio::time::timeout(delay, ending.changed()).await.is_ok() {
                return Ok(());
            }
        }
    }

    async fn run_once(
        &self,
        instance: Instance,
        ending: &mut watch::Receiver<Option<Ending>>,
    ) -> std::io::Result<ExitStatus> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let mut news = BufReader::new(tokio::net::UnixStream::from_std(ours)?).lines();
        let mut child = Command::from(process::same_command())
            .arg(format!("--instance={instance}"))
            .arg(&self.budget)
            .stdin(OwnedFd::from(theirs))
            .spawn()?;
        loop {
            tokio::select! {
                // The socket closes when the child exits, so the parent first reads all its messages.
                line = news.next_line() => match line {
                    Ok(Some(line)) => self.hear(instance, &line),
                    Ok(None) | Err(_) => return child.wait().await,
                },
                _ = ending.changed() => {
                    pass_on(*ending.borrow(), self.state(instance).stage.get(), &child);
                }
            }
        }
    }

    fn hear(&self, instance: Instance, line: &str) {
        let state = self.state(instance);
        match serde_json::from_str(line) {
            Ok(ChildNews::Status(status)) => self.set_status(instance, status),
            Ok(ChildNews::Joined) => {
                state.stage.set(StartStage::Joined);
                state.cannot_start.set(false);
            }
            Ok(ChildNews::UnusableDirectory) => state.stage.set(StartStage::UnusableDirectory),
            Ok(ChildNews::ExtendStop) => systemd::extend_stop(),
            Ok(ChildNews::Shutdown) => {
                self.ending.send_if_modified(|ending| {
                    ending.is_none() && ending.replace(Ending::Shutdown).is_none()
                });
            }
            Err(error) => tracing::debug!(%error, "an instance has sent an unknown message"),
        }
    }

    /// Tells systemd of all instances, once each of them has listened or ended.
    fn set_status(&self, instance: Instance, status: String) {
        self.state(instance).status.replace(Some(status));
        let all: Option<Vec<_>> =
            self.instances.iter().map(|it| it.status.borrow().clone()).collect();
        all.inspect(|all| systemd::ready(&all.join("; ")));
    }
}

fn pass_on(ending: Option<Ending>, stage: StartStage, child: &Child) {
    let signal = match ending {
        Some(Ending::Signal(signal)) => signal,
        // `ramkeep shutdown` knows only the servers that have joined.
        Some(Ending::Shutdown) if stage != StartStage::Joined => Signal::TERM,
        Some(Ending::Shutdown) | None => return,
    };
    if let Some(pid) = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
        // It may just have ended.
        let _ = kill_process(pid, signal);
    }
}

/// The parent's result for a child's exit. A failed child has printed its own error. Death by a stop signal
/// counts as a clean stop, because a child that was still starting had no handler for the signal.
fn outcome(number: u16, status: ExitStatus) -> Result<(), Failure> {
    let is_stop =
        |signal| [Signal::TERM, Signal::INT, Signal::POWER].iter().any(|it| it.as_raw() == signal);
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => Err(Failure::ChildExit(code as u8)),
        None if status.signal().is_some_and(is_stop) => Ok(()),
        None => Err(Failure::new(format_args!("instance {number} did not stop cleanly: {status}"))),
    }
}
