//! Membership: the status of members and learners, and how a member is replaced.

use std::time::Duration;

use super::leader::quorum;
use super::state::Learner;
use super::{Node, NodeRole};
use crate::limits::{MAX_ADDRESS, MAX_LEARNERS};
use crate::message::Body;
use crate::mutants;
use crate::types::{Group, Incarnation, Member, PeerId, Slot, Time};

/// A member, as the leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's identity and address.
    pub member: Member,
    /// The member's last decided slot, once it has reported one.
    pub decided: Option<Slot>,
    /// The slot up to which its votes show this leader that its disk has every entry.
    pub stored: Slot,
    /// The time since its last answer; `None` if it never answered.
    pub silent: Option<Duration>,
}

/// A learner, as the leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LearnerStatus {
    /// The learner's id.
    pub id: PeerId,
    /// Its address.
    pub address: String,
    /// Its last decided slot.
    pub decided: Slot,
    /// The time since its last message.
    pub silent: Duration,
}

/// Why a member is not replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplaceError {
    /// This peer does not lead. Holds the leader, if known.
    #[error("this peer does not lead")]
    NotLeader(Option<PeerId>),
    /// No such member.
    #[error("there is no member {0}")]
    NoMember(PeerId),
    /// The leader can't replace itself.
    #[error("member {0} leads; stop it first")]
    Leads(PeerId),
    /// The replacement has not asked to join.
    #[error("peer {0} has not asked to join")]
    NoLearner(PeerId),
    /// The replacement has not caught up yet.
    #[error("peer {0} is still {1} slots behind")]
    Behind(PeerId, u64),
    /// Another membership change is in progress.
    #[error("another member is being replaced")]
    Busy,
}

impl Node {
    /// Replaces `out` by the learner `by`, with effect once that is decided. Idempotent. `out` may
    /// be stopped for good once [`Node::is_settled`] is true as well.
    ///
    /// # Errors
    /// [`ReplaceError`] if the replacement is impossible, or not possible yet.
    pub fn replace(&mut self, now: Time, out: PeerId, by: PeerId) -> Result<(), ReplaceError> {
        self.now = self.now.max(now);
        let outcome = self.begin_replace(out, by);
        self.finish_input();
        outcome
    }

    fn begin_replace(&mut self, out: PeerId, by: PeerId) -> Result<(), ReplaceError> {
        let (Some(group), Some(_)) = (&self.group, self.leads()) else {
            return Err(ReplaceError::NotLeader(self.leader));
        };
        let done = group.member(by).is_some() && group.member(out).is_none();
        if done {
            return Ok(());
        }
        if out == self.setup.me {
            return Err(ReplaceError::Leads(out));
        }
        if group.member(out).is_none() {
            return Err(ReplaceError::NoMember(out));
        }
        if by != out && group.member(by).is_some() {
            return Err(ReplaceError::NoLearner(by));
        }
        let learner = self.learners.get_mut(&by).ok_or(ReplaceError::NoLearner(by))?;
        learner.wanted = true;
        let behind = self.learning.decided.0.saturating_sub(learner.decided.0);
        if behind > self.sizes.caught_up {
            return Err(ReplaceError::Behind(by, behind));
        }
        let member =
            Member { id: by, incarnation: learner.incarnation, address: learner.address.clone() };
        self.begin_change(out, member)
    }

    pub(super) fn begin_change(&mut self, out: PeerId, by: Member) -> Result<(), ReplaceError> {
        let NodeRole::Leading(leader) = &mut self.role else {
            return Err(ReplaceError::NotLeader(self.leader));
        };
        let wanted = Some((out, by));
        if leader.change == wanted {
            return Ok(());
        }
        let blocked = leader.barrier.is_some() && !mutants::SKIP_BARRIER.is_planted();
        if leader.change.is_some() || blocked {
            return Err(ReplaceError::Busy);
        }
        leader.change = wanted;
        Ok(())
    }

    /// Handles a learner's `Join`. A member that lost its disk is readmitted automatically once it
    /// has nearly caught up.
    pub(super) fn handle_join(
        &mut self,
        from: PeerId,
        incarnation: Incarnation,
        address: String,
        decided: Slot,
    ) {
        if address.len() > MAX_ADDRESS {
            return;
        }
        let Some(ballot) = self.leads() else {
            self.record_requester(from, incarnation, address);
            return self.send_group(from);
        };
        let member = self.member(from);
        let wiped = member.is_some_and(|member| member.incarnation != incarnation);
        if wiped && !self.is_silent(from) {
            // The member still answers with its disk. So the message is late, or from another
            // process.
            return;
        }
        let learner = Learner {
            incarnation,
            address: address.clone(),
            decided,
            last_seen: self.now,
            wanted: wiped || self.is_wanted(from, incarnation),
        };
        // A peer that has become a member meanwhile will soon learn that.
        if !self.is_member_of_group(from, incarnation) {
            self.learners.insert(from, learner);
            self.evict_learners();
        }
        let body = Body::Heartbeat { ballot, commit: self.learning.decided, stamp: self.now };
        self.send(from, body);
        let near = decided.0.saturating_add(self.sizes.caught_up) >= self.learning.decided.0;
        if wiped && near && from != self.setup.me {
            let by = Member { id: from, incarnation, address };
            // If another change is under way, the learner asks again.
            let _ = self.begin_change(from, by);
        }
    }

    fn is_wanted(&self, peer: PeerId, incarnation: Incarnation) -> bool {
        let learner = self.learners.get(&peer);
        learner.is_some_and(|learner| learner.wanted && learner.incarnation == incarnation)
    }

    /// Whether a peer may read decided entries. They contain the application's secrets.
    pub(super) fn may_learn(&self, peer: PeerId, incarnation: Incarnation) -> bool {
        self.is_member_of_group(peer, incarnation) || self.is_wanted(peer, incarnation)
    }

    /// Remembers the address of a peer that asks, so that the answer can reach it.
    pub(super) fn record_requester(&mut self, from: PeerId, of: Incarnation, address: String) {
        if address.len() > MAX_ADDRESS {
            return;
        }
        self.requesters.insert(from, (of, address));
        while self.requesters.len() > MAX_LEARNERS {
            let other = self.requesters.keys().find(|id| **id != from).copied();
            let Some(other) = other else { return };
            self.requesters.remove(&other);
        }
    }

    fn evict_learners(&mut self) {
        while self.learners.len() > MAX_LEARNERS {
            let oldest = self.learners.iter().min_by_key(|(_, learner)| learner.last_seen);
            let Some(id) = oldest.map(|(id, _)| *id) else {
                return;
            };
            self.learners.remove(&id);
        }
    }

    /// Switches to the group that holds after `slot`.
    pub(super) fn apply_group(&mut self, slot: Slot, group: Group) {
        let was_member = self.is_member();
        self.groups.insert(slot, group.clone());
        for member in &group.members {
            self.learners.remove(&member.id);
            self.requesters.remove(&member.id);
            self.moved.remove(&member.id);
        }
        let generation = group.generation;
        self.newer.take_if(|newer| newer.generation <= generation);
        let known = self.group.as_ref().map(|group| group.generation);
        if known.is_none_or(|known| known <= group.generation) {
            self.forget_stale_incarnations(&group);
            self.group = Some(group);
        }
        if let NodeRole::Leading(leader) = &mut self.role {
            // The pending change was meant for the previous group.
            leader.change = None;
        }
        if was_member && !self.is_member() {
            self.lose_membership();
        } else if !was_member && self.is_member() {
            self.reset_election_timer();
        }
        // The new members may not have promised yet.
        if matches!(&self.role, NodeRole::Leading(leader) if leader.usable) {
            self.send_prepares();
        }
    }

    /// Forgets the promises and grants of incarnations that are no longer members.
    fn forget_stale_incarnations(&mut self, group: &Group) {
        if mutants::SKIP_PREPARE_OF_NEW_GROUP.is_planted() {
            return;
        }
        let (NodeRole::Leading(leader), Some(old)) = (&mut self.role, &self.group) else {
            return;
        };
        for member in old.members.iter() {
            if !group.contains(member.id, member.incarnation) {
                leader.reports.remove(&member.id);
                leader.progress.remove(&member.id);
            }
        }
    }

    /// Whether this peer has applied the slots that lead to the group that it knows.
    pub(super) fn has_applied_group(&self) -> bool {
        let reached = self.groups.last_key_value().map(|(_, g)| g.generation);
        let known = self.group.as_ref().map(|group| group.generation);
        reached.is_some() && reached >= known
    }

    /// Whether this leader knows that a majority has the current group on disk. Only then may a
    /// replaced peer be stopped. Until then its vote may be needed to decide the change again.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let (NodeRole::Leading(leader), Some(group)) = (&self.role, &self.group) else {
            return false;
        };
        let Some((slot, _)) = self.groups.last_key_value() else {
            return false;
        };
        let knows = |id: PeerId| {
            let reported = leader.progress.get(&id).map(|progress| progress.decided);
            let own = (id == self.setup.me).then(|| self.reportable_decided());
            reported.or(own).is_some_and(|decided| decided >= *slot)
        };
        leader.leads && quorum(group, knows)
    }

    /// The members, as far as this leader knows.
    #[must_use]
    pub fn members(&self) -> Vec<MemberStatus> {
        let members = self.group.iter().flat_map(|group| &group.members);
        members.map(|member| self.member_status(member)).collect()
    }

    fn member_status(&self, member: &Member) -> MemberStatus {
        let leader = match &self.role {
            NodeRole::Leading(leader) => Some(leader),
            _ => None,
        };
        let progress = leader.and_then(|leader| leader.progress.get(&member.id));
        let stored = leader.and_then(|leader| leader.stored.get(&member.id));
        let own = member.id == self.setup.me;
        MemberStatus {
            member: member.clone(),
            stored: stored.copied().unwrap_or_default(),
            decided: progress
                .map(|progress| progress.decided)
                .or(own.then_some(self.learning.decided)),
            silent: progress
                .map(|progress| self.now.since(progress.last_seen))
                .or(own.then_some(Duration::ZERO)),
        }
    }

    /// The learners, as far as this leader knows.
    #[must_use]
    pub fn learners(&self) -> Vec<LearnerStatus> {
        let learners = self.learners.iter().map(|(id, learner)| LearnerStatus {
            id: *id,
            address: learner.address.clone(),
            decided: learner.decided,
            silent: self.now.since(learner.last_seen),
        });
        learners.collect()
    }
}
