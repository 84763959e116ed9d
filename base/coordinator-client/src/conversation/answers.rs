//! Handles a coordinator's answer: ends the request, or repeats it later or elsewhere.

use ramkeep_wire::Micros;
use ramkeep_wire::coordinator::{Answer, Refused, Response};

use super::request::{LatestSend, Requester};
use super::{Conversation, Sequencing};
use crate::limits::backoff;

impl<O: PartialEq> Conversation<O> {
    /// Handles a response from the coordinator `peer`.
    pub fn handle_response(
        &mut self,
        now: Micros,
        peer: usize,
        correlation: u64,
        response: Response,
    ) {
        let Some(at) = self.find(peer, correlation) else {
            // Nothing waits for this message, but the version and the members are sent only once.
            self.peers.record_version(peer, &response);
            self.peers.record_members(peer, &response);
            return self.close_removed_peers();
        };
        self.last_response_at = now;
        if !self.peers.is_ours(peer, &response) {
            self.closing.push_back(peer);
            return self.resend_all();
        }
        self.peers.record_version(peer, &response);
        if self.peers.evaluate_response(now, peer, &response) {
            self.close_removed_peers();
            self.handle_leader_response(now, at, response);
        } else {
            self.resend_all();
        }
    }

    fn close_removed_peers(&mut self) {
        while let Some(removed) = self.peers.pop_removed() {
            self.closing.push_back(removed);
        }
    }

    fn find(&self, peer: usize, correlation: u64) -> Option<usize> {
        let is = |sent: LatestSend| (sent.peer, sent.correlation) == (peer, correlation);
        let found = self.requests.iter().position(|pending| pending.sent.is_some_and(is));
        planted::hook!(TAKE_OLD_CORRELATION => return found.or(self.first_in_doubt()));
        found
    }

    fn first_in_doubt(&self) -> Option<usize> {
        self.requests.iter().position(|pending| pending.sends_in_doubt > 0)
    }

    /// Handles the leader's answer to the request at index `at`.
    fn handle_leader_response(&mut self, now: Micros, at: usize, response: Response) {
        if let Some(reason) = self.requests[at].retry_reason(&response.answer) {
            return self.retry_later(now, at, &reason);
        }
        let unknown = response.answer == Answer::Refused(Refused::Unknown);
        if unknown && self.requests[at].once.is_some() {
            return self.handle_unknown_lease(now, at);
        }
        let pending = self.requests.remove(at);
        if let Some((_, sequence)) = pending.once {
            self.sequences.finish(sequence);
        }
        if let (Requester::Owner(_), Answer::Map(Some(map))) =
            (&pending.requester, &response.answer)
        {
            self.map = map.version;
        }
        self.answered.extend(pending.end(Ok(response)));
    }

    /// Schedules a retry with backoff, after the leader has answered that the request had no
    /// effect.
    fn retry_later(&mut self, now: Micros, at: usize, reason: &str) {
        self.peers.set_last_error(format!("the coordinator: {reason}"));
        let pending = &mut self.requests[at];
        pending.record_no_effect();
        pending.attempts += 1;
        pending.not_before = now + backoff(pending.attempts);
    }

    /// The leader does not know the lease of a mutation. If no earlier send may have run, the
    /// mutation is repeated under a new lease. Otherwise it ends unanswered.
    fn handle_unknown_lease(&mut self, now: Micros, at: usize) {
        let pending = &mut self.requests[at];
        let Some((lease, sequence)) = pending.once.take() else {
            return;
        };
        self.sequences.finish(sequence);
        self.forgotten.retain(|known| *known != lease);
        self.forgotten.push_back(lease);
        if self.sequencing == Sequencing::Under(lease) {
            self.sequencing = Sequencing::AwaitsLease;
        }
        // The one send in doubt is that which was just refused.
        if pending.sends_in_doubt <= 1 {
            return self.retry_later(now, at, "the client lease is not known");
        }
        let pending = self.requests.remove(at);
        let reason = "the client lease ended before it was answered".to_owned();
        let unanswered = pending.unanswered(Some(reason));
        self.answered.extend(pending.end(Err(unanswered)));
    }
}
