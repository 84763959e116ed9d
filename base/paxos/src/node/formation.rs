//! How a group is founded, and how a peer without a group finds it.
//!
//! An empty disk does not tell a new cluster from a wiped member. If a wiped peer founded a group,
//! two groups would decide. So the founder first asks every configured peer, and a majority of
//! answers is not enough: the one silent peer may have the group.
//!
//! # Invariants
//! 1. A peer with an empty disk adopts exactly one group, and takes part only once that is durable.
//! 2. Only the peer with the lowest id founds a group, and only if it is configured to. All others
//!    must first tell its current incarnation that they have no group. So a founder with a wiped
//!    disk learns of any group that has decided something.

use std::collections::BTreeMap;

use super::context::PeerContext;
use super::election::ElectionTask;
use super::interface::Action;
use super::log::SlotLog;
use crate::message::Body;
use crate::record::Record;
use crate::types::{Group, GroupId, Incarnation, Member, PeerId, Slot, Time};

/// The state of group discovery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Formation {
    /// When to resend the request.
    due: Option<Time>,
    /// The peers that answered that they have no group, with their incarnations.
    fresh: BTreeMap<PeerId, Incarnation>,
    /// The peers to which this peer answered that it has no group.
    fresh_sent: BTreeMap<PeerId, Incarnation>,
    /// Whether another peer has replaced this one for good.
    is_removed: bool,
}

impl Formation {
    pub(super) fn new(now: Time) -> Self {
        Self { due: Some(now), ..Self::default() }
    }

    pub(super) fn due(&self) -> Option<Time> {
        self.due
    }

    pub(super) fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// Repeats a request until the group has this peer as a member, at its present address.
    pub(super) fn handle_timeout(
        &mut self,
        cx: &mut PeerContext,
        election: &mut ElectionTask,
        decided: Slot,
    ) {
        if self.due.take_if(|due| *due <= cx.now).is_none() || self.is_removed {
            return;
        }
        self.due = Some(cx.now + cx.setup.timing.retry);
        if let Some(address) = cx.has_moved_to().map(str::to_owned) {
            cx.broadcast(&Body::Moved { address });
        } else if cx.is_member() {
            self.due = None;
        } else if cx.groups.current().is_some() {
            cx.broadcast(&Body::Join { address: cx.setup.address.clone(), decided });
        } else {
            configured_peers(cx).into_iter().for_each(|peer| cx.request_group(peer));
            self.try_bootstrap(cx, election);
        }
    }

    pub(super) fn handle_ask(&mut self, cx: &mut PeerContext, to: PeerId, asker: Incarnation) {
        if cx.groups.current().is_some() {
            cx.send_group(to);
        } else {
            self.fresh_sent.insert(to, asker);
            cx.send(to, Body::Fresh { asker });
        }
    }

    /// Handles the answer of a peer that has no group.
    pub(super) fn handle_fresh(
        &mut self,
        cx: &mut PeerContext,
        election: &mut ElectionTask,
        from: PeerId,
        of: Incarnation,
    ) {
        if cx.groups.current().is_none() {
            self.fresh.insert(from, of);
            self.try_bootstrap(cx, election);
        }
    }

    /// Founds the group if this peer is the founder and no other peer has a group.
    fn try_bootstrap(&mut self, cx: &mut PeerContext, election: &mut ElectionTask) {
        let me = cx.setup.me;
        let is_founder = cx.setup.peers.iter().map(|(id, _)| *id).min() == Some(me);
        let others = configured_peers(cx);
        let all_fresh = others.iter().all(|id| self.fresh.contains_key(id));
        if !cx.setup.founds || !is_founder || !all_fresh {
            return;
        }
        let mut members = Vec::new();
        for (id, address) in &cx.setup.peers {
            let other = self.fresh.get(id).copied();
            members.push(Member {
                id: *id,
                incarnation: other.unwrap_or(cx.setup.incarnation),
                address: address.clone(),
            });
        }
        members.sort_by_key(|member| member.id);
        let group = Group { id: GroupId(cx.setup.seed), generation: 0, members };
        if !group.is_valid() {
            return;
        }
        self.adopt(cx, election, group);
        for peer in others {
            cx.send_group(peer);
        }
        // A new group has no leader whose silence must be waited out.
        election.set_due(Some(cx.now));
    }

    /// Adopts the first group, as a member or as a learner.
    pub(super) fn adopt(
        &mut self,
        cx: &mut PeerContext,
        election: &mut ElectionTask,
        group: Group,
    ) {
        cx.journal.record(Record::Group(group.clone()));
        cx.groups.adopt(group);
        election.reset_timer(cx);
        self.due = Some(cx.now);
    }

    /// Whether the message comes from an earlier incarnation of its sender. That incarnation
    /// founded a group that no peer joined, and the current one is about to found another.
    pub(super) fn is_stale_incarnation(&self, from: PeerId, of: Incarnation) -> bool {
        let fresh_sent = self.fresh_sent.get(&from);
        fresh_sent.is_some_and(|asker| *asker != of)
    }

    /// Handles the loss of membership. If the group has this id with another incarnation (a late
    /// message can cause that), the peer asks to join again. Otherwise it leaves for good.
    pub(super) fn lose_membership(
        &mut self,
        cx: &mut PeerContext,
        election: &mut ElectionTask,
        log: &SlotLog,
    ) {
        let rejoins = cx.groups.member(cx.setup.me).is_some();
        if !rejoins && self.is_removed {
            return;
        }
        if !rejoins && election.leading().is_some() {
            // Only this leader knows the decision, and it may be stopped soon. Send it now.
            for peer in cx.others() {
                log.send_page(cx, peer, log.decided(), None);
            }
        }
        election.become_follower(cx, None);
        election.set_due(None);
        if rejoins {
            self.due = Some(cx.now);
        } else {
            self.is_removed = true;
            cx.actions.push_back(Action::Removed);
        }
    }
}

fn configured_peers(cx: &PeerContext) -> Vec<PeerId> {
    let configured = cx.setup.peers.iter().map(|(id, _)| *id);
    configured.filter(|id| *id != cx.setup.me).collect()
}
