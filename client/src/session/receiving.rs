//! Takes the envelopes of servers and coordinators.

use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::{Op, ResponseItem, Status};
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::{ClientLease, Micros, ServerId, postcards};

use super::slots::{Awaited, OpId, OperationPhase};
use super::{ClientSession, Target};
use crate::error::Error;
use crate::limits::{BUSY_LAST, FIRST_IN_LINE, MAP_PATIENCE, MAX_SPINS, TURN_TAKES, backoff};
use crate::operations::result_of;

pub(super) const MAYBE: Error = Error::Timeout { maybe_applied: true };

impl<L: Clone> ClientSession<L> {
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
        if !self.is_up(from, number) {
            return Ok(());
        }
        let taken = self.take_envelope(now, from, envelope);
        match &taken {
            Ok(()) => self.end_event(now),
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
                self.handle_response(now, server, envelope.payload);
            }
            (Target::Coordinator(peer), Kind::CoordinatorResponse) => {
                let response =
                    postcards::decode(envelope.payload).map_err(|error| error.to_string())?;
                let correlation = envelope.header.correlation;
                self.attention = true;
                self.conversation.handle_response(now, peer, correlation, response);
                self.drain_conversation(now);
            }
            (_, kind) => return Err(format!("an envelope of kind {kind:?} is not for a client")),
        }
        Ok(())
    }

    /// Handles the payload of a `DataResponse`. A malformed payload closes the connection.
    fn handle_response(&mut self, now: Micros, server: ServerId, payload: &[u8]) {
        let Some(known) = self.servers.get_mut(&server) else {
            return;
        };
        known.answered(now);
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

    fn break_off(&mut self, now: Micros, server: ServerId, what: &str) {
        tracing::warn!(%server, what, "malformed answer; connection closed");
        self.give_up(now, Target::Server(server), what);
    }

    /// Handles one answer. Fails if the server breaks the protocol.
    #[inline]
    fn handle_item(
        &mut self,
        now: Micros,
        server: ServerId,
        item: &ResponseItem<'_>,
    ) -> Result<(), &'static str> {
        let Some(op) = self.slots.owed(server, item.id) else {
            return Ok(());
        };
        if let (Some(known), Some(slot)) = (self.servers.get_mut(&server), self.slots.get(op)) {
            let owed = known.owed(slot.op);
            *owed = owed.saturating_sub(1);
        }
        self.slots.clear_owed(op);
        let Some(slot) = self.slots.get_mut(op) else {
            return Ok(());
        };
        if slot.phase != OperationPhase::Sent {
            return Ok(());
        }
        match item.status {
            Status::RetryLater if slot.op == Op::Watch && item.version.0 > 0 => {
                self.wait_in_line(now, op, item.version.0);
            }
            Status::RetryLater => {
                self.counters.retries += 1;
                slot.attempts += 1;
                let until = now + backoff(slot.attempts).min(BUSY_LAST);
                self.wait(op, Awaited::Time, until);
            }
            Status::WrongServer => {
                self.counters.redirects += 1;
                slot.attempts += 1;
                // One redirect is followed between two maps: two servers may name each other.
                let is_first = slot.refused_by.replace(server).is_none();
                let map = self.ask_for_map();
                let owner = ServerId(item.version.0);
                if !(is_first && owner != server && self.queue_for(owner, op)) {
                    self.wait(op, Awaited::Map(map), now + MAP_PATIENCE);
                }
            }
            Status::LeaseOver => self.lease_over(now, op),
            _ => {
                match result_of(slot.op, item, || slot.read_page(self.routes.hasher(), item.value))
                {
                    Ok(result) => self.complete(op, result),
                    Err(what) => {
                        self.complete(op, Err(Error::Protocol(what.to_owned())));
                        return Err(what);
                    }
                }
            }
        }
        Ok(())
    }

    /// A read of a transaction has this place among those that wait for its key.
    fn wait_in_line(&mut self, now: Micros, op: OpId, place: u64) {
        let Some(slot) = self.slots.get_mut(op) else {
            return;
        };
        self.counters.retries += 1;
        slot.attempts += u32::from(place <= FIRST_IN_LINE);
        let pause = match place {
            ..=FIRST_IN_LINE if slot.attempts <= MAX_SPINS => return self.dispatch(now, op),
            ..=FIRST_IN_LINE => backoff(1 + slot.attempts / (2 * MAX_SPINS)),
            _ => TURN_TAKES.saturating_mul(u32::try_from(place).unwrap_or(u32::MAX)),
        };
        self.wait(op, Awaited::Time, now + pause.min(BUSY_LAST));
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
        // The other prepares of its commit have that lease.
        if slot.step.is_some() {
            return self.complete(op, Err(Error::Conflict));
        }
        slot.lease = ClientLease::NONE;
        self.counters.retries += 1;
        self.dispatch(now, op);
    }
}
