//! Passes each message and each durable write to the tasks that it concerns, in the right order.

use std::ops::RangeInclusive;

use super::catch_up::SnapshotLabel;
use super::election::ElectionTask;
use super::journal::DeferredStep;
use super::leader::Leader;
use super::{Action, Node, Token};
use crate::limits::MAX_COUNT;
use crate::message::{Body, Envelope};
use crate::record::Snapshot;
use crate::types::{Ballot, Entry, Group, Incarnation, Member, PeerId, Slot};

impl Node {
    /// Routes a message. The arms go from what anyone may send to what only a member may.
    pub(super) fn route(&mut self, envelope: Envelope) {
        let Envelope { from, incarnation, group, body, .. } = envelope;
        let cx = &mut self.cx;
        if self.acceptor.has_impossible_round(cx, &body) {
            return;
        }
        let own_group = cx.groups.current().map(|group| group.id);
        let is_member = cx.groups.contains(from, incarnation);
        let sender = |address| Member { id: from, incarnation, address };
        match body {
            Body::Ask { address } => {
                self.contacts.record_requester(sender(address));
                self.formation.handle_ask(cx, from, incarnation);
            }
            Body::Fresh { asker } if asker == cx.setup.incarnation => {
                self.formation.handle_fresh(cx, &mut self.election, from, incarnation);
            }
            Body::Grouped { group } if group.is_valid() => {
                self.handle_group(from, incarnation, group);
            }
            Body::Fresh { .. } | Body::Grouped { .. } => {}
            // An existing group knows this peer, though the configuration may name other peers.
            _ if own_group.is_none() && group.is_some() => cx.request_group(from),
            _ if own_group != group || group.is_none() => {}
            Body::Join { address, decided } => {
                let leader = self.election.leading_mut();
                self.contacts.handle_join(cx, leader, sender(address), decided, self.log.decided());
            }
            Body::Moved { address } => self.handle_moved(sender(address)),
            // Decided entries contain the application's secrets, so not every learner gets them.
            Body::Learn { from: first, snapshot }
                if is_member || self.contacts.is_wanted(from, incarnation) =>
            {
                self.log.send_page(cx, from, first, snapshot);
            }
            // The source may be a member of a group that this peer has not applied yet.
            Body::Page { decided, .. } | Body::SnapshotPage { decided, .. }
                if is_member || self.catch_up.fetches_from(from) =>
            {
                self.handle_page(from, decided, body);
            }
            _ if is_member => self.handle_request(from, body),
            // The sender may not know that it was replaced.
            Body::PreVote { .. } | Body::Prepare { .. } | Body::Learn { .. } => cx.send_group(from),
            // The sender leads a later group, or is no leader at all.
            Body::Accept { .. } | Body::Heartbeat { .. } => cx.request_group(from),
            _ => {}
        }
    }

    /// Answers a member that leads, or wants to.
    fn handle_request(&mut self, from: PeerId, body: Body) {
        let Self { cx, acceptor, election, log, .. } = self;
        let promised = acceptor.promised();
        match body {
            Body::PreVote { ballot } => {
                let yes = ballot > promised && election.may_promise(cx, acceptor, from);
                cx.send(from, Body::PreVoted { ballot, yes, decided: log.decided() });
                // A plain no would not tell the candidate which ballot it must exceed.
                if ballot <= promised {
                    cx.send(from, Body::Nack { ballot, promised });
                }
            }
            Body::Prepare { ballot, from: first } => {
                acceptor.observe(ballot);
                if ballot < promised {
                    return cx.send(from, Body::Nack { ballot, promised });
                }
                // An equal ballot is a retry, or asks for the next page of the report.
                if ballot > promised {
                    if !election.may_promise(cx, acceptor, from) {
                        // The candidate retries if it gets no answer.
                        return;
                    }
                    acceptor.promise(cx, ballot);
                    election.become_follower(cx, None);
                }
                cx.send_after_disk(from, log.promise_page(ballot, first, cx.sizes.page_bytes));
            }
            Body::Accept { ballot, first, entries, commit, stamp } => {
                if !election.follow(cx, acceptor, from, ballot) {
                    return;
                }
                debug_assert!(ballot >= acceptor.promised(), "no vote breaks a promise");
                let last = log.accept(cx, ballot, first, entries);
                self.learn_commit(from, ballot, commit);
                self.cx.stats.accepts_answered += 1;
                if let Some(last) = last {
                    let decided = self.log.reportable_decided(&self.cx);
                    let vote = Body::Accepted { ballot, first, last, stamp, decided };
                    self.cx.send_after_disk(from, vote);
                }
            }
            Body::Heartbeat { ballot, commit, stamp } => {
                if !cx.is_member() {
                    election.observe_leader(from);
                    self.learn_commit(from, ballot, commit);
                } else if election.follow(cx, acceptor, from, ballot) {
                    self.learn_commit(from, ballot, commit);
                    let decided = self.log.reportable_decided(&self.cx);
                    self.cx.send_after_promise(from, Body::HeartbeatAck { ballot, stamp, decided });
                }
            }
            answer => self.handle_answer(from, answer),
        }
    }

    /// Handles a member's message to this peer as candidate or leader.
    fn handle_answer(&mut self, from: PeerId, body: Body) {
        let Self { cx, acceptor, election, .. } = self;
        let own_decided = self.log.decided();
        match body {
            Body::PreVoted { ballot, yes: true, decided } => {
                match election.count_pre_vote(cx, from, ballot, decided) {
                    // As leader, this peer would have to propose each missing slot again.
                    Some((ahead, peer)) if ahead.0 > own_decided.0 + cx.sizes.catch_up_first => {
                        election.become_follower(cx, election.leader());
                        self.fetch(peer, ahead);
                    }
                    Some(_) => election.start_ballot(cx, acceptor, own_decided),
                    None => {}
                }
            }
            Body::Promise { ballot, from: first, accepted, next, trimmed } => {
                let Some(leader) = leader_of(election, ballot) else { return };
                if !leader.expects_report(from, first, own_decided) {
                    return;
                }
                if trimmed > own_decided {
                    // The report lacks decided slots, which this peer would fill with no-ops.
                    election.become_follower(cx, None);
                    return self.fetch(from, trimmed);
                }
                leader.handle_report(cx, from, accepted, next);
            }
            Body::Nack { ballot, promised } => {
                acceptor.observe(promised);
                if promised >= ballot {
                    election.handle_nack(cx, acceptor, ballot, own_decided);
                }
            }
            Body::Accepted { ballot, stamp, decided, .. }
            | Body::HeartbeatAck { ballot, stamp, decided } => {
                let Some(leader) = leader_of(election, ballot) else { return };
                leader.record_grant(cx.now, from, stamp, decided);
                if let Body::Accepted { first, last, .. } = body
                    && first <= last
                {
                    self.count_votes(from, ballot, first..=last, decided);
                }
            }
            Body::Called { member, address } => {
                let announced = if member == cx.setup.me {
                    cx.has_moved_to()
                } else {
                    self.contacts.announced(member)
                };
                if announced == Some(&address) {
                    self.propose_move(member, address);
                }
            }
            _ => {}
        }
    }

    fn handle_moved(&mut self, moved: Member) {
        if !self.contacts.record_move(&self.cx, &moved) {
            return;
        }
        if self.leads().is_some() {
            self.propose_move(moved.id, moved.address);
        } else if let Some(leader) = self.leader() {
            self.cx.send(leader, Body::Called { member: moved.id, address: moved.address });
        }
    }

    fn propose_move(&mut self, peer: PeerId, address: String) {
        if let Some(member) = self.cx.groups.member(peer)
            && let Some(leader) = self.election.leading_mut().filter(|leader| leader.leads())
        {
            // If another change is under way, the member announces its address again.
            let _ = leader.begin_change(peer, Member { address, ..*member });
        }
    }

    fn handle_group(&mut self, from: PeerId, of: Incarnation, group: Group) {
        let Some(known) = self.cx.groups.current() else {
            if !self.formation.is_stale_incarnation(from, of) {
                self.formation.adopt(&mut self.cx, &mut self.election, group);
            }
            return;
        };
        if known.id != group.id || known.generation == group.generation {
            return;
        }
        if known.generation > group.generation {
            // The sender may be waiting for members that were replaced.
            return self.cx.send_group(from);
        }
        let stays = group.contains(self.cx.setup.me, self.cx.setup.incarnation);
        if !self.is_member() {
            self.cx.groups.adopt(group);
            self.election.reset_timer(&mut self.cx);
        } else if stays {
            // This peer lacks the slots that led to the new group. The new group has the addresses
            // to fetch them from.
            self.cx.groups.set_newer(group);
            self.fetch(from, self.log.decided().next());
        } else {
            self.cx.groups.adopt(group);
            self.formation.lose_membership(&mut self.cx, &mut self.election, &self.log);
        }
    }

    /// Requests the decided entries up to `known` from `peer`.
    fn fetch(&mut self, peer: PeerId, known: Slot) {
        self.catch_up.observe(known);
        self.catch_up.fetch(&mut self.cx, Some(peer), self.log.decided());
    }

    /// Handles a page from a peer that has decided the slots up to `known`.
    fn handle_page(&mut self, from: PeerId, known: Slot, body: Body) {
        // A leader decides only by votes. A page would overtake its slots in flight.
        if self.election.leading().is_some() {
            return;
        }
        let progress = |node: &Self| (node.log.decided(), node.catch_up.received_bytes());
        let before = progress(self);
        self.catch_up.observe(known);
        if let Body::Page { first: mut slot, entries, .. } = body {
            for (ballot, entry) in entries {
                if slot == self.log.decided().next() {
                    self.log.store(&mut self.cx, slot, ballot, entry);
                    self.apply(slot, Vec::new());
                }
                slot = slot.next();
            }
        } else if let Body::SnapshotPage { slot, group, total, crc, offset, bytes, .. } = body
            && slot > self.log.decided().max(self.log.snapshot_slot())
            && slot.0 <= MAX_COUNT
            && group.is_valid()
            && let Some(state) =
                self.catch_up.receive(SnapshotLabel { slot, total, crc }, offset, &bytes)
        {
            let snapshot = Snapshot { slot, group, state };
            self.log.save(&mut self.cx, self.acceptor.promised(), snapshot, true);
        }
        // Only progress asks for more. Otherwise each duplicate would start another chain of pages.
        if self.catch_up.is_behind(self.log.decided()) && before != progress(self) {
            self.fetch(from, known);
        }
    }

    /// Applies the commit index of the leader of `ballot`: all slots up to `commit` are decided.
    fn learn_commit(&mut self, from: PeerId, ballot: Ballot, commit: Slot) {
        // The index says which slots are decided, but not with which entries. An entry that was
        // accepted under another ballot may differ from the decided one, so its slot is fetched.
        while self.log.decided() < commit
            && let Some((accepted, _)) = self.log.get(self.log.decided().next())
        {
            let is_of_other_ballot = *accepted != ballot;
            planted::hook!(COMMIT_ANY_BALLOT => let is_of_other_ballot = false);
            if is_of_other_ballot {
                break;
            }
            self.apply(self.log.decided().next(), Vec::new());
        }
        self.catch_up.observe(commit);
        self.catch_up.fetch_soon(&self.cx, from, self.log.decided());
    }

    fn count_votes(
        &mut self,
        from: PeerId,
        ballot: Ballot,
        slots: RangeInclusive<Slot>,
        decided: Slot,
    ) {
        let Some(leader) = leader_of(&mut self.election, ballot) else { return };
        leader.count_votes(from, slots, decided);
        // Each applied slot may remove this peer from the group, and so end its ballot.
        while let Some(leader) = self.election.leading_mut()
            && let Some((slot, tokens)) = leader.take_chosen(&self.cx, self.log.decided())
        {
            self.cx.stats.commands_decided += tokens.len() as u64;
            self.apply(slot, tokens);
            if let Some(leader) = self.election.leading_mut() {
                leader.handle_applied(&mut self.cx, slot);
            }
        }
    }

    /// Marks a slot as decided, and applies its entry from the log.
    pub(super) fn apply(&mut self, slot: Slot, tokens: Vec<Token>) {
        let entry = self.log.decide(slot);
        self.cx.actions.push_back(Action::Apply { slot, entry: entry.clone(), tokens });
        if let Entry::Reconfigure(group) = entry {
            let group = group.clone();
            self.cx.journal.record_reconfiguration(slot);
            self.apply_group(slot, group);
        }
    }

    /// Switches to the group that holds after `slot`.
    fn apply_group(&mut self, slot: Slot, group: Group) {
        let Self { cx, election, log, .. } = self;
        let was_member = cx.is_member();
        self.contacts.forget_members(&group);
        let old = cx.groups.apply(slot, group);
        if was_member && !cx.is_member() {
            self.formation.lose_membership(cx, election, log);
        } else if !was_member && cx.is_member() {
            election.reset_timer(cx);
        }
        if let Some(leader) = election.leading_mut() {
            leader.handle_new_group(cx, old);
            // The new members may not have promised yet.
            leader.send_prepares(cx, log.decided());
        }
    }

    /// Proposes, writes and performs deferred steps until no work is left.
    pub(super) fn finish_input(&mut self) {
        // A step can allow new proposals: the leader's own vote may decide a slot in flight.
        let mut has_work = true;
        while std::mem::take(&mut has_work) {
            if let Some(leader) = self.election.leading_mut() {
                leader.propose(&mut self.cx, &mut self.log);
            }
            self.log.flush(&mut self.cx);
            while let Some(step) = self.cx.journal.poll_step() {
                has_work = true;
                self.perform(step);
            }
        }
    }

    fn perform(&mut self, step: DeferredStep) {
        match step {
            DeferredStep::Send(envelope) => self.cx.actions.push_back(Action::Send(envelope)),
            DeferredStep::Ballot(ballot) => {
                if let Some(leader) = leader_of(&mut self.election, ballot) {
                    leader.prepare(&mut self.cx, &self.log);
                }
            }
            DeferredStep::Vote(ballot, slot) => {
                // A leader writes its slots in order, behind those that it knew to be decided.
                self.count_votes(self.cx.setup.me, ballot, slot..=slot, slot);
            }
            DeferredStep::Snapshot(snapshot, install) => {
                // The log may have passed the snapshot while that was being written.
                if install && snapshot.slot > self.log.decided() {
                    self.install(&snapshot);
                }
                self.cx.groups.trim(snapshot.slot);
                self.log.trim(snapshot, self.cx.sizes.kept_bytes);
            }
        }
    }

    fn install(&mut self, snapshot: &Snapshot) {
        if self.election.leading().is_some() {
            self.election.become_follower(&mut self.cx, None);
        }
        self.log.skip_to(snapshot.slot);
        self.cx.actions.push_back(Action::Restore(snapshot.clone()));
        self.apply_group(snapshot.slot, snapshot.group.clone());
        if self.catch_up.is_behind(snapshot.slot) {
            self.catch_up.fetch(&mut self.cx, None, snapshot.slot);
        }
    }
}

/// The state of `ballot`, unless this peer has given it up. Answers and writes can outlast it.
fn leader_of(election: &mut ElectionTask, ballot: Ballot) -> Option<&mut Leader> {
    election.leading_mut().filter(|leader| leader.ballot() == ballot)
}
