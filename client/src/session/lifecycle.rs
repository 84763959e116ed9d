//! How an operation begins and ends.

use ramkeep_wire::data::{self, Item};
use ramkeep_wire::{Micros, RpcId};

use super::coordinators::AnswerOwner;
use super::slots::{Awaited, EndedStep, OperationPhase};
use super::{CallId, ClientSession, LATE, NotStarted, OpId};
use crate::error::Error;
use crate::limits::{MAX_PENDING, MAX_PENDING_BYTES};
use crate::operations::AnyOperation;
use crate::types::{Operation, Outcome};

impl<L: Clone> ClientSession<L> {
    /// Begins an operation of `call`, which ends at `deadline` at the latest.
    ///
    /// # Errors
    /// When there is no room for it now, or it can't succeed.
    #[inline]
    pub fn begin(
        &mut self,
        now: Micros,
        call: CallId,
        operation: Operation<'_>,
        deadline: Micros,
    ) -> Result<OpId, NotStarted> {
        self.begin_any(now, call, operation.into(), deadline)
    }

    /// [`ClientSession::begin`] for any operation.
    ///
    /// # Errors
    /// When there is no room for it now, or it can't succeed.
    #[inline]
    pub fn begin_any(
        &mut self,
        now: Micros,
        call: CallId,
        operation: AnyOperation<'_>,
        deadline: Micros,
    ) -> Result<OpId, NotStarted> {
        let mut buffer = [0; 8];
        self.begin_item(now, call, operation, &mut operation.item(&mut buffer), deadline)
    }

    /// Begins an operation whose item is built already.
    #[inline(always)]
    pub(super) fn begin_item(
        &mut self,
        now: Micros,
        call: CallId,
        operation: AnyOperation<'_>,
        item: &mut Item<'_>,
        deadline: Micros,
    ) -> Result<OpId, NotStarted> {
        operation.check_limits(item)?;
        if now >= deadline {
            return Err(LATE.into());
        }
        if !self.has_room(item) {
            return Err(NotStarted::Full);
        }
        if item.op.mutates() {
            item.rpc = self.rpcs.give();
            if let Some(request) = self.lease.want(now) {
                self.ask_about_lease(request);
                self.attention = true;
            }
        }
        let scan = operation.scan_position();
        let hash = self.routing_hash(item, scan);
        let op = self.slots.begin(call, item, hash, deadline, scan);
        self.calls.add(call);
        self.wake_bound = self.wake_bound.min(deadline);
        match operation.pause() {
            _ if !self.allows(item) => self.ask_version(op),
            Some(pause) => self.wait(op, Awaited::Time, now + pause),
            None => self.dispatch(now, op),
        }
        self.sweep_if_cut_off();
        Ok(op)
    }

    /// Begins as many operations of `call` as there is room for. Appends the id of each to `begun`,
    /// or an error if the operation is invalid or late.
    pub fn begin_many<'o>(
        &mut self,
        now: Micros,
        call: CallId,
        operations: impl Iterator<Item = Operation<'o>>,
        deadline: Micros,
        begun: &mut Vec<Result<OpId, Error>>,
    ) {
        self.begin_many_any(now, call, operations.map(Into::into), deadline, begun);
    }

    /// [`ClientSession::begin_many`] for any operations.
    pub fn begin_many_any<'o>(
        &mut self,
        now: Micros,
        call: CallId,
        operations: impl Iterator<Item = AnyOperation<'o>>,
        deadline: Micros,
        begun: &mut Vec<Result<OpId, Error>>,
    ) {
        for operation in operations {
            begun.push(match self.begin_any(now, call, operation, deadline) {
                Ok(op) => Ok(op),
                Err(NotStarted::Refused(error)) => Err(error),
                Err(NotStarted::Full) => return,
            });
        }
    }

    /// Whether the operation of this item may begin now.
    #[inline]
    pub(super) fn has_room(&self, item: &Item<'_>) -> bool {
        let count = self.slots.len();
        let bytes = self.slots.bytes() + data::item_len(item);
        (!item.op.mutates() || self.rpcs.has_room())
            && count < MAX_PENDING
            && (bytes <= MAX_PENDING_BYTES || count == 0)
    }

    /// Gives an operation on data its result, and tells its call.
    #[inline]
    pub(super) fn complete(&mut self, op: OpId, result: Result<Outcome, Error>) {
        let Some(slot) = self.slots.get(op) else {
            return;
        };
        if slot.rpc != RpcId(0) {
            self.rpcs.finish(slot.rpc);
        }
        if let Some(of) = slot.step {
            self.ended_steps.push_back(EndedStep { of, is_uncertain: slot.uncertain, result });
            return self.slots.abandon(op);
        }
        self.calls.finish(slot.call, &mut self.wakes);
        self.slots.finish(op, result);
    }

    /// The result of an operation of a call that is over.
    ///
    /// # Errors
    /// The operation's own.
    ///
    /// # Panics
    /// If the call is not over, or the result was taken before.
    #[inline]
    pub fn take(&mut self, op: OpId) -> Result<Outcome, Error> {
        self.wake_room();
        let result = self.slots.take(op).or_else(|| self.results.remove(&op));
        result.expect("a call that is over has its results")
    }

    /// Discards the operation's result. The caller must close the call next. An operation that was
    /// sent may still be applied.
    pub fn cancel(&mut self, op: OpId) {
        if op.is_control() {
            self.requests.remove(&op);
            self.conversation.cancel(&AnswerOwner::Caller(op));
        }
        if let Some(slot) = self.slots.get(op) {
            if slot.phase != OperationPhase::Done && slot.rpc != RpcId(0) {
                self.rpcs.finish(slot.rpc);
            }
            self.slots.abandon(op);
        } else {
            self.results.remove(&op);
        }
        self.wake_room();
    }
}
