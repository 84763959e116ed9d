//! The groups that a peer knows.
//!
//! A peer learns of a group in two ways: it applies the slot that changes the group, or another
//! peer reports the group. A report can be ahead of the log. A newcomer may hear of generation 3
//! while it has applied only generation 1, and must not lead until it has applied the rest.

use std::collections::BTreeMap;

use crate::types::{Group, Incarnation, Member, PeerId, Slot};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Groups {
    /// The group after the decided slots, or a later one that another peer reported.
    current: Option<Group>,
    /// The groups since the last snapshot, each by the slot after which it holds.
    applied: BTreeMap<Slot, Group>,
    /// A later group that includes this member, whose slots it has not applied yet.
    newer: Option<Group>,
}

impl Groups {
    pub(super) fn current(&self) -> Option<&Group> {
        self.current.as_ref()
    }

    pub(super) fn newer(&self) -> Option<&Group> {
        self.newer.as_ref()
    }

    pub(super) fn applied(&self) -> &BTreeMap<Slot, Group> {
        &self.applied
    }

    pub(super) fn members(&self) -> &[Member] {
        self.current().map_or(&[], |group| &group.members)
    }

    pub(super) fn member(&self, peer: PeerId) -> Option<&Member> {
        self.current()?.member(peer)
    }

    /// Whether this incarnation of `peer` is a member of the current group.
    pub(super) fn contains(&self, peer: PeerId, incarnation: Incarnation) -> bool {
        planted::hook!(COUNT_WIPED_MEMBER => return self.member(peer).is_some());
        self.member(peer).is_some_and(|member| member.incarnation == incarnation)
    }

    fn generation(&self) -> Option<u32> {
        self.current().map(|group| group.generation)
    }

    /// Whether the group has changed since it was founded.
    pub(super) fn has_changed(&self) -> bool {
        self.generation() > Some(0)
    }

    /// Whether this peer has applied the slots that lead to the current group.
    pub(super) fn is_applied(&self) -> bool {
        let last = self.applied.last_key_value();
        last.is_some_and(|(_, group)| Some(group.generation) >= self.generation())
    }

    /// Takes a group that was founded, reported or read from the journal, unless it is outdated.
    pub(super) fn adopt(&mut self, group: Group) {
        // No slot decides the first group: it holds from the start.
        if group.generation == 0 && self.applied.is_empty() {
            self.applied.insert(Slot(0), group.clone());
        }
        if self.generation() < Some(group.generation) {
            self.current = Some(group);
        }
    }

    pub(super) fn set_newer(&mut self, group: Group) {
        self.newer = Some(group);
    }

    /// Records the group that holds after `slot`. Returns the current group, if it replaces that.
    pub(super) fn apply(&mut self, slot: Slot, group: Group) -> Option<Group> {
        self.applied.insert(slot, group.clone());
        self.newer.take_if(|newer| newer.generation <= group.generation);
        if self.generation() <= Some(group.generation) { self.current.replace(group) } else { None }
    }

    /// Forgets the groups before the one that holds after `slot`.
    pub(super) fn trim(&mut self, slot: Slot) {
        if let Some((&oldest, _)) = self.applied.range(..=slot).next_back() {
            self.applied = self.applied.split_off(&oldest);
        }
    }

    pub(super) fn check_invariants(&self, decided: Slot) {
        let generations = self.applied.values().map(|group| Some(group.generation));
        assert!(generations.chain([self.generation()]).is_sorted(), "generations never fall");
        assert!(self.applied.keys().all(|slot| *slot <= decided), "applied groups are decided");
    }
}

/// Whether more than half of the members are in a set.
pub(super) fn quorum(group: &Group, is_in: impl Fn(PeerId) -> bool) -> bool {
    let count = group.members.iter().filter(|member| is_in(member.id)).count();
    let mut enough = group.majority();
    planted::hook!(HALF_IS_ENOUGH => enough = group.members.len() / 2);
    count >= enough.max(1)
}
