//! Calls: what one caller waits for, one operation or many.
//!
//! # Invariants
//! 1. A call is over when none of its operations remains; its waker is then woken, once.
//! 2. A call that waits and may lead is in `followers`.

use std::collections::VecDeque;
use std::task::Waker;

/// A call's place in the table, from its opening until it is closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(u32);

#[derive(Debug, Default)]
struct OpenCall {
    open: bool,
    remaining: usize,
    may_lead: bool,
    waker: Option<Waker>,
    listed: bool,
}

/// The calls under way.
#[derive(Debug, Default)]
pub(crate) struct OpenCalls {
    calls: Vec<OpenCall>,
    free: Vec<CallId>,
    /// Waiting calls that may become the leader. Finished ones are skipped later.
    followers: VecDeque<CallId>,
    waiting: usize,
    /// Calls in a row that opened while no other was open.
    lone: u32,
}

impl OpenCalls {
    /// Opens a call with no operations.
    #[inline]
    pub(crate) fn open(&mut self, may_lead: bool) -> CallId {
        let is_lone = self.free.len() == self.calls.len();
        self.lone = if is_lone {
            self.lone.saturating_add(1)
        } else {
            0
        };
        let id = self.free.pop().unwrap_or_else(|| {
            self.calls.push(OpenCall::default());
            CallId(self.calls.len() as u32 - 1)
        });
        let call = &mut self.calls[id.0 as usize];
        call.open = true;
        call.remaining = 0;
        call.may_lead = may_lead;
        id
    }

    pub(crate) fn lone(&self) -> u32 {
        self.lone
    }

    /// Frees the call's id.
    #[inline]
    pub(crate) fn close(&mut self, id: CallId) {
        let call = &mut self.calls[id.0 as usize];
        debug_assert!(call.open);
        call.open = false;
        call.waker = None;
        if call.remaining > 0 {
            self.waiting -= 1;
        }
        self.free.push(id);
    }

    /// Calls with operations that are not over.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Counts a new operation of the call.
    #[inline]
    pub(crate) fn add(&mut self, id: CallId) {
        let call = &mut self.calls[id.0 as usize];
        if call.remaining == 0 {
            self.waiting += 1;
        }
        call.remaining += 1;
    }

    /// Counts a finished operation. The last one wakes the caller.
    #[inline]
    pub(crate) fn finish(&mut self, id: CallId, wakes: &mut Vec<Waker>) {
        let call = &mut self.calls[id.0 as usize];
        debug_assert!(call.open && call.remaining > 0);
        call.remaining -= 1;
        if call.remaining == 0 {
            self.waiting -= 1;
            wakes.extend(call.waker.take());
        }
    }

    /// Whether none of its operations remains.
    #[inline]
    pub(crate) fn is_over(&self, id: CallId) -> bool {
        self.calls[id.0 as usize].remaining == 0
    }

    /// Registers `waker`, which is woken when the call is over or becomes the leader.
    #[inline]
    pub(crate) fn follow(&mut self, id: CallId, waker: &Waker) {
        let call = &mut self.calls[id.0 as usize];
        if !call.waker.as_ref().is_some_and(|old| old.will_wake(waker)) {
            call.waker = Some(waker.clone());
        }
        if call.may_lead && !call.listed {
            call.listed = true;
            self.followers.push_back(id);
        }
    }

    /// Drops the call's waker.
    #[cfg(feature = "shell")]
    pub(crate) fn unfollow(&mut self, id: CallId) {
        self.calls[id.0 as usize].waker = None;
    }

    /// Takes the first waiting call that may lead, with its waker.
    pub(crate) fn next_leader(&mut self) -> Option<(CallId, Waker)> {
        while let Some(id) = self.followers.pop_front() {
            let call = &mut self.calls[id.0 as usize];
            call.listed = false;
            if call.open
                && call.may_lead
                && call.remaining > 0
                && let Some(waker) = call.waker.take()
            {
                return Some((id, waker));
            }
        }
        None
    }

    /// Wakes all.
    pub(crate) fn wake_all(&mut self, wakes: &mut Vec<Waker>) {
        wakes.extend(self.calls.iter_mut().filter_map(|call| call.waker.take()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_over_with_its_last_operation() {
        let (mut calls, mut wakes) = (OpenCalls::default(), Vec::new());
        let id = calls.open(true);
        calls.add(id);
        calls.add(id);
        calls.follow(id, Waker::noop());
        calls.finish(id, &mut wakes);
        assert!(!calls.is_over(id) && wakes.is_empty());
        calls.finish(id, &mut wakes);
        assert!(calls.is_over(id) && wakes.len() == 1);
        calls.close(id);
        assert_eq!(calls.waiting(), 0);
    }

    #[test]
    fn only_those_that_wait_and_may_lead_are_made_leaders() {
        let (mut calls, mut wakes) = (OpenCalls::default(), Vec::new());
        let [over, control, waiting] = [true, false, true].map(|may_lead| {
            let id = calls.open(may_lead);
            calls.add(id);
            calls.follow(id, Waker::noop());
            id
        });
        calls.finish(over, &mut wakes);
        assert_eq!(calls.next_leader().map(|(id, _)| id), Some(waiting));
        assert!(calls.next_leader().is_none());
        assert!(!calls.is_over(control));
    }
}
