//! Packs the queued operations of each server into envelopes.

use ramkeep_wire::data;
use ramkeep_wire::envelope::{Header, Kind};
use ramkeep_wire::limits::MAX_ITEMS;
use ramkeep_wire::{Micros, Party, ServerId};

use super::links::ServerLink;
use super::slots::{Awaited, OperationPhase};
use super::{Core, Target};
use crate::limits::MAX_BATCH_BYTES;

impl Core {
    pub(super) fn list(&mut self, server: ServerId) {
        if self.servers.get_mut(&server).is_some_and(ServerLink::list) {
            self.ready.push_back(server);
        }
    }

    /// The next target for which there is something to send.
    pub(crate) fn next_ready(&mut self, now: Micros) -> Option<Target> {
        if let Some(peer) = self.control.ready(now, self.lease.held()) {
            return Some(Target::Coordinator(peer));
        }
        while let Some(&server) = self.ready.front() {
            match self.servers.get_mut(&server) {
                Some(link) if link.is_ready() => return Some(Target::Server(server)),
                Some(link) => link.listed = false,
                None => {}
            }
            self.ready.pop_front();
        }
        None
    }

    /// Whether [`Core::fill`] may have something for `to`.
    pub(crate) fn may_fill(&self, to: Target) -> bool {
        match to {
            Target::Server(server) => self.servers.get(&server).is_some_and(ServerLink::is_ready),
            Target::Coordinator(_) => true,
        }
    }

    /// The header of the next envelope for `to`, should there be one.
    #[must_use]
    pub(crate) fn header(&self, to: Target) -> Header {
        // An envelope names the party of the handshake. The client's id is in the payload, because
        // a connection outlives a lease.
        let from = Party::NONE;
        match to {
            Target::Coordinator(_) => {
                let correlation = self.control.conversation.next_correlation();
                Header::new(Kind::CoordinatorRequest, correlation, Party::NONE, from)
            }
            Target::Server(server) => {
                let (kind, party) = (Kind::DataRequest, Party::server(server));
                Header::new(kind, self.next_correlation, party, from)
            }
        }
    }

    /// Appends the payload of the next envelope for `to`. Call [`Core::header`] first. Returns
    /// false if there is nothing to send now.
    pub(crate) fn fill(&mut self, now: Micros, to: Target, payload: &mut Vec<u8>) -> bool {
        match to {
            Target::Coordinator(peer) => {
                let lease = self.lease.held();
                self.control.fill(now, peer, lease, payload)
            }
            Target::Server(server) => {
                let filled = self.fill_items(now, server, payload);
                self.next_correlation += u64::from(filled);
                filled
            }
        }
    }

    pub(super) fn fill_items(
        &mut self,
        now: Micros,
        server: ServerId,
        payload: &mut Vec<u8>,
    ) -> bool {
        let Some(link) = self.servers.get_mut(&server) else {
            return false;
        };
        let held = self.lease.held();
        let start = data::begin_request(payload, held, self.rpcs.ack());
        let (mut count, mut caller) = (0, None);
        while link.is_ready() && count < MAX_ITEMS && payload.len() - start < MAX_BATCH_BYTES {
            let Some(&op) = link.queue.front() else { break };
            let slot = self.slots.get_mut(op);
            // The next sweep ends an operation that is late.
            let slot = slot.filter(|slot| now < slot.deadline);
            let Some(slot) = slot.filter(|slot| slot.phase == OperationPhase::Queued(server))
            else {
                link.queue.pop_front();
                continue;
            };
            if count > 0 && payload.len() - start + slot.item.len() > MAX_BATCH_BYTES {
                break;
            }
            if slot.op.mutates() {
                let lease = if slot.lease.is_some() {
                    slot.lease
                } else {
                    held
                };
                if !lease.is_some() {
                    let (awaited, until) = (Awaited::Lease, slot.deadline);
                    slot.phase = OperationPhase::Waiting { awaited, until };
                    link.queue.pop_front();
                    continue;
                }
                // An envelope carries the calls of one lease.
                if *caller.get_or_insert(lease) != lease {
                    break;
                }
                slot.lease = lease;
            }
            payload.extend_from_slice(&slot.item);
            slot.phase = OperationPhase::Sent;
            slot.wire = Some(server);
            link.queue.pop_front();
            link.in_flight += 1;
            count += 1;
        }
        if count == 0 {
            payload.truncate(start);
            return false;
        }
        if link.in_flight == count {
            link.heard = now;
        }
        data::set_count(payload, start, count as u32);
        data::set_lease(payload, start, caller.unwrap_or(held));
        true
    }
}
