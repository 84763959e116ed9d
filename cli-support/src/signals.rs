//! The signals that stop a command.

use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

use crate::failure::Failure;

/// The signals that ask a process to stop: SIGINT (Ctrl-C), SIGTERM and SIGHUP. A SIGHUP that the
/// parent set to be ignored, as `nohup` does, stays ignored here and in all children.
pub struct StopSignals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
    hangup: Option<tokio::signal::unix::Signal>,
}

impl StopSignals {
    /// Installs handlers, so that the signals no longer end the process.
    pub fn listen() -> Result<Self, Failure> {
        let why = |error| Failure::new(format_args!("cannot listen for signals: {error}"));
        let handle = |which: Signal| signal(SignalKind::from_raw(which.as_raw())).map_err(why);
        // The handler stays. So a write beyond `ulimit -f` is an error, not a death without a word.
        drop(handle(Signal::XFSZ)?);
        let hangup = (!is_ignored(Signal::HUP)).then(|| handle(Signal::HUP));
        Ok(Self {
            interrupt: handle(Signal::INT)?,
            terminate: handle(Signal::TERM)?,
            hangup: hangup.transpose()?,
        })
    }

    /// Waits for one of the signals.
    pub async fn recv(&mut self) {
        let hangup = async { self.hangup.as_mut()?.recv().await };
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(()) = hangup => {}
        }
    }
}

/// Whether the parent has set this signal to be ignored.
pub(crate) fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}
