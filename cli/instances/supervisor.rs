//! The parent of the instances: starts them, starts them again, and stands for them before systemd.
//!
//! # Invariants
//! 1. A child that ends is started again, unless a signal or `ramkeep shutdown` is stopping them.
//! 2. If a child fails in its first start, all stop. Its flags or its port are wrong, which no retry mends.
//! 3. The parent ends after its last child, and fails if one has not stopped well.

use std::cell::RefCell;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use futures_util::future::join_all;
use ramkeep_command_runtime::{Failure, StopSignal, StopSignals};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::watch;

use super::Instance;
use crate::process;
use crate::process::systemd::{self, ChildNews};

const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Why no child is started again.
#[derive(Clone, Copy, Debug)]
enum Ending {
    /// The children get this signal.
    Signal(Signal),
    /// `ramkeep shutdown` stops each of them itself.
    Shutdown,
}

struct Supervisor {
    ending: watch::Sender<Option<Ending>>,
    /// The status of each child that has been ready.
    statuses: Vec<RefCell<Option<String>>>,
}

/// Runs `count` instances. Call this on the main thread: children die with the thread that starts them.
pub(crate) async fn run(count: u16, signals: &mut StopSignals) -> Result<(), Failure> {
    let statuses = (0..count).map(|_| RefCell::default()).collect();
    let supervisor = Supervisor { ending: watch::Sender::new(None), statuses };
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
    /// Keeps one instance running until the end.
    async fn keep(&self, instance: Instance) -> Result<(), Failure> {
        let mut ending = self.ending.subscribe();
        let number = instance.number;
        loop {
            let ended = self.run_once(instance, &mut ending).await;
            let ended = ended
                .map_err(|error| Failure::new(error).within(format_args!("instance {number}")));
            let has_started = self.statuses[usize::from(number - 1)].borrow().is_some();
            if !has_started && ending.borrow().is_none() {
                self.ending.send_replace(Some(Ending::Signal(Signal::TERM)));
            }
            if ending.borrow().is_some() {
                return outcome(number, ended?);
            }
            match ended {
                Ok(status) => {
                    tracing::warn!("instance {number} has ended ({status}), and starts again");
                }
                Err(failure) => tracing::warn!("{failure}; trying again"),
            }
            if tokio::time::timeout(RESTART_DELAY, ending.changed()).await.is_ok() {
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
            .stdin(OwnedFd::from(theirs))
            .spawn()?;
        loop {
            tokio::select! {
                // The socket ends with the child, after all that it has said.
                line = news.next_line() => match line {
                    Ok(Some(line)) => self.hear(instance, &line),
                    Ok(None) | Err(_) => return child.wait().await,
                },
                _ = ending.changed() => pass_on(*ending.borrow(), &child),
            }
        }
    }

    fn hear(&self, instance: Instance, line: &str) {
        match serde_json::from_str(line) {
            Ok(ChildNews::Status(status)) => {
                self.statuses[usize::from(instance.number - 1)].replace(Some(status));
                let all: Option<Vec<_>> =
                    self.statuses.iter().map(|it| it.borrow().clone()).collect();
                all.inspect(|all| systemd::ready(&all.join("; ")));
            }
            Ok(ChildNews::ExtendStop) => systemd::extend_stop(),
            Ok(ChildNews::Shutdown) => {
                self.ending.send_if_modified(|ending| {
                    ending.is_none() && ending.replace(Ending::Shutdown).is_none()
                });
            }
            Err(error) => tracing::debug!(%error, "an instance has said something unknown"),
        }
    }
}

fn pass_on(ending: Option<Ending>, child: &Child) {
    let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
    if let (Some(Ending::Signal(signal)), Some(pid)) = (ending, pid) {
        // It may just have ended.
        let _ = kill_process(pid, signal);
    }
}

/// A child that has failed has said why. One that was only starting had no handler for the signal yet.
fn outcome(number: u16, status: ExitStatus) -> Result<(), Failure> {
    let is_stop =
        |signal| [Signal::TERM, Signal::INT, Signal::POWER].iter().any(|it| it.as_raw() == signal);
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => Err(Failure::ChildExit(code as u8)),
        None if status.signal().is_some_and(is_stop) => Ok(()),
        None => Err(Failure::new(format_args!("instance {number} has not stopped well: {status}"))),
    }
}
