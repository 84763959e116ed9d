//! A peer's role, and the elections that change it.
//!
//! ```text
//!            timeout               a quorum would promise
//! Follower ─────────> PreCandidate ──────────────────────> Leading (see `leader`)
//!    ^                     │                                  │
//!    └─────────────────────┴──────────────────────────────────┘
//!          another leader, too far behind, or no quorum
//! ```
//! With the default timing, a leader that dies at 0 ms leaves grants that run until 202 ms. Each
//! follower stands at a random time from 250 to 500 ms. If it is told that the leader's port is
//! closed, it stands between 202 and 265 ms.
//!
//! The pre-vote (as in Raft; Ongaro 2014, section 9.6) keeps a peer that was cut off from raising
//! its ballot and then deposing the leader.
//!
//! # Invariants
//! 1. A ballot is on this peer's disk before its `Prepare` is sent, so a restart never reuses it.
//! 2. A peer does not ask for promises while a lease that it granted to another peer runs.

use std::collections::BTreeSet;
use std::time::Duration;

use super::acceptor::Acceptor;
use super::context::PeerContext;
use super::groups::quorum;
use super::journal::DeferredStep;
use super::leader::Leader;
use crate::message::Body;
use crate::types::{Ballot, PeerId, Slot, Time};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
enum NodeRole {
    /// Follows the leader, if there is one.
    #[default]
    Follower,
    /// Runs a pre-vote.
    PreCandidate(PreVoteTally),
    /// Asks for promises, and leads once it has them.
    Leading(Box<Leader>),
}

/// A pre-vote in progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PreVoteTally {
    ballot: Ballot,
    yes: BTreeSet<PeerId>,
    /// The highest decided slot among the voters, and the peer that has it.
    ahead: (Slot, PeerId),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ElectionTask {
    role: NodeRole,
    /// The other peer that leads, if known.
    followed: Option<PeerId>,
    /// When this peer starts an election.
    due: Option<Time>,
    /// Whether the election may no longer be postponed; see [`Self::postpone_after_pause`].
    is_postponed: bool,
}

impl ElectionTask {
    pub(super) fn due(&self) -> Option<Time> {
        self.due
    }

    pub(super) fn set_due(&mut self, due: Option<Time>) {
        self.due = due;
    }

    /// The state of this peer's ballot, from its start on. The peer may not lead yet.
    pub(super) fn leading(&self) -> Option<&Leader> {
        if let NodeRole::Leading(leader) = &self.role { Some(leader) } else { None }
    }

    pub(super) fn leading_mut(&mut self) -> Option<&mut Leader> {
        if let NodeRole::Leading(leader) = &mut self.role { Some(leader) } else { None }
    }

    /// This peer's ballot, once it may propose commands.
    pub(super) fn leads(&self) -> Option<Ballot> {
        self.leading().filter(|leader| leader.leads()).map(Leader::ballot)
    }

    pub(super) fn leader(&self) -> Option<PeerId> {
        self.leads().map(|ballot| ballot.peer).or(self.followed)
    }

    /// Records the leader for a non-member, which grants no lease.
    pub(super) fn observe_leader(&mut self, leader: PeerId) {
        self.followed = Some(leader);
    }

    pub(super) fn lease_until(&self, cx: &PeerContext) -> Option<Time> {
        self.leading().filter(|leader| leader.leads()).map(|leader| leader.lease_until(cx))
    }

    fn holds_lease(&self, cx: &PeerContext) -> bool {
        planted::hook!(PROMISE_IN_GRANT => return false);
        let lease = self.lease_until(cx);
        lease.is_some_and(|until| cx.now < until)
    }

    /// Whether no lease forbids a promise. A leader's own lease counts as a grant to itself.
    pub(super) fn may_promise(&self, cx: &PeerContext, acceptor: &Acceptor, to: PeerId) -> bool {
        !acceptor.granted_to_other(cx.now, to) && !self.holds_lease(cx)
    }

    pub(super) fn reset_timer(&mut self, cx: &mut PeerContext) {
        self.due = Some(cx.now + random_timeout(cx));
        self.is_postponed = false;
    }

    /// Postpones the election, once, if its timer fired more than a heartbeat late. The process was
    /// paused, and messages of the leader may still be unread. Returns whether it postponed.
    fn postpone_after_pause(&mut self, cx: &PeerContext) -> bool {
        let heartbeat = cx.setup.timing.heartbeat;
        let late = self.due.is_some_and(|due| cx.now.since(due) > heartbeat);
        let follows = matches!(self.role, NodeRole::Follower) && self.followed.is_some();
        if !late || !follows || self.is_postponed {
            return false;
        }
        self.is_postponed = true;
        self.due = Some(cx.now + heartbeat * 2);
        true
    }

    /// Moves the election forward to the end of the granted lease, plus a short random delay.
    fn advance(&mut self, cx: &mut PeerContext, acceptor: &Acceptor) {
        let lease_over = acceptor.granted_until().unwrap_or(cx.now);
        let spread = random_timeout(cx) / 4 - cx.setup.timing.election / 4;
        let soon = lease_over.max(cx.now) + spread;
        self.due = Some(self.due.map_or(soon, |due| due.min(soon)));
        self.is_postponed = true;
    }

    pub(super) fn handle_peer_gone(
        &mut self,
        cx: &mut PeerContext,
        acceptor: &Acceptor,
        peer: PeerId,
    ) {
        if self.followed == Some(peer) && matches!(self.role, NodeRole::Follower) {
            self.advance(cx, acceptor);
        }
    }

    /// Becomes or stays a follower.
    pub(super) fn become_follower(&mut self, cx: &mut PeerContext, leader: Option<PeerId>) {
        if let NodeRole::Leading(old) = std::mem::take(&mut self.role) {
            old.resign(cx);
        }
        self.followed = leader;
        self.reset_timer(cx);
    }

    pub(super) fn step_down(&mut self, cx: &mut PeerContext) {
        if self.leading().is_some() {
            self.become_follower(cx, None);
            // The others stand within two timeouts, so this peer comes last.
            self.due = self.due.map(|due| due + cx.setup.timing.election * 2);
        }
    }

    /// Follows the sender and grants it a lease. Returns false if its ballot is too low.
    pub(super) fn follow(
        &mut self,
        cx: &mut PeerContext,
        acceptor: &mut Acceptor,
        from: PeerId,
        ballot: Ballot,
    ) -> bool {
        acceptor.observe(ballot);
        let promised = acceptor.promised();
        let is_outdated = ballot < promised;
        planted::hook!(ACCEPT_LOWER => let is_outdated = false);
        if is_outdated {
            cx.send(from, Body::Nack { ballot, promised });
            return false;
        }
        if self.leading().is_some_and(|leader| leader.ballot() >= ballot) {
            return false;
        }
        self.become_follower(cx, Some(from));
        acceptor.grant_lease(cx, Some(from));
        if ballot > promised {
            // Without a promise, a late message of a lower ballot or a restart could override the
            // grant.
            acceptor.promise(cx, ballot);
        }
        true
    }

    pub(super) fn handle_timeout(
        &mut self,
        cx: &mut PeerContext,
        acceptor: &mut Acceptor,
        decided: Slot,
        is_removed: bool,
    ) {
        if self.due.is_none_or(|due| cx.now < due) {
            return;
        }
        let is_member = cx.is_member() && !is_removed;
        if !is_member || !cx.groups.is_applied() || self.leading().is_some() {
            self.due = None;
            if is_member && matches!(self.role, NodeRole::Follower) {
                // This peer may lead once it has caught up with the current group.
                self.reset_timer(cx);
            }
            return;
        }
        if self.postpone_after_pause(cx) {
            return;
        }
        if acceptor.granted_to_other(cx.now, cx.setup.me) {
            // A candidate promises its own ballot, which the grant forbids (invariant 2).
            self.due = acceptor.granted_until();
        } else {
            self.start_pre_vote(cx, acceptor, decided);
        }
    }

    fn start_pre_vote(&mut self, cx: &mut PeerContext, acceptor: &mut Acceptor, decided: Slot) {
        let ballot = acceptor.next_ballot(cx);
        let me = cx.setup.me;
        cx.stats.elections += 1;
        if cx.groups.has_changed() && matches!(self.role, NodeRole::PreCandidate(_)) {
            // The last pre-vote failed. The others may know an older group, with another address
            // for this peer.
            cx.others().into_iter().for_each(|peer| cx.send_group(peer));
        }
        self.followed = None;
        let tally = PreVoteTally { ballot, yes: BTreeSet::from([me]), ahead: (decided, me) };
        self.role = NodeRole::PreCandidate(tally);
        self.reset_timer(cx);
        cx.broadcast(&Body::PreVote { ballot });
        // A group of one gets no answer, and needs none.
        if cx.groups.current().is_some_and(|group| quorum(group, |id| id == me)) {
            self.start_ballot(cx, acceptor, decided);
        }
    }

    /// Counts a yes. With a quorum, returns the highest slot that a voter has decided, and that
    /// voter.
    pub(super) fn count_pre_vote(
        &mut self,
        cx: &PeerContext,
        from: PeerId,
        ballot: Ballot,
        decided: Slot,
    ) -> Option<(Slot, PeerId)> {
        match &mut self.role {
            NodeRole::PreCandidate(tally) if tally.ballot == ballot => {
                tally.yes.insert(from);
                tally.ahead = tally.ahead.max((decided, from));
                quorum(cx.groups.current()?, |id| tally.yes.contains(&id)).then_some(tally.ahead)
            }
            _ => None,
        }
    }

    /// Promises a new ballot locally. `Prepare` is sent once that promise is durable.
    pub(super) fn start_ballot(
        &mut self,
        cx: &mut PeerContext,
        acceptor: &mut Acceptor,
        decided: Slot,
    ) {
        let is_bound = acceptor.granted_to_other(cx.now, cx.setup.me);
        debug_assert!(!is_bound, "no ballot begins during a grant to another peer");
        self.become_follower(cx, None);
        let ballot = acceptor.next_ballot(cx);
        acceptor.promise(cx, ballot);
        self.role = NodeRole::Leading(Box::new(Leader::new(ballot, cx.now, decided.next())));
        self.due = None;
        cx.journal.defer(DeferredStep::Ballot(ballot));
    }

    /// Handles a member's refusal of `ballot`. The acceptor has observed that member's promise.
    pub(super) fn handle_nack(
        &mut self,
        cx: &mut PeerContext,
        acceptor: &mut Acceptor,
        ballot: Ballot,
        decided: Slot,
    ) {
        match &self.role {
            NodeRole::PreCandidate(tally) if tally.ballot == ballot => {
                self.start_pre_vote(cx, acceptor, decided);
            }
            // The lease shows that the higher ballot has no quorum. Win the member back with a
            // still higher one.
            NodeRole::Leading(leader) if leader.ballot() == ballot && self.holds_lease(cx) => {
                self.start_ballot(cx, acceptor, decided);
            }
            NodeRole::Leading(leader) if leader.ballot() == ballot => {
                self.become_follower(cx, None);
                self.advance(cx, acceptor);
            }
            _ => {}
        }
    }
}

/// A random delay of one to two election timeouts.
fn random_timeout(cx: &mut PeerContext) -> Duration {
    let election = cx.setup.timing.election;
    let micros = u64::try_from(election.as_micros()).unwrap_or(u64::MAX);
    election + Duration::from_micros(cx.rng.below(micros))
}
