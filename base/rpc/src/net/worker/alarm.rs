//! The timer that ends the sleep of an event loop.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use ramkeep_wire::Micros;
use rustix::time::{self, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};

/// The timer's granularity in microseconds, so that several sources share a wake.
const TIMER_MICROS: u64 = 1_000;

/// A timerfd. A timeout of `epoll_wait` would set a timer for each sleep.
pub(super) struct LoopAlarm {
    pub(super) fd: OwnedFd,
    rings: Option<Micros>,
}

impl LoopAlarm {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            fd: time::timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?,
            rings: None,
        })
    }

    /// Sets the timer to about `due`, or to exactly an earlier `deadline`. This costs no system call if the
    /// time is unchanged.
    pub(super) fn set(&mut self, due: Micros, deadline: Option<Micros>) {
        let rounded = due.0.checked_next_multiple_of(TIMER_MICROS).map(Micros);
        let at = rounded.into_iter().chain(deadline).min();
        if std::mem::replace(&mut self.rings, at) == at {
            return;
        }
        // The time zero turns the timer off.
        let at = at.and_then(|at| Duration::from_micros(at.0).try_into().ok());
        let setting =
            Itimerspec { it_interval: Timespec::default(), it_value: at.unwrap_or_default() };
        time::timerfd_settime(&self.fd, TimerfdTimerFlags::ABSTIME, &setting)
            .expect("the timer is open and the time is valid");
    }
}
