//! Waiting for envelopes on a link.
//!
//! One of the waiting tasks has the turn: it polls the socket or sleeps on it, and dispatches
//! envelopes to all tasks. Each other task sleeps until its envelope is dispatched or the turn is
//! free.
//!
//! # Invariants
//! 1. While any task waits, one task polls or has been notified that the turn is free.
//! 2. A notified task tries to take the turn, or passes the notification on.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use ramkeep_wire::Micros;
use ramkeep_wire::envelope::Envelope;

use super::call_error::CallError;
use super::sharing::Link;
use crate::net::clock;
use crate::net::polling::{PollPolicy, pause};

/// Polls of the socket between two yields to the runtime.
const SPINS_PER_YIELD: u32 = 16;

/// Receives until `check` is ready, the link is closed or `deadline` has passed. Polls while the
/// link's traffic is dense, and sleeps otherwise.
///
/// Envelopes go to `dispatch`, which wakes those that wait for them. `check` is like a future's
/// `poll`: when it isn't ready, it has arranged for the context's waker to be woken.
///
/// # Errors
/// When the link is closed or the deadline has passed, after a last `check`.
pub async fn poll_until<T>(
    link: &Link,
    deadline: Option<Micros>,
    mut dispatch: impl FnMut(Envelope<'_>),
    mut check: impl FnMut(&mut Context<'_>) -> Poll<T>,
) -> Result<T, CallError> {
    loop {
        if let Some(turn) = PollTurn::take(link) {
            return turn.wait(deadline, &mut dispatch, &mut check).await;
        }
        // If this is dropped after it was notified, it passes the notification on.
        let turn_is_free = link.inner().turn_is_free.notified();
        if let Some(outcome) = sleep(turn_is_free, deadline, &mut check).await {
            return outcome;
        }
    }
}

/// Sleeps until `check` is ready, `event` happens (`None`), or the deadline passes.
async fn sleep<T>(
    event: impl Future<Output = ()>,
    deadline: Option<Micros>,
    check: &mut impl FnMut(&mut Context<'_>) -> Poll<T>,
) -> Option<Result<T, CallError>> {
    let mut event = pin!(event);
    let mut late = pin!(sleep_until(deadline));
    poll_fn(|cx| {
        // An answer that has arrived wins over a deadline that has passed.
        if let Poll::Ready(found) = check(cx) {
            return Poll::Ready(Some(Ok(found)));
        }
        if event.as_mut().poll(cx).is_ready() {
            return Poll::Ready(None);
        }
        late.as_mut().poll(cx).map(|()| Some(Err(CallError::Deadline)))
    })
    .await
}

fn ready_or<T>(polled: Poll<T>, error: CallError) -> Result<T, CallError> {
    match polled {
        Poll::Ready(found) => Ok(found),
        Poll::Pending => Err(error),
    }
}

async fn sleep_until(deadline: Option<Micros>) {
    match deadline {
        Some(deadline) => tokio::time::sleep(deadline.since(clock::now())).await,
        None => std::future::pending().await,
    }
}

/// The token of the task that receives for all waiting tasks. Dropping it notifies the next task.
struct PollTurn<'a> {
    link: &'a Link,
    policy: PollPolicy,
}

impl Drop for PollTurn<'_> {
    fn drop(&mut self) {
        let inner = self.link.inner();
        *inner.policy.lock() = self.policy;
        // Free the turn before notifying, or the woken task could find it taken and sleep again.
        inner.has_poller.store(false, Ordering::Release);
        inner.turn_is_free.notify_one();
    }
}

/// What the polling task does next.
enum WaitStep<T> {
    Done(Result<T, CallError>),
    Yield,
    Sleep,
}

impl<'a> PollTurn<'a> {
    fn take(link: &'a Link) -> Option<Self> {
        let inner = link.inner();
        if inner.has_poller.swap(true, Ordering::Acquire) {
            return None;
        }
        let mut policy = *inner.policy.lock();
        policy.start(clock::now());
        Some(Self { link, policy })
    }

    async fn wait<T>(
        mut self,
        deadline: Option<Micros>,
        dispatch: &mut impl FnMut(Envelope<'_>),
        check: &mut impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Result<T, CallError> {
        loop {
            match poll_fn(|cx| Poll::Ready(self.spin(cx, dispatch, check))).await {
                WaitStep::Done(outcome) => return outcome,
                WaitStep::Yield => {
                    tokio::task::yield_now().await;
                    if deadline.is_some_and(|deadline| clock::now() >= deadline) {
                        let last = poll_fn(|cx| Poll::Ready(check(cx))).await;
                        return ready_or(last, CallError::Deadline);
                    }
                }
                WaitStep::Sleep => {
                    if let Some(outcome) = sleep(self.link.ready(), deadline, check).await {
                        return outcome;
                    }
                }
            }
        }
    }

    /// Polls the socket a few times.
    fn spin<T>(
        &mut self,
        cx: &mut Context<'_>,
        dispatch: &mut impl FnMut(Envelope<'_>),
        check: &mut impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> WaitStep<T> {
        if let Poll::Ready(found) = check(cx) {
            return WaitStep::Done(Ok(found));
        }
        for _ in 0..SPINS_PER_YIELD {
            if self.link.try_receive(dispatch) > 0 {
                self.policy.traffic(clock::now());
                return match check(cx) {
                    Poll::Ready(found) => WaitStep::Done(Ok(found)),
                    // The woken tasks run before the next poll.
                    Poll::Pending => WaitStep::Yield,
                };
            }
            if let Some(reason) = self.link.inner().closed.get() {
                return WaitStep::Done(ready_or(check(cx), reason.clone().into()));
            }
            if !self.policy.should_poll(clock::now()) {
                return WaitStep::Sleep;
            }
            pause();
        }
        WaitStep::Yield
    }
}
