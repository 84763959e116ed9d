//! Handles answers and connection events from servers and coordinators.

use ramkeep_wire::bytes::Reader;
use ramkeep_wire::coordinator::Response;
use ramkeep_wire::data::{ResponseItem, Status};
use ramkeep_wire::{ClientLease, ClusterId, Micros, ServerId};

use super::control::ControlEvent;
use super::links::LinkState;
use super::slots::{Awaited, OpId, OperationPhase};
use super::{Core, Target, answers};
use crate::error::Error;
use crate::limits::{BUSY_LAST, MAP_PATIENCE, backoff};
use crate::mutants;
use crate::types::Outcome;

const MAYBE: Error = Error::Timeout {
    maybe_applied: true,
};

impl Core {
    /// Handles the payload of a `DataResponse`. A malformed payload closes the connection.
    pub(crate) fn handle_response(&mut self, now: Micros, server: ServerId, payload: &[u8]) {
        let Some(link) = self.servers.get_mut(&server) else {
            return;
        };
        link.answered(now);
        let mut reader = Reader(payload);
        loop {
            match ResponseItem::read(&mut reader) {
                Ok(Some(item)) => {
                    if let Err(what) = self.handle_item(now, server, &item) {
                        return self.break_off(now, server, what);
                    }
                }
                Ok(None) => break,
                Err(error) => return self.break_off(now, server, &error.to_string()),
            }
        }
        self.list(server);
    }

    pub(super) fn break_off(&mut self, now: Micros, server: ServerId, what: &str) {
        tracing::warn!(%server, what, "malformed answer; connection closed");
        self.closing.push_back(Target::Server(server));
        self.handle_link_down(now, Target::Server(server), what);
    }

    /// Handles one answer. Fails if the server breaks the protocol.
    #[inline]
    pub(super) fn handle_item(
        &mut self,
        now: Micros,
        server: ServerId,
        item: &ResponseItem<'_>,
    ) -> Result<(), &'static str> {
        let Some(op) = self.slots.owed(server, item.id) else {
            return Ok(());
        };
        if let Some(link) = self.servers.get_mut(&server) {
            link.in_flight = link.in_flight.saturating_sub(1);
        }
        self.slots.clear_wire(op);
        let Some(slot) = self.slots.get_mut(op) else {
            return Ok(());
        };
        if slot.phase != OperationPhase::Sent {
            return Ok(());
        }
        match item.status {
            Status::RetryLater => {
                slot.attempts += 1;
                let until = now + backoff(slot.attempts).min(BUSY_LAST);
                self.wait(op, Awaited::Time, until);
            }
            Status::WrongServer => {
                slot.attempts += 1;
                slot.refused_by = Some(server);
                let map = self.control.refresh();
                self.wait(op, Awaited::Map(map), now + MAP_PATIENCE);
            }
            Status::LeaseOver => self.lease_over(now, op),
            _ => match answers::outcome(self.routes.hasher(), slot, item) {
                Ok(result) => self.complete(op, result),
                Err(what) => {
                    self.complete(op, Err(Error::Protocol(what.to_owned())));
                    return Err(what);
                }
            },
        }
        Ok(())
    }

    /// The lease under which an operation was sent has ended. It goes out again under the next one,
    /// unless an earlier try of it may have been applied.
    #[cold]
    fn lease_over(&mut self, now: Micros, op: OpId) {
        let Some(slot) = self.slots.get_mut(op) else {
            return;
        };
        if slot.lease == self.lease.held() {
            self.lease.lost(now);
            self.attention = true;
        }
        if slot.uncertain {
            return self.complete(op, Err(MAYBE));
        }
        slot.lease = ClientLease::NONE;
        self.dispatch(now, op);
    }

    /// Takes the answer of the coordinator of this number.
    pub(crate) fn handle_coordinator_response(
        &mut self,
        now: Micros,
        peer: usize,
        correlation: u64,
        response: Response,
    ) {
        self.attention = true;
        self.control
            .conversation
            .handle_response(now, peer, correlation, response);
        self.drain_control(now);
    }

    /// Handles the answers and timeouts of requests to the coordinators.
    pub(super) fn drain_control(&mut self, now: Micros) {
        while let Some(event) = self.control.poll_event() {
            match event {
                ControlEvent::Map(number, map) => self.handle_map(now, number, map),
                ControlEvent::Lease(lease, lease_us) => {
                    self.lease.opened(now, lease, lease_us);
                    self.resume_with_lease(now);
                }
                ControlEvent::Renewed => {}
                ControlEvent::LeaseLost => self.lease.lost(now),
                ControlEvent::LeaseRefused => self.lease.refused(now),
                ControlEvent::Forgotten(lease) => {
                    if lease == self.lease.held() {
                        self.lease.lost(now);
                    }
                }
                ControlEvent::Done(op, result) => {
                    let result = result.map_err(|error| match &self.cut_off {
                        Some(cut_off) if error.is_safe_to_repeat() => cut_off.clone(),
                        _ => error,
                    });
                    self.complete_request(op, result.map(Outcome::Answer));
                }
            }
        }
    }

    /// Operations that waited for the lease go out.
    fn resume_with_lease(&mut self, now: Micros) {
        for index in 0..self.slots.high_water() {
            let (op, slot) = self.slots.at(index);
            if let OperationPhase::Waiting {
                awaited: Awaited::Lease,
                ..
            } = slot.phase
            {
                self.dispatch(now, op);
            }
        }
    }

    /// A connection is being opened. Nothing is sent to the target until it is up or down.
    pub(crate) fn handle_connecting(&mut self, now: Micros, to: Target) {
        match to {
            Target::Coordinator(peer) => self.control.conversation.connecting(peer),
            Target::Server(server) => {
                if let Some(link) = self.servers.get_mut(&server) {
                    (link.state, link.heard) = (LinkState::Connecting, now);
                }
            }
        }
    }

    /// A connection that was being opened is up.
    pub(crate) fn handle_link_up(&mut self, to: Target, cluster: ClusterId) {
        match to {
            Target::Coordinator(peer) => {
                self.cut_off = None;
                self.control.conversation.link_up(peer, cluster);
            }
            Target::Server(server) => {
                if let Some(link) = self.servers.get_mut(&server) {
                    link.state = LinkState::Usable;
                }
                self.list(server);
            }
        }
    }

    /// The connection's send buffer is full. Sending pauses briefly.
    pub(crate) fn handle_full(&mut self, now: Micros, to: Target) {
        self.attention = true;
        match to {
            Target::Coordinator(_) => self.control.conversation.rest(now),
            Target::Server(server) => {
                if let Some(link) = self.servers.get_mut(&server) {
                    link.rest(now);
                }
            }
        }
    }

    /// Every coordinator refuses this client, and will do so again.
    pub(crate) fn handle_refused_by_all(&mut self, reason: &str) {
        let reason = reason.to_owned();
        self.cut_off = Some(Error::Unavailable { reason });
    }

    /// The process at the address of `at` belongs to `cluster`, which is not this client's.
    #[cfg(feature = "shell")]
    pub(crate) fn handle_other_cluster(&mut self, at: Target, cluster: ClusterId) {
        if matches!(at, Target::Coordinator(_)) {
            self.control.conversation.met(cluster);
        }
    }

    /// A connection broke or could not be opened. Its unanswered operations are sent again.
    pub(crate) fn handle_link_down(&mut self, now: Micros, to: Target, reason: &str) {
        self.attention = true;
        match to {
            Target::Coordinator(peer) => {
                let conversation = &mut self.control.conversation;
                conversation.link_down(now, peer, reason);
                if conversation.foreign().is_some() && conversation.is_deserted() {
                    self.cut_off = Some(Error::ClusterReplaced);
                }
            }
            Target::Server(server) => {
                let Some(link) = self.servers.get_mut(&server) else {
                    return;
                };
                link.break_down(now, reason);
                self.send_again(now, server);
                self.control.refresh();
            }
        }
        if self.cut_off.is_some() {
            self.sweep_soon();
        }
    }

    /// This client has closed a connection that was sound. It opens another when it needs one.
    #[cfg(feature = "shell")]
    pub(crate) fn handle_link_closed(&mut self, now: Micros, to: Target) {
        self.attention = true;
        match to {
            Target::Coordinator(peer) => self.control.conversation.link_closed(peer),
            Target::Server(server) => {
                if let Some(link) = self.servers.get_mut(&server) {
                    (link.state, link.in_flight) = (LinkState::Usable, 0);
                }
                self.send_again(now, server);
                self.list(server);
            }
        }
    }

    /// Routes the operations again whose answers `server` owes on a connection that is gone.
    fn send_again(&mut self, now: Micros, server: ServerId) {
        for index in 0..self.slots.high_water() {
            let (op, slot) = self.slots.at(index);
            if slot.wire != Some(server) {
                continue;
            }
            let (phase, mutates) = (slot.phase, slot.op.mutates());
            self.slots.clear_wire(op);
            if phase != OperationPhase::Sent {
                continue;
            }
            if let Some(slot) = self.slots.get_mut(op) {
                slot.uncertain = mutates;
                if mutates && mutants::RETRY_AS_ANOTHER_CALL.is_planted() {
                    slot.call_anew(self.rpcs.give());
                }
            }
            self.dispatch(now, op);
        }
    }
}
