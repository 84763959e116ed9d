//! Remembers the children that ended although this process did not ask them to.
//!
//! A command that fails has dropped its cluster by the time that it reports the failure, and a drill
//! has one cluster for each round. So the list belongs to the process.
//!
//! # Invariants
//! 1. An end is judged by what was sent to the child while it ran. A signal to a child that has
//!    already ended excuses nothing.
//! 2. A request to stop excuses neither a SIGKILL nor an abort.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use parking_lot::Mutex;
use rustix::process::Signal;

static UNEXPECTED: Mutex<Vec<UnexpectedExit>> = Mutex::new(Vec::new());

/// A child that has ended without being asked to.
#[derive(Clone, Debug)]
pub struct UnexpectedExit {
    /// As in `server 2 (pid 4711)`.
    pub process: String,
    pub status: ExitStatus,
}

impl UnexpectedExit {
    /// Adds this exit to those that [`Self::take_all`] returns.
    pub fn record(self) {
        UNEXPECTED.lock().push(self);
    }

    /// Takes the exits so far. That of a [`crate::ChildProcess`] is known once it is dropped or
    /// restarted.
    pub fn take_all() -> Vec<Self> {
        std::mem::take(&mut UNEXPECTED.lock())
    }

    /// Whether SIGKILL has ended the child, which the kernel sends when memory runs out.
    pub fn is_kill(&self) -> bool {
        self.status.signal() == Some(Signal::KILL.as_raw())
    }

    /// Whether the child has aborted, as it does after a panic.
    pub fn is_abort(&self) -> bool {
        self.status.signal() == Some(Signal::ABORT.as_raw())
    }
}

/// How a child may end without surprising its parent. Each variant includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ExpectedExit {
    /// It should keep running.
    None,
    /// It was asked to stop.
    Stop,
    /// It was sent SIGKILL.
    Kill,
    /// It has ended, and the parent has had an event for that.
    Reported,
}

impl ExpectedExit {
    /// What sending this signal leads to.
    pub(crate) fn after(signal: Signal) -> Self {
        match signal {
            Signal::KILL => Self::Kill,
            Signal::STOP | Signal::CONT => Self::None,
            _ => Self::Stop,
        }
    }

    pub(crate) fn excuses(self, exit: &UnexpectedExit) -> bool {
        match self {
            Self::None => false,
            Self::Stop => !exit.is_kill() && !exit.is_abort(),
            Self::Kill => !exit.is_abort(),
            Self::Reported => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_excuses_only_the_exits_that_it_causes() {
        let statuses = [0, Signal::KILL.as_raw(), Signal::ABORT.as_raw()].map(ExitStatus::from_raw);
        let exits = statuses.map(|status| UnexpectedExit { process: String::new(), status });
        for (sent, excused) in [
            (Signal::STOP, [false, false, false]),
            (Signal::TERM, [true, false, false]),
            (Signal::POWER, [true, false, false]),
            (Signal::KILL, [true, true, false]),
        ] {
            let expected = ExpectedExit::after(sent);
            assert_eq!(exits.each_ref().map(|exit| expected.excuses(exit)), excused, "{sent:?}");
        }
    }
}
