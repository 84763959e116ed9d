//! Calls: what one caller waits for, one operation or many.
//!
//! A driver may let one waiting caller, the *poller*, poll the connections for all calls.
//!
//! # Invariants
//! 1. A call is over when none of its operations remains; its waker is then woken, once.
//! 2. A call that waits and may poll is in `candidates`.

use std::collections::VecDeque;
use std::task::Waker;

use super::ClientSession;

/// Identifies what one caller waits for, from its opening until it is closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(u32);

#[derive(Debug, Default)]
struct OpenCall {
    open: bool,
    remaining: usize,
    may_poll: bool,
    waker: Option<Waker>,
    is_candidate: bool,
}

/// The calls under way.
#[derive(Debug, Default)]
pub(super) struct OpenCalls {
    all: Vec<OpenCall>,
    free: Vec<CallId>,
    /// Waiting calls that may become the poller. Finished ones are skipped later.
    candidates: VecDeque<CallId>,
    waiting: usize,
    /// Calls in a row that opened while no other was open.
    lone: u32,
}

impl OpenCalls {
    /// Counts a new operation of the call.
    #[inline]
    pub(super) fn add(&mut self, id: CallId) {
        let call = &mut self.all[id.0 as usize];
        if call.remaining == 0 {
            self.waiting += 1;
        }
        call.remaining += 1;
    }

    /// Counts a finished operation. The last one wakes the caller.
    #[inline]
    pub(super) fn finish(&mut self, id: CallId, wakes: &mut Vec<Waker>) {
        let call = &mut self.all[id.0 as usize];
        debug_assert!(call.open && call.remaining > 0);
        call.remaining -= 1;
        if call.remaining == 0 {
            self.waiting -= 1;
            wakes.extend(call.waker.take());
        }
    }
}

impl<L: Clone> ClientSession<L> {
    /// Opens an empty call. With `may_poll`, [`ClientSession::choose_poller`] may choose it.
    #[inline]
    pub fn open(&mut self, may_poll: bool) -> CallId {
        let calls = &mut self.calls;
        calls.lone = match calls.free.len() == calls.all.len() {
            true => calls.lone.saturating_add(1),
            false => 0,
        };
        let id = calls.free.pop().unwrap_or_else(|| {
            calls.all.push(OpenCall::default());
            CallId(calls.all.len() as u32 - 1)
        });
        let call = &mut calls.all[id.0 as usize];
        call.open = true;
        call.remaining = 0;
        call.may_poll = may_poll;
        id
    }

    /// Whether the call's results are there.
    #[must_use]
    #[inline]
    pub fn is_over(&self, call: CallId) -> bool {
        self.calls.all[call.0 as usize].remaining == 0
    }

    /// The caller is done with the call: the results of its operations were taken, or they were
    /// cancelled.
    #[inline]
    pub fn close(&mut self, call: CallId) {
        let closed = &mut self.calls.all[call.0 as usize];
        debug_assert!(closed.open);
        closed.open = false;
        closed.waker = None;
        if closed.remaining > 0 {
            self.calls.waiting -= 1;
        }
        self.calls.free.push(call);
    }

    /// Calls with operations that are not over.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.calls.waiting
    }

    /// How many of the latest calls in a row opened while no other was open.
    #[must_use]
    pub fn lone_calls(&self) -> u32 {
        self.calls.lone
    }

    /// Registers `waker`, which is woken when the call is over or becomes the poller.
    #[inline]
    pub fn follow(&mut self, call: CallId, waker: &Waker) {
        let open = &mut self.calls.all[call.0 as usize];
        if !open.waker.as_ref().is_some_and(|old| old.will_wake(waker)) {
            open.waker = Some(waker.clone());
        }
        if open.may_poll && !open.is_candidate {
            open.is_candidate = true;
            self.calls.candidates.push_back(call);
        }
    }

    /// Undoes [`ClientSession::follow`].
    #[cfg(feature = "shell")]
    pub(crate) fn unfollow(&mut self, call: CallId) {
        self.calls.all[call.0 as usize].waker = None;
    }

    /// Chooses a waiting call to poll the connections for all calls, and wakes it. `None`: no
    /// waiting call may poll.
    pub fn choose_poller(&mut self) -> Option<CallId> {
        while let Some(id) = self.calls.candidates.pop_front() {
            let call = &mut self.calls.all[id.0 as usize];
            call.is_candidate = false;
            if call.open
                && call.may_poll
                && call.remaining > 0
                && let Some(waker) = call.waker.take()
            {
                self.wakes.push(waker);
                return Some(id);
            }
        }
        None
    }

    #[doc(hidden)]
    pub fn pass_lead(&mut self) -> Option<CallId> {
        self.choose_poller()
    }

    /// Wakes every caller that waits.
    pub fn wake_callers(&mut self) {
        let calls = self.calls.all.iter_mut();
        self.wakes.extend(calls.filter_map(|call| call.waker.take()));
        self.wake_room();
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_rpc::Identity;

    use super::*;

    fn session() -> ClientSession<()> {
        ClientSession::new(Identity::new(None), vec!["a:1".to_owned()], [0; 16])
    }

    #[test]
    fn a_call_is_over_with_its_last_operation() {
        let mut session = session();
        let mut wakes = Vec::new();
        let call = session.open(true);
        session.calls.add(call);
        session.calls.add(call);
        session.follow(call, Waker::noop());
        session.calls.finish(call, &mut wakes);
        assert!(!session.is_over(call) && wakes.is_empty());
        session.calls.finish(call, &mut wakes);
        assert!(session.is_over(call) && wakes.len() == 1);
        session.close(call);
        assert_eq!(session.waiting(), 0);
    }

    #[test]
    fn only_a_call_that_waits_and_may_poll_becomes_the_poller() {
        let mut session = session();
        let [over, sleeping, waiting] = [true, false, true].map(|may_poll| {
            let call = session.open(may_poll);
            session.calls.add(call);
            session.follow(call, Waker::noop());
            call
        });
        session.calls.finish(over, &mut Vec::new());
        assert_eq!(session.choose_poller(), Some(waiting));
        assert!(session.has_wakes() && session.choose_poller().is_none());
        assert!(!session.is_over(sleeping));
    }
}
