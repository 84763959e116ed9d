//! Leading: proposing, counting votes, deciding, and keeping the lease.

use std::ops::RangeInclusive;

use super::leader::InFlight;
use super::state::DeferredStep;
use super::{Action, Node, NodeRole, Token};
use crate::limits::MAX_IN_FLIGHT;
use crate::message::Body;
use crate::mutants;
use crate::types::{Ballot, Entry, Group, PeerId, Slot, Time};

impl Node {
    /// Proposes as many slots as possible.
    pub(super) fn flush_proposals(&mut self) {
        let mut slots = Vec::new();
        while let Some((slot, entry, tokens)) = self.next_proposal() {
            self.vote_for(slot, entry, tokens);
            slots.push(slot);
        }
        for body in self.accept_messages(slots.into_iter()) {
            self.stats.accepts_sent += self.broadcast(&body);
        }
    }

    fn next_proposal(&mut self) -> Option<(Slot, Entry, Vec<Token>)> {
        let group = self.group.as_ref()?;
        let NodeRole::Leading(leader) = &mut self.role else {
            return None;
        };
        let blocked = leader.barrier.is_some() && !mutants::SKIP_BARRIER.is_planted();
        let prepared = leader.prepared(group)
            || (mutants::SKIP_PREPARE_OF_NEW_GROUP.is_planted()
                && self.groups.values().any(|before| leader.prepared(before)));
        let room = leader.in_flight.len() < MAX_IN_FLIGHT;
        if !leader.usable || !prepared || blocked || !room {
            return None;
        }
        let slot = leader.next;
        let highest = leader.reported.last_key_value().map(|(slot, _)| *slot);
        let mut tokens = Vec::new();
        let entry = if let Some(reported) = leader.reported.remove(&slot) {
            noop_if_stale(reported.entry, group)
        } else if highest.is_some_and(|highest| slot < highest) {
            if mutants::SKIP_NOOP.is_planted() {
                leader.next = slot.next();
                return None;
            }
            Entry::Noop
        } else if leader.opening.is_none() {
            leader.opening = Some(slot);
            Entry::Noop
        } else if let Some((out, by)) = leader.change.take_if(|_| leader.leads) {
            Entry::Reconfigure(group.replace(out, by))
        } else {
            let (entry, own) = leader.batch()?;
            tokens = own;
            entry
        };
        if matches!(entry, Entry::Reconfigure(_)) {
            leader.barrier = Some(slot);
        }
        leader.next = slot.next();
        Some((slot, entry, tokens))
    }

    /// Accepts the leader's own proposal. The vote counts once it is durable.
    fn vote_for(&mut self, slot: Slot, entry: Entry, tokens: Vec<Token>) {
        let NodeRole::Leading(leader) = &mut self.role else {
            return;
        };
        let ballot = leader.ballot;
        let votes = std::collections::BTreeSet::new();
        leader.in_flight.insert(slot, InFlight { votes, tokens });
        self.stats.slots_proposed += 1;
        self.store_entry(slot, ballot, entry);
        self.after_disk(DeferredStep::Vote(ballot, slot));
    }

    /// Counts a member's votes for these slots. Its disk has them, and all slots up to `decided`.
    pub(super) fn accepted(
        &mut self,
        from: PeerId,
        ballot: Ballot,
        slots: RangeInclusive<Slot>,
        decided: Slot,
    ) {
        let NodeRole::Leading(leader) = &mut self.role else {
            return;
        };
        if leader.ballot != ballot || slots.is_empty() {
            return;
        }
        let stored = leader.stored.entry(from).or_default();
        *stored = decided.max(*stored);
        if *slots.start() <= stored.next() {
            *stored = (*stored).max(*slots.end());
        }
        for (_, slot) in leader.in_flight.range_mut(slots) {
            slot.votes.insert(from);
        }
        self.decide();
    }

    /// The slot up to which the disk of every member has every entry, if this peer leads.
    #[must_use]
    pub fn stored_by_all(&self) -> Option<Slot> {
        let (NodeRole::Leading(leader), Some(group)) = (&self.role, &self.group) else {
            return None;
        };
        group.members.iter().map(|member| leader.stored.get(&member.id).copied()).min()?
    }

    fn decide(&mut self) {
        loop {
            let next = self.learning.decided.next();
            let (NodeRole::Leading(leader), Some(group)) = (&mut self.role, &self.group) else {
                return;
            };
            let chosen = if mutants::APPLY_OUT_OF_ORDER.is_planted() {
                let slots = leader.in_flight.keys();
                slots.copied().find(|slot| leader.is_chosen(*slot, group))
            } else {
                leader.is_chosen(next, group).then_some(next)
            };
            let Some(slot) = chosen else { return };
            let tokens = leader.in_flight.remove(&slot).map(|slot| slot.tokens);
            leader.barrier = leader.barrier.filter(|barrier| *barrier != slot);
            let tokens = tokens.unwrap_or_default();
            self.stats.commands_decided += tokens.len() as u64;
            self.apply(slot, tokens);
            self.opened(slot);
        }
    }

    /// Starts to lead if `slot` is the opening slot: all earlier decisions are then known.
    fn opened(&mut self, slot: Slot) {
        let me = self.setup.me;
        if let NodeRole::Leading(leader) = &mut self.role
            && !leader.leads
            && leader.opening.is_some_and(|opening| opening <= slot)
        {
            leader.leads = true;
            let ballot = leader.ballot;
            self.leader = Some(me);
            self.actions.push_back(Action::Leads(ballot));
        }
    }

    /// The planted fault: leads on promises alone.
    pub(super) fn open_early(&mut self) {
        let (NodeRole::Leading(leader), Some(group)) = (&mut self.role, &self.group) else {
            return;
        };
        if mutants::SKIP_OPENING.is_planted() && !leader.leads && leader.prepared(group) {
            leader.leads = true;
            let ballot = leader.ballot;
            self.leader = Some(self.setup.me);
            self.actions.push_back(Action::Leads(ballot));
        }
    }

    /// Records a member's lease grant. It counts from `stamp`, when the leader sent the request.
    pub(super) fn granted(&mut self, from: PeerId, ballot: Ballot, stamp: Time, decided: Slot) {
        let now = self.now;
        let NodeRole::Leading(leader) = &mut self.role else {
            return;
        };
        if leader.ballot != ballot || stamp > now {
            return;
        }
        let since = if mutants::LEASE_FROM_RECEIPT.is_planted() { now } else { stamp };
        let progress = leader.progress.entry(from).or_default();
        progress.granted = progress.granted.max(Some(since));
        progress.decided = progress.decided.max(decided);
        progress.last_seen = now;
    }

    pub(super) fn leading_due(&self) -> Option<Time> {
        match &self.role {
            NodeRole::Leading(leader) => Some(leader.heartbeat_due.min(leader.retry_due)),
            _ => None,
        }
    }

    pub(super) fn leading_timeout(&mut self) {
        let now = self.now;
        let timing = self.setup.timing;
        self.discount_pause();
        let NodeRole::Leading(leader) = &mut self.role else {
            return;
        };
        let beat = now >= leader.heartbeat_due;
        let retry = now >= leader.retry_due;
        if beat {
            leader.heartbeat_due = now + timing.heartbeat;
        }
        if retry {
            leader.retry_due = now + timing.retry;
        }
        if self.has_lost_quorum() {
            // No quorum answers. Step down, so that the others can elect a leader.
            return self.become_follower(None);
        }
        if beat {
            self.send_heartbeats();
        }
        if retry {
            self.resend_pending();
            self.send_group_to_silent();
        }
    }

    /// Sends the group to silent members. A member with an older group or a lost disk may receive
    /// this leader's messages without knowing its address.
    fn send_group_to_silent(&mut self) {
        let changed = self.group.as_ref().is_some_and(|group| group.generation > 0);
        let is_silent = |peer: &PeerId| self.is_silent(*peer);
        let silent: Vec<PeerId> = self.others().into_iter().filter(is_silent).collect();
        if changed {
            silent.into_iter().for_each(|peer| self.send_group(peer));
        }
    }

    /// Whether this leader has not heard from a member for an election timeout.
    pub(super) fn is_silent(&self, member: PeerId) -> bool {
        let NodeRole::Leading(leader) = &self.role else {
            return false;
        };
        let progress = leader.progress.get(&member);
        let last_seen = progress.map_or(leader.since, |progress| progress.last_seen);
        self.now >= last_seen + self.setup.timing.election
    }

    /// Does not count a pause of this process as silence of the others. The lease still expires.
    fn discount_pause(&mut self) {
        let (NodeRole::Leading(leader), Some(group)) = (&mut self.role, &self.group) else {
            return;
        };
        let timing = &self.setup.timing;
        let late = self.now.since(leader.heartbeat_due);
        if late > timing.heartbeat {
            let lease = leader.lease_until(group, self.setup.me, timing.lease);
            leader.since = leader.since.max(lease) + late;
        }
    }

    /// Whether no quorum has answered for two election timeouts after the lease expired.
    fn has_lost_quorum(&self) -> bool {
        let (NodeRole::Leading(leader), Some(group)) = (&self.role, &self.group) else {
            return false;
        };
        let timing = &self.setup.timing;
        let lease = leader.lease_until(group, self.setup.me, timing.lease);
        let timeout = timing.election * 2;
        self.now >= lease.max(leader.since) + timeout
    }

    fn send_heartbeats(&mut self) {
        let (NodeRole::Leading(leader), Some(group)) = (&self.role, &self.group) else {
            return;
        };
        if !leader.prepared(group) {
            return;
        }
        let body = Body::Heartbeat {
            ballot: leader.ballot,
            commit: self.learning.decided,
            stamp: self.now,
        };
        self.stats.heartbeats += self.broadcast(&body);
    }

    /// Resends unanswered `Prepare` and `Accept` messages.
    fn resend_pending(&mut self) {
        let others = self.others();
        let (NodeRole::Leading(leader), Some(group)) = (&self.role, &self.group) else {
            return;
        };
        if !leader.usable {
            return;
        }
        if !leader.prepared(group) {
            return self.send_prepares();
        }
        let mut resends = Vec::new();
        for peer in others {
            let missing = leader.in_flight.iter();
            let missing = missing.filter(|(_, slot)| !slot.votes.contains(&peer));
            let bodies = self.accept_messages(missing.map(|(slot, _)| *slot));
            resends.extend(bodies.into_iter().map(|body| (peer, body)));
        }
        for (peer, body) in resends {
            self.stats.accepts_resent += 1;
            self.send(peer, body);
        }
    }

    /// The `Accept` messages that propose `slots` under this leader's ballot.
    fn accept_messages(&self, slots: impl Iterator<Item = Slot>) -> Vec<Body> {
        let NodeRole::Leading(leader) = &self.role else {
            return Vec::new();
        };
        let accept = |(first, entries)| Body::Accept {
            ballot: leader.ballot,
            first,
            entries,
            commit: self.learning.decided,
            stamp: self.now,
        };
        self.runs(slots).into_iter().map(accept).collect()
    }

    /// Splits slots into consecutive runs that each fit one message.
    fn runs(&self, slots: impl Iterator<Item = Slot>) -> Vec<(Slot, Vec<Entry>)> {
        let mut runs: Vec<(Slot, Vec<Entry>)> = Vec::new();
        let mut bytes = 0;
        for slot in slots {
            let Some(accepted) = self.acceptor.log.get(&slot) else {
                continue;
            };
            let entry = accepted.entry.clone();
            bytes += entry.size();
            match runs.last_mut() {
                Some((first, run))
                    if first.0 + run.len() as u64 == slot.0 && bytes <= self.sizes.page_bytes =>
                {
                    run.push(entry);
                }
                _ => {
                    bytes = entry.size();
                    runs.push((slot, vec![entry]));
                }
            }
        }
        runs
    }
}

/// Replaces a reported entry by a no-op if it changes a group other than `group`. Its proposer
/// missed a change in a lower slot, so it was never decided. Adopting it would bring back replaced
/// members.
fn noop_if_stale(entry: Entry, group: &Group) -> Entry {
    match entry {
        Entry::Reconfigure(next) if next.generation != group.generation + 1 => Entry::Noop,
        entry => entry,
    }
}
