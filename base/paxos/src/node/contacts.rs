//! What peers have said about themselves, and the group does not record yet: learners that want to
//! join, and members whose address changed because their directory was moved.
//!
//! # Invariants
//! 1. A member's announcement alone never redirects messages. Two processes may have copies of one
//!    disk; if different members talked to different copies, both would vote. So messages go to the
//!    address in the group, or else to the one in this peer's configuration.
//! 2. The group records a new address once the member announces it and another member's
//!    configuration confirms it.

use std::collections::BTreeMap;

use super::context::PeerContext;
use super::interface::{LearnerStatus, ReplaceError};
use super::leader::Leader;
use crate::limits::{MAX_ADDRESS, MAX_LEARNERS};
use crate::types::{Group, Incarnation, Member, PeerId, Slot, Time};

/// A peer that learns decisions without being a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Learner {
    identity: Member,
    decided: Slot,
    last_seen: Time,
    /// Whether it is meant to join: it is a member that lost its disk, or `Node::replace` named
    /// it.
    wanted: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct PeerContacts {
    learners: BTreeMap<PeerId, Learner>,
    /// The peers that asked for the group, or asked to join.
    requesters: BTreeMap<PeerId, Member>,
    /// The addresses that members announced, where they differ from the group's.
    moved: BTreeMap<PeerId, String>,
}

impl PeerContacts {
    pub(super) fn addresses_of<'a>(&'a self, cx: &'a PeerContext, peer: PeerId) -> Vec<&'a str> {
        let learner = self.learners.get(&peer).map(|learner| &learner.identity);
        let newer = cx.groups.newer().and_then(|group| group.member(peer));
        let at = |member: Option<&'a Member>| member.map(|member| member.address.as_str());
        let current = cx.groups.member(peer);
        let known =
            [at(learner), at(newer), at(current), cx.configured(peer), at(self.requester(peer))];
        let mut addresses = Vec::new();
        for address in known.into_iter().flatten() {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    }

    pub(super) fn requester(&self, peer: PeerId) -> Option<&Member> {
        self.requesters.get(&peer)
    }

    /// Remembers the address of a peer that asks, so that the answer can reach it.
    pub(super) fn record_requester(&mut self, peer: Member) {
        if peer.address.len() > MAX_ADDRESS {
            return;
        }
        if self.requesters.len() == MAX_LEARNERS && !self.requesters.contains_key(&peer.id) {
            self.requesters.pop_first();
        }
        self.requesters.insert(peer.id, peer);
    }

    /// Handles a `Join` of a peer that has the slots up to `learned`. A member that lost its disk
    /// is readmitted automatically once it has nearly caught up.
    pub(super) fn handle_join(
        &mut self,
        cx: &mut PeerContext,
        leader: Option<&mut Leader>,
        peer: Member,
        learned: Slot,
        decided: Slot,
    ) {
        let Member { id, incarnation, .. } = peer;
        if peer.address.len() > MAX_ADDRESS {
            return;
        }
        let Some(leader) = leader.filter(|leader| leader.leads()) else {
            self.record_requester(peer);
            return cx.send_group(id);
        };
        let wiped = cx.groups.member(id).is_some_and(|member| member.incarnation != incarnation);
        if wiped && !leader.is_silent(cx, id) {
            // The member still answers with its disk. So the message is late, or from another
            // process.
            return;
        }
        // A peer that has become a member meanwhile will soon learn that.
        if !cx.groups.contains(id, incarnation) {
            let wanted = wiped || self.is_wanted(id, incarnation);
            let identity = peer.clone();
            self.learners
                .insert(id, Learner { identity, decided: learned, last_seen: cx.now, wanted });
        }
        if self.learners.len() > MAX_LEARNERS
            && let Some((&oldest, _)) = self.learners.iter().min_by_key(|(_, one)| one.last_seen)
        {
            self.learners.remove(&oldest);
        }
        // The heartbeat tells the learner how far to fetch, and from whom.
        cx.send(id, leader.heartbeat(cx.now, decided));
        if wiped && learned.0.saturating_add(cx.sizes.caught_up) >= decided.0 {
            // If another change is under way, the learner asks again.
            let _ = leader.begin_change(id, peer);
        }
    }

    pub(super) fn is_wanted(&self, peer: PeerId, incarnation: Incarnation) -> bool {
        let learner = self.learners.get(&peer);
        learner.is_some_and(|learner| learner.wanted && learner.identity.incarnation == incarnation)
    }

    /// Begins to replace the member `out` by the learner `by`.
    pub(super) fn replace(
        &mut self,
        cx: &PeerContext,
        leader: &mut Leader,
        out: PeerId,
        by: PeerId,
        decided: Slot,
    ) -> Result<(), ReplaceError> {
        let is_member = |id| cx.groups.member(id).is_some();
        if is_member(by) && !is_member(out) {
            return Ok(());
        }
        if out == cx.setup.me {
            return Err(ReplaceError::Leads(out));
        }
        if !is_member(out) {
            return Err(ReplaceError::NoMember(out));
        }
        if by != out && is_member(by) {
            return Err(ReplaceError::NoLearner(by));
        }
        let learner = self.learners.get_mut(&by).ok_or(ReplaceError::NoLearner(by))?;
        // This comes before the check of its lag, because only a wanted learner may catch up.
        learner.wanted = true;
        let behind = decided.0.saturating_sub(learner.decided.0);
        if behind > cx.sizes.caught_up {
            return Err(ReplaceError::Behind(by, behind));
        }
        leader.begin_change(out, learner.identity.clone())
    }

    /// The learners, as far as this leader knows.
    pub(super) fn learners(&self, now: Time) -> Vec<LearnerStatus> {
        let learners = self.learners.iter().map(|(id, learner)| LearnerStatus {
            id: *id,
            address: learner.identity.address.clone(),
            decided: learner.decided,
            silent: now.since(learner.last_seen),
        });
        learners.collect()
    }

    pub(super) fn announced(&self, member: PeerId) -> Option<&str> {
        self.moved.get(&member).map(String::as_str)
    }

    /// Records a member's new address. Returns whether this peer's configuration confirms it.
    pub(super) fn record_move(&mut self, cx: &PeerContext, moved: &Member) -> bool {
        let is_news = cx.groups.member(moved.id).is_some_and(|member| {
            member.incarnation == moved.incarnation && member.address != moved.address
        });
        if !is_news || moved.address.len() > MAX_ADDRESS {
            return false;
        }
        self.moved.insert(moved.id, moved.address.clone());
        cx.configured(moved.id) == Some(&moved.address)
    }

    pub(super) fn forget_members(&mut self, group: &Group) {
        for member in &group.members {
            self.learners.remove(&member.id);
            self.requesters.remove(&member.id);
            self.moved.remove(&member.id);
        }
    }
}
