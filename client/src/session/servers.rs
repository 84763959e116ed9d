//! The servers as this client sees them: their queued and unanswered operations, and their health.
//!
//! A server that hangs closes no connection, so only a new tablet map shows that it has been replaced. The
//! client therefore refreshes the map once a server has left requests unanswered for 500 ms. It refreshes
//! again whenever that *silence* has grown by a sixteenth, and at least every 500 ms: at 500 ms, 532 ms,
//! 566 ms and so on.
//!
//! # Invariants
//! 1. At most [`MAX_IN_FLIGHT_ITEMS`] items are on a connection; others wait in order.
//! 2. A server is *ready* if the client can send it queued operations now. Every ready server is in the ready
//!    list, and no server is in it twice.

use std::collections::{BTreeMap, VecDeque};

use ramkeep_wire::data::{self, Op};
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::limits::{MAX_IN_FLIGHT_ITEMS, MAX_ITEMS, WAIT_HEARTBEAT};
use ramkeep_wire::{ClientLease, Micros, Party, RpcId, ServerId};

use super::map::Routes;
use super::pacing::ReadPacing;
use super::slots::{Awaited, OpId, OperationPhase, OperationSlot, Slots};
use crate::limits::{
    MAX_BATCH_BYTES, MAX_PENDING, SILENCE_DIVISOR, SILENCE_TIMEOUT, backoff, reconnect_backoff,
};

/// One send queue for each server of the map.
#[derive(Debug, Default)]
pub(super) struct ServerQueues {
    servers: BTreeMap<ServerId, KnownServer>,
    /// The servers to which there is something to send.
    ready: VecDeque<ServerId>,
    last_correlation: u64,
}

impl ServerQueues {
    /// Adds the servers that joined the map. Returns those that left. They get no further operations, and the caller
    /// removes them.
    pub(super) fn follow_map(&mut self, routes: &Routes) -> Vec<ServerId> {
        let listed = routes.addresses();
        for server in listed.keys() {
            self.servers.entry(*server).or_default();
        }
        for (server, known) in &mut self.servers {
            known.has_left = !listed.contains_key(server);
        }
        self.servers.iter().filter(|(_, known)| known.has_left).map(|(server, _)| *server).collect()
    }

    pub(super) fn remove(&mut self, server: ServerId) {
        self.servers.remove(&server);
    }

    pub(super) fn contains(&self, server: ServerId) -> bool {
        self.servers.contains_key(&server)
    }

    /// Whether a response from the server is due.
    #[inline]
    pub(super) fn expects(&self, server: ServerId) -> bool {
        self.servers.get(&server).is_some_and(|known| known.in_flight > 0)
    }

    /// The number of operations that wait for servers which can take some. Held reads count too.
    #[cfg(feature = "shell")]
    pub(super) fn unsent(&self) -> usize {
        let ready = self.ready.iter().filter_map(|server| self.servers.get(server));
        ready.map(KnownServer::unsent).sum()
    }

    /// Whether the servers with unsent operations have enough for a useful batch, on average.
    #[cfg(feature = "shell")]
    pub(super) fn has_useful_batches(&self) -> bool {
        /// A smaller batch costs less to run than to send.
        const USEFUL_BATCH: usize = 32;
        self.unsent() >= USEFUL_BATCH * self.ready.len().max(1)
    }

    /// Why the connection to the server failed, unless the server has answered since.
    pub(super) fn last_error(&self, server: ServerId) -> Option<&str> {
        self.servers.get(&server)?.last_error.as_deref()
    }

    /// Queues an operation for a server. Returns false if the map has not named that server.
    #[inline(always)]
    pub(super) fn queue_for(
        &mut self,
        now: Micros,
        server: ServerId,
        op: OpId,
        slots: &mut Slots,
        routes: &Routes,
    ) -> bool {
        let known = self.servers.get_mut(&server).filter(|known| !known.has_left);
        let (Some(known), Some(slot)) = (known, slots.get_mut(op)) else {
            return false;
        };
        slot.phase = OperationPhase::Queued(server);
        let is_held = known.pacing.mark_and_hold(now, op, slot);
        if slot.scan.is_some() {
            slots.fit_scan(op, routes);
        }
        // Only `fill` removes the ids of finished operations from the queue. While a server is unreachable
        // they would pile up, so remove them here.
        if known.queue.len() >= 2 * MAX_PENDING {
            let phase = |op: &OpId| slots.get(*op).map(|slot| slot.phase);
            known.queue.retain(|op| phase(op) == Some(OperationPhase::Queued(server)));
        }
        if !is_held {
            known.queue.push_back(op);
        }
        if known.mark_ready() {
            self.ready.push_back(server);
        }
        true
    }

    /// Puts a server on the ready list if it belongs there.
    #[inline]
    pub(super) fn mark_ready(&mut self, server: ServerId) {
        if self.servers.get_mut(&server).is_some_and(KnownServer::mark_ready) {
            self.ready.push_back(server);
        }
    }

    /// The next server for which there is something to send.
    #[inline]
    pub(super) fn next_ready(&mut self) -> Option<ServerId> {
        while let Some(&server) = self.ready.front() {
            match self.servers.get_mut(&server) {
                Some(known) if known.is_ready() => return Some(server),
                Some(known) => known.is_marked_ready = false,
                None => {}
            }
            self.ready.pop_front();
        }
        None
    }

    /// Appends one envelope. Returns false if there is nothing to send now.
    pub(super) fn fill(
        &mut self,
        now: Micros,
        server: ServerId,
        out: &mut Vec<u8>,
        slots: &mut Slots,
        held: ClientLease,
        ack: RpcId,
    ) -> bool {
        let Some(known) = self.servers.get_mut(&server).filter(|known| known.is_ready()) else {
            return false;
        };
        let envelope_start =
            envelope::begin(out, request_header(server, self.last_correlation + 1));
        let start = data::begin_request(out, held, ack);
        let was_idle = known.in_flight == 0;
        let mut count = 0;
        let mut envelope_lease = None;
        while known.is_ready() && count < MAX_ITEMS && out.len() - start < MAX_BATCH_BYTES {
            let Some(op) = known.next_unsent() else {
                break;
            };
            let slot = slots.get_mut(op);
            // Skip an operation that is past its deadline. The next tick fails it.
            let slot = slot.filter(|slot| now < slot.deadline);
            let Some(slot) = slot.filter(|slot| slot.phase == OperationPhase::Queued(server))
            else {
                known.queue.pop_front();
                continue;
            };
            // An item that is larger than a batch goes alone.
            if count > 0 && out.len() - start + slot.item.len() > MAX_BATCH_BYTES {
                break;
            }
            if slot.op.mutates() {
                // A retry keeps its first lease, by which the master finds the saved result.
                let lease = if slot.lease.is_some() { slot.lease } else { held };
                if !lease.is_some() {
                    let until = slot.deadline;
                    slot.phase = OperationPhase::Waiting { awaited: Awaited::Lease, until };
                    known.queue.pop_front();
                    continue;
                }
                // An envelope carries the mutations of one lease.
                if *envelope_lease.get_or_insert(lease) != lease {
                    break;
                }
                slot.lease = lease;
            }
            out.extend_from_slice(&slot.item);
            slot.phase = OperationPhase::Sent;
            slot.owed_by = Some(server);
            known.queue.pop_front();
            known.count_sent(slot);
            count += 1;
        }
        if count == 0 {
            out.truncate(envelope_start);
            return false;
        }
        // Only the first unanswered request starts the silence, or a busy client would never notice a dead server.
        if was_idle && (known.in_flight > 0 || known.waits == count) {
            known.silent_since = now;
        }
        data::set_count(out, start, count as u32);
        data::set_lease(out, start, envelope_lease.unwrap_or(held));
        envelope::seal(out, envelope_start);
        self.last_correlation += 1;
        true
    }

    /// Records a response. The server has evidently read from the connection, so a full send buffer may have
    /// room again.
    #[inline]
    pub(super) fn record_response(&mut self, now: Micros, server: ServerId) {
        if let Some(known) = self.servers.get_mut(&server) {
            known.silent_since = now;
            known.failures = 0;
            known.paused_until = None;
            known.last_error = None;
        }
    }

    /// Counts the answer to one operation.
    #[inline]
    pub(super) fn count_answer(&mut self, server: ServerId, slot: &OperationSlot) {
        if let Some(known) = self.servers.get_mut(&server) {
            known.pacing.count_answer(slot.is_paced);
            let owed = known.owed(slot.op);
            *owed = owed.saturating_sub(1);
        }
    }

    /// Pauses sending, because the send buffer is full.
    pub(super) fn pause(&mut self, now: Micros, server: ServerId) {
        if let Some(known) = self.servers.get_mut(&server) {
            known.paused_until = Some(now + backoff(1));
        }
    }

    /// A connection is being opened. Nothing is sent until it is up or down.
    pub(super) fn connecting(&mut self, now: Micros, server: ServerId) {
        if let Some(known) = self.servers.get_mut(&server) {
            known.is_connecting = true;
            known.silent_since = now;
        }
    }

    pub(super) fn link_up(&mut self, server: ServerId) {
        if let Some(known) = self.servers.get_mut(&server) {
            known.is_connecting = false;
            known.paused_until = None;
        }
        self.mark_ready(server);
    }

    /// The connection has ended, so the server owes no answers. A `failure` starts a backoff.
    pub(super) fn link_down(&mut self, now: Micros, server: ServerId, failure: Option<&str>) {
        if let Some(known) = self.servers.get_mut(&server) {
            known.is_connecting = false;
            known.in_flight = 0;
            known.waits = 0;
            known.pacing.link_down();
            known.paused_until = None;
            if let Some(reason) = failure {
                known.failures += 1;
                known.paused_until = Some(now + reconnect_backoff(known.failures));
                known.last_error = Some(reason.to_owned());
            }
        }
    }

    /// Ends the pauses that have expired. Returns a server that has been silent for so long that the map must
    /// be refreshed.
    pub(super) fn handle_tick(&mut self, now: Micros) -> Option<ServerId> {
        for (server, known) in &mut self.servers {
            if known.paused_until.take_if(|until| *until <= now).is_some() && known.mark_ready() {
                self.ready.push_back(*server);
            }
        }
        self.servers.iter_mut().find_map(|(server, known)| known.is_silent(now).then_some(*server))
    }

    pub(super) fn next_timeout(&self) -> Option<Micros> {
        self.servers.values().filter_map(KnownServer::next_timeout).min()
    }
}

/// The header of a data request. It does not name the client: the client's id comes with its lease, and a
/// connection can outlive a lease. So that id is in the payload.
fn request_header(server: ServerId, correlation: u64) -> Header {
    Header::new(Kind::DataRequest, correlation, Party::server(server), Party::NONE)
}

/// A server of the map.
#[derive(Debug, Default)]
struct KnownServer {
    /// Whether the map no longer has the server's addresses. Its connection stays only for the answers that it owes.
    has_left: bool,
    is_connecting: bool,
    /// The end of the backoff after a broken connection or a full send buffer.
    paused_until: Option<Micros>,
    /// Operations to be sent; those finished meanwhile are skipped.
    queue: VecDeque<OpId>,
    pacing: ReadPacing,
    in_flight: usize,
    /// Number of outstanding *waits*: reads that the master answers only when a key changes. `in_flight`
    /// excludes them, because a healthy server may hold them for seconds.
    waits: usize,
    /// Whether the server is in the ready list.
    is_marked_ready: bool,
    /// The start of the server's current silence.
    silent_since: Micros,
    /// When the server's silence last caused a map refresh.
    suspected_at: Micros,
    failures: u32,
    /// Why the connection last failed. Cleared by the next answer.
    last_error: Option<String>,
}

impl KnownServer {
    /// Whether the server belongs in the ready list.
    #[inline]
    fn is_ready(&self) -> bool {
        self.paused_until.is_none()
            && !self.is_connecting
            && !self.has_left
            && (!self.queue.is_empty() || self.pacing.has_due_read())
            && self.in_flight < MAX_IN_FLIGHT_ITEMS
    }

    fn unsent(&self) -> usize {
        self.queue.len() + self.pacing.len()
    }

    /// The operation that leaves next. It is then the first of the queue.
    #[inline]
    fn next_unsent(&mut self) -> Option<OpId> {
        if let Some(read) = self.pacing.release(!self.queue.is_empty()) {
            self.queue.push_front(read);
        }
        self.queue.front().copied()
    }

    /// Marks the server if it is ready. Returns whether the caller must add it to the ready list.
    #[inline]
    fn mark_ready(&mut self) -> bool {
        let is_new = !self.is_marked_ready && self.is_ready();
        self.is_marked_ready |= is_new;
        is_new
    }

    #[inline]
    fn count_sent(&mut self, slot: &OperationSlot) {
        *self.owed(slot.op) += 1;
        self.pacing.count_sent(slot.is_paced);
    }

    /// The counter of outstanding operations of this kind.
    #[inline]
    fn owed(&mut self, op: Op) -> &mut usize {
        if op.is_wait() { &mut self.waits } else { &mut self.in_flight }
    }

    /// Whether the server owes answers, or a handshake that operations wait for.
    fn is_awaited(&self) -> bool {
        self.in_flight + self.waits > 0 || (self.is_connecting && self.unsent() > 0)
    }

    /// Whether the server is suspected of having been replaced. True after [`SILENCE_TIMEOUT`]
    /// without an answer, and then at growing intervals.
    fn is_silent(&mut self, now: Micros) -> bool {
        let silent = self.is_awaited() && now >= self.next_suspicion();
        if silent {
            self.suspected_at = now;
        }
        silent
    }

    fn next_suspicion(&self) -> Micros {
        match self.suspected_at > self.silent_since {
            true => {
                self.suspected_at
                    + (self.suspected_at.since(self.silent_since) / SILENCE_DIVISOR)
                        .min(SILENCE_TIMEOUT)
            }
            // A healthy server that only holds waits is silent until its next heartbeat.
            false if self.in_flight == 0 && self.waits > 0 => {
                self.silent_since + WAIT_HEARTBEAT + SILENCE_TIMEOUT
            }
            false => self.silent_since + SILENCE_TIMEOUT,
        }
    }

    /// When the pause ends or the server counts as silent, whichever is first.
    fn next_timeout(&self) -> Option<Micros> {
        let pause = self.paused_until.filter(|_| self.unsent() > 0);
        let silence = self.is_awaited().then(|| self.next_suspicion());
        pause.into_iter().chain(silence).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_ends_the_pause_after_a_full_send_buffer() {
        let server = ServerId(1);
        let mut queues = ServerQueues::default();
        queues.servers.entry(server).or_default().queue.push_back(OpId::control(1));
        queues.pause(Micros(0), server);
        assert!(!queues.servers[&server].is_ready());
        queues.record_response(Micros(1), server);
        assert!(queues.servers[&server].is_ready());
    }

    #[test]
    fn a_replaced_server_is_noticed_soon_and_a_slow_one_costs_few_maps() {
        let mut server = KnownServer { in_flight: 1, ..KnownServer::default() };
        let asked = Vec::from_iter((1..20_000).filter(|ms| server.is_silent(Micros(ms * 1_000))));
        assert_eq!(asked[..3], [500, 532, 566]);
        assert_eq!(asked.iter().filter(|ms| **ms >= 10_000).count(), 20);
        let mut queues = ServerQueues::default();
        queues.servers.insert(ServerId(1), server);
        queues.record_response(Micros(20_000_000), ServerId(1));
        assert_eq!(queues.next_timeout(), Some(Micros(20_500_000)));
    }
}
