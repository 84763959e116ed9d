//! Packs the queued operations of each server into envelopes.

use ramkeep_wire::data;
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::limits::MAX_ITEMS;
use ramkeep_wire::{Micros, Party, ServerId};

use super::servers::KnownServer;
use super::slots::{Awaited, OperationPhase};
use super::{ClientSession, OpenConnection, Target};
use crate::limits::MAX_BATCH_BYTES;

impl<L: Clone> ClientSession<L> {
    /// The next connected target for which there is something to send. Requests connections to the
    /// unconnected targets that it passes.
    pub fn next_send(&mut self, now: Micros) -> Option<(Target, OpenConnection<L>)> {
        while let Some(target) = self.next_ready(now) {
            if let Some(connection) = self.connection_to(target) {
                return Some((target, connection.clone()));
            }
            self.request_connection(now, target);
        }
        None
    }

    /// Appends envelopes for a target to `out`: until nothing is left to be sent to it now, or more
    /// than `most` bytes were appended.
    pub fn fill(&mut self, now: Micros, target: Target, out: &mut Vec<u8>, most: usize) {
        let begin = out.len();
        while out.len() - begin <= most && self.may_fill(target) {
            let start = envelope::begin(out, self.header(target));
            let is_filled = match target {
                Target::Server(server) => self.fill_items(now, server, out),
                Target::Coordinator(peer) => {
                    self.update_sequencing();
                    self.conversation.fill(now, peer, out).is_some()
                }
            };
            if !is_filled {
                out.truncate(start);
                return;
            }
            envelope::seal(out, start);
        }
    }

    /// The target's send buffer is full. Sending pauses briefly.
    pub fn full(&mut self, now: Micros, target: Target) {
        self.attention = true;
        match target {
            Target::Coordinator(_) => self.conversation.rest(now),
            Target::Server(server) => {
                if let Some(known) = self.servers.get_mut(&server) {
                    known.rest(now);
                }
            }
        }
    }

    /// Puts a server on the ready list if it belongs there.
    pub(super) fn list(&mut self, server: ServerId) {
        if self.servers.get_mut(&server).is_some_and(KnownServer::list) {
            self.ready.push_back(server);
        }
    }

    /// The next target for which there is something to send.
    fn next_ready(&mut self, now: Micros) -> Option<Target> {
        self.update_sequencing();
        if let Some(peer) = self.conversation.ready(now) {
            return Some(Target::Coordinator(peer));
        }
        while let Some(&server) = self.ready.front() {
            match self.servers.get_mut(&server) {
                Some(known) if known.is_ready() => return Some(Target::Server(server)),
                Some(known) => known.listed = false,
                None => {}
            }
            self.ready.pop_front();
        }
        None
    }

    /// Whether [`ClientSession::fill`] may have something for `to`.
    fn may_fill(&self, to: Target) -> bool {
        match to {
            Target::Server(server) => self.servers.get(&server).is_some_and(KnownServer::is_ready),
            Target::Coordinator(_) => true,
        }
    }

    /// The header of the next envelope for `to`, should there be one.
    #[must_use]
    pub(super) fn header(&self, to: Target) -> Header {
        // An envelope names the party of the handshake. The client's id is in the payload, because
        // a connection outlives a lease.
        let from = Party::NONE;
        match to {
            Target::Coordinator(_) => {
                let correlation = self.conversation.next_correlation();
                Header::new(Kind::CoordinatorRequest, correlation, Party::NONE, from)
            }
            Target::Server(server) => {
                let kind = Kind::DataRequest;
                let party = Party::server(server);
                Header::new(kind, self.next_correlation, party, from)
            }
        }
    }

    /// Appends the payload of one envelope. Returns false if there is nothing to send now.
    fn fill_items(&mut self, now: Micros, server: ServerId, payload: &mut Vec<u8>) -> bool {
        let Some(known) = self.servers.get_mut(&server) else {
            return false;
        };
        let held = self.lease.held();
        let start = data::begin_request(payload, held, self.rpcs.ack());
        let was_idle = known.in_flight == 0;
        let mut count = 0;
        let mut envelope_lease = None;
        while known.is_ready() && count < MAX_ITEMS && payload.len() - start < MAX_BATCH_BYTES {
            let Some(&op) = known.queue.front() else {
                break;
            };
            let slot = self.slots.get_mut(op);
            // The next sweep ends an operation that is late.
            let slot = slot.filter(|slot| now < slot.deadline);
            let Some(slot) = slot.filter(|slot| slot.phase == OperationPhase::Queued(server))
            else {
                known.queue.pop_front();
                continue;
            };
            if count > 0 && payload.len() - start + slot.item.len() > MAX_BATCH_BYTES {
                break;
            }
            if slot.op.mutates() {
                let lease = if slot.lease.is_some() { slot.lease } else { held };
                if !lease.is_some() {
                    let awaited = Awaited::Lease;
                    let until = slot.deadline;
                    slot.phase = OperationPhase::Waiting { awaited, until };
                    known.queue.pop_front();
                    continue;
                }
                // An envelope carries the mutations of one lease.
                if *envelope_lease.get_or_insert(lease) != lease {
                    break;
                }
                slot.lease = lease;
            }
            payload.extend_from_slice(&slot.item);
            slot.phase = OperationPhase::Sent;
            slot.owed_by = Some(server);
            known.queue.pop_front();
            *known.owed(slot.op) += 1;
            count += 1;
        }
        if count == 0 {
            payload.truncate(start);
            return false;
        }
        if was_idle && (known.in_flight > 0 || known.waits == count) {
            known.heard = now;
        }
        data::set_count(payload, start, count as u32);
        data::set_lease(payload, start, envelope_lease.unwrap_or(held));
        self.next_correlation += 1;
        true
    }
}
