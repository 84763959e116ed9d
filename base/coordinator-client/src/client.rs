//! The coordinator client: a [`Conversation`] together with its connections.
//!
//! Pure. After any input the caller drains [`CoordinatorClient::poll_answered`] and [`CoordinatorClient::poll_output`],
//! then looks at [`CoordinatorClient::next_timeout`]. `ramkeep_rpc::OutboundDriver` carries the outputs out
//! over sockets.
//!
//! # Invariants
//! 1. There is one connection to a coordinator at most; an answer counts only from the connection
//!    that the request left on.
//! 2. A connection that delivers anything but an answer is closed.

use ramkeep_rpc::Identity;
use ramkeep_rpc::outbound::{
    OutboundAction, OutboundEnd, OutboundId, OutboundRules, OutboundTable,
};
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{ClusterId, Micros, Party, postcards};

use crate::conversation::{Answered, Conversation, Sequencing};
use crate::limits::MAX_OPEN_REQUESTS;

/// No reconnect delay: the conversation has its own backoff, and sends only on open connections.
const RULES: OutboundRules =
    OutboundRules { backoff: std::time::Duration::ZERO, max_waiting: MAX_OPEN_REQUESTS };

/// A [`Conversation`] that manages its own connections. `O` identifies the owner of a request.
#[derive(Debug)]
pub struct CoordinatorClient<O> {
    conversation: Conversation<O>,
    outbound: OutboundTable<usize>,
    payload: Vec<u8>,
}

impl<O: PartialEq> CoordinatorClient<O> {
    /// Creates a client of the coordinators at `addresses`. `id_space` keeps its connection ids
    /// distinct from those of other users of the driver.
    #[must_use]
    pub fn new(
        id_space: u8,
        identity: Identity,
        addresses: Vec<String>,
        sequencing: Sequencing,
    ) -> Self {
        Self {
            conversation: Conversation::new(identity, addresses, sequencing),
            outbound: OutboundTable::new(id_space, RULES),
            payload: Vec::new(),
        }
    }

    #[must_use]
    pub fn conversation(&self) -> &Conversation<O> {
        &self.conversation
    }

    /// Queues a request for the leader. It is retried until `deadline`, if there is one.
    ///
    /// # Errors
    /// Returns `owner` if [`MAX_OPEN_REQUESTS`] requests are open.
    pub fn ask(
        &mut self,
        now: Micros,
        owner: O,
        request: Request,
        deadline: Option<Micros>,
    ) -> Result<(), O> {
        self.conversation.ask(now, owner, request, deadline)?;
        self.send_due(now);
        Ok(())
    }

    /// Cancels the requests of `owner`. A request that was sent may still be applied.
    pub fn cancel(&mut self, owner: &O) {
        self.conversation.cancel(owner);
    }

    /// Sets how later mutations get their rpc ids.
    pub fn set_sequencing(&mut self, now: Micros, sequencing: Sequencing) {
        self.conversation.set_sequencing(sequencing);
        self.send_due(now);
    }

    /// The next lease that the leader rejected as unknown.
    pub fn pop_rejected_lease(&mut self) -> Option<ramkeep_wire::ClientLease> {
        self.conversation.pop_rejected_lease()
    }

    /// Handles a completed handshake. Returns false if the connection is outdated.
    pub fn handle_up(
        &mut self,
        now: Micros,
        connection: OutboundId,
        local: Party,
        peer: Party,
        cluster: ClusterId,
    ) -> bool {
        let Some(key) = self.outbound.handle_up(connection, local, peer) else {
            return false;
        };
        self.conversation.link_up(key, cluster);
        self.send_due(now);
        true
    }

    /// Handles an envelope. Returns false if its connection is outdated.
    pub fn handle_received(
        &mut self,
        now: Micros,
        connection: OutboundId,
        envelope: &Envelope<'_>,
    ) -> bool {
        let Some(&peer) = self.outbound.key(connection) else {
            return false;
        };
        if let Err(what) = self.handle_envelope(now, peer, envelope) {
            self.outbound.forget(&peer);
            self.conversation.link_down(now, peer, &what);
        }
        self.send_due(now);
        true
    }

    fn handle_envelope(
        &mut self,
        now: Micros,
        peer: usize,
        envelope: &Envelope<'_>,
    ) -> Result<(), String> {
        let header = &envelope.header;
        if header.kind != Kind::CoordinatorResponse {
            return Err("it sent a message that is no answer of a coordinator".to_owned());
        }
        let response = postcards::decode(envelope.payload).map_err(|error| error.to_string())?;
        self.conversation.handle_response(now, peer, header.correlation, response);
        Ok(())
    }

    /// A connection closed or could not be opened. Returns false if the connection is outdated.
    pub fn handle_down(&mut self, now: Micros, connection: OutboundId, end: &OutboundEnd) -> bool {
        let Some((peer, _)) = self.outbound.handle_down(now, connection) else {
            return false;
        };
        if let OutboundEnd::Refused(Refusal::Cluster(cluster)) = end {
            self.conversation.record_cluster(*cluster);
        }
        self.conversation.link_down(now, peer, &end.to_string());
        self.send_due(now);
        true
    }

    /// Closes all connections, as needed when the identity of this process changes. Open requests
    /// are sent again on new connections.
    pub fn reconnect(&mut self, now: Micros) {
        let connected: Vec<_> = self.outbound.keys().copied().collect();
        for peer in connected {
            self.outbound.forget(&peer);
            self.conversation.link_closed(peer);
        }
        self.conversation.resend_all();
        self.send_due(now);
    }

    /// Handles the timers that are due.
    pub fn handle_tick(&mut self, now: Micros) {
        self.conversation.handle_tick(now);
        self.send_due(now);
    }

    /// When [`CoordinatorClient::handle_tick`] is next due.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        self.conversation.next_timeout()
    }

    /// Returns the next finished request.
    pub fn poll_answered(&mut self) -> Option<Answered<O>> {
        self.conversation.pop_answered()
    }

    /// The next action on a connection.
    pub fn poll_output(&mut self) -> Option<OutboundAction> {
        self.outbound.poll_output()
    }

    /// Closes the connections of silent coordinators. Sends the due requests, or connects first.
    fn send_due(&mut self, now: Micros) {
        while let Some(peer) = self.conversation.pop_closing() {
            self.outbound.forget(&peer);
            self.conversation.link_closed(peer);
        }
        while let Some(peer) = self.conversation.ready(now) {
            // A request that was never sent has certainly not run, so none is queued while connecting.
            if !self.outbound.is_up(&peer) {
                let address = self.conversation.peers().address(peer).cloned();
                let addresses: Vec<_> = address.into_iter().collect();
                self.outbound.ensure(now, &peer, &addresses, Party::NONE);
                self.conversation.connecting(peer);
                continue;
            }
            self.payload.clear();
            let filled = self.conversation.fill(now, peer, &mut self.payload);
            let Some(correlation) = filled else { return };
            let kind = Kind::CoordinatorRequest;
            self.outbound.send(&peer, kind, correlation, &self.payload);
        }
    }
}
