//! Injects the faults of the model, and plays the operator who replaces members.
//!
//! # Invariants
//! 1. In every group that may still decide, at most a minority has lost its disk or stopped for
//!    good.

use paxos::{Group, Incarnation, Node, PeerId, ReplaceError};

use crate::peer::SimulatedPeer;
use crate::plan::{GroupFault, MILLI};
use crate::world::{GroupEvent, GroupWorld};

/// The most peers in one run, including replacements.
const MAX_PEERS: usize = 12;

impl GroupWorld {
    pub(crate) fn fault(&mut self) {
        if self.calm {
            return;
        }
        let every = self.plan.fault_every;
        let next = self.dice.between(every / 4, every * 2);
        self.after(next, GroupEvent::Fault);
        let Some(fault) = self.dice.pick(&self.plan.faults) else {
            return;
        };
        self.trace(|_| format!("fault: {fault:?}"));
        let ids: Vec<PeerId> = self.up().collect();
        let Some(any) = self.dice.pick(&ids) else {
            return;
        };
        let leader = self.leader().unwrap_or(any);
        match fault {
            GroupFault::Crash => self.crash(any),
            GroupFault::CrashLeader => self.crash(leader),
            GroupFault::CrashMany => {
                for id in ids {
                    if self.dice.chance(800) {
                        self.crash(id);
                    }
                }
            }
            GroupFault::CrashMidway => {
                let after = self.dice.below(30);
                self.peer(any).dies_after = Some(after);
            }
            GroupFault::Pause => self.pause(any),
            GroupFault::PauseLeader => self.pause(leader),
            GroupFault::Cut => self.cut(any),
            GroupFault::CutLeader => self.cut(leader),
            GroupFault::CutPair => {
                self.counts.cuts += 1;
                self.cuts.extend([(leader, any), (any, leader)]);
            }
            GroupFault::CrashFollowers => {
                // All peers that granted the lease restart at once, cut off from the leader.
                self.cut(leader);
                for id in ids.into_iter().filter(|id| *id != leader) {
                    self.crash_for(id, 20 * MILLI);
                }
            }
            GroupFault::Heal => self.cuts.clear(),
            GroupFault::Wipe => self.wipe(any),
            GroupFault::Replace => self.begin_replacing(),
            GroupFault::SlowDisk => {
                self.counts.slowdowns += 1;
                let until = self.now + self.dice.between(100, 800) * MILLI;
                self.peer(any).slow_disk_until = until;
            }
            GroupFault::SlowNetwork => {
                self.counts.slowdowns += 1;
                self.slow_until = self.now + self.dice.between(50, 500) * MILLI;
            }
        }
    }

    pub(crate) fn leader(&self) -> Option<PeerId> {
        let leaders = self.peers.values().filter(|peer| peer.leads());
        leaders.map(|peer| peer.id).next()
    }

    /// Kills a process, which may lose unsynced writes. It restarts unless it is gone for good.
    pub(crate) fn crash(&mut self, id: PeerId) {
        let soon = self.dice.chance(500);
        self.crash_for(id, if soon { 20 * MILLI } else { 1_000 * MILLI });
    }

    fn crash_for(&mut self, id: PeerId, longest: u64) {
        let peer = self.peers.get_mut(&id).expect("peers are never removed");
        if !peer.is_up() {
            return;
        }
        self.counts.crashes += 1;
        self.counts.torn += u64::from(peer.disk.waiting() > 0);
        peer.node = None;
        peer.disk.crash(&mut self.dice);
        self.truth.vote(peer.incarnation, &std::mem::take(&mut peer.disk.votes));
        let gone = peer.gone;
        self.trace(|_| format!("{id} crashes"));
        if !gone {
            let away = self.dice.between(MILLI, longest);
            self.after(away, GroupEvent::Start(id));
        }
    }

    fn pause(&mut self, id: PeerId) {
        self.counts.pauses += 1;
        let pause = self.dice.between(10, 900) * MILLI;
        self.peer(id).paused_until = self.now + pause;
        self.after(pause, GroupEvent::Resume(id));
    }

    fn cut(&mut self, id: PeerId) {
        self.counts.cuts += 1;
        let others: Vec<PeerId> = self.peers.keys().copied().filter(|o| *o != id).collect();
        let kind = self.dice.below(4);
        for other in others {
            if kind == 3 && self.dice.chance(500) {
                continue;
            }
            if kind != 1 {
                self.cuts.insert((id, other));
            }
            if kind != 0 {
                self.cuts.insert((other, id));
            }
        }
    }

    /// The groups that may still decide: the last one, and older ones that a member is still in.
    fn groups_that_count(&self) -> Vec<&Group> {
        let Some(last) = self.truth.last_group() else {
            return Vec::new();
        };
        let reached = |id: &PeerId| {
            let peer = self.peers.get(id)?;
            let known = peer.disk.view.known();
            self.truth.group_of(known.next())
        };
        let members = last.members.iter().map(|member| &member.id);
        let oldest =
            members.map(|id| reached(id).map_or(0, |group| group.generation)).min().unwrap_or(0);
        let groups = self.truth.groups.values();
        groups.filter(|group| group.generation >= oldest).collect()
    }

    fn lacks(&self, group: &Group, lost: PeerId) -> usize {
        let lacking = group.members.iter().filter(|member| {
            let peer = &self.peers[&member.id];
            peer.gone || peer.incarnation != member.incarnation || member.id == lost
        });
        lacking.count()
    }

    /// Whether the group survives the loss of this peer's disk.
    fn can_lose(&self, id: PeerId) -> bool {
        if self.truth.groups.is_empty() {
            // No group has decided yet, so allow a minority of the founding peers.
            return self.counts.wipes < u64::from(self.plan.peers.saturating_sub(1) / 2);
        }
        let bears = |group: &Group| self.lacks(group, id) <= (group.members.len() - 1) / 2;
        self.groups_that_count().into_iter().all(bears)
            && self.group_to_come().is_none_or(|g| bears(&g))
    }

    /// The group after the replacement under way.
    fn group_to_come(&self) -> Option<Group> {
        let (out, by) = self.replacing?;
        let mut group = self.truth.last_group()?.clone();
        let member = group.members.iter_mut().find(|member| member.id == out)?;
        member.id = by;
        member.incarnation = self.replacing_by;
        Some(group)
    }

    fn wipe(&mut self, id: PeerId) {
        if !self.can_lose(id) {
            return;
        }
        self.crash(id);
        self.counts.wipes += 1;
        let incarnation = Incarnation(self.dice.bytes());
        self.peer(id).disk.wipe();
        self.peer(id).incarnation = incarnation;
        self.trace(|_| format!("{id} is wiped"));
    }

    fn begin_replacing(&mut self) {
        let group = self.truth.last_group().cloned();
        let Some(group) = group.filter(|group| group.members.len() > 1) else {
            return;
        };
        if self.replacing.is_some() || self.peers.len() >= MAX_PEERS {
            return;
        }
        let members: Vec<PeerId> = group.members.iter().map(|member| member.id).collect();
        let Some(out) = self.dice.pick(&members) else {
            return;
        };
        if self.dice.chance(500) && self.can_lose(out) {
            self.trace(|_| format!("{out} is gone for good"));
            self.peer(out).gone = true;
            self.crash(out);
        }
        let by = PeerId(self.peers.keys().last().map_or(1, |id| id.0 + 1));
        let named = members.iter().map(|id| (*id, SimulatedPeer::address(*id))).collect();
        let peer = SimulatedPeer::new(by, named, &mut self.dice);
        self.replacing_by = peer.incarnation;
        self.peers.insert(by, peer);
        self.replacing = Some((out, by));
        self.after(0, GroupEvent::Start(by));
    }

    /// Asks the leader for the pending replacement, and may stop the replaced peer afterwards.
    pub(crate) fn operate(&mut self) {
        self.after(50 * MILLI, GroupEvent::Operate);
        let Some((out, by)) = self.replacing else {
            return;
        };
        let Some(leader) = self.leader() else { return };
        if self.peers[&leader].paused_until > self.now {
            return;
        }
        let mut outcome = None;
        self.input(leader, |node, now| {
            outcome = Some(node.replace(now, out, by));
        });
        self.trace(|_| format!("{leader} replaces {out} by {by}: {outcome:?}"));
        if matches!(outcome, Some(Err(ReplaceError::Leads(_)))) && self.dice.chance(100) {
            self.crash(leader);
        }
        let node = self.peers[&leader].node.as_ref();
        let group = node.and_then(Node::group);
        let is_decided = group.is_some_and(|g| g.member(out).is_none() && g.member(by).is_some());
        if outcome != Some(Ok(())) || !is_decided {
            return;
        }
        if !node.is_some_and(Node::is_settled) {
            self.counts.unsettled += 1;
            return;
        }
        self.replacing = None;
        // Some are never told to stop.
        if self.dice.chance(500) {
            self.counts.retirements += u64::from(!self.peer(out).gone);
            self.peer(out).gone = true;
            self.crash(out);
        }
    }

    /// Ends all faults.
    pub(crate) fn calm_down(&mut self) {
        self.trace(|_| "calm".to_owned());
        self.calm = true;
        self.cuts.clear();
        self.plan.sync_slow = 0;
        self.plan.loss = 0;
        for peer in self.peers.values_mut() {
            peer.dies_after = None;
            peer.slow_disk_until = 0;
        }
        for number in 0..self.plan.clients {
            self.after(0, GroupEvent::Client(number));
        }
        self.after(300 * MILLI, GroupEvent::Judge);
    }
}
