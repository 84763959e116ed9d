//! One outbound connection to each other coordinator. Their messages arrive on connections that
//! they make.
//!
//! # Invariants
//! 1. Messages to one coordinator leave in order while its connection lasts. Messages that can't be
//!    sent, or that fall between two attempts to connect, are lost. `paxos` expects that.
//! 2. A broken connection is made again even when idle, so that a dead process is noticed.
//! 3. An unreachable peer is forgotten after [`IDLE_TIMEOUT`] without a message for it. It may have
//!    been replaced, or may never have been a coordinator.

use std::collections::BTreeMap;
use std::time::Duration;

use paxos::limits::{MAX_BATCH_BYTES, MAX_COMMAND, MAX_IN_FLIGHT, PAGE_BYTES};
use ramkeep_rpc::outbound::{
    OutboundAction, OutboundEnd, OutboundId, OutboundRules, OutboundTable,
};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::limits::MAX_PAYLOAD;
use ramkeep_wire::{Micros, Party, PeerId, postcards};

/// The id space of connections to coordinators.
const ID_SPACE: u8 = 2;
/// Maximum number of messages that are queued while connecting. The oldest are dropped first.
pub(super) const MAX_WAITING: usize = 64;
/// The delay between two attempts to connect.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The idle time after which an unreachable peer is forgotten.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of a message beside its entries: lengths, slots, ballots, a group.
const OVERHEAD: usize = 32 << 10;

// The longest messages fit an envelope: a page, and all that a leader may have in flight.
const _: () = assert!(PAGE_BYTES + OVERHEAD <= MAX_PAYLOAD && MAX_COMMAND <= MAX_BATCH_BYTES);
const _: () = assert!(MAX_IN_FLIGHT * MAX_BATCH_BYTES + OVERHEAD <= MAX_PAYLOAD);

/// The addresses and timers of one coordinator.
#[derive(Debug)]
struct PeerRoute {
    addresses: Vec<String>,
    /// When the last message was sent.
    last_sent: Micros,
    /// When its connection was last made.
    connected_at: Micros,
}

/// The connections to the other coordinators.
#[derive(Debug)]
pub(super) struct PeerConnections {
    outbound: OutboundTable<PeerId>,
    routes: BTreeMap<PeerId, PeerRoute>,
}

impl PeerConnections {
    pub(super) fn new() -> Self {
        let rules = OutboundRules { backoff: RETRY_DELAY, max_waiting: MAX_WAITING };
        Self { outbound: OutboundTable::new(ID_SPACE, rules), routes: BTreeMap::new() }
    }

    /// Sends a message, or keeps it while a connection is made. `addresses`: the likeliest first.
    pub(super) fn send(
        &mut self,
        now: Micros,
        mut addresses: Vec<String>,
        message: &paxos::Envelope,
    ) {
        let to = PeerId(message.to.0);
        if addresses.is_empty() {
            return tracing::debug!(%to, "a coordinator's address is unknown");
        }
        // A connection starts with the last address.
        addresses.reverse();
        let connected_at = self.routes.get(&to).map_or(now, |route| route.connected_at);
        let route = PeerRoute { addresses, last_sent: now, connected_at };
        self.routes.insert(to, route);
        self.ensure_connected(now, to);
        let payload = postcards::encode(message);
        if !self.outbound.send(&to, Kind::Group, 0, &payload) {
            tracing::debug!(%to, "a message to a coordinator is lost");
        }
    }

    /// Sends a checkup or its answer, if the connection is up.
    pub(super) fn send_checkup(&mut self, to: PeerId, kind: Kind, message: &impl serde::Serialize) {
        if self.is_up(to) {
            self.outbound.send(&to, kind, 0, &postcards::encode(message));
        }
    }

    /// Connects to a coordinator, unless there is a connection or a retry is not due yet.
    fn ensure_connected(&mut self, now: Micros, to: PeerId) {
        let Some(route) = self.routes.get_mut(&to) else {
            return;
        };
        let before = self.outbound.connection(&to);
        let party = Party::coordinator(to);
        self.outbound.ensure(now, &to, &route.addresses, party);
        if self.outbound.connection(&to) != before {
            route.connected_at = now;
        }
    }

    /// Handles a connection that came up. Returns false if it is not a connection to a coordinator.
    pub(super) fn handle_up(&mut self, connection: OutboundId, local: Party, peer: Party) -> bool {
        self.outbound.handle_up(connection, local, peer).is_some()
    }

    /// Handles a connection that ended or could not connect. Returns the coordinator if no process
    /// listens at its addresses.
    pub(super) fn handle_down(
        &mut self,
        now: Micros,
        connection: OutboundId,
        end: &OutboundEnd,
    ) -> Option<PeerId> {
        let (to, _) = self.outbound.handle_down(now, connection)?;
        tracing::debug!(%to, %end, "no connection with a coordinator");
        let route = self.routes.get(&to)?;
        if now.since(route.last_sent) > IDLE_TIMEOUT {
            self.routes.remove(&to);
            self.outbound.forget(&to);
        } else if now.since(route.connected_at) >= RETRY_DELAY {
            // Reconnect at once after a lasting connection broke: that shows whether the process is
            // gone.
            self.outbound.forget(&to);
            self.ensure_connected(now, to);
        }
        (*end == OutboundEnd::Nobody).then_some(to)
    }

    /// The coordinator to which a connection leads.
    pub(super) fn peer_of(&self, connection: OutboundId) -> Option<PeerId> {
        self.outbound.key(connection).copied()
    }

    /// Whether a connection to this coordinator is up.
    pub(super) fn is_up(&self, peer: PeerId) -> bool {
        self.outbound.is_up(&peer)
    }

    /// Reconnects to the coordinators whose retry is due.
    pub(super) fn handle_tick(&mut self, now: Micros) {
        if self.next_timeout().is_some_and(|due| due <= now) {
            let all: Vec<PeerId> = self.routes.keys().copied().collect();
            all.into_iter().for_each(|to| self.ensure_connected(now, to));
        }
    }

    /// When the next retry is due.
    pub(super) fn next_timeout(&self) -> Option<Micros> {
        self.outbound.next_due()
    }

    pub(super) fn poll_output(&mut self) -> Option<OutboundAction> {
        self.outbound.poll_output()
    }
}
