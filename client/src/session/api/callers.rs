//! The methods for callers: they open calls, begin operations, wait, and take the results.

use std::task::Waker;

use ramkeep_wire::coordinator::Request;
#[cfg(feature = "shell")]
use ramkeep_wire::coordinator::Tablet;
use ramkeep_wire::data::Item;
use ramkeep_wire::{Micros, ServerId, TableId};

use super::ClientSession;
use crate::error::Error;
use crate::operations::AnyOperation;
#[cfg(feature = "shell")]
use crate::session::capacity::{Capacity, WINDOW, WINDOW_BYTES};
use crate::session::cluster::AnswerOwner;
use crate::session::commit_state::DECISION_TIMEOUT;
use crate::session::measuring::RetryableCommit;
use crate::session::slots::StepOwner;
use crate::session::{CallId, NotStarted, OpId};
use crate::transaction::Prepares;
use crate::types::Outcome;

impl<L: Clone> ClientSession<L> {
    /// Opens an empty call.
    #[inline]
    pub fn open(&mut self) -> CallId {
        self.calls.open()
    }

    /// Begins an operation of `call`, which ends at `deadline` at the latest.
    ///
    /// # Errors
    /// If the session is at capacity, or the operation cannot succeed.
    #[inline]
    pub fn begin<'o>(
        &mut self,
        now: Micros,
        call: CallId,
        operation: impl Into<AnyOperation<'o>>,
        deadline: Micros,
    ) -> Result<OpId, NotStarted> {
        let operation = operation.into();
        let mut buffer = [0; 8];
        self.begin_item(now, call, operation, &mut operation.item(&mut buffer), deadline)
    }

    /// Begins an operation whose item is built already.
    #[inline(always)]
    fn begin_item(
        &mut self,
        now: Micros,
        call: CallId,
        operation: AnyOperation<'_>,
        item: &mut Item<'_>,
        deadline: Micros,
    ) -> Result<OpId, NotStarted> {
        let op = self.dispatcher.begin(now, call, operation, item, deadline, &mut self.cluster)?;
        self.calls.add(call);
        Ok(op)
    }

    /// Begins as many operations of `call` as there is capacity for. Appends the id of each to `begun`,
    /// or an error if the operation is invalid or late.
    pub fn begin_many<'o>(
        &mut self,
        now: Micros,
        call: CallId,
        operations: impl Iterator<Item = AnyOperation<'o>>,
        deadline: Micros,
        begun: &mut Vec<Result<OpId, Error>>,
    ) {
        for operation in operations {
            begun.push(match self.begin(now, call, operation, deadline) {
                Ok(op) => Ok(op),
                Err(NotStarted::Refused(error)) => Err(error),
                Err(NotStarted::Full) => return,
            });
        }
    }

    /// Begins a request of `call` to the coordinators. Its result is [`Outcome::Answer`] unless the
    /// coordinators refuse. The session fills in the request's field `once`, so that a change such as
    /// creating a table runs only once, however often it is sent.
    ///
    /// # Errors
    /// If the session is at capacity, or the operation cannot succeed.
    pub fn ask(
        &mut self,
        call: CallId,
        request: Request,
        deadline: Micros,
    ) -> Result<OpId, NotStarted> {
        self.needs_driver = true;
        self.dispatcher.sweep_if_fatal(&self.cluster);
        let op = self.calls.next_request();
        self.cluster.ask(op, request, deadline)?;
        self.calls.add_request(op, call);
        Ok(op)
    }

    /// The master that the cached map names for a key.
    #[must_use]
    pub fn master_of(&self, table: TableId, key: &[u8]) -> Option<ServerId> {
        self.cluster.routes().owner_of(table, key)
    }

    /// Whether the cached map has a whole table on one master.
    #[must_use]
    pub fn is_on_one_master(&self, table: TableId) -> bool {
        self.cluster.routes().is_on_one_master(table)
    }

    /// The tablets of a table in the cached map.
    #[cfg(feature = "shell")]
    pub(crate) fn tablets_of(&self, table: TableId) -> Option<&[Tablet]> {
        Some(&self.cluster.routes().table(table)?.tablets)
    }

    /// Begins a commit of at least one key.
    pub(crate) fn commit(
        &mut self,
        now: Micros,
        call: CallId,
        prepares: &Prepares,
        deadline: Micros,
    ) -> Result<OpId, NotStarted> {
        let request = self.calls.next_request();
        let commit = RetryableCommit { request, prepares: prepares.clone(), deadline };
        self.commits.begin(now, commit, &mut self.dispatcher, &mut self.cluster)?;
        self.calls.add_request(request, call);
        Ok(request)
    }

    /// Sends an item that changes no object, if there is capacity. Its answer is dropped.
    pub(crate) fn send_detached(&mut self, now: Micros, item: &Item<'_>) {
        let detached = StepOwner { id: self.calls.next_request(), index: 0 };
        let deadline = now + DECISION_TIMEOUT;
        self.dispatcher.begin_query(now, detached, item, deadline, &mut self.cluster);
    }

    /// Registers `waker`, which is woken when the call is over or becomes the poller.
    #[inline]
    pub fn follow(&mut self, call: CallId, waker: &Waker) {
        self.calls.follow(call, waker);
    }

    /// Registers a caller that waits for capacity or a map. It is woken by `deadline`.
    pub fn wait_for_room(&mut self, waker: &Waker, deadline: Micros) {
        self.calls.wait_for_capacity(waker, deadline);
    }

    /// Whether all operations of the call have their results.
    #[must_use]
    #[inline]
    pub fn is_over(&self, call: CallId) -> bool {
        self.calls.is_over(call)
    }

    /// Takes the result of an operation of a finished call.
    ///
    /// # Errors
    /// The operation's error.
    ///
    /// # Panics
    /// If the call is not over, or the result was taken before.
    #[inline]
    pub fn take(&mut self, op: OpId) -> Result<Outcome, Error> {
        self.calls.wake_capacity_waiters();
        let result = self.dispatcher.take(op).or_else(|| self.calls.take_result(op));
        result.expect("a call that is over has its results")
    }

    /// Discards the operation's result. The caller must close the call next. An operation that was
    /// sent may still be applied.
    pub fn cancel(&mut self, op: OpId) {
        if op.is_control() {
            self.cluster.conversation_mut().cancel(&AnswerOwner::Caller(op));
        }
        self.dispatcher.cancel(op);
        self.calls.cancel(op);
    }

    /// Closes a call whose operations were all taken or cancelled.
    #[inline]
    pub fn close(&mut self, call: CallId) {
        let was_backlogged = self.calls.is_backlogged();
        self.calls.close(call);
        self.needs_driver |= was_backlogged && !self.calls.is_backlogged();
    }
}

#[cfg(feature = "shell")]
impl<L: Clone> ClientSession<L> {
    /// Like [`ClientSession::begin_many`], but begins only the first window of the operations.
    pub(crate) fn begin_window<'o>(
        &mut self,
        now: Micros,
        call: CallId,
        operations: impl Iterator<Item = AnyOperation<'o>>,
        deadline: Micros,
        begun: &mut Vec<Result<OpId, Error>>,
    ) {
        let mut bytes = 0;
        for operation in operations.take(WINDOW) {
            let mut buffer = [0; 8];
            let mut item = operation.item(&mut buffer);
            bytes += Capacity::of_item(&item).bytes;
            match self.begin_item(now, call, operation, &mut item, deadline) {
                Ok(op) => begun.push(Ok(op)),
                Err(NotStarted::Refused(error)) => begun.push(Err(error)),
                Err(NotStarted::Full) => break,
            }
            if bytes >= WINDOW_BYTES {
                break;
            }
        }
    }

    /// Undoes [`ClientSession::follow`].
    pub(crate) fn unfollow(&mut self, call: CallId) {
        self.calls.unfollow(call);
    }

    /// Limits the bytes of results that callers have not taken yet. Above the limit, the session is
    /// backlogged.
    pub(crate) fn limit_ready_results(&mut self, bytes: usize) {
        self.calls.max_ready_bytes = Some(bytes);
    }

    /// Whether the driver must leave the servers' answers unread, until callers have taken their results.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.calls.is_backlogged()
    }

    /// The unused capacity.
    pub(crate) fn free_capacity(&self) -> Capacity {
        let open = self.cluster.conversation().open_requests();
        let requests = crate::limits::MAX_CONTROL.saturating_sub(open);
        Capacity { requests, ..self.dispatcher.free_capacity() }
    }

    /// Whether half of the window of rpc ids is used. The window begins at the oldest unanswered mutation,
    /// and new mutations must wait when it is full.
    pub(crate) fn is_short_of_rpc_ids(&self) -> bool {
        (self.free_capacity().rpc_ids as u64) < ramkeep_wire::limits::MAX_RPC_WINDOW / 2
    }

    /// Frees the slots of finished operations. Their results can still be taken.
    pub(crate) fn set_results_aside(&mut self) {
        self.dispatcher.set_results_aside(&mut self.calls);
    }
}
