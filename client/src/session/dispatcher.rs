//! The life of a data operation: it is routed to a server's queue, and retried until it has an
//! answer or reaches its deadline.
//!
//! A retry is easy for a read. For a write, the client must also know whether an earlier send may have
//! run, because that decides which retries are safe, and what a timeout tells the caller.
//!
//! ```text
//!   begin --> Queued --fill--> Sent --result--> Done
//!              ^  ^             | |
//!              |  +-------------+ |  connection lost: a mutation becomes `uncertain`
//!              +---- Waiting <----+  RetryLater or WrongServer: waits for a time or a map
//! ```
//!
//! Say that a write with rpc id 7 is sent to server 1, which crashes. The write becomes uncertain, and
//! waits until the map names server 2. It goes there with the same lease and id 7, so server 2 returns
//! the saved result if the write has run. If the deadline comes first, the error says `maybe_applied`.

use std::collections::VecDeque;

use ramkeep_coordinator_client::RpcIds;
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::{self, Item, Op, ResponseItem, Status};
use ramkeep_wire::{ClientLease, KeyHash, Micros, RpcId, ServerId};

use super::calls::OpenCalls;
use super::cluster::KnownCluster;
use super::map::Route;
use super::servers::ServerQueues;
use super::slots::{Awaited, EndedStep, OperationPhase, OperationSlot, Slots, StepOwner};
use super::{CallId, Capacity, DEADLINE_EXCEEDED, MAYBE_APPLIED, NotStarted, OpId};
use crate::counters::Counters;
use crate::error::Error;
use crate::limits::{
    DELAY_PER_WAITER, MAP_REFRESH_TIMEOUT, MAX_BUSY_BACKOFF, MAX_PENDING, MAX_PENDING_BYTES,
    MAX_SPIN_POSITION, MAX_SPINS, MAX_WAIT_RETRIES, backoff, outage_backoff,
};
use crate::operations::{AnyOperation, result_of};
use crate::types::Outcome;

/// The parameters of a *step*: an operation whose result goes to a commit, and not to a caller.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewStep {
    pub(super) of: StepOwner,
    pub(super) hash: KeyHash,
    pub(super) lease: ClientLease,
    pub(super) deadline: Micros,
}

/// The pending data operations.
#[derive(Debug)]
pub(super) struct Dispatcher {
    slots: Slots,
    rpcs: RpcIds,
    servers: ServerQueues,
    /// The steps that have ended while the session handles the current envelope, tick or lost connection.
    ended_steps: VecDeque<EndedStep>,
    /// A lower bound on the deadlines and retry times of all slots.
    wake_bound: Micros,
    needs_driver: bool,
    counters: Counters,
}

impl Dispatcher {
    pub(super) fn new() -> Self {
        Self {
            slots: Slots::default(),
            rpcs: RpcIds::default(),
            servers: ServerQueues::default(),
            ended_steps: VecDeque::new(),
            wake_bound: Micros::NEVER,
            needs_driver: false,
            counters: Counters::default(),
        }
    }

    pub(super) fn servers(&self) -> &ServerQueues {
        &self.servers
    }

    /// The servers' queues, for the events of their connections.
    pub(super) fn servers_mut(&mut self) -> &mut ServerQueues {
        &mut self.servers
    }

    pub(super) fn counters(&self) -> Counters {
        self.counters
    }

    /// Whether an operation has begun to wait for a timer or a coordinator. Resets the flag.
    #[inline]
    pub(super) fn take_attention(&mut self) -> bool {
        std::mem::take(&mut self.needs_driver)
    }

    /// Begins an operation of a call. `item` is the item of `operation`.
    #[inline(always)]
    pub(super) fn begin(
        &mut self,
        now: Micros,
        call: CallId,
        operation: AnyOperation<'_>,
        item: &mut Item<'_>,
        deadline: Micros,
        cluster: &mut KnownCluster,
    ) -> Result<OpId, NotStarted> {
        operation.check_limits(item)?;
        if now >= deadline {
            return Err(DEADLINE_EXCEEDED.into());
        }
        if !self.has_capacity(item) {
            return Err(NotStarted::Full);
        }
        if item.op.mutates() {
            item.rpc = self.allocate_rpc(now, cluster);
        }
        let scan = operation.scan_position();
        let hash = match scan {
            Some(position) => position.hash(),
            None => item.hash(cluster.routes().hasher()),
        };
        let op = self.slots.begin(call, item, hash, deadline, scan);
        self.wake_bound = self.wake_bound.min(deadline);
        if let AnyOperation::InterruptibleWait(_) = operation {
            self.slots.get_mut(op).expect("it has just begun").is_interruptible = true;
        }
        match operation.pause() {
            Some(pause) => self.wait(op, Awaited::Time, now + pause),
            None => self.dispatch(now, op, cluster),
        }
        self.sweep_if_fatal(cluster);
        Ok(op)
    }

    /// Begins an operation of a commit. There must be a free slot.
    pub(super) fn begin_step(
        &mut self,
        now: Micros,
        step: NewStep,
        item: &Item<'_>,
        cluster: &mut KnownCluster,
    ) -> OpId {
        let NewStep { of, hash, lease, deadline } = step;
        let op = self.slots.begin(CallId::default(), item, hash, deadline, None);
        let slot = self.slots.get_mut(op).expect("it has just begun");
        slot.step = Some(of);
        slot.lease = lease;
        self.wake_bound = self.wake_bound.min(deadline);
        self.dispatch(now, op, cluster);
        op
    }

    /// Begins a step that changes no object, if there is capacity. Returns whether it did.
    pub(super) fn begin_query(
        &mut self,
        now: Micros,
        of: StepOwner,
        item: &Item<'_>,
        deadline: Micros,
        cluster: &mut KnownCluster,
    ) -> bool {
        let has_capacity = self.has_capacity(item);
        if has_capacity {
            let hash = item.hash(cluster.routes().hasher());
            let step = NewStep { of, hash, lease: ClientLease::NONE, deadline };
            self.begin_step(now, step, item, cluster);
        }
        has_capacity
    }

    /// Sets the lease of a step that began without one, unless the step has reached its deadline meanwhile.
    pub(super) fn bind_step(&mut self, op: OpId, lease: ClientLease) {
        if let Some(slot) = self.slots.get_mut(op) {
            slot.lease = lease;
        }
    }

    /// Whether a server may have run this step. A step that has ended has no slot any more, and counts as
    /// run.
    pub(super) fn may_have_run(&self, op: OpId) -> bool {
        self.slots.get(op).is_none_or(|slot| {
            slot.uncertain || matches!(slot.phase, OperationPhase::Sent | OperationPhase::Abandoned)
        })
    }

    /// Takes the step that ended first. If `only` is set, takes that step only if it belongs to this owner.
    #[inline]
    pub(super) fn pop_ended_step(&mut self, only: Option<OpId>) -> Option<EndedStep> {
        self.ended_steps.pop_front_if(|step| only.is_none_or(|id| step.of.id == id))
    }

    /// Allocates the rpc id of a mutation. The first mutation also requests the lease.
    #[inline]
    pub(super) fn allocate_rpc(&mut self, now: Micros, cluster: &mut KnownCluster) -> RpcId {
        if cluster.want_lease() {
            self.needs_driver |= cluster.renew_lease(now);
        }
        self.rpcs.allocate()
    }

    /// Gives back an rpc id whose operation will never begin.
    pub(super) fn release_rpc(&mut self, rpc: RpcId) {
        self.rpcs.finish(rpc);
    }

    /// Whether the operation of this item may begin now.
    #[inline]
    fn has_capacity(&self, item: &Item<'_>) -> bool {
        let count = self.slots.len();
        let bytes = self.slots.bytes() + data::item_len(item);
        (!item.op.mutates() || self.rpcs.has_capacity())
            && count < MAX_PENDING
            // A session without pending operations accepts an item of any size, because waiting would free
            // nothing.
            && (bytes <= MAX_PENDING_BYTES || count == 0)
    }

    /// The unused capacity for data operations.
    #[inline]
    pub(super) fn free_capacity(&self) -> Capacity {
        Capacity {
            slots: MAX_PENDING - self.slots.len(),
            bytes: MAX_PENDING_BYTES.saturating_sub(self.slots.bytes()),
            rpc_ids: self.rpcs.available(),
            requests: 0,
        }
    }

    /// Completes a data operation, and notifies its call or commit.
    #[inline]
    fn complete(&mut self, op: OpId, result: Result<Outcome, Error>, calls: &mut OpenCalls) {
        let Some(slot) = self.slots.get(op) else {
            return;
        };
        if slot.rpc != RpcId(0) {
            self.rpcs.finish(slot.rpc);
        }
        if let Some(of) = slot.step {
            self.ended_steps.push_back(EndedStep { of, result });
            // No caller takes a step's result, so its slot need not wait for one.
            return self.slots.abandon(op);
        }
        calls.finish(slot.call, result.as_ref().map_or(0, Outcome::bytes));
        self.slots.finish(op, result);
    }

    /// Takes the result of an operation, if its slot holds one.
    #[inline]
    pub(super) fn take(&mut self, op: OpId) -> Option<Result<Outcome, Error>> {
        self.slots.take(op)
    }

    /// Moves the results of finished operations to `calls`, and frees their slots.
    #[cfg(feature = "shell")]
    pub(super) fn set_results_aside(&mut self, calls: &mut OpenCalls) {
        for index in 0..self.slots.high_water() {
            let (op, slot) = self.slots.at(index);
            if slot.phase == OperationPhase::Done
                && let Some(result) = self.slots.take(op)
            {
                calls.keep_result(op, result);
            }
        }
    }

    /// Abandons an operation, and frees its rpc id.
    pub(super) fn cancel(&mut self, op: OpId) {
        if let Some(slot) = self.slots.get(op) {
            // `complete` has freed the id of a finished operation already.
            if slot.phase != OperationPhase::Done && slot.rpc != RpcId(0) {
                self.rpcs.finish(slot.rpc);
            }
            self.slots.abandon(op);
        }
    }

    /// Queues an operation for the owner of its tablet, or makes it wait for a newer map.
    fn dispatch(&mut self, now: Micros, op: OpId, cluster: &mut KnownCluster) {
        let Some(slot) = self.slots.get(op) else {
            return;
        };
        let routes = cluster.routes();
        match routes.route(slot.table, slot.hash) {
            Route::Server(server)
                if self.servers.queue_for(now, server, op, &mut self.slots, routes) => {}
            Route::Server(_) | Route::NotServed => {
                let Some(slot) = self.slots.get_mut(op) else {
                    return;
                };
                slot.attempts += 1;
                let until = now + outage_backoff(slot.attempts);
                cluster.request_map();
                self.wait(op, Awaited::AnyMap, until);
            }
            Route::NoTable => {
                // The table may be newer than the cached map. Only a map that is requested after this point
                // can prove that the table does not exist.
                let map = cluster.request_map();
                self.wait(op, Awaited::Map(map), Micros::NEVER);
            }
        }
    }

    fn wait(&mut self, op: OpId, awaited: Awaited, until: Micros) {
        if let Some(slot) = self.slots.get_mut(op) {
            slot.phase = OperationPhase::Waiting { awaited, until };
            self.wake_bound = self.wake_bound.min(until);
            self.needs_driver = true;
            let has_no_master = matches!(awaited, Awaited::AnyMap | Awaited::Map(_));
            if has_no_master || slot.attempts >= MAX_WAIT_RETRIES {
                self.interrupt(op);
            }
        }
    }

    /// If the operation is an interruptible wait, moves its deadline into the past, so that the next tick
    /// fails it.
    fn interrupt(&mut self, op: OpId) {
        if let Some(slot) = self.slots.get_mut(op).filter(|slot| slot.is_interruptible) {
            slot.deadline = Micros(0);
            self.wake_bound = Micros(0);
        }
    }

    /// Interrupts the waits that depend on a server which is lost or silent.
    pub(super) fn interrupt_waits(&mut self, server: ServerId) {
        for index in 0..self.slots.high_water() {
            let (op, slot) = self.slots.at(index);
            if slot.owed_by == Some(server) || slot.phase == OperationPhase::Queued(server) {
                self.interrupt(op);
            }
        }
    }

    /// Rehashes the keys of operations that began before the first map.
    pub(super) fn rehash(&mut self, cluster: &KnownCluster) {
        self.slots.rehash(cluster.routes().hasher());
    }

    /// After a new map, routes again each queued operation whose owner has changed, and each operation that
    /// has waited for this map.
    pub(super) fn reroute(
        &mut self,
        now: Micros,
        cluster: &mut KnownCluster,
        calls: &mut OpenCalls,
    ) {
        let number = cluster.map_number();
        for index in 0..self.slots.high_water() {
            let (op, slot) = self.slots.at(index);
            match slot.phase {
                OperationPhase::Queued(server) => {
                    let route = cluster.routes().route(slot.table, slot.hash);
                    let stays = matches!(route, Route::Server(owner) if owner == server);
                    if !stays || !self.servers.contains(server) {
                        self.dispatch(now, op, cluster);
                    }
                }
                OperationPhase::Waiting { awaited, .. } if awaited.has_map(number) => {
                    self.redispatch(now, op, cluster, calls);
                }
                _ => {}
            }
        }
    }

    /// Routes an operation again, after the map that it waited for has arrived.
    fn redispatch(
        &mut self,
        now: Micros,
        op: OpId,
        cluster: &mut KnownCluster,
        calls: &mut OpenCalls,
    ) {
        let Some(slot) = self.slots.get_mut(op) else {
            return;
        };
        match cluster.routes().route(slot.table, slot.hash) {
            // The mutation may have run before its table went away. A restored table may then contain it, so
            // `TableNotFound` would be unsafe: the caller would repeat the mutation there
            // (rule `follow-only-restored-tables`).
            Route::NoTable if slot.uncertain => self.complete(op, Err(MAYBE_APPLIED), calls),
            Route::NoTable => self.complete(op, Err(Error::TableNotFound), calls),
            // The new map still names the server that has refused the operation. That server may not know yet
            // that it owns the tablet, so retry after a backoff.
            Route::Server(server) if slot.refused_by == Some(server) => {
                slot.refused_by = None;
                let until = now + backoff(slot.attempts);
                self.wait(op, Awaited::Time, until);
            }
            Route::NotServed => {
                slot.attempts += 1;
                let until = now + outage_backoff(slot.attempts);
                self.wait(op, Awaited::AnyMap, until);
            }
            Route::Server(_) => self.dispatch(now, op, cluster),
        }
    }

    /// Dispatches the operations that waited for the client lease.
    pub(super) fn resume_with_lease(&mut self, now: Micros, cluster: &mut KnownCluster) {
        for index in 0..self.slots.high_water() {
            let (op, slot) = self.slots.at(index);
            if let OperationPhase::Waiting { awaited: Awaited::Lease, .. } = slot.phase {
                self.dispatch(now, op, cluster);
            }
        }
    }

    /// Whether `server` owes the answer to a mutation, and owes only answers for tables that are gone. Nobody else could
    /// tell whether that mutation has run, and no other operation could be resent.
    pub(super) fn needs_last_answers(&self, server: ServerId, cluster: &KnownCluster) -> bool {
        let slots = (0..self.slots.high_water()).map(|index| self.slots.at(index).1);
        let mut owed =
            slots.filter(|slot| slot.owed_by == Some(server) && slot.phase == OperationPhase::Sent);
        owed.clone().any(|slot| slot.op.mutates())
            && owed
                .all(|slot| matches!(cluster.routes().route(slot.table, slot.hash), Route::NoTable))
    }

    /// Resends the operations that were unanswered when the connection to `server` closed.
    pub(super) fn resend_unanswered(
        &mut self,
        now: Micros,
        server: ServerId,
        cluster: &mut KnownCluster,
    ) {
        for index in 0..self.slots.high_water() {
            let (op, slot) = self.slots.at(index);
            if slot.owed_by != Some(server) {
                continue;
            }
            let phase = slot.phase;
            let mutates = slot.op.mutates();
            self.slots.clear_owed(op);
            // The operation has timed out or was cancelled, and its slot only waited for the
            // answer.
            if phase != OperationPhase::Sent {
                continue;
            }
            self.counters.resends += 1;
            if let Some(slot) = self.slots.get_mut(op) {
                // The server may have run it before the connection broke.
                slot.uncertain = mutates;
                planted::hook!(RETRY_AS_ANOTHER_CALL if mutates => slot.replace_rpc(self.rpcs.allocate()));
            }
            self.dispatch(now, op, cluster);
        }
    }

    /// Appends one envelope for a server. Returns false if there is nothing to send now.
    #[inline]
    pub(super) fn fill(
        &mut self,
        now: Micros,
        server: ServerId,
        out: &mut Vec<u8>,
        held: ClientLease,
    ) -> bool {
        self.servers.fill(now, server, out, &mut self.slots, held, self.rpcs.ack())
    }

    /// Handles the payload of a `DataResponse`. Fails if it is malformed.
    pub(super) fn handle_response(
        &mut self,
        now: Micros,
        server: ServerId,
        payload: &[u8],
        cluster: &mut KnownCluster,
        calls: &mut OpenCalls,
    ) -> Result<(), String> {
        self.servers.record_response(now, server);
        let mut reader = Reader(payload);
        while let Some(item) = ResponseItem::read(&mut reader).map_err(|error| error.to_string())? {
            self.handle_item(now, server, &item, cluster, calls)?;
        }
        self.servers.mark_ready(server);
        Ok(())
    }

    /// Handles one answer. Fails if the server breaks the protocol.
    #[inline]
    fn handle_item(
        &mut self,
        now: Micros,
        server: ServerId,
        item: &ResponseItem<'_>,
        cluster: &mut KnownCluster,
        calls: &mut OpenCalls,
    ) -> Result<(), &'static str> {
        let Some(op) = self.slots.owed(server, item.id) else {
            return Ok(());
        };
        if let Some(slot) = self.slots.get(op) {
            self.servers.count_answer(server, slot);
        }
        self.slots.clear_owed(op);
        let Some(slot) = self.slots.get_mut(op) else {
            return Ok(());
        };
        // A late answer must not replace the timeout that the caller was given.
        if slot.phase != OperationPhase::Sent {
            return Ok(());
        }
        match item.status {
            Status::RetryLater if slot.op == Op::Watch && item.version.0 > 0 => {
                self.wait_in_key_queue(now, op, item.version.0, cluster);
            }
            Status::RetryLater => {
                self.counters.retries += 1;
                slot.attempts += 1;
                let until = now + backoff(slot.attempts).min(MAX_BUSY_BACKOFF);
                self.wait(op, Awaited::Time, until);
            }
            Status::WrongServer => {
                self.counters.redirects += 1;
                slot.attempts += 1;
                // The answer names another owner. Follow at most one such redirect until the next map
                // arrives, because two servers could redirect to each other forever.
                let is_first = slot.refused_by.replace(server).is_none();
                let map = cluster.request_map();
                let owner = ServerId(item.version.0);
                let is_queued = is_first
                    && owner != server
                    && self.servers.queue_for(now, owner, op, &mut self.slots, cluster.routes());
                if !is_queued {
                    self.wait(op, Awaited::Map(map), now + MAP_REFRESH_TIMEOUT);
                }
            }
            Status::LeaseOver => self.handle_lease_expired(now, op, cluster, calls),
            _ => {
                let read_page = || slot.read_page(cluster.routes().hasher(), item.value);
                match result_of(slot.op, &slot.item, item, read_page) {
                    Ok(result) => self.complete(op, result, calls),
                    Err(what) => {
                        self.complete(op, Err(Error::Protocol(what.to_owned())), calls);
                        return Err(what);
                    }
                }
            }
        }
        Ok(())
    }

    /// Schedules the retry of a transaction's read that has to wait for its key. The master has answered with
    /// the read's `position` in the key's queue. A read near the front retries at once, and a read further
    /// back waits in proportion to its position.
    fn wait_in_key_queue(
        &mut self,
        now: Micros,
        op: OpId,
        position: u64,
        cluster: &mut KnownCluster,
    ) {
        let Some(slot) = self.slots.get_mut(op) else {
            return;
        };
        self.counters.retries += 1;
        slot.attempts += u32::from(position <= MAX_SPIN_POSITION);
        let pause = match position {
            ..=MAX_SPIN_POSITION if slot.attempts <= MAX_SPINS => {
                return self.dispatch(now, op, cluster);
            }
            ..=MAX_SPIN_POSITION => backoff(1 + slot.attempts / (2 * MAX_SPINS)),
            _ => DELAY_PER_WAITER.saturating_mul(u32::try_from(position).unwrap_or(u32::MAX)),
        };
        self.wait(op, Awaited::Time, now + pause.min(MAX_BUSY_BACKOFF));
    }

    /// Handles a master's answer that an operation's client lease has expired. Resends the operation under a
    /// new lease, unless an earlier send may have been applied.
    #[cold]
    fn handle_lease_expired(
        &mut self,
        now: Micros,
        op: OpId,
        cluster: &mut KnownCluster,
        calls: &mut OpenCalls,
    ) {
        let Some(slot) = self.slots.get_mut(op) else {
            return;
        };
        self.needs_driver |= cluster.drop_lease(now, slot.lease);
        // Masters recognise a repeated call by its lease and rpc id. Under a new lease it could run
        // twice.
        if slot.uncertain {
            return self.complete(op, Err(MAYBE_APPLIED), calls);
        }
        // All prepares of a commit must share one lease, so this step cannot switch to a new one. The
        // transaction runs again instead.
        if slot.step.is_some() {
            return self.complete(op, Err(Error::Conflict), calls);
        }
        slot.lease = ClientLease::NONE;
        self.counters.retries += 1;
        self.dispatch(now, op, cluster);
    }

    /// Handles the deadlines and waits that are due.
    pub(super) fn handle_tick(
        &mut self,
        now: Micros,
        cluster: &mut KnownCluster,
        calls: &mut OpenCalls,
    ) {
        if now >= self.wake_bound {
            self.sweep(now, cluster, calls);
        }
        if let Some(silent) = self.servers.handle_tick(now) {
            // A machine that loses power closes no connection. Only the map shows that another
            // server has its tablets.
            self.interrupt_waits(silent);
            cluster.request_map();
        }
    }

    pub(super) fn next_timeout(&self) -> Option<Micros> {
        let slots = (self.wake_bound != Micros::NEVER).then_some(self.wake_bound);
        slots.into_iter().chain(self.servers.next_timeout()).min()
    }

    /// Fails the operations past their deadline, and retries those whose wait is over.
    fn sweep(&mut self, now: Micros, cluster: &mut KnownCluster, calls: &mut OpenCalls) {
        self.wake_bound = Micros::NEVER;
        self.slots.trim();
        for index in 0..self.slots.high_water() {
            let (op, slot) = self.slots.at(index);
            if matches!(
                slot.phase,
                OperationPhase::Free | OperationPhase::Done | OperationPhase::Abandoned
            ) {
                continue;
            }
            if slot.deadline <= now
                || (cluster.fatal_error().is_some() && self.needs_coordinator(slot))
            {
                let error = self.expiry(slot, cluster);
                self.complete(op, Err(error), calls);
                continue;
            }
            if matches!(slot.phase, OperationPhase::Waiting { until, .. } if until <= now) {
                self.dispatch(now, op, cluster);
            }
            // The dispatch may have begun another wait.
            let (_, slot) = self.slots.at(index);
            self.wake_bound = self.wake_bound.min(slot.deadline);
            if let OperationPhase::Waiting { until, .. } = slot.phase {
                self.wake_bound = self.wake_bound.min(until);
            }
        }
    }

    /// If the coordinators will never answer, asks for a tick at once. The tick fails the operations that
    /// need a coordinator.
    #[inline]
    pub(super) fn sweep_if_fatal(&mut self, cluster: &KnownCluster) {
        if cluster.fatal_error().is_some() {
            self.wake_bound = Micros(0);
            self.needs_driver = true;
        }
    }

    /// Whether an operation can make progress only after an answer from a coordinator.
    fn needs_coordinator(&self, slot: &OperationSlot) -> bool {
        match slot.phase {
            OperationPhase::Queued(server) => {
                !self.servers.contains(server) || self.servers.last_error(server).is_some()
            }
            OperationPhase::Waiting { awaited, .. } => awaited != Awaited::Time,
            _ => false,
        }
    }

    /// The error for an operation that could not finish in time.
    fn expiry(&self, slot: &OperationSlot, cluster: &KnownCluster) -> Error {
        // This comes first, because all errors below promise that nothing was applied.
        if slot.op.mutates() && (slot.uncertain || slot.phase == OperationPhase::Sent) {
            return Error::Timeout { maybe_applied: true };
        }
        if let Some(error) = cluster.fatal_error().filter(|_| self.needs_coordinator(slot)) {
            return error.clone();
        }
        let last_error = match slot.phase {
            OperationPhase::Sent => None,
            OperationPhase::Queued(server) => {
                self.servers.last_error(server).map(|reason| format!("server {server}: {reason}"))
            }
            _ => match cluster.routes().route(slot.table, slot.hash) {
                Route::NotServed => Some(cluster.routes().why_not_served(slot.table, slot.hash)),
                _ => cluster.conversation().peers().last_error().map(str::to_owned),
            },
        };
        match last_error {
            Some(reason) => Error::Unavailable { reason },
            None => Error::Timeout { maybe_applied: false },
        }
    }
}
