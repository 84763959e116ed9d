//! A session: a core, its connections, and the waiting calls. The client's async lanes drive it
//! over sockets, the simulator over its network.
//!
//! Pure: no clock, no sockets; a connection is a handle `L` that the driver understands. A caller
//! opens a call, begins operations in it, and takes their results once it is over. The driver,
//! after any of that:
//! - connects for each [`ClientSession::poll_connect`], and reports [`ClientSession::connected`],
//!   [`ClientSession::lost`] or [`ClientSession::refused`];
//! - sends, while there is a [`ClientSession::next_send`], what [`ClientSession::fill`] gives;
//! - closes each [`ClientSession::pop_closed`], and wakes each [`ClientSession::take_wakes`];
//! - calls [`ClientSession::handle_tick`] at [`ClientSession::next_timeout`].
//!
//! # Invariants
//! 1. Each operation of an open call has one result, which is there when the call is over.
//! 2. The session sends and receives only on the newest connection to each target.
//! 3. A cancelled call keeps only the slots for which a server still owes an answer.

mod calls;
mod connections;
#[cfg(test)]
mod tests;
mod wakers;

use std::collections::{BTreeMap, BTreeSet};
use std::task::Waker;

use ramkeep_rpc::Identity;
use ramkeep_wire::coordinator::{MappedTable, Request};
use ramkeep_wire::envelope::{self, Envelope, Kind};
use ramkeep_wire::{ClientId, ClusterId, KeyHasher, Micros, TableId, postcards};

pub use self::calls::CallId;
use self::calls::OpenCalls;
use self::connections::SessionConnections;
pub use self::connections::{Connect, OpenConnection};
use crate::core::Core;
pub use crate::core::{NotStarted, OpId, Target};
use crate::error::Error;
use crate::operations::AnyOperation;
use crate::types::{Operation, Outcome};

/// The error of an operation that reached its deadline before it could begin.
pub(crate) const LATE: Error = Error::Timeout {
    maybe_applied: false,
};

/// A core and all that it needs to be driven.
#[derive(Debug)]
pub struct ClientSession<L> {
    pub(crate) core: Core,
    calls: OpenCalls,
    /// By slot: the call that its operation belongs to.
    call_of: Vec<CallId>,
    call_of_request: BTreeMap<OpId, CallId>,
    connections: SessionConnections<L>,
    /// To be woken.
    wakes: Vec<Waker>,
    /// Callers that wait for room, or for a map.
    room: Vec<Waker>,
    /// The earliest deadline of those callers.
    room_until: Option<Micros>,
    /// The coordinators that refused this client permanently. Cleared when one accepts it.
    refused: BTreeSet<usize>,
}

impl<L: Clone> ClientSession<L> {
    /// A session with the cluster of these coordinators. It first asks for the map. `nonce` is
    /// random, or drawn from the seed in a simulation.
    #[must_use]
    pub fn new(identity: Identity, coordinators: Vec<String>, nonce: [u8; 16]) -> Self {
        Self {
            core: Core::new(identity, coordinators, nonce),
            calls: OpenCalls::default(),
            call_of: Vec::new(),
            call_of_request: BTreeMap::new(),
            connections: SessionConnections::default(),
            wakes: Vec::new(),
            room: Vec::new(),
            room_until: None,
            refused: BTreeSet::new(),
        }
    }

    /// Opens an empty call. With `may_lead`, its caller may be asked to receive for all calls.
    pub fn open(&mut self, may_lead: bool) -> CallId {
        self.calls.open(may_lead)
    }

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
        let op = self.core.start(now, operation, deadline)?;
        let slot = op.slot().expect("an operation on data has a slot");
        if self.call_of.len() <= slot {
            self.call_of.resize(slot + 1, CallId::default());
        }
        self.call_of[slot] = call;
        self.calls.add(call);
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

    /// Begins a request of `call` to the coordinators. Its result is [`Outcome::Answer`] unless the
    /// coordinators refuse. Making and dropping a table is run once however often it must be sent:
    /// `once` is filled in here.
    ///
    /// # Errors
    /// When there is no room for it now, or it can't succeed.
    pub fn ask(
        &mut self,
        call: CallId,
        request: Request,
        deadline: Micros,
    ) -> Result<OpId, NotStarted> {
        let op = self.core.start_request(request, deadline)?;
        self.call_of_request.insert(op, call);
        self.calls.add(call);
        Ok(op)
    }

    /// Whether the call's results are there.
    #[must_use]
    pub fn is_over(&self, call: CallId) -> bool {
        self.calls.is_over(call)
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
        self.core
            .take(op)
            .expect("a call that is over has its results")
    }

    /// Discards the operation's result. The caller must close the call next. An operation that was
    /// sent may still be applied.
    pub fn cancel(&mut self, op: OpId) {
        self.call_of_request.remove(&op);
        self.core.cancel(op);
        self.wake_room();
    }

    /// The caller is done with the call: the results of its operations were taken, or they were
    /// cancelled.
    pub fn close(&mut self, call: CallId) {
        self.calls.close(call);
    }

    /// Asks for the map anew. [`ClientSession::map_number`] reaches the returned number with the
    /// answer.
    pub fn refresh_map(&mut self) -> u64 {
        self.core.refresh_map()
    }

    /// Number of the latest refresh of the map that was answered; 0: there is no map yet.
    #[must_use]
    pub fn map_number(&self) -> u64 {
        self.core.map_number()
    }

    /// The id of the table with this name in the latest map.
    #[must_use]
    pub fn table_named(&self, name: &str) -> Option<TableId> {
        self.core.table_named(name)
    }

    /// The tables of the latest map.
    #[must_use]
    pub fn tables(&self) -> &[MappedTable] {
        self.core.tables()
    }

    /// How keys are hashed, by the map.
    #[must_use]
    pub fn key_hasher(&self) -> &KeyHasher {
        self.core.key_hasher()
    }

    /// This client's id; 0 until it has a client lease.
    #[must_use]
    pub fn client(&self) -> ClientId {
        self.core.client()
    }

    /// Takes an envelope from the connection of this number.
    ///
    /// # Errors
    /// If the envelope is malformed. The session then gives the connection up.
    pub fn receive(
        &mut self,
        now: Micros,
        from: Target,
        number: u64,
        envelope: &Envelope<'_>,
    ) -> Result<(), String> {
        if self.connections.to(from).map(|up| up.number) != Some(number) {
            return Ok(());
        }
        let taken = self.take_envelope(now, from, envelope);
        match &taken {
            Ok(()) => self.drain_core(),
            Err(what) => self.give_up(now, from, what),
        }
        taken
    }

    fn take_envelope(
        &mut self,
        now: Micros,
        from: Target,
        envelope: &Envelope<'_>,
    ) -> Result<(), String> {
        match (from, envelope.header.kind) {
            (Target::Server(server), Kind::DataResponse) => {
                self.core.handle_response(now, server, envelope.payload);
            }
            (Target::Coordinator(peer), Kind::CoordinatorResponse) => {
                let response =
                    postcards::decode(envelope.payload).map_err(|error| error.to_string())?;
                let correlation = envelope.header.correlation;
                self.core
                    .handle_coordinator_response(now, peer, correlation, response);
            }
            (_, kind) => return Err(format!("an envelope of kind {kind:?} is not for a client")),
        }
        Ok(())
    }

    /// Reports finished operations to their calls, and drops the connections that the core closed.
    fn drain_core(&mut self) {
        while let Some(op) = self.core.pop_completed() {
            let call = match op.slot() {
                Some(slot) => Some(self.call_of[slot]),
                None => self.call_of_request.remove(&op),
            };
            if let Some(call) = call {
                self.calls.finish(call, &mut self.wakes);
            }
        }
        // Even an answer that finishes nothing may free the slot of a cancelled operation.
        self.wake_room();
        while let Some(target) = self.core.pop_closing() {
            self.connections.forget(target);
        }
    }

    /// The next connected target for which there is something to send. Requests connections to the
    /// unconnected targets that it passes.
    pub fn next_send(&mut self, now: Micros) -> Option<(Target, OpenConnection<L>)> {
        while let Some(target) = self.core.next_ready(now) {
            if let Some(connection) = self.connections.to(target) {
                return Some((target, connection.clone()));
            }
            self.core.handle_connecting(now, target);
            self.connections.wish(target);
        }
        None
    }

    /// Appends envelopes for a target to `out`: until nothing is left to be sent to it now, or more
    /// than `most` bytes were appended.
    pub fn fill(&mut self, now: Micros, target: Target, out: &mut Vec<u8>, most: usize) {
        let begin = out.len();
        while out.len() - begin <= most && self.core.may_fill(target) {
            let start = envelope::begin(out, self.core.header(target));
            if !self.core.fill(now, target, out) {
                out.truncate(start);
                return;
            }
            envelope::seal(out, start);
        }
    }

    /// The target's send buffer is full. Sending pauses briefly.
    pub fn full(&mut self, now: Micros, target: Target) {
        self.core.handle_full(now, target);
    }

    /// A connection that is to be made.
    pub fn poll_connect(&mut self) -> Option<Connect> {
        let (target, number) = self.connections.pop_wish()?;
        Some(Connect {
            target,
            number,
            addresses: self.core.addresses(target).to_vec(),
        })
    }

    /// A requested connection is up. Its other end belongs to `cluster`.
    pub fn connected(&mut self, target: Target, number: u64, link: L, cluster: ClusterId) {
        if self.connections.connected(target, number, link) {
            if matches!(target, Target::Coordinator(_)) {
                self.refused.clear();
            }
            self.core.handle_link_up(target, cluster);
        }
    }

    /// The connection of this number is lost, or could not be made.
    pub fn lost(&mut self, now: Micros, target: Target, number: u64, reason: &str) {
        if self.connections.lost(target, number) {
            self.core.handle_link_down(now, target, reason);
            self.drain_core();
        }
    }

    /// The target refused the connection, and retrying will not help. Once all coordinators have
    /// refused, all that waits for them fails.
    pub fn refused(&mut self, now: Micros, target: Target, number: u64, reason: &str) {
        if let Target::Coordinator(peer) = target {
            self.refused.insert(peer);
            let is_known =
                |peer: &usize| !self.core.addresses(Target::Coordinator(*peer)).is_empty();
            if (0..)
                .take_while(is_known)
                .all(|peer| self.refused.contains(&peer))
            {
                self.core.handle_refused_by_all(reason);
            }
            self.wake_room();
        }
        self.lost(now, target, number, reason);
    }

    fn give_up(&mut self, now: Micros, target: Target, reason: &str) {
        self.connections.forget(target);
        self.core.handle_link_down(now, target, reason);
        self.drain_core();
    }

    /// The next connection that the driver must close.
    pub fn pop_closed(&mut self) -> Option<L> {
        self.connections.pop_closed()
    }

    /// Handles the timers that are due.
    pub fn handle_tick(&mut self, now: Micros) {
        self.core.handle_tick(now);
        self.drain_core();
    }

    /// When [`ClientSession::handle_tick`] has something to do.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        self.core
            .next_timeout()
            .into_iter()
            .chain(self.room_until)
            .min()
    }

    /// Why the coordinators can't be reached, if they can't: what each of them said.
    #[must_use]
    pub fn trouble(&self) -> Option<&str> {
        self.core.trouble()
    }

    /// Whether the answer to the refresh of this number is there.
    ///
    /// # Errors
    /// If all coordinators refuse this client, or another cluster has replaced theirs.
    pub fn has_map(&self, number: u64) -> Result<bool, Error> {
        if self.core.map_number() >= number {
            return Ok(true);
        }
        self.core.cut_off().cloned().map_or(Ok(false), Err)
    }

    /// The envelope that returns the lease when the client ends, and the connection to send it on.
    /// The client does not await the answer.
    #[must_use]
    pub fn farewell(&self) -> Option<(L, Vec<u8>)> {
        let (to, request) = self.core.farewell()?;
        let connection = self.connections.to(to)?;
        let mut bytes = Vec::new();
        envelope::append(
            &mut bytes,
            self.core.header(to),
            &postcards::encode(&request),
        );
        Some((connection.link.clone(), bytes))
    }

    /// Closes all connections, although nothing is wrong with them. Unfinished operations connect
    /// anew.
    #[cfg(feature = "shell")]
    pub(crate) fn reconnect(&mut self, now: Micros) {
        for target in self.connections.targets() {
            self.connections.forget(target);
            self.core.handle_link_closed(now, target);
        }
        self.drain_core();
    }

    /// Gives up all connections, also those being made. Unfinished operations connect anew.
    pub fn disconnect(&mut self, now: Micros, reason: &str) {
        for target in self.connections.targets() {
            self.give_up(now, target, reason);
        }
    }
}
