//! What a peer has bound itself to: its promise, and the lease that it granted.
//!
//! # Invariants
//! 1. The acceptor refuses every ballot below the promised one.
//! 2. While a grant runs, it promises nothing to another candidate.

use super::context::PeerContext;
use crate::limits::{MAX_COUNT, MAX_JUMP};
use crate::message::Body;
use crate::types::{Ballot, Group, PeerId, Time};

/// A lease granted to a leader: while it runs, another peer's `Prepare` gets no new promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Grant {
    /// The leader; `None` after a restart, when it is unknown.
    to: Option<PeerId>,
    until: Time,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Acceptor {
    promised: Ballot,
    /// The highest ballot seen anywhere.
    highest: Ballot,
    grant: Option<Grant>,
}

impl Acceptor {
    pub(super) fn promised(&self) -> Ballot {
        self.promised
    }

    /// Makes sure that this peer's next ballot exceeds `ballot`.
    pub(super) fn observe(&mut self, ballot: Ballot) {
        self.highest = self.highest.max(ballot);
    }

    pub(super) fn promise(&mut self, cx: &mut PeerContext, ballot: Ballot) {
        assert!(ballot > self.promised, "promises only rise");
        self.load_promise(ballot);
        cx.journal.record_promise(ballot);
    }

    pub(super) fn load_promise(&mut self, ballot: Ballot) {
        self.promised = self.promised.max(ballot);
        self.observe(ballot);
    }

    pub(super) fn grant_lease(&mut self, cx: &PeerContext, to: Option<PeerId>) {
        self.grant = Some(Grant { to, until: cx.now + cx.setup.timing.grant() });
    }

    pub(super) fn granted_until(&self) -> Option<Time> {
        self.grant.map(|grant| grant.until)
    }

    /// Whether a lease granted to a peer other than `peer` may still run.
    pub(super) fn granted_to_other(&self, now: Time, peer: PeerId) -> bool {
        planted::hook!(PROMISE_IN_GRANT => return false);
        let grant = self.grant.filter(|grant| now < grant.until);
        grant.is_some_and(|grant| grant.to != Some(peer))
    }

    /// The highest round that this peer knows of.
    fn highest_round(&self, cx: &PeerContext) -> u64 {
        let first = cx.groups.current().map_or(0, Group::first_round);
        self.highest.round.max(first)
    }

    pub(super) fn next_ballot(&self, cx: &PeerContext) -> Ballot {
        Ballot { round: self.highest_round(cx) + 1, peer: cx.setup.me }
    }

    /// Whether a message has an impossibly high round.
    pub(super) fn has_impossible_round(&self, cx: &PeerContext, body: &Body) -> bool {
        let limit = self.highest_round(cx).saturating_add(MAX_JUMP).min(MAX_COUNT);
        // A peer without a group has no round to compare with.
        cx.groups.current().is_some() && body.implied_round().is_some_and(|round| round > limit)
    }
}
