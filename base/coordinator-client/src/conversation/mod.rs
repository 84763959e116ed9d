//! One conversation with the coordinators. Requests go to the presumed leader. When that
//! coordinator fails, is silent or does not lead, they go to the next one.
//!
//! Pure: time comes in as an argument. A connection has the number of its coordinator. When
//! [`Conversation::ready`] returns an unconnected coordinator, the caller connects to
//! [`Peers::address`].
//!
//! A request without an answer may have run. So a mutation keeps its number when it is sent again:
//!
//! ```text
//!   0 ms   drop table, number 7 ──> A     A decides it, and hangs
//! 500 ms   drop table, number 7 ──> B     "C leads"
//! 501 ms   drop table, number 7 ──> C     C has the result of number 7, and drops nothing
//! ```
//!
//! # Invariants
//! 1. Only the latest send of a request counts: answers with an older correlation are ignored.
//! 2. An answer with a lower ballot than an accepted answer is rejected.
//! 3. Every request ends once: with the leader's answer, or at its deadline.
//! 4. [`Unanswered::maybe_applied`] is false only when no send of the request was, or will be,
//!    carried out.
//! 5. A process joins the cluster of the first leader that answers. It then rejects the answers of
//!    other clusters (rule `one-process-per-identity`).
//! 6. Under [`Sequencing::Under`] a mutation keeps client and sequence over all its sends: the
//!    coordinators run it once. It gets another sequence only once it is certain that it was not
//!    run.

mod answers;
mod outcome;
mod request;

use std::collections::VecDeque;

use ramkeep_rpc::Identity;
use ramkeep_wire::coordinator::{Once, Request};
use ramkeep_wire::{ClientLease, ClusterId, MapVersion, Micros, postcards};

pub use self::outcome::{Answered, Sequencing, Unanswered};
use self::request::{LatestSend, OpenRequest, Requester, once_of};
pub use self::request::{is_mutation, is_slow};
use crate::limits::{MAX_MUTATIONS_SENT, MAX_OPEN_REQUESTS, backoff};
use crate::peers::{COORDINATOR_TIMEOUT, Peers};
use crate::rpc_ids::RpcIds;

/// The conversation. `O` identifies the owner of a request.
#[derive(Debug)]
pub struct Conversation<O> {
    peers: Peers,
    requests: Vec<OpenRequest<O>>,
    answered: VecDeque<Answered<O>>,
    sequencing: Sequencing,
    sequences: RpcIds,
    /// Client leases that the leader rejected as unknown.
    forgotten: VecDeque<ClientLease>,
    next_correlation: u64,
    /// When the current coordinator answered last.
    last_response_at: Micros,
    /// The version of the last map given to an owner. Probes send it, to get a short answer.
    map: MapVersion,
    /// The coordinators whose connections must be closed.
    closing: VecDeque<usize>,
}

impl<O: PartialEq> Conversation<O> {
    /// Starts with the coordinators at these addresses, and learns others from them. A process
    /// without a cluster joins that of the first leader that answers.
    #[must_use]
    pub fn new(identity: Identity, addresses: Vec<String>, sequencing: Sequencing) -> Self {
        Self {
            peers: Peers::new(identity, addresses),
            requests: Vec::new(),
            answered: VecDeque::new(),
            sequencing,
            sequences: RpcIds::default(),
            forgotten: VecDeque::new(),
            next_correlation: 1,
            last_response_at: Micros(0),
            map: MapVersion(0),
            closing: VecDeque::new(),
        }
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
        if self.requests.len() >= MAX_OPEN_REQUESTS {
            return Err(owner);
        }
        let pending = OpenRequest::new(now, Requester::Owner(owner), request, deadline);
        self.requests.push(pending);
        Ok(())
    }

    /// Cancels the requests of `owner`. A request that was sent may still be applied.
    pub fn cancel(&mut self, owner: &O) {
        self.remove(|pending| pending.is_of(owner));
    }

    /// Removes and returns the requests that match `over`, and frees their rpc ids.
    fn remove(&mut self, over: impl Fn(&OpenRequest<O>) -> bool) -> Vec<OpenRequest<O>> {
        let over: Vec<_> = self.requests.extract_if(.., |pending| over(pending)).collect();
        for (_, sequence) in over.iter().filter_map(|pending| pending.once) {
            self.sequences.finish(sequence);
        }
        over
    }

    #[must_use]
    pub fn open_requests(&self) -> usize {
        self.requests.len()
    }

    /// The open requests of `owner`.
    pub fn requests_of<'a>(&'a self, owner: &'a O) -> impl Iterator<Item = &'a Request> {
        self.requests.iter().filter(|pending| pending.is_of(owner)).map(|pending| &pending.request)
    }

    /// Whether a request of this owner was sent and awaits its answer.
    #[must_use]
    pub fn is_sent(&self, owner: &O) -> bool {
        self.requests.iter().any(|pending| pending.is_of(owner) && pending.sent.is_some())
    }

    /// Sets how later mutations get their rpc ids. Mutations that were sent keep their ids.
    pub fn set_sequencing(&mut self, sequencing: Sequencing) {
        self.sequencing = sequencing;
    }

    /// The next lease that the leader rejected as unknown. Mutations wait for a new lease.
    pub fn pop_rejected_lease(&mut self) -> Option<ClientLease> {
        self.forgotten.pop_front()
    }

    /// Returns the next finished request.
    pub fn pop_answered(&mut self) -> Option<Answered<O>> {
        self.answered.pop_front()
    }

    /// The known coordinators and their state.
    #[must_use]
    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Records why the leader's answer was of no use.
    pub fn set_last_error(&mut self, last_error: String) {
        self.peers.set_last_error(last_error);
    }

    /// The coordinator to send to, if a request is due.
    pub fn ready(&mut self, now: Micros) -> Option<usize> {
        self.due(now).and_then(|_| self.peers.ready(now))
    }

    /// The index of the next request to send.
    fn due(&self, now: Micros) -> Option<usize> {
        let has_capacity = self.sequences.span() < MAX_MUTATIONS_SENT;
        self.requests.iter().position(|pending| pending.is_due(now, self.sequencing, has_capacity))
    }

    /// The correlation of the next request.
    #[must_use]
    pub fn next_correlation(&self) -> u64 {
        self.next_correlation
    }

    /// Appends the next request's payload, if there is one for this coordinator, and returns the
    /// correlation that its answer must have.
    pub fn fill(&mut self, now: Micros, peer: usize, payload: &mut Vec<u8>) -> Option<u64> {
        if !self.peers.is_usable() || peer != self.peers.current() {
            return None;
        }
        let at = self.due(now)?;
        self.assign_rpc_id(at);
        let correlation = self.next_correlation;
        self.next_correlation += 1;
        let pending = &mut self.requests[at];
        pending.sent = Some(LatestSend { peer, correlation, at: now });
        pending.latest = now;
        pending.sends_in_doubt += 1;
        payload.extend_from_slice(&postcards::encode(&pending.request));
        Some(correlation)
    }

    /// Gives a mutation the lease and rpc id that make it run exactly once.
    fn assign_rpc_id(&mut self, at: usize) {
        let pending = &mut self.requests[at];
        planted::hook!(RESEND_AS_ANOTHER => pending.once = None);
        let Some(once) = once_of(&mut pending.request) else {
            return;
        };
        if let (None, Sequencing::Under(lease)) = (pending.once, self.sequencing) {
            pending.once = Some((lease, self.sequences.allocate()));
        }
        if let Some((lease, sequence)) = pending.once {
            *once = Some(Once { lease, sequence: sequence.0, acked: self.sequences.ack().0 + 1 });
        }
    }

    /// Whether a response from `peer` is outstanding.
    #[must_use]
    pub fn expects(&self, peer: usize) -> bool {
        let owes = |pending: &OpenRequest<O>| pending.sent.is_some_and(|sent| sent.peer == peer);
        self.requests.iter().any(owes)
    }

    /// A connection to this coordinator is being opened. Nothing is sent until it is up or down.
    pub fn connecting(&mut self, peer: usize) {
        self.peers.connecting(peer);
    }

    /// Records a completed handshake. `cluster` is the default id if `peer` has no cluster yet.
    pub fn link_up(&mut self, peer: usize, cluster: ClusterId) {
        self.peers.link_up(peer, cluster);
    }

    /// Pauses sending briefly, because the send buffer is full.
    pub fn pause(&mut self, now: Micros) {
        self.peers.pause(now + backoff(1));
    }

    /// The connection broke or could not be opened. Its unanswered requests are sent again.
    pub fn link_down(&mut self, now: Micros, peer: usize, reason: &str) {
        if self.peers.link_down(now, peer, reason) {
            self.resend_all();
        }
    }

    /// A handshake at a coordinator's address failed, because the process there belongs to
    /// `cluster`.
    pub fn record_cluster(&mut self, cluster: ClusterId) {
        self.peers.record_cluster(cluster);
    }

    /// Makes all requests that have a deadline time out at the next tick.
    pub fn stop_waiting(&mut self) {
        for pending in &mut self.requests {
            pending.deadline = pending.deadline.map(|_| Micros(0));
        }
    }

    /// This side has closed the connection, or the attempt to open it. Its unanswered requests are
    /// sent again.
    pub fn link_closed(&mut self, peer: usize) {
        self.peers.link_closed(peer);
        if self.expects(peer) {
            self.resend_all();
        }
    }

    /// The next connection to close: its coordinator is silent, foreign or no longer a member.
    pub fn pop_closing(&mut self) -> Option<usize> {
        self.closing.pop_front()
    }

    /// Marks all unanswered requests for resending, and drops the probes.
    pub(crate) fn resend_all(&mut self) {
        self.requests.retain(|pending| pending.requester != Requester::Probe);
        for pending in &mut self.requests {
            pending.sent = None;
            planted::hook!(FORGET_EARLIER_SEND => pending.sends_in_doubt = 0);
        }
    }

    /// Handles the timers that are due.
    pub fn handle_tick(&mut self, now: Micros) {
        let current = self.peers.current();
        if self.peers.tick(now) {
            self.closing.push_back(current);
            self.resend_all();
        }
        let passed = |at: Option<Micros>| at.is_some_and(|at| at <= now);
        if self.requests.iter().any(|pending| passed(pending.silent_at())) {
            let silent = self.peers.current();
            self.closing.push_back(silent);
            self.peers.give_up(now, silent, "no answer");
            self.resend_all();
        }
        for pending in &mut self.requests {
            if passed(pending.resend_at()) {
                pending.sent = None;
            }
            // A time in the past would keep `next_timeout` due while the request cannot be sent.
            if pending.not_before <= now {
                pending.not_before = Micros(0);
            }
        }
        // A slow request has no timeout, so a quick one must show whether the coordinator is alive.
        if passed(self.probe_at()) {
            let known = self.map;
            let pending = OpenRequest::new(now, Requester::Probe, Request::Map { known }, None);
            self.requests.push(pending);
        }
        let last_error = self.peers.last_error().map(str::to_owned);
        for pending in self.remove(|pending| passed(pending.deadline)) {
            let unanswered = pending.unanswered(last_error.clone());
            self.answered.extend(pending.end(Err(unanswered)));
        }
    }

    /// When to probe the coordinator, if only slow requests are open.
    fn probe_at(&self) -> Option<Micros> {
        if self.requests.iter().any(|pending| !pending.is_slow()) {
            return None;
        }
        let sent = self.requests.iter().filter_map(|pending| pending.sent);
        let first = sent.map(|sent| sent.at).min()?;
        Some(first.max(self.last_response_at) + COORDINATOR_TIMEOUT)
    }

    /// When [`Conversation::handle_tick`] is next due, or a request can be resent.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        let peers = self.peers.next_timeout().filter(|_| !self.requests.is_empty());
        let requests = self.requests.iter().flat_map(|pending| {
            let waits = pending.sent.is_none() && pending.not_before > Micros(0);
            [
                pending.silent_at(),
                pending.resend_at(),
                waits.then_some(pending.not_before),
                pending.deadline,
            ]
        });
        requests.chain([peers, self.probe_at()]).flatten().min()
    }
}
