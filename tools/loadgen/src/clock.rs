//! The clock of the benchmark, and a timer for waits below a millisecond.

use std::io;
use std::time::Duration;

use rustix::time::{
    self, ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec,
};
use tokio::net::unix::pipe::Receiver;

/// The time since the machine's boot.
#[inline]
pub(crate) fn now() -> Duration {
    read_clock(ClockId::Boottime)
}

/// The time of a clock that is never negative.
#[inline]
pub(crate) fn read_clock(clock: ClockId) -> Duration {
    time::clock_gettime(clock).try_into().unwrap_or_default()
}

/// A timerfd, which tokio watches like the end of a pipe. The runtime's own timers round to
/// milliseconds, which would be most of an open loop's latency.
pub(crate) struct PreciseTimer(Receiver);

impl PreciseTimer {
    pub(crate) fn new() -> io::Result<Self> {
        let timer = time::timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?;
        Receiver::from_owned_fd_unchecked(timer).map(Self)
    }

    /// Returns the time, as soon as it is at least `due`.
    pub(crate) async fn sleep_until(&mut self, due: Duration) -> io::Result<Duration> {
        loop {
            let now = now();
            if now >= due {
                return Ok(now);
            }
            let it_value = due.try_into().map_err(io::Error::other)?;
            let setting = Itimerspec { it_interval: Timespec::default(), it_value };
            time::timerfd_settime(&self.0, TimerfdTimerFlags::ABSTIME, &setting)?;
            self.0.readable().await?;
            // This clears tokio's readiness. Setting the timer again clears the kernel's.
            let _: io::Result<()> = self.0.try_io(|| Err(io::ErrorKind::WouldBlock.into()));
        }
    }
}
