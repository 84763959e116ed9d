//! The methods for the driver: connections, envelopes, timers and wakers.

use std::task::Waker;

use ramkeep_wire::coordinator::Request;
use ramkeep_wire::envelope::{self, Envelope, Kind};
use ramkeep_wire::{ClusterId, Micros, postcards};

use super::ClientSession;
use crate::session::cluster::ClusterUpdate;
use crate::session::{Connect, OpenConnection, Target};

impl<L: Clone> ClientSession<L> {
    /// All connections that are up.
    pub fn connections(&self) -> impl Iterator<Item = (Target, &OpenConnection<L>)> {
        self.connections.up().iter().map(|(target, connection)| (*target, connection))
    }

    /// Whether a response from `target` is outstanding.
    #[must_use]
    #[inline]
    pub fn expects(&self, target: Target) -> bool {
        match target {
            Target::Server(id) => self.dispatcher.servers().expects(id),
            Target::Coordinator(peer) => self.cluster.conversation().expects(peer),
        }
    }

    /// The number of operations that could be sent to servers.
    #[cfg(feature = "shell")]
    pub(crate) fn unsent(&self) -> usize {
        self.dispatcher.servers().unsent()
    }

    /// Whether enough operations are queued to send them now, although more are about to follow.
    #[cfg(feature = "shell")]
    pub(crate) fn has_useful_batches(&self) -> bool {
        self.dispatcher.servers().has_useful_batches()
    }

    /// The number of open calls, including those whose callers have yet to take their results.
    #[cfg(feature = "shell")]
    pub(crate) fn open_calls(&self) -> usize {
        self.calls.count()
    }

    /// The first connection after `after` with an outstanding response.
    #[must_use]
    pub fn next_expecting(&self, after: Option<Target>) -> Option<(Target, &OpenConnection<L>)> {
        self.connections().find(|(target, _)| Some(*target) > after && self.expects(*target))
    }

    /// Whether the connection of this number is up, and the session has not given it up.
    #[inline]
    pub(crate) fn is_up(&self, target: Target, number: u64) -> bool {
        self.connections.up().get(&target).is_some_and(|up| up.number == number)
    }

    /// Requests a new connection. Nothing is sent to the target until it is up or lost.
    pub(in crate::session) fn request_connection(&mut self, now: Micros, target: Target) {
        match target {
            Target::Server(id) => self.dispatcher.servers_mut().connecting(now, id),
            Target::Coordinator(peer) => self.cluster.conversation_mut().connecting(peer),
        }
        self.connections.request(target);
    }

    /// Returns the next connection that the driver must open.
    pub fn poll_connect(&mut self) -> Option<Connect> {
        let (target, number) = self.connections.pop_request()?;
        let addresses = match target {
            Target::Server(id) => self.cluster.routes().addresses()[&id].clone(),
            Target::Coordinator(peer) => {
                Vec::from_iter(self.cluster.conversation().peers().address(peer).cloned())
            }
        };
        Some(Connect { target, number, addresses })
    }

    /// Whether [`ClientSession::poll_connect`] may return something.
    #[must_use]
    pub fn has_connect_requests(&self) -> bool {
        self.connections.has_requests()
    }

    /// A requested connection is up. Its other end belongs to `cluster`.
    pub fn connected(&mut self, target: Target, number: u64, link: L, cluster: ClusterId) {
        if self.connections.handle_up(target, number, link) {
            match target {
                Target::Server(id) => self.dispatcher.servers_mut().link_up(id),
                Target::Coordinator(peer) => self.cluster.link_up(peer, cluster),
            }
        }
    }

    /// The connection of this number is lost, or could not be made.
    pub fn lost(&mut self, now: Micros, target: Target, number: u64, reason: &str) {
        if self.is_up(target, number) {
            self.record_loss(target, reason);
        }
        if self.connections.handle_lost(target, number) {
            self.handle_broken(now, target, reason);
            self.end_event(now);
        }
    }

    /// The target has refused the connection, and retrying will not help. Once all coordinators have refused,
    /// every operation that needs a coordinator fails.
    pub fn refused(&mut self, now: Micros, target: Target, number: u64, reason: &str) {
        if let Target::Coordinator(peer) = target {
            self.cluster.record_refusal(peer, reason);
            self.calls.wake_capacity_waiters();
        }
        self.lost(now, target, number, reason);
    }

    /// The process at the address of `target` belongs to `cluster`, which is not this client's.
    #[cfg(feature = "shell")]
    pub(crate) fn record_foreign_cluster(&mut self, target: Target, cluster: ClusterId) {
        if matches!(target, Target::Coordinator(_)) {
            self.cluster.conversation_mut().record_cluster(cluster);
        }
    }

    /// Fails all connections, including those being opened. Unfinished operations reconnect.
    pub fn disconnect(&mut self, now: Micros, reason: &str) {
        for target in self.connections.targets() {
            self.fail_connection(now, target, reason);
        }
    }

    /// Closes all connections without counting a failure. Unfinished operations reconnect.
    #[cfg(feature = "shell")]
    pub(crate) fn reconnect(&mut self, now: Micros) {
        for target in self.connections.targets() {
            self.connections.close(target);
            self.needs_driver = true;
            match target {
                Target::Server(id) => {
                    self.dispatcher.servers_mut().link_down(now, id, None);
                    self.dispatcher.resend_unanswered(now, id, &mut self.cluster);
                    self.dispatcher.servers_mut().mark_ready(id);
                }
                Target::Coordinator(peer) => self.cluster.conversation_mut().link_closed(peer),
            }
        }
        self.end_event(now);
    }

    /// The next connection that the driver must close.
    pub fn pop_closed(&mut self) -> Option<L> {
        self.connections.pop_closed()
    }

    /// The next connected target for which there is something to send. Requests connections to the
    /// unconnected targets that it passes.
    pub fn next_send(&mut self, now: Micros) -> Option<(Target, OpenConnection<L>)> {
        loop {
            let target = match self.cluster.next_ready(now) {
                Some(peer) => Target::Coordinator(peer),
                None => Target::Server(self.dispatcher.servers_mut().next_ready()?),
            };
            if let Some(connection) = self.connections.up().get(&target) {
                return Some((target, connection.clone()));
            }
            self.request_connection(now, target);
        }
    }

    /// Appends envelopes for a target to `out`, until nothing more can be sent to it now, or more than
    /// `max_bytes` were appended.
    pub fn fill(&mut self, now: Micros, target: Target, out: &mut Vec<u8>, max_bytes: usize) {
        let begin = out.len();
        while out.len() - begin <= max_bytes {
            let is_filled = match target {
                Target::Server(id) => self.dispatcher.fill(now, id, out, self.cluster.lease()),
                Target::Coordinator(peer) => self.cluster.fill(now, peer, out),
            };
            if !is_filled {
                return;
            }
        }
    }

    /// The target's send buffer is full. Sending pauses briefly.
    pub fn full(&mut self, now: Micros, target: Target) {
        self.needs_driver = true;
        match target {
            Target::Server(id) => self.dispatcher.servers_mut().pause(now, id),
            Target::Coordinator(_) => self.cluster.conversation_mut().pause(now),
        }
    }

    /// The envelope that gives the client lease back when the client ends, and the connection to send it on.
    /// The client does not await the answer.
    #[must_use]
    pub fn close_request(&self) -> Option<(L, Vec<u8>)> {
        let lease = Some(self.cluster.lease()).filter(|lease| lease.is_some())?;
        let to = Target::Coordinator(self.cluster.conversation().peers().current());
        let link = self.connections.up().get(&to)?.link.clone();
        let mut bytes = Vec::new();
        let request = postcards::encode(&Request::CloseClientLease { lease });
        envelope::append(&mut bytes, self.cluster.header(), &request);
        Some((link, bytes))
    }

    /// Handles an envelope from the connection `number`.
    ///
    /// # Errors
    /// If the envelope is malformed. The session then closes the connection.
    pub fn receive(
        &mut self,
        now: Micros,
        from: Target,
        number: u64,
        envelope: &Envelope<'_>,
    ) -> Result<(), String> {
        // The unanswered operations of a closed connection were queued again already.
        if !self.is_up(from, number) {
            return Ok(());
        }
        let taken = self.handle_envelope(now, from, envelope);
        match &taken {
            Ok(()) => self.end_event(now),
            Err(what) => self.fail_connection(now, from, what),
        }
        taken
    }

    /// Handles the deadlines, waits and renewals that are due.
    pub fn handle_tick(&mut self, now: Micros) {
        self.dispatcher.handle_tick(now, &mut self.cluster, &mut self.calls);
        self.cluster.handle_tick(now);
        self.apply_cluster_updates(now);
        self.cluster.renew_lease(now);
        self.end_event(now);
    }

    /// The latest time at which the driver must call [`ClientSession::handle_tick`].
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        let timeouts = [
            self.dispatcher.next_timeout(),
            self.cluster.next_timeout(),
            self.calls.next_timeout(),
        ];
        timeouts.into_iter().flatten().min()
    }

    /// Whether [`ClientSession::next_send`] or [`ClientSession::next_timeout`] needs checking,
    /// because something began to wait for a timer or a coordinator. Resets the flag.
    pub fn take_attention(&mut self) -> bool {
        // Not `||`, because both flags must be reset.
        std::mem::take(&mut self.needs_driver) | self.dispatcher.take_attention()
    }

    /// The number of calls with unfinished operations.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.calls.waiting()
    }

    /// How many of the latest calls in a row opened while no other was open.
    #[must_use]
    pub fn lone_calls(&self) -> u32 {
        self.calls.lone_calls()
    }

    /// Whether a caller waits for anything.
    #[must_use]
    pub fn has_callers(&self) -> bool {
        self.calls.has_callers()
    }

    /// Adds a waker to those that [`ClientSession::take_wakes`] returns.
    pub fn wake(&mut self, waker: Waker) {
        self.calls.wake(waker);
    }

    /// Wakes every caller that waits.
    pub fn wake_callers(&mut self) {
        self.calls.wake_callers();
    }

    /// Whether there are wakers to wake.
    #[must_use]
    pub fn has_wakes(&self) -> bool {
        self.calls.has_wakes()
    }

    /// Takes the wakers to wake. `empty` becomes the new buffer.
    pub fn take_wakes(&mut self, empty: Vec<Waker>) -> Vec<Waker> {
        self.calls.take_wakes(empty)
    }

    /// Takes the map from a session with the same identity, if that map is newer.
    /// The first call must come before any operation.
    #[cfg(feature = "shell")]
    pub(crate) fn learn_from(&mut self, now: Micros, other: &Self) {
        if self.cluster.learn_from(&other.cluster) {
            self.follow_map(now);
            self.needs_driver = true;
        }
    }

    fn handle_envelope(
        &mut self,
        now: Micros,
        from: Target,
        envelope: &Envelope<'_>,
    ) -> Result<(), String> {
        match (from, envelope.header.kind) {
            (Target::Server(server), Kind::DataResponse) => {
                let Self { dispatcher, cluster, calls, .. } = self;
                if let Err(what) =
                    dispatcher.handle_response(now, server, envelope.payload, cluster, calls)
                {
                    tracing::warn!(%server, what, "malformed answer; connection closed");
                    self.fail_connection(now, from, &what);
                }
            }
            (Target::Coordinator(peer), Kind::CoordinatorResponse) => {
                let response =
                    postcards::decode(envelope.payload).map_err(|error| error.to_string())?;
                let correlation = envelope.header.correlation;
                self.needs_driver = true;
                self.cluster.conversation_mut().handle_response(now, peer, correlation, response);
                self.apply_cluster_updates(now);
            }
            (_, kind) => return Err(format!("message type {} is not for a client", kind as u16)),
        }
        Ok(())
    }

    /// Handles the coordinators' answers, and resumes the operations that have waited for a map or a lease.
    fn apply_cluster_updates(&mut self, now: Micros) {
        while let Some(update) = self.cluster.poll_update(now, &mut self.calls) {
            match update {
                ClusterUpdate::Lease => {
                    self.commits.bind(self.cluster.lease(), &mut self.dispatcher);
                    self.dispatcher.resume_with_lease(now, &mut self.cluster);
                }
                ClusterUpdate::Map { is_first } => {
                    if is_first {
                        self.dispatcher.rehash(&self.cluster);
                    }
                    self.follow_map(now);
                }
            }
        }
    }

    /// Forgets the servers that left the map, and routes the pending operations again.
    fn follow_map(&mut self, now: Micros) {
        for server in self.dispatcher.servers_mut().follow_map(self.cluster.routes()) {
            // A living server leaves the map too, when its last table is dropped or replaced.
            if self.dispatcher.needs_last_answers(server, &self.cluster) {
                continue;
            }
            let target = Target::Server(server);
            let reason = "the server left the cluster";
            if self.connections.up().contains_key(&target) && self.expects(target) {
                self.record_loss(target, reason);
            }
            self.connections.close(target);
            self.handle_broken(now, target, reason);
            self.dispatcher.servers_mut().remove(server);
        }
        self.dispatcher.reroute(now, &mut self.cluster, &mut self.calls);
    }

    /// Closes a connection, and treats it as broken.
    fn fail_connection(&mut self, now: Micros, target: Target, reason: &str) {
        self.connections.close(target);
        self.handle_broken(now, target, reason);
        self.end_event(now);
    }

    /// Reports the end of a connection that was up.
    fn record_loss(&mut self, peer: Target, reason: &str) {
        self.counters.reconnects += 1;
        tracing::info!(?peer, reason, "a connection is lost");
    }

    /// A connection broke or could not be made. Its unanswered operations are sent again.
    fn handle_broken(&mut self, now: Micros, target: Target, reason: &str) {
        self.needs_driver = true;
        match target {
            Target::Server(id) => {
                self.dispatcher.servers_mut().link_down(now, id, Some(reason));
                self.dispatcher.interrupt_waits(id);
                self.dispatcher.resend_unanswered(now, id, &mut self.cluster);
                // The server may have crashed, and its tablets may have a new owner.
                self.cluster.request_map();
            }
            Target::Coordinator(peer) => self.cluster.link_down(now, peer, reason),
        }
        self.dispatcher.sweep_if_fatal(&self.cluster);
    }

    /// Does the work that follows every envelope, tick and broken connection.
    fn end_event(&mut self, now: Micros) {
        let Self { dispatcher, cluster, calls, .. } = self;
        while let Some(step) = dispatcher.pop_ended_step(None) {
            self.commits.handle_step(now, step, dispatcher, cluster, calls);
        }
        // Even an answer that finishes nothing may free the slot of a cancelled operation.
        calls.wake_capacity_waiters();
        while let Some(peer) = cluster.conversation_mut().pop_closing() {
            cluster.conversation_mut().link_closed(peer);
            self.connections.close(Target::Coordinator(peer));
        }
    }
}
