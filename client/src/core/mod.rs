//! The client's core: a state machine that routes operations to servers, batches them into
//! envelopes and retries them after redirects, refusals and broken connections.
//!
//! Pure: time comes in as an argument. After `start` or any `handle_*`, the caller drains
//! [`Core::pop_completed`], [`Core::pop_closing`] and [`Core::next_ready`] with [`Core::fill`],
//! then reads [`Core::next_timeout`].
//!
//! # Invariants
//! 1. A mutation is sent under a lease, and if it may have been applied it is sent again only as
//!    the same call: under the same lease and rpc id, which masters run once.
//! 2. Every operation begun gets one result, at its deadline at the latest. It is not sent after
//!    its deadline.
//! 3. `Timeout { maybe_applied: false }` and `Unavailable` mean that no server has, or will, apply
//!    the operation.
//! 4. Operations on one server leave in the order in which they were begun, unless they are sent
//!    again.

mod answers;
#[path = "../session/coordinators.rs"]
mod control;
#[path = "../session/receiving.rs"]
mod events;
#[path = "../session/gate.rs"]
mod gate;
mod items;
#[path = "../session/lease.rs"]
mod lease;
#[path = "../session/servers.rs"]
mod links;
#[path = "../session/map.rs"]
mod map;
#[cfg(feature = "shell")]
#[path = "../session/room.rs"]
mod room;
#[path = "../session/routing.rs"]
mod routing;
#[path = "../session/sending.rs"]
mod sending;
#[path = "../session/slots.rs"]
mod slots;
#[path = "../session/timing.rs"]
mod timing;

use std::collections::{BTreeMap, VecDeque};

use ramkeep_control::{RpcIds, is_mutation};
use ramkeep_rpc::Identity;
use ramkeep_wire::coordinator::{MappedTable, Request};
use ramkeep_wire::data;
use ramkeep_wire::limits::{MAX_KEY, MAX_RESTORED_VERSION, MAX_VALUE, MIN_KEY};
use ramkeep_wire::{ClientId, KeyHasher, Micros, RpcId, ServerId, TableId};

use self::control::ClientControl;
use self::items::item;
use self::lease::Lease;
use self::links::ServerLink;
use self::map::Routes;
#[cfg(feature = "shell")]
pub(crate) use self::room::Room;
pub use self::slots::OpId;
use self::slots::{Awaited, OperationPhase, Slots};
use crate::error::Error;
use crate::limits::{MAX_PENDING, MAX_PENDING_BYTES};
use crate::operations::AnyOperation;
use crate::session::LATE;
use crate::types::{Operation, Outcome};

/// The receiver of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// A server.
    Server(ServerId),
    /// A coordinator, by its index in the initial list. Coordinators learned later get the next
    /// numbers.
    Coordinator(usize),
}

/// Why an operation did not begin.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotStarted {
    /// Too many operations are under way. Try again when one has finished.
    #[error("too many operations are under way")]
    Full,
    /// The operation cannot succeed.
    #[error(transparent)]
    Refused(#[from] Error),
}

/// The client's core.
#[derive(Debug)]
pub(crate) struct Core {
    identity: Identity,
    routes: Routes,
    slots: Slots,
    servers: BTreeMap<ServerId, ServerLink>,
    /// Servers whose links are ready to send.
    ready: VecDeque<ServerId>,
    control: ClientControl,
    lease: Lease,
    rpcs: RpcIds,
    completed: VecDeque<OpId>,
    /// The results that no slot holds.
    results: BTreeMap<OpId, Result<Outcome, Error>>,
    closing: VecDeque<Target>,
    /// No deadline or waiting time of a slot is earlier.
    wake_bound: Micros,
    /// Why no coordinator will answer, however long the client waits.
    cut_off: Option<Error>,
    next_correlation: u64,
    attention: bool,
}

impl Core {
    /// A core that knows these coordinators; it begins by asking for the map. `nonce` is random,
    /// or drawn from the seed in a simulation.
    #[must_use]
    pub(crate) fn new(identity: Identity, coordinators: Vec<String>, nonce: [u8; 16]) -> Self {
        let mut control = ClientControl::new(identity.clone(), coordinators);
        control.refresh();
        Self {
            identity,
            routes: Routes::default(),
            slots: Slots::default(),
            servers: BTreeMap::new(),
            ready: VecDeque::new(),
            control,
            lease: Lease::new(nonce),
            rpcs: RpcIds::default(),
            completed: VecDeque::new(),
            results: BTreeMap::new(),
            closing: VecDeque::new(),
            wake_bound: Micros::NEVER,
            cut_off: None,
            next_correlation: 1,
            attention: true,
        }
    }

    /// Begins an operation that ends at `deadline` at the latest. Limits are checked here, before
    /// anything is sent.
    #[inline]
    pub(crate) fn start(
        &mut self,
        now: Micros,
        operation: AnyOperation<'_>,
        deadline: Micros,
    ) -> Result<OpId, NotStarted> {
        let mut buffer = [0; 8];
        let mut item = item(operation, &mut buffer);
        let (hash, scan) = match operation {
            AnyOperation::Basic(Operation::Scan { from, .. }) => (from.hash(), Some(from)),
            AnyOperation::Restore { object, .. }
                if !(1..=MAX_RESTORED_VERSION).contains(&object.version.0) =>
            {
                return Err(Error::InvalidVersion.into());
            }
            _ if item.key.len() < MIN_KEY => return Err(Error::EmptyKey.into()),
            _ if item.key.len() > MAX_KEY || item.value.len() > MAX_VALUE => {
                return Err(Error::TooLarge.into());
            }
            _ => (self.routes.hasher().hash(item.table, item.key), None),
        };
        if now >= deadline {
            return Err(LATE.into());
        }
        let callable = !item.op.mutates() || self.rpcs.has_room();
        if !callable || !self.has_room(data::item_len(&item)) {
            return Err(NotStarted::Full);
        }
        if item.op.mutates() {
            item.rpc = self.rpcs.give();
            if let Some(request) = self.lease.want(now) {
                self.control.ask_lease(request);
                self.attention = true;
            }
        }
        let op = self.slots.begin(&item, hash, deadline, scan);
        self.wake_bound = self.wake_bound.min(deadline);
        match operation {
            _ if !self.allows(&item) => self.ask_version(op),
            AnyOperation::ReadLater { pause, .. } if !pause.is_zero() => {
                self.wait(op, Awaited::Time, now + pause);
            }
            _ => self.dispatch(now, op),
        }
        if self.cut_off.is_some() {
            self.sweep_soon();
        }
        Ok(op)
    }

    /// Whether an operation of so many bytes may begin now.
    #[must_use]
    #[inline]
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.slots.len() < MAX_PENDING
            && (self.slots.bytes() + bytes <= MAX_PENDING_BYTES || self.slots.len() == 0)
    }

    /// Asks the coordinator. A refused answer is an error; any other is [`Outcome::Answer`]. Making
    /// and dropping a table is run once however often it must be sent: `once` is filled in here.
    pub(crate) fn start_request(
        &mut self,
        request: Request,
        deadline: Micros,
    ) -> Result<OpId, NotStarted> {
        self.attention = true;
        if is_mutation(&request) {
            self.lease.want_soon();
        }
        if self.cut_off.is_some() {
            self.sweep_soon();
        }
        let op = self.control.start(request, deadline);
        op.ok_or(NotStarted::Full)
    }

    /// Asks for the map anew. [`Core::map_number`] reaches the returned number with the answer.
    pub(crate) fn refresh_map(&mut self) -> u64 {
        self.attention = true;
        self.control.refresh()
    }

    /// Whether [`Core::next_ready`] or [`Core::next_timeout`] needs checking, because something
    /// began to wait for a timer or a coordinator. Resets the flag.
    pub(crate) fn take_attention(&mut self) -> bool {
        std::mem::take(&mut self.attention)
    }

    /// The id of the table with this name in the latest map.
    #[must_use]
    pub(crate) fn table_named(&self, name: &str) -> Option<TableId> {
        self.routes.table_named(name)
    }

    /// The tables of the map, as last heard.
    #[must_use]
    pub(crate) fn tables(&self) -> &[MappedTable] {
        self.routes.tables()
    }

    /// How keys are hashed, by the map.
    pub(crate) fn key_hasher(&self) -> &KeyHasher {
        self.routes.hasher()
    }

    /// Number of the latest refresh of the map that was answered.
    #[must_use]
    pub(crate) fn map_number(&self) -> u64 {
        self.control.answered_refresh()
    }

    /// The request that returns the lease when the client ends. The client does not await the
    /// answer.
    #[must_use]
    pub(crate) fn farewell(&self) -> Option<(Target, Request)> {
        let to = Target::Coordinator(self.control.conversation.current());
        self.lease.farewell().map(|request| (to, request))
    }

    /// Why the coordinators can't be reached, if they can't: what each of them said.
    #[must_use]
    pub(crate) fn trouble(&self) -> Option<&str> {
        self.control.conversation.trouble()
    }

    /// Why no coordinator will answer, however long the client waits.
    #[must_use]
    pub(crate) fn cut_off(&self) -> Option<&Error> {
        self.cut_off.as_ref()
    }

    /// This client's id; 0 until it has a client lease.
    #[must_use]
    pub(crate) fn client(&self) -> ClientId {
        self.lease.held().client
    }

    /// Where a target listens. Empty for one that left the map.
    #[must_use]
    pub(crate) fn addresses(&self, target: Target) -> &[String] {
        match target {
            Target::Server(server) => self
                .servers
                .get(&server)
                .map_or(&[], |link| &link.addresses),
            Target::Coordinator(peer) => self
                .control
                .conversation
                .address(peer)
                .map_or(&[], std::slice::from_ref),
        }
    }

    /// Discards the operation's result. An operation that was sent may still be applied.
    pub(crate) fn cancel(&mut self, op: OpId) {
        if op.is_control() {
            self.control.cancel(op);
            self.results.remove(&op);
        } else if let Some(slot) = self.slots.get(op) {
            if slot.phase != OperationPhase::Done && slot.rpc != RpcId(0) {
                self.rpcs.finish(slot.rpc);
            }
            self.slots.abandon(op);
        } else {
            self.results.remove(&op);
        }
    }

    /// A connection that is to be closed.
    pub(crate) fn pop_closing(&mut self) -> Option<Target> {
        if let Some(target) = self.closing.pop_front() {
            return Some(target);
        }
        let silent = self.control.conversation.pop_closing()?;
        self.control.conversation.link_closed(silent);
        Some(Target::Coordinator(silent))
    }

    /// The next finished operation. Each is returned once.
    #[inline]
    pub(crate) fn pop_completed(&mut self) -> Option<OpId> {
        self.completed.pop_front()
    }

    /// The result of an operation that is over; handed out once.
    #[inline]
    pub(crate) fn take(&mut self, op: OpId) -> Option<Result<Outcome, Error>> {
        if op.is_control() {
            self.results.remove(&op)
        } else {
            self.slots.take(op).or_else(|| self.results.remove(&op))
        }
    }

    /// Whether an answer is owed by this target.
    #[must_use]
    #[inline]
    pub(crate) fn expects(&self, target: Target) -> bool {
        match target {
            Target::Server(server) => (self.servers.get(&server)).is_some_and(|l| l.in_flight > 0),
            Target::Coordinator(peer) => self.control.conversation.expects(peer),
        }
    }

    #[cfg(test)]
    pub(crate) fn lease_mut(&mut self) -> &mut Lease {
        &mut self.lease
    }

    #[inline]
    fn complete(&mut self, op: OpId, result: Result<Outcome, Error>) {
        if let Some(slot) = self.slots.get(op)
            && slot.rpc != RpcId(0)
        {
            self.rpcs.finish(slot.rpc);
        }
        self.slots.finish(op, result);
        self.completed.push_back(op);
    }

    fn complete_request(&mut self, op: OpId, result: Result<Outcome, Error>) {
        self.results.insert(op, result);
        self.completed.push_back(op);
    }
}
