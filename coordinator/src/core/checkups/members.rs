//! The leader's checkups of the other coordinators: their paths to each other, and their machines.
//!
//! Followers talk only to the leader. So nothing else would show that they cannot elect the next one, or
//! that no new client can connect to this one.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::checkup::{MemberMachine, MemberVitals};
use ramkeep_wire::{Micros, PeerId};

use crate::limits::MEMBER_REPORT_TTL;

/// One follower may have the fault itself.
const MIN_WITNESSES: usize = 2;

#[derive(Debug, Default)]
pub(in crate::core) struct Members {
    /// The followers, each with its last answer and the time of that.
    followers: BTreeMap<PeerId, Option<(MemberVitals, Micros)>>,
    retests: u64,
    /// The followers that have yet to be asked in this round.
    due: BTreeSet<PeerId>,
}

impl Members {
    pub(super) fn retest(&mut self) {
        self.retests += 1;
    }

    /// Begins a round, of all followers or of the unproven ones. Returns whether any is unproven.
    pub(super) fn advance(&mut self, now: Micros, node: &paxos::Node, is_full: bool) -> bool {
        let members = node.members().into_iter().map(|status| status.member.id);
        let ids = members.filter(|id| *id != node.setup().me).map(|id| PeerId(id.0));
        let mut known = std::mem::take(&mut self.followers);
        for id in ids {
            let answer = known.remove(&id).flatten();
            self.followers.insert(id, answer.filter(|(_, at)| now.since(*at) < MEMBER_REPORT_TTL));
            if is_full || !self.is_proven(id) {
                self.due.insert(id);
            }
        }
        self.unproven().is_some()
    }

    /// The next follower to ask, with the number of retests so far.
    pub(in crate::core) fn poll(&mut self) -> Option<(PeerId, u64)> {
        Some((self.due.pop_first()?, self.retests))
    }

    /// Takes an answer. Returns whether it doubts a path that has worked.
    pub(super) fn record(&mut self, now: Micros, from: PeerId, vitals: MemberVitals) -> bool {
        let Some(known) = self.followers.get_mut(&from) else { return false };
        let has_new_doubt = known.as_ref().is_some_and(|(old, _)| {
            old.checkup == vitals.checkup
                && vitals.unproven.iter().any(|member| !old.unproven.contains(member))
        });
        *known = Some((vitals, now));
        has_new_doubt
    }

    fn answers(&self) -> impl Iterator<Item = (PeerId, &MemberVitals)> {
        self.followers.iter().filter_map(|(id, answer)| Some((*id, &answer.as_ref()?.0)))
    }

    fn is_proven(&self, follower: PeerId) -> bool {
        self.answers().any(|(id, vitals)| {
            id == follower && vitals.checkup.retests == self.retests && vitals.unproven.is_empty()
        })
    }

    /// A follower that has not shown since the last retest that all its paths work.
    pub(super) fn unproven(&self) -> Option<PeerId> {
        self.followers.keys().copied().find(|id| !self.is_proven(*id))
    }

    /// The failing paths, each with its two ends and the reason.
    pub(super) fn faults(&self) -> impl Iterator<Item = (PeerId, PeerId, String)> {
        self.answers().flat_map(|(from, vitals)| {
            vitals.faults.iter().map(move |(to, why)| (from, *to, why.clone()))
        })
    }

    /// Why the paths to the `leader` fail, if that holds for enough followers to elect another. They must
    /// reach each other. If no new connection works anywhere, as after all certificates have expired, only
    /// this leader still reaches the servers.
    pub(in crate::core) fn fault_of(&self, leader: PeerId) -> Option<String> {
        let witnesses =
            BTreeMap::from_iter(self.faults().filter(|it| it.1 == leader).map(|it| (it.0, it.2)));
        let mut reasons = self.answers().filter_map(|(id, vitals)| {
            let reaches_others = vitals.checkup.retests == self.retests
                && !vitals.unproven.iter().any(|other| witnesses.contains_key(other));
            witnesses.get(&id).filter(|_| reaches_others)
        });
        reasons.nth(self.enough_witnesses() - 1).cloned()
    }

    /// Whether [`Self::fault_of`] may soon blame the `leader`: enough followers have not reached it since the last
    /// retest. The doubt ends with their tests, which either pass or become faults.
    pub(in crate::core) fn doubts(&self, leader: PeerId) -> bool {
        let doubters = BTreeSet::from_iter(self.answers().filter_map(|(id, vitals)| {
            let has_reached =
                vitals.checkup.retests == self.retests && !vitals.unproven.contains(&leader);
            (!has_reached).then_some(id)
        }));
        let mut faults = self.faults();
        let could_elect =
            !faults.any(|(from, to, _)| [from, to].iter().all(|id| doubters.contains(id)));
        doubters.len() >= self.enough_witnesses() && could_elect
    }

    /// The number of followers that can elect another leader, and cannot all have one machine's fault.
    fn enough_witnesses(&self) -> usize {
        let majority = self.followers.len().div_ceil(2) + 1;
        majority.max(MIN_WITNESSES)
    }

    pub(super) fn machines(&self) -> impl Iterator<Item = (PeerId, MemberMachine)> {
        self.answers().map(|(id, vitals)| (id, vitals.machine))
    }
}

#[cfg(test)]
#[test]
fn the_leader_is_at_fault_only_if_its_followers_reach_each_other() {
    let is_at_fault = |failing: [&[u32]; 2]| {
        let answers = [2, 3].into_iter().zip(failing).map(|(id, failing)| {
            let unproven = Vec::from_iter(failing.iter().copied().map(PeerId));
            let faults = unproven.iter().map(|to| (*to, "hangs".to_owned())).collect();
            let vitals = MemberVitals { unproven, faults, ..MemberVitals::default() };
            (PeerId(id), Some((vitals, Micros(0))))
        });
        Members { followers: answers.collect(), ..Members::default() }.fault_of(PeerId(1)).is_some()
    };
    assert!(is_at_fault([&[1], &[1]]));
    assert!(!is_at_fault([&[1, 3], &[2]]));
    assert!(!is_at_fault([&[1, 3], &[1, 2]]));
}
