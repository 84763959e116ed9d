//! Time slices, deadlines and cancellation of an attempt. A front has one thread, so an attempt that has
//! computed for one *time slice* yields to the other connections.
//!
//! # Invariants
//! 1. An attempt checks the clock at least after each run of a command, each time slice of a script, and each
//!    round trip.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use ramkeep_wire::Micros;

use super::jobs::SubmittedJob;
use super::{Caller, CommandFault, FrontHost, JobAttempt};
use crate::limits::{DISCONNECT_GRACE, MAX_SCANS_AFTER_CLOSE, TIME_SLICE};

/// Running time after which a transaction accepts no more jobs.
pub(super) const GROUP_TIME: Duration = Duration::from_millis(50);
/// A job that runs longer than this is split off, so that the jobs before it can commit without it.
const SLOW_JOB: Duration = Duration::from_millis(100);
/// The attempt's timer fires this long after the deadline. So the operation's own timeout comes first, whose
/// error says what the operation waited for.
const DEADLINE_GRACE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct AttemptTiming<'a> {
    /// The earliest deadline of its jobs.
    pub(super) deadline: Option<Micros>,
    pub(super) slice_began: Micros,
    pub(super) running: Option<&'a SubmittedJob>,
    /// The number of full scans by the running job.
    pub(super) walks: usize,
    /// Since when the running job has delayed the commit of earlier jobs. `None` for the attempt's first job.
    pub(super) holds_up_since: Option<Micros>,
}

impl<H: FrontHost> JobAttempt<'_, H> {
    /// The time until the deadline, if there is one.
    #[must_use]
    pub fn time_left(&self) -> Option<Duration> {
        let deadline = self.timing.deadline?;
        Some(deadline.since(self.front.host.now()))
    }

    /// The connection of the running job.
    #[must_use]
    pub fn caller(&self) -> Option<&Caller> {
        self.timing.running.map(|running| &*running.caller)
    }

    /// The time left in the current time slice.
    #[must_use]
    pub fn slice_left(&self) -> Duration {
        TIME_SLICE.saturating_sub(self.front.host.now().since(self.timing.slice_began))
    }

    /// Yields to the other connections.
    ///
    /// # Errors
    /// If the attempt is cancelled or past its deadline.
    pub async fn pause(&mut self) -> Result<(), CommandFault> {
        self.front.host.pause().await;
        self.check_cancelled()?;
        self.timing.slice_began = self.front.host.now();
        self.check_deadline()
    }

    /// Checks that the deadline has not passed.
    pub fn check_deadline(&self) -> Result<(), CommandFault> {
        match self.time_left() {
            Some(Duration::ZERO) => Err(CommandFault::Late(self.front.deadline)),
            _ => Ok(()),
        }
    }

    /// Fails if the running job scans keys for a client that has left, or if it has delayed the earlier jobs
    /// for more than [`SLOW_JOB`].
    pub(super) fn check_cancelled(&self) -> Result<(), CommandFault> {
        let now = self.front.host.now();
        let is_abandoned = |running: &SubmittedJob| {
            let is_useless = running.caller.is_disconnected.get() && running.job.only_walks();
            let is_endless =
                running.caller.has_closed() && self.timing.walks > MAX_SCANS_AFTER_CLOSE;
            (is_useless || is_endless) && now.since(running.began) > DISCONNECT_GRACE
        };
        if self.timing.running.is_some_and(is_abandoned) {
            return Err(CommandFault::Abandoned);
        }
        match self.timing.holds_up_since {
            Some(began) if now.since(began) > SLOW_JOB => Err(CommandFault::Slow),
            _ => Ok(()),
        }
    }

    /// Awaits `work`, but only until the attempt's deadline, which may be earlier than the timeout of `work`.
    /// A timeout drops the future, so `work` must be read-only.
    pub(crate) async fn with_timeout<T, E: Into<CommandFault>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, CommandFault> {
        let mut work = pin!(work);
        let mut timer = None;
        poll_fn(|cx| {
            if let Poll::Ready(done) = work.as_mut().poll(cx) {
                return Poll::Ready(done.map_err(Into::into));
            }
            let Some(left) = self.time_left() else {
                return Poll::Pending;
            };
            let sleep = || Box::pin(self.front.host.sleep(left + DEADLINE_GRACE));
            let slept = timer.get_or_insert_with(sleep).as_mut().poll(cx);
            slept.map(|()| Err(CommandFault::Late(self.front.deadline)))
        })
        .await
    }
}
