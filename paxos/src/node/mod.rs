//! One peer of a group.
//!
//! # Invariants
//! 1. Every `handle_*` call finishes all internal work. Only the actions of [`Node::poll_action`]
//!    remain.
//! 2. The records of one call leave as one `Persist`. Steps that depend on them wait until they are
//!    durable.
//! 3. As leader, `group` is the group of every slot in flight: a slot that changes it is the last
//!    in flight.

mod acceptor;
mod disk;
mod election;
mod formation;
mod leader;
mod leading;
mod learning;
mod membership;
mod moving;
mod restore;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::limits::{Sizes, Timing};
use crate::message::{Body, Envelope};
use crate::record::{Record, Snapshot};
use crate::rng::SplitMix;
use crate::types::{Ballot, Entry, Group, Incarnation, Member, PeerId, Slot, Time};

use acceptor::Acceptor;
use disk::Persistence;
use election::Poll;
use formation::Formation;
use leader::Leader;
use learning::Learning;
pub use membership::{LearnerStatus, MemberStatus, ReplaceError};
pub use restore::RestoreError;

/// The caller's name for a proposal.
pub type Token = u64;

/// A peer's identity and configuration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Setup {
    /// Its number.
    pub me: PeerId,
    /// The incarnation of its disk.
    pub incarnation: Incarnation,
    /// Where others reach it.
    pub address: String,
    /// The founding peers, including this one. For a peer that joins: members of the existing
    /// group.
    pub peers: Vec<(PeerId, String)>,
    /// The group's times.
    pub timing: Timing,
    /// Whether this peer founds a group if its disk is empty and so are those of all others. Else
    /// it waits until one of them has a group, and joins that.
    pub founds: bool,
    /// Random bytes. They become the id of a new group, and seed the election timeouts.
    pub seed: [u8; 16],
}

/// An effect that the caller must perform. Actions are performed in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Send a message; it may be lost.
    Send(Envelope),
    /// Write records and sync, then call [`Node::handle_persisted`]. In order with `SaveSnapshot`.
    Persist {
        /// The write's sequence number, for `handle_persisted`.
        seq: u64,
        /// What to write.
        records: Vec<Record>,
    },
    /// Save a snapshot, then begin a new journal with `records`, then call
    /// [`Node::handle_persisted`]. If it ends half-way, the old snapshot and journal still count.
    SaveSnapshot {
        /// The write's sequence number, for `handle_persisted`.
        seq: u64,
        /// Replaces the previous snapshot.
        snapshot: Snapshot,
        /// The records of the old journal that are still needed.
        records: Vec<Record>,
    },
    /// Set the state machine to a snapshot.
    Restore(Snapshot),
    /// Apply a decided entry to the state machine.
    Apply {
        /// The slot after the last one applied or restored.
        slot: Slot,
        /// The decided entry.
        entry: Entry,
        /// For commands proposed here, in their order; else empty.
        tokens: Vec<Token>,
    },
    /// This peer leads: it may propose, and read while [`Node::lease_until`] lasts.
    Leads(Ballot),
    /// This peer no longer leads.
    Deposed,
    /// A proposal is abandoned. No further action will name its token.
    Lost {
        /// The proposal's token.
        token: Token,
        /// Whether it may be decided yet; if not, it never will be.
        maybe_decided: bool,
    },
    /// This peer is no member any more: another took its place.
    Removed,
}

/// Why a command is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ProposeError {
    /// This peer does not lead. Holds the leader, if known.
    #[error("this peer does not lead")]
    NotLeader(Option<PeerId>),
    /// The queue of commands is full.
    #[error("too many commands wait")]
    Full,
    /// The command is too long.
    #[error("a command has at most {} bytes", crate::limits::MAX_COMMAND)]
    TooLong,
}

/// Counters since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stats {
    /// Slots proposed as leader.
    pub slots_proposed: u64,
    /// Commands of its own that were decided.
    pub commands_decided: u64,
    /// Accept messages sent for the first time.
    pub accepts_sent: u64,
    /// Accept messages sent again.
    pub accepts_resent: u64,
    /// Accept messages answered.
    pub accepts_answered: u64,
    /// Writes to the journal, each with one sync.
    pub persists: u64,
    /// Heartbeats sent.
    pub heartbeats: u64,
    /// Elections started.
    pub elections: u64,
}

/// A lease granted to a leader: until then no other ballot is promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Grant {
    /// The leader; `None` after a restart, when it is unknown.
    to: Option<PeerId>,
    until: Time,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum NodeRole {
    /// Follows the leader, if there is one.
    Follower,
    /// Runs a pre-vote.
    Asking(Poll),
    /// Asks for promises, and leads once it has them.
    Leading(Box<Leader>),
}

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
    overslept: bool,
    learners: BTreeMap<PeerId, membership::Learner>,
    /// The addresses of peers that asked for the group, or asked to join.
    callers: BTreeMap<PeerId, (Incarnation, String)>,
    /// A later group that includes this member, whose slots it has not applied yet.
    newer: Option<Group>,
    /// The addresses that members announced, where they differ from the group's.
    moved: BTreeMap<PeerId, String>,
    removed: bool,
    actions: VecDeque<Action>,
    stats: Stats,
}

impl Node {
    /// A message came in.
    pub fn handle_message(&mut self, now: Time, envelope: Envelope) {
        self.now = self.now.max(now);
        if envelope.to == self.setup.me && envelope.from != self.setup.me {
            self.message(envelope);
        }
        self.finish_input();
    }

    /// All records and snapshots up to `seq` are on the disk for good.
    pub fn handle_persisted(&mut self, now: Time, seq: u64) {
        self.now = self.now.max(now);
        self.disk.durable = self.disk.durable.max(seq);
        self.finish_input();
    }

    /// Time has passed.
    pub fn handle_timeout(&mut self, now: Time) {
        self.now = self.now.max(now);
        self.formation_timeout();
        self.election_timeout();
        self.leading_timeout();
        self.learning_timeout();
        self.finish_input();
    }

    /// No process listens where `peer` was: if it led, there is no need to wait longer than its
    /// lease.
    pub fn handle_peer_gone(&mut self, now: Time, peer: PeerId) {
        self.now = self.now.max(now);
        if self.leader == Some(peer) && matches!(self.role, NodeRole::Follower) {
            self.hasten_election();
        }
        self.finish_input();
    }

    /// When [`Node::handle_timeout`] is due.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Time> {
        let due = [
            self.formation.due,
            self.election_due,
            self.leading_due(),
            self.learning.fetch_due,
        ];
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
            _ => Err(ProposeError::NotLeader(
                known.filter(|id| *id != self.setup.me),
            )),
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
        let snapshot = Snapshot {
            slot,
            group: group.clone(),
            state,
        };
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
    /// this peer's configuration. The address from a request comes last, so that a stranger cannot
    /// redirect a member's messages.
    #[must_use]
    pub fn addresses_of<'a>(&'a self, peer: PeerId) -> Vec<&'a str> {
        let learner = self.learners.get(&peer).map(|l| l.address.as_str());
        let has = |group: &'a Option<Group>| Some(group.as_ref()?.member(peer)?.address.as_str());
        let caller = self.callers.get(&peer).map(|(_, address)| address.as_str());
        let known = [
            learner,
            has(&self.newer),
            has(&self.group),
            self.named(peer),
            caller,
        ];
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
    pub fn has_called(&self, peer: PeerId) -> bool {
        let other = |incarnation: Incarnation| {
            let group = self.group.as_ref();
            group.is_some_and(|group| !group.contains(peer, incarnation))
        };
        self.callers.get(&peer).is_some_and(|(of, _)| other(*of))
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
        let (from, incarnation) = (envelope.from, envelope.incarnation);
        if self.is_out_of_reach(&envelope.body) {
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
            return self.ask_for_group(from);
        }
        if !same_group || envelope.group.is_none() {
            return;
        }
        match body {
            Body::Join { address, decided } => {
                self.handle_join(from, incarnation, address, decided);
            }
            Body::Moved { address } => self.hear_move(from, incarnation, address),
            Body::Called { member, address } => {
                self.hear_called((from, incarnation), member, address);
            }
            Body::Learn {
                from: slot,
                snapshot,
            } if self.may_learn(from, incarnation) => self.learn(from, slot, snapshot),
            Body::Page { .. } | Body::SnapshotPage { .. }
                if self.is_member_of_group(from, incarnation) || self.learns_from(from) =>
            {
                self.page(from, body);
            }
            Body::PreVote { .. } | Body::Prepare { .. } | Body::Learn { .. }
                if !self.is_member_of_group(from, incarnation) =>
            {
                self.tell_group(from);
            }
            Body::Accept { .. } | Body::Heartbeat { .. }
                if !self.is_member_of_group(from, incarnation) =>
            {
                // The sender leads a later group, or is no leader at all.
                self.ask_for_group(from);
            }
            Body::PreVote { ballot } => self.pre_vote(from, ballot),
            Body::Prepare { ballot, from: slot } => self.prepare(from, ballot, slot),
            Body::Accept {
                ballot,
                first,
                entries,
                commit,
                stamp,
            } => self.accept(from, ballot, (first, entries), commit, stamp),
            Body::Heartbeat {
                ballot,
                commit,
                stamp,
            } => self.heartbeat(from, ballot, commit, stamp),
            answer if self.is_member_of_group(from, incarnation) => self.answer(from, answer),
            _ => {}
        }
    }

    /// Handles a member's answer.
    fn answer(&mut self, from: PeerId, body: Body) {
        match body {
            Body::PreVoted {
                ballot,
                yes,
                decided,
            } => self.pre_voted(from, ballot, yes, decided),
            Body::Promise {
                ballot,
                from: first,
                accepted,
                next,
                trimmed,
            } => self.promise(from, ballot, first, accepted, (next, trimmed)),
            Body::Nack { ballot, promised } => self.nack(ballot, promised),
            Body::Accepted {
                ballot,
                first,
                last,
                stamp,
                decided,
            } => {
                self.granted(from, ballot, stamp, decided);
                self.accepted(from, ballot, first, last);
            }
            Body::HeartbeatAck {
                ballot,
                stamp,
                decided,
            } => self.granted(from, ballot, stamp, decided),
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
