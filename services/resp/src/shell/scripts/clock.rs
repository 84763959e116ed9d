//! How long a script has computed.
//!
//! # Invariants
//! 1. Only the thread's CPU time counts, and only while the script's own future runs. Waits for the cluster,
//!    other connections and other processes do not.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use super::overruns::Overrun;

/// Measures how long a script computes. An interpreter has one for all its scripts.
#[derive(Debug, Default)]
pub(super) struct ScriptClock {
    /// The CPU time that the script had left when its future last stopped.
    left: Cell<Duration>,
    /// The thread's CPU time when that future last resumed.
    resumed: Cell<Duration>,
    /// The deadline of its command.
    deadline: Cell<Option<Instant>>,
    /// The earliest instant at which it can time out. This saves system calls for the CPU time.
    safe_until: Cell<Option<Instant>>,
    /// The limit that has ended the script before its time.
    overrun: Cell<Option<Overrun>>,
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

impl ScriptClock {
    /// Runs the future of a script, which may compute for `time`, and must end within `time_left`.
    pub(super) async fn measure<T>(
        &self,
        time: Duration,
        time_left: Option<Duration>,
        script: impl Future<Output = T>,
    ) -> T {
        let now = Instant::now();
        self.left.set(time);
        self.overrun.set(None);
        self.deadline.set(time_left.map(|left| now + left));
        self.allow(now, time);
        let mut script = pin!(script);
        poll_fn(|cx| {
            self.resumed.set(cpu_time());
            let polled = script.as_mut().poll(cx);
            if polled.is_pending() {
                self.left.set(self.cpu_left());
            }
            polled
        })
        .await
    }

    /// Whether the running script must end.
    pub(super) fn is_over(&self, now: Instant) -> bool {
        let is_reached = |at: Option<Instant>| at.is_some_and(|at| now >= at);
        if is_reached(self.safe_until.get()) {
            self.allow(now, self.cpu_left());
        }
        is_reached(self.safe_until.get()) || self.overrun.get().is_some()
    }

    /// Ends the running script, because it has exceeded a limit.
    pub(super) fn stop(&self, overrun: Overrun) {
        self.overrun.update(|first| first.or(Some(overrun)));
    }

    /// Why the script must end, if it [is over](Self::is_over).
    pub(super) fn overrun(&self) -> Overrun {
        self.overrun.get().unwrap_or(Overrun::Time)
    }

    /// The CPU time that the running script may still use.
    pub(super) fn cpu_left(&self) -> Duration {
        let spent = cpu_time().saturating_sub(self.resumed.get());
        self.left.get().saturating_sub(spent)
    }

    fn allow(&self, now: Instant, time: Duration) {
        let ends = [now.checked_add(time), self.deadline.get()];
        self.safe_until.set(ends.into_iter().flatten().min());
    }
}

#[cfg(test)]
#[test]
fn time_in_which_the_thread_does_not_compute_does_not_count() {
    use std::task::{Context, Poll, Waker};

    let clock = ScriptClock::default();
    let time = Duration::from_millis(20);
    let script = pin!(clock.measure(time, None, async {
        std::thread::sleep(3 * time);
        let began = cpu_time();
        while !clock.is_over(Instant::now()) {}
        cpu_time() - began
    }));
    let polled = script.poll(&mut Context::from_waker(Waker::noop()));
    assert!(matches!(polled, Poll::Ready(spent) if spent > time / 2));
}
