//! One peer of a group. [`Node`] holds the parts below, and `routing` passes inputs to them.
//!
//! | part | owns | is due |
//! |---|---|---|
//! | `formation` | the search for a group | when a request is repeated |
//! | `election` | the role | when the leader was silent for too long |
//! | `leader` | one ballot's proposals and lease | at each heartbeat and retry |
//! | `catch_up` | the fetch of missed decisions | when a page is late |
//! | `acceptor` | the promise and the granted lease | |
//! | `log` | entries and the snapshot | |
//! | `contacts` | learners and announced addresses | |
//!
//! # Invariants
//! 1. Every `handle_*` call finishes all internal work. Only the actions of [`Node::poll_action`]
//!    remain.
//! 2. The records of one call leave as one `Persist`. Steps that depend on them wait until they are
//!    durable.

mod acceptor;
mod catch_up;
mod contacts;
mod context;
mod election;
mod formation;
mod groups;
mod interface;
mod journal;
mod leader;
mod log;
mod routing;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::limits::Sizes;
use crate::message::Envelope;
use crate::record::{Record, Snapshot, Stored};
use crate::types::{Ballot, Group, Member, PeerId, Slot, Time};

use acceptor::Acceptor;
use catch_up::CatchUpTask;
use contacts::PeerContacts;
use context::PeerContext;
use election::ElectionTask;
use formation::Formation;
pub use interface::{
    Action, LearnerStatus, MemberStatus, ProposeError, ReplaceError, RestoreError, Setup, Stats,
    Token,
};
use leader::Leader;
use log::SlotLog;

/// One peer of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    cx: PeerContext,
    acceptor: Acceptor,
    log: SlotLog,
    contacts: PeerContacts,
    formation: Formation,
    election: ElectionTask,
    catch_up: CatchUpTask,
}

impl Node {
    /// Starts a peer from the contents of its disk. Its first actions bring the state machine up to
    /// the last slot known as decided.
    ///
    /// # Errors
    /// If the journal is inconsistent.
    pub fn new(now: Time, setup: Setup, stored: Stored) -> Result<Self, RestoreError> {
        Self::with_sizes(now, setup, Sizes::default(), stored)
    }

    /// As [`Node::new`], with other sizes.
    ///
    /// # Errors
    /// If the journal is inconsistent.
    pub fn with_sizes(
        now: Time,
        setup: Setup,
        sizes: Sizes,
        stored: Stored,
    ) -> Result<Self, RestoreError> {
        let mut node = Self {
            cx: PeerContext::new(now, setup, sizes),
            acceptor: Acceptor::default(),
            log: SlotLog::default(),
            contacts: PeerContacts::default(),
            formation: Formation::new(now),
            election: ElectionTask::default(),
            catch_up: CatchUpTask::default(),
        };
        let has_run = stored.snapshot.is_some() || !stored.records.is_empty();
        node.load(stored)?;
        let is_sole_member = node.is_member() && node.cx.others().is_empty();
        // Grants are not on the disk, and the peer may have given one just before it stopped.
        let may_have_granted = has_run && !is_sole_member;
        planted::hook!(FORGET_GRANT => let may_have_granted = false);
        if may_have_granted {
            node.acceptor.grant_lease(&node.cx, None);
        }
        if is_sole_member {
            node.election.set_due(Some(now));
        } else if node.group().is_some() {
            node.election.reset_timer(&mut node.cx);
        }
        node.finish_input();
        Ok(node)
    }

    fn load(&mut self, stored: Stored) -> Result<(), RestoreError> {
        if let Some(snapshot) = &stored.snapshot {
            self.cx.groups.apply(snapshot.slot, snapshot.group.clone());
            self.cx.actions.push_back(Action::Restore(snapshot.clone()));
        }
        let mut entries = BTreeMap::new();
        let mut decided = Slot(0);
        for record in stored.records {
            match record {
                Record::Group(group) => self.cx.groups.adopt(group),
                Record::Promised(ballot) => {
                    planted::hook!(FORGET_PROMISE => continue);
                    self.acceptor.load_promise(ballot);
                }
                // This was accepted while a snapshot covering the slot was being saved. It may
                // never have been decided, but every entry below a snapshot is treated as decided.
                Record::Accepted { slot, .. } if slot <= decided => {}
                Record::Accepted { slot, ballot, entry } => {
                    // This raises no promise: a vote follows its own `Promised` record, and a
                    // learned entry promises nothing.
                    entries.insert(slot, (ballot, entry));
                }
                Record::Decided(slot) => decided = decided.max(slot),
            }
        }
        if self.group().is_none() && !entries.is_empty() {
            return Err(RestoreError::NoGroup);
        }
        self.log = SlotLog::restore(stored.snapshot, entries, self.cx.sizes.kept_bytes);
        while self.log.decided() < decided {
            let slot = self.log.decided().next();
            self.log.get(slot).ok_or(RestoreError::Hole { missing: slot, decided })?;
            self.apply(slot, Vec::new());
        }
        self.cx.journal.discard_replayed_records();
        self.catch_up.observe(self.log.decided());
        Ok(())
    }

    /// Advances the time, handles one input, and finishes the work that follows from it.
    fn input<T>(&mut self, now: Time, handle: impl FnOnce(&mut Self) -> T) -> T {
        self.cx.now = self.cx.now.max(now);
        let outcome = handle(self);
        self.finish_input();
        outcome
    }

    /// Handles a message from another peer.
    pub fn handle_message(&mut self, now: Time, envelope: Envelope) {
        self.input(now, |node| {
            if envelope.to == node.cx.setup.me && envelope.from != envelope.to {
                node.route(envelope);
            }
        });
    }

    /// Reports that all records and snapshots up to `seq` are durable.
    pub fn handle_persisted(&mut self, now: Time, seq: u64) {
        self.input(now, |node| node.cx.journal.handle_persisted(seq));
    }

    /// Runs the tasks that are due.
    pub fn handle_timeout(&mut self, now: Time) {
        self.input(now, |Self { cx, acceptor, log, formation, election, catch_up, .. }| {
            formation.handle_timeout(cx, election, log.decided());
            election.handle_timeout(cx, acceptor, log.decided(), formation.is_removed());
            if election.leading_mut().is_some_and(|leader| !leader.handle_timeout(cx, log)) {
                // No quorum answers. Step down, because heartbeats that still arrive would keep
                // the others from electing a new leader.
                election.become_follower(cx, None);
            }
            let has_ballot = election.leading().is_some();
            catch_up.handle_timeout(cx, election.leader(), has_ballot, log.decided());
        });
    }

    /// When [`Node::handle_timeout`] is due.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Time> {
        let leader = self.election.leading().map(Leader::due);
        let due = [self.formation.due(), self.election.due(), leader, self.catch_up.due()];
        due.into_iter().flatten().min()
    }

    /// Reports that no process listens at the address of `peer`. If that peer was the leader, the
    /// election waits only for its lease to expire.
    pub fn handle_peer_gone(&mut self, now: Time, peer: PeerId) {
        self.input(now, |node| node.election.handle_peer_gone(&mut node.cx, &node.acceptor, peer));
    }

    /// Gives up the lead, and lets the other members stand for election first.
    pub fn step_down(&mut self, now: Time) {
        self.input(now, |node| node.election.step_down(&mut node.cx));
    }

    /// The next action that the caller must perform.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.cx.actions.pop_front()
    }

    /// Proposes a command. The outcome arrives as `Apply` or `Lost` with `token`.
    ///
    /// # Errors
    /// If the command is refused. No action will then name the token.
    pub fn propose(&mut self, now: Time, command: Bytes, token: Token) -> Result<(), ProposeError> {
        self.input(now, |node| match node.election.leading_mut() {
            Some(leader) if leader.leads() => leader.enqueue(command, token),
            _ => Err(ProposeError::NotLeader(node.leader())),
        })
    }

    /// Replaces `out` by the learner `by`, with effect once that is decided. Idempotent. `out` may
    /// be stopped for good once [`Node::is_settled`] is true as well.
    ///
    /// # Errors
    /// [`ReplaceError`] if the replacement is impossible, or not possible yet.
    pub fn replace(&mut self, now: Time, out: PeerId, by: PeerId) -> Result<(), ReplaceError> {
        self.input(now, |node| match node.election.leading_mut() {
            Some(leader) if leader.leads() => {
                node.contacts.replace(&node.cx, leader, out, by, node.log.decided())
            }
            _ => Err(ReplaceError::NotLeader(node.leader())),
        })
    }

    /// Saves `state`, the state after the applied `slot`. Entries up to that slot may then be
    /// trimmed.
    pub fn save_snapshot(&mut self, slot: Slot, state: Bytes) {
        let group = self.cx.groups.applied().range(..=slot).next_back();
        let Some((_, group)) = group else { return };
        if slot > self.log.decided() || slot <= self.log.snapshot_slot() {
            return;
        }
        let snapshot = Snapshot { slot, group: group.clone(), state };
        self.log.save(&mut self.cx, self.acceptor.promised(), snapshot, false);
        self.finish_input();
    }

    /// Until when this leader may answer reads from its own state; `None` if it does not lead. Read
    /// the state first, then the clock, then compare.
    #[must_use]
    pub fn lease_until(&self) -> Option<Time> {
        self.election.lease_until(&self.cx)
    }

    /// This leader's ballot, while it may propose.
    #[must_use]
    pub fn leads(&self) -> Option<Ballot> {
        self.election.leads()
    }

    /// Whether this peer with its disk is a member.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.cx.is_member()
    }

    /// This peer's identity and configuration.
    #[must_use]
    pub fn setup(&self) -> &Setup {
        &self.cx.setup
    }

    /// The leader, if known.
    #[must_use]
    pub fn leader(&self) -> Option<PeerId> {
        self.election.leader()
    }

    /// The members, as far as known here.
    #[must_use]
    pub fn group(&self) -> Option<&Group> {
        self.cx.groups.current()
    }

    /// The last decided slot known here.
    #[must_use]
    pub fn decided(&self) -> Slot {
        self.log.decided()
    }

    #[must_use]
    pub fn promised(&self) -> Ballot {
        self.acceptor.promised()
    }

    /// The counters since the process started.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.cx.stats
    }

    /// The addresses of a peer, the likeliest first: its address as a learner, in the group, and in
    /// this peer's configuration. The address from a request comes last, so that a non-member
    /// cannot redirect a member's messages.
    #[must_use]
    pub fn addresses_of(&self, peer: PeerId) -> Vec<&str> {
        self.contacts.addresses_of(&self.cx, peer)
    }

    /// Whether an incarnation of `peer` that is not a member has asked for the group, or to join
    /// it. If `peer` is a member's id, that member has lost its disk.
    #[must_use]
    pub fn has_new_incarnation(&self, peer: PeerId) -> bool {
        let known = self.group().zip(self.contacts.requester(peer));
        known.is_some_and(|(group, requester)| !group.contains(peer, requester.incarnation))
    }

    /// This member's configured address, if the group records a different one.
    #[must_use]
    pub fn has_moved_to(&self) -> Option<&str> {
        self.cx.has_moved_to()
    }

    /// The address that a member announced, if this peer does not send to it.
    #[must_use]
    pub fn announced_address(&self, peer: PeerId) -> Option<&str> {
        let announced = self.contacts.announced(peer)?;
        (!self.addresses_of(peer).contains(&announced)).then_some(announced)
    }

    /// The slot up to which the disk of every member has every entry, if this peer leads.
    #[must_use]
    pub fn stored_by_all(&self) -> Option<Slot> {
        let leader = self.election.leading()?;
        self.cx.groups.members().iter().map(|member| leader.stored(member.id)).min()?
    }

    /// Whether this leader knows that a majority has the current group on disk. Only then may a
    /// replaced peer be stopped. Until then its vote may be needed to decide the change again.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let (Some(leader), Some(group)) = (self.election.leading(), self.group()) else {
            return false;
        };
        let Some((slot, _)) = self.cx.groups.applied().last_key_value() else {
            return false;
        };
        let knows = |id: PeerId| {
            let reported = leader.progress(id).map(|progress| progress.decided);
            let own = (id == self.cx.setup.me).then(|| self.log.reportable_decided(&self.cx));
            reported.or(own).is_some_and(|decided| decided >= *slot)
        };
        leader.leads() && groups::quorum(group, knows)
    }

    /// The members, as far as this leader knows.
    #[must_use]
    pub fn members(&self) -> Vec<MemberStatus> {
        self.cx.groups.members().iter().map(|member| self.member_status(member)).collect()
    }

    fn member_status(&self, member: &Member) -> MemberStatus {
        let leader = self.election.leading();
        let progress = leader.and_then(|leader| leader.progress(member.id));
        let stored = leader.and_then(|leader| leader.stored(member.id));
        let own = member.id == self.cx.setup.me;
        MemberStatus {
            member: member.clone(),
            stored: stored.unwrap_or_default(),
            decided: progress.map(|progress| progress.decided).or(own.then_some(self.decided())),
            silent: progress
                .map(|progress| self.cx.now.since(progress.last_seen))
                .or(own.then_some(Duration::ZERO)),
        }
    }

    /// The learners, as far as this leader knows.
    #[must_use]
    pub fn learners(&self) -> Vec<LearnerStatus> {
        self.contacts.learners(self.cx.now)
    }

    /// Checks what must hold between two inputs. It scans the log, so only tests call it.
    ///
    /// # Panics
    /// If an invariant is broken.
    pub fn check_invariants(&self) {
        self.cx.journal.check_invariants();
        self.cx.groups.check_invariants(self.decided());
        self.log.check_invariants();
        assert!(self.acceptor.next_ballot(&self.cx) > self.promised(), "a ballot is used once");
        if let Some(leader) = self.election.leading() {
            assert!(self.is_member(), "only a member leads");
            assert_eq!(leader.ballot(), self.promised(), "a higher promise ends a ballot");
            leader.check_invariants(&self.log);
        }
    }
}
