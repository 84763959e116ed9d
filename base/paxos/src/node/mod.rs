//! One peer of a group.
//!
//! # Invariants
//! 1. Every `handle_*` call finishes all internal work. Only the actions of [`Node::poll_action`]
//!    remain.
//! 2. The records of one call leave as one `Persist`. Steps that depend on them wait until they are
//!    durable.
//! 3. As leader, `group` is the group of every slot in flight: a slot that changes it is the last
//!    in flight.

mod accepting;
mod acceptor;
mod disk;
mod election;
mod formation;
mod interface;
mod leader;
mod leading;
mod learning;
mod membership;
mod moving;
mod restore;
mod state;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::limits::Sizes;
use crate::message::{Body, Envelope};
use crate::record::Snapshot;
use crate::rng::SplitMix;
use crate::types::{Ballot, Group, Incarnation, Member, PeerId, Slot, Time};

use acceptor::Acceptor;
pub use interface::{Action, ProposeError, Setup, Stats, Token};
pub use membership::{LearnerStatus, MemberStatus, ReplaceError};
pub use restore::RestoreError;
use state::{Formation, Grant, Learner, Learning, NodeRole, Persistence};

/// One peer of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    setup: Setup,
    sizes: Sizes,
    rng: SplitMix,
    now: Time,
    /// The group after the decided slots, or a later one that another peer reported.
    group: Option<Group>,
    /// The groups after slots since the last snapshot.
    groups: BTreeMap<Slot, Group>,
    disk: Persistence,
    acceptor: Acceptor,
    learning: Learning,
    formation: Formation,
    role: NodeRole,
    /// Highest ballot seen anywhere.
    highest: Ballot,
    grant: Option<Grant>,
    /// The leader, if known.
    leader: Option<PeerId>,
    /// When this peer starts an election.
    election_due: Option<Time>,
    /// Whether the election may no longer be postponed; see [`Node::postpone_after_pause`].
    election_postponed: bool,
    learners: BTreeMap<PeerId, Learner>,
    /// The addresses of peers that asked for the group, or asked to join.
    requesters: BTreeMap<PeerId, (Incarnation, String)>,
    /// A later group that includes this member, whose slots it has not applied yet.
    newer: Option<Group>,
    /// The addresses that members announced, where they differ from the group's.
    moved: BTreeMap<PeerId, String>,
    removed: bool,
    actions: VecDeque<Action>,
    stats: Stats,
}

impl Node {
    /// Handles a message from another peer.
    pub fn handle_message(&mut self, now: Time, envelope: Envelope) {
        self.now = self.now.max(now);
        if envelope.to == self.setup.me && envelope.from != self.setup.me {
            self.message(envelope);
        }
        self.finish_input();
    }

    /// Reports that all records and snapshots up to `seq` are durable.
    pub fn handle_persisted(&mut self, now: Time, seq: u64) {
        self.now = self.now.max(now);
        self.disk.durable = self.disk.durable.max(seq);
        self.finish_input();
    }

    /// Runs the timers that are due.
    pub fn handle_timeout(&mut self, now: Time) {
        self.now = self.now.max(now);
        self.formation_timeout();
        self.election_timeout();
        self.leading_timeout();
        self.learning_timeout();
        self.finish_input();
    }

    /// Reports that no process listens at the address of `peer`. If that peer was the leader, the
    /// election waits only for its lease to expire.
    pub fn handle_peer_gone(&mut self, now: Time, peer: PeerId) {
        self.now = self.now.max(now);
        if self.leader == Some(peer) && matches!(self.role, NodeRole::Follower) {
            self.advance_election();
        }
        self.finish_input();
    }

    /// Gives up the lead, and lets the other members stand for election first.
    pub fn step_down(&mut self, now: Time) {
        self.now = self.now.max(now);
        if matches!(self.role, NodeRole::Leading(_)) {
            self.become_follower(None);
            self.election_due = self.election_due.map(|due| due + self.setup.timing.election * 2);
        }
        self.finish_input();
    }

    /// When [`Node::handle_timeout`] is due.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Time> {
        let due =
            [self.formation.due, self.election_due, self.leading_due(), self.learning.fetch_due];
        due.into_iter().flatten().min()
    }

    /// The next action that the caller must perform.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Proposes a command. The outcome arrives as `Apply` or `Lost` with `token`.
    ///
    /// # Errors
    /// If the command is refused. No action will then name the token.
    pub fn propose(&mut self, now: Time, command: Bytes, token: Token) -> Result<(), ProposeError> {
        self.now = self.now.max(now);
        let known = self.leader;
        let outcome = match &mut self.role {
            NodeRole::Leading(leader) if leader.leads => leader.enqueue(command, token),
            _ => Err(ProposeError::NotLeader(known.filter(|id| *id != self.setup.me))),
        };
        self.finish_input();
        outcome
    }

    /// Saves `state`, the state after the applied `slot`. Entries up to that slot may then be
    /// trimmed.
    pub fn save_snapshot(&mut self, slot: Slot, state: Bytes) {
        let group = self.groups.range(..=slot).next_back();
        let Some((_, group)) = group else { return };
        if slot > self.learning.decided || slot <= self.learning.saved_slot() {
            return;
        }
        let snapshot = Snapshot { slot, group: group.clone(), state };
        self.save(snapshot, false);
        self.finish_input();
    }

    /// Until when this leader may answer reads from its own state; `None` if it does not lead. Read
    /// the state first, then the clock, then compare.
    #[must_use]
    pub fn lease_until(&self) -> Option<Time> {
        let NodeRole::Leading(leader) = &self.role else {
            return None;
        };
        let group = self.group.as_ref()?;
        let lease = self.setup.timing.lease;
        let until = leader.lease_until(group, self.setup.me, lease);
        leader.leads.then_some(until)
    }

    /// This peer's identity and configuration.
    #[must_use]
    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    /// The leader, if known.
    #[must_use]
    pub fn leader(&self) -> Option<PeerId> {
        self.leader
    }

    /// This leader's ballot, while it may propose.
    #[must_use]
    pub fn leads(&self) -> Option<Ballot> {
        match &self.role {
            NodeRole::Leading(leader) if leader.leads => Some(leader.ballot),
            _ => None,
        }
    }

    /// The members, as far as known here.
    #[must_use]
    pub fn group(&self) -> Option<&Group> {
        self.group.as_ref()
    }

    /// Whether this peer with its disk is a member.
    #[must_use]
    pub fn is_member(&self) -> bool {
        let setup = &self.setup;
        let group = self.group.as_ref();
        group.is_some_and(|group| group.contains(setup.me, setup.incarnation))
    }

    /// The last decided slot known here.
    #[must_use]
    pub fn decided(&self) -> Slot {
        self.learning.decided
    }

    /// The ballot promised.
    #[must_use]
    pub fn promised(&self) -> Ballot {
        self.acceptor.promised
    }

    /// The counters since the process started.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// The addresses of a peer, the likeliest first: its address as a learner, in the group, and in
    /// this peer's configuration. The address from a request comes last, so that a non-member
    /// cannot redirect a member's messages.
    #[must_use]
    pub fn addresses_of<'a>(&'a self, peer: PeerId) -> Vec<&'a str> {
        let learner = self.learners.get(&peer).map(|l| l.address.as_str());
        let has = |group: &'a Option<Group>| Some(group.as_ref()?.member(peer)?.address.as_str());
        let requester = self.requesters.get(&peer).map(|(_, address)| address.as_str());
        let known = [learner, has(&self.newer), has(&self.group), self.configured(peer), requester];
        let mut addresses: Vec<&str> = Vec::new();
        for address in known.into_iter().flatten() {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    }

    /// Whether an incarnation of `peer` that is not a member has asked for the group, or to join
    /// it. If `peer` is a member's id, that member has lost its disk.
    #[must_use]
    pub fn has_new_incarnation(&self, peer: PeerId) -> bool {
        let other = |incarnation: Incarnation| {
            let group = self.group.as_ref();
            group.is_some_and(|group| !group.contains(peer, incarnation))
        };
        self.requesters.get(&peer).is_some_and(|(of, _)| other(*of))
    }

    fn send(&mut self, to: PeerId, body: Body) {
        let envelope = self.envelope(to, body);
        self.actions.push_back(Action::Send(envelope));
    }

    /// Sends a message to all other members, and returns their number.
    fn broadcast(&mut self, body: &Body) -> u64 {
        let others = self.others();
        for peer in &others {
            self.send(*peer, body.clone());
        }
        others.len() as u64
    }

    fn member(&self, peer: PeerId) -> Option<&Member> {
        self.group.as_ref()?.member(peer)
    }

    fn envelope(&self, to: PeerId, body: Body) -> Envelope {
        Envelope {
            group: self.group.as_ref().map(|group| group.id),
            from: self.setup.me,
            incarnation: self.setup.incarnation,
            to,
            body,
        }
    }

    /// The members other than this peer.
    fn others(&self) -> Vec<PeerId> {
        let members = self.group.iter().flat_map(|group| &group.members);
        let ids = members.map(|member| member.id);
        ids.filter(|id| *id != self.setup.me).collect()
    }

    fn is_member_of_group(&self, peer: PeerId, incarnation: Incarnation) -> bool {
        let Some(group) = &self.group else {
            return false;
        };
        if crate::mutants::COUNT_WIPED_MEMBER.is_planted() {
            return group.member(peer).is_some();
        }
        group.contains(peer, incarnation)
    }

    fn message(&mut self, envelope: Envelope) {
        let from = envelope.from;
        let incarnation = envelope.incarnation;
        if self.has_impossible_round(&envelope.body) {
            return;
        }
        let body = match envelope.body {
            Body::Ask { .. } | Body::Fresh { .. } | Body::Grouped { .. } => {
                return self.formation_message(from, incarnation, envelope.body);
            }
            body => body,
        };
        let same_group = self.group.as_ref().map(|group| group.id) == envelope.group;
        if self.group.is_none() && envelope.group.is_some() {
            // An existing group knows this peer, though the configuration may name other peers.
            return self.request_group(from);
        }
        if !same_group || envelope.group.is_none() {
            return;
        }
        match body {
            Body::Join { address, decided } => {
                self.handle_join(from, incarnation, address, decided);
            }
            Body::Moved { address } => self.handle_moved(from, incarnation, address),
            Body::Called { member, address } => {
                self.handle_move_confirmation(from, incarnation, member, address);
            }
            Body::Learn { from: slot, snapshot } if self.may_learn(from, incarnation) => {
                self.handle_learn(from, slot, snapshot);
            }
            Body::Page { .. } | Body::SnapshotPage { .. }
                if self.is_member_of_group(from, incarnation) || self.learns_from(from) =>
            {
                self.page(from, body);
            }
            Body::PreVote { .. } | Body::Prepare { .. } | Body::Learn { .. }
                if !self.is_member_of_group(from, incarnation) =>
            {
                self.send_group(from);
            }
            Body::Accept { .. } | Body::Heartbeat { .. }
                if !self.is_member_of_group(from, incarnation) =>
            {
                // The sender leads a later group, or is no leader at all.
                self.request_group(from);
            }
            Body::PreVote { ballot } => self.handle_pre_vote(from, ballot),
            Body::Prepare { ballot, from: slot } => self.handle_prepare(from, ballot, slot),
            Body::Accept { ballot, first, entries, commit, stamp } => {
                self.accept(from, ballot, first, entries, commit, stamp);
            }
            Body::Heartbeat { ballot, commit, stamp } => {
                self.heartbeat(from, ballot, commit, stamp);
            }
            answer if self.is_member_of_group(from, incarnation) => self.answer(from, answer),
            _ => {}
        }
    }

    /// Handles a member's answer.
    fn answer(&mut self, from: PeerId, body: Body) {
        match body {
            Body::PreVoted { ballot, yes, decided } => {
                self.handle_pre_voted(from, ballot, yes, decided);
            }
            Body::Promise { ballot, from: first, accepted, next, trimmed } => {
                self.handle_promise(from, ballot, first, accepted, next, trimmed);
            }
            Body::Nack { ballot, promised } => self.handle_nack(ballot, promised),
            Body::Accepted { ballot, first, last, stamp, decided } => {
                self.granted(from, ballot, stamp, decided);
                self.accepted(from, ballot, first..=last, decided);
            }
            Body::HeartbeatAck { ballot, stamp, decided } => {
                self.granted(from, ballot, stamp, decided);
            }
            _ => {}
        }
    }

    /// Proposes, writes and releases deferred steps until no work is left.
    fn finish_input(&mut self) {
        loop {
            self.flush_proposals();
            self.flush_records();
            if !self.release() {
                return;
            }
        }
    }
}
