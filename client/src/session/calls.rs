//! Calls. A call is the group of operations that one caller waits for.
//!
//! # Invariants
//! 1. A call is *over* when all its operations have their results. Its waker is then woken, once.
//! 2. Only the results of calls that are over count as *ready*. A driver may stop receiving while too many
//!    bytes are ready. That cannot deadlock, because callers need no further answer to take those results.

use std::collections::BTreeMap;
use std::task::Waker;

use ramkeep_wire::Micros;

use super::OpId;
use crate::error::Error;
use crate::types::Outcome;

/// Identifies a call while it is open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(u32);

#[derive(Debug, Default)]
struct OpenCall {
    open: bool,
    remaining: usize,
    /// The bytes of the results that have arrived while the call is not over yet.
    partial_bytes: usize,
    /// The bytes of its results that its caller can take.
    ready_bytes: usize,
    waker: Option<Waker>,
}

/// A slab of the open calls, and the wakers of their callers.
#[derive(Debug, Default)]
pub(super) struct OpenCalls {
    all: Vec<OpenCall>,
    free: Vec<CallId>,
    waiting: usize,
    /// The bytes of the results that callers can take.
    ready_bytes: usize,
    pub(super) max_ready_bytes: Option<usize>,
    /// How many of the latest calls in a row were *lone*: they opened while no other call was open.
    lone: u32,
    /// The callers' unanswered requests to the coordinators, and their commits.
    requests: BTreeMap<OpId, CallId>,
    last_request: u64,
    /// The results of requests and commits, which have no slot, and the results that were moved out of their
    /// slots.
    results: BTreeMap<OpId, Result<Outcome, Error>>,
    /// The tasks that the driver must wake.
    wakes: Vec<Waker>,
    /// Callers that wait for capacity, or for a map.
    capacity_waiters: Vec<Waker>,
    /// The earliest deadline of those callers.
    capacity_deadline: Option<Micros>,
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

    /// Counts a finished operation, whose result has `bytes`. The last one wakes the caller.
    #[inline]
    pub(super) fn finish(&mut self, id: CallId, bytes: usize) {
        let call = &mut self.all[id.0 as usize];
        assert!(call.open, "a closed call has no operation");
        assert!(call.remaining > 0, "an operation gets one result");
        call.remaining -= 1;
        call.partial_bytes += bytes;
        if call.remaining == 0 {
            self.waiting -= 1;
            self.ready_bytes += call.partial_bytes;
            call.ready_bytes += std::mem::take(&mut call.partial_bytes);
            self.wakes.extend(call.waker.take());
        }
    }

    #[inline]
    pub(super) fn open(&mut self) -> CallId {
        self.lone = if self.free.len() == self.all.len() { self.lone.saturating_add(1) } else { 0 };
        let id = self.free.pop().unwrap_or_else(|| {
            self.all.push(OpenCall::default());
            CallId(self.all.len() as u32 - 1)
        });
        let call = &mut self.all[id.0 as usize];
        call.open = true;
        call.remaining = 0;
        id
    }

    #[inline]
    pub(super) fn is_over(&self, call: CallId) -> bool {
        self.all[call.0 as usize].remaining == 0
    }

    #[inline]
    pub(super) fn close(&mut self, call: CallId) {
        let closed = &mut self.all[call.0 as usize];
        assert!(closed.open, "a call is closed once");
        closed.open = false;
        closed.waker = None;
        closed.partial_bytes = 0;
        self.ready_bytes -= std::mem::take(&mut closed.ready_bytes);
        if closed.remaining > 0 {
            self.waiting -= 1;
        }
        self.free.push(call);
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Whether there is a *backlog*: the results that callers can take exceed `max_ready_bytes`.
    #[inline]
    pub(super) fn is_backlogged(&self) -> bool {
        self.max_ready_bytes.is_some_and(|max| self.ready_bytes > max)
    }

    #[cfg(feature = "shell")]
    pub(super) fn count(&self) -> usize {
        self.all.len() - self.free.len()
    }

    pub(super) fn lone_calls(&self) -> u32 {
        self.lone
    }

    #[inline]
    pub(super) fn follow(&mut self, call: CallId, waker: &Waker) {
        let open = &mut self.all[call.0 as usize];
        if !open.waker.as_ref().is_some_and(|old| old.will_wake(waker)) {
            open.waker = Some(waker.clone());
        }
    }

    #[cfg(feature = "shell")]
    pub(super) fn unfollow(&mut self, call: CallId) {
        self.all[call.0 as usize].waker = None;
    }

    pub(super) fn wake_callers(&mut self) {
        let calls = self.all.iter_mut();
        self.wakes.extend(calls.filter_map(|call| call.waker.take()));
        self.wake_capacity_waiters();
    }

    pub(super) fn wait_for_capacity(&mut self, waker: &Waker, deadline: Micros) {
        self.capacity_waiters.push(waker.clone());
        self.capacity_deadline =
            Some(self.capacity_deadline.map_or(deadline, |at| at.min(deadline)));
    }

    /// Wakes the callers that wait for capacity or for a map, so that they check again.
    #[inline]
    pub(super) fn wake_capacity_waiters(&mut self) {
        if self.capacity_deadline.take().is_some() {
            self.wakes.append(&mut self.capacity_waiters);
        }
    }

    #[inline]
    pub(super) fn has_callers(&self) -> bool {
        self.waiting() > 0 || !self.capacity_waiters.is_empty()
    }

    pub(super) fn wake(&mut self, waker: Waker) {
        self.wakes.push(waker);
    }

    #[inline]
    pub(super) fn has_wakes(&self) -> bool {
        !self.wakes.is_empty()
    }

    #[inline]
    pub(super) fn take_wakes(&mut self, empty: Vec<Waker>) -> Vec<Waker> {
        debug_assert!(empty.is_empty());
        std::mem::replace(&mut self.wakes, empty)
    }

    /// When the first caller that waits for capacity must be woken.
    pub(super) fn next_timeout(&self) -> Option<Micros> {
        self.capacity_deadline
    }

    /// Allocates an id for work that has no slot, such as a commit.
    pub(super) fn next_request(&mut self) -> OpId {
        self.last_request += 1;
        OpId::control(self.last_request)
    }

    /// Makes `call` wait for a commit, or for a request to the coordinators.
    pub(super) fn add_request(&mut self, op: OpId, call: CallId) {
        self.requests.insert(op, call);
        self.add(call);
    }

    /// Whether a caller still waits for this request.
    pub(super) fn awaits(&self, op: OpId) -> bool {
        self.requests.contains_key(&op)
    }

    /// Gives a request its result, unless it was cancelled.
    pub(super) fn finish_request(&mut self, op: OpId, result: Result<Outcome, Error>) {
        if let Some(call) = self.requests.remove(&op) {
            self.keep_result(op, result);
            self.finish(call, 0);
        }
    }

    /// Keeps a result that no slot holds, until the caller takes it.
    pub(super) fn keep_result(&mut self, op: OpId, result: Result<Outcome, Error>) {
        self.results.insert(op, result);
    }

    pub(super) fn take_result(&mut self, op: OpId) -> Option<Result<Outcome, Error>> {
        self.results.remove(&op)
    }

    /// Forgets a cancelled operation, whose capacity other callers may use.
    pub(super) fn cancel(&mut self, op: OpId) {
        self.requests.remove(&op);
        self.results.remove(&op);
        self.wake_capacity_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_over_with_its_last_operation() {
        let mut calls = OpenCalls::default();
        let call = calls.open();
        calls.add(call);
        calls.add(call);
        calls.follow(call, Waker::noop());
        calls.finish(call, 0);
        assert!(!calls.is_over(call) && calls.wakes.is_empty());
        calls.finish(call, 0);
        assert!(calls.is_over(call) && calls.wakes.len() == 1);
        calls.close(call);
        assert_eq!(calls.waiting(), 0);
    }

    #[test]
    fn only_results_that_a_caller_can_take_are_a_backlog() {
        let mut calls = OpenCalls { max_ready_bytes: Some(100), ..OpenCalls::default() };
        let call = calls.open();
        calls.add(call);
        calls.add(call);
        calls.finish(call, 1_000);
        assert!(!calls.is_backlogged());
        calls.finish(call, 1);
        assert!(calls.is_backlogged());
        calls.close(call);
        assert_eq!(calls.ready_bytes, 0);
    }
}
