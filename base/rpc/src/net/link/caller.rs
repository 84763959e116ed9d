//! Calls: a request, and the answer that repeats its correlation id. For control messages; data
//! operations keep tables of their own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_wire::envelope::{self, Envelope, Kind};
use ramkeep_wire::limits::MAX_PAYLOAD;

use crate::net::clock;
use crate::net::link::{CallError, Link, SendError, poll_until};

/// The maximum number of calls in flight on one link.
pub const MAX_CALLS: usize = 1_024;

/// Makes calls on a link. No other code may receive on that link. Clones share the link.
#[derive(Clone, Debug)]
pub struct Caller(Arc<CallerState>);

#[derive(Debug)]
struct CallerState {
    link: Link,
    calls: Mutex<BTreeMap<u64, CallSlot>>,
    next: AtomicU64,
    unmatched: AtomicU64,
}

#[derive(Debug)]
enum CallSlot {
    Waiting(Option<Waker>),
    Answered(Kind, Vec<u8>),
}

/// A call's slot in the table, given back when dropped.
struct CallGuard<'a> {
    inner: &'a CallerState,
    correlation: u64,
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.inner.calls.lock().remove(&self.correlation);
    }
}

impl Caller {
    /// Creates a caller that uses `link`.
    #[must_use]
    pub fn new(link: Link) -> Self {
        Self(Arc::new(CallerState {
            link,
            calls: Mutex::default(),
            next: AtomicU64::new(1),
            unmatched: AtomicU64::new(0),
        }))
    }

    #[must_use]
    pub fn link(&self) -> &Link {
        &self.0.link
    }

    /// The number of dropped envelopes that matched no pending call, as after a timeout.
    #[must_use]
    pub fn unmatched(&self) -> u64 {
        self.0.unmatched.load(Ordering::Relaxed)
    }

    /// Sends `payload` as `kind`, and waits for the payload of the answer.
    ///
    /// # Errors
    /// When there is no answer of the kind that belongs to `kind` within `timeout`.
    pub async fn call(
        &self,
        kind: Kind,
        payload: &[u8],
        timeout: Duration,
    ) -> Result<Vec<u8>, CallError> {
        if payload.len() > MAX_PAYLOAD {
            return Err(CallError::TooLong(payload.len()));
        }
        let inner = &*self.0;
        let deadline = clock::now() + timeout;
        let call = inner.begin()?;
        let header = inner.link.header(kind, call.correlation);
        inner.send(|out| envelope::append(out, header, payload))?;
        let (answered, payload) = poll_until(
            &inner.link,
            Some(deadline),
            |envelope| inner.dispatch(&envelope),
            |cx| inner.check(call.correlation, cx),
        )
        .await?;
        if answered.answers() == Some(kind) {
            Ok(payload)
        } else {
            Err(CallError::Unexpected(answered))
        }
    }
}

impl CallerState {
    fn begin(&self) -> Result<CallGuard<'_>, CallError> {
        let correlation = self.next.fetch_add(1, Ordering::Relaxed);
        let mut calls = self.calls.lock();
        if calls.len() >= MAX_CALLS {
            return Err(CallError::Busy);
        }
        calls.insert(correlation, CallSlot::Waiting(None));
        Ok(CallGuard { inner: self, correlation })
    }

    fn send(&self, append: impl FnOnce(&mut Vec<u8>)) -> Result<(), SendError> {
        let Err(error) = self.link.send(append) else {
            return Ok(());
        };
        // A peer that closed may have sent its reason.
        self.link.try_receive(&mut |envelope| self.dispatch(&envelope));
        match (error, self.link.closed_reason()) {
            (SendError::Closed(_), Some(reason)) => Err(reason.into()),
            (error, _) => Err(error),
        }
    }

    fn dispatch(&self, envelope: &Envelope<'_>) {
        let mut calls = self.calls.lock();
        match calls.get_mut(&envelope.header.correlation) {
            Some(slot @ CallSlot::Waiting(_)) => {
                let answered = CallSlot::Answered(envelope.header.kind, envelope.payload.to_vec());
                if let CallSlot::Waiting(Some(waker)) = std::mem::replace(slot, answered) {
                    waker.wake();
                }
            }
            _ => {
                self.unmatched.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    fn check(&self, correlation: u64, cx: &mut Context<'_>) -> Poll<(Kind, Vec<u8>)> {
        let mut calls = self.calls.lock();
        match calls.get_mut(&correlation) {
            Some(CallSlot::Answered(kind, payload)) => {
                Poll::Ready((*kind, std::mem::take(payload)))
            }
            Some(CallSlot::Waiting(waker)) => {
                if !waker.as_ref().is_some_and(|old| old.will_wake(cx.waker())) {
                    *waker = Some(cx.waker().clone());
                }
                Poll::Pending
            }
            None => Poll::Pending,
        }
    }
}
