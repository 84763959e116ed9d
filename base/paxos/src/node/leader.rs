//! The work of one ballot: collecting promises, proposing, counting votes, and keeping the lease.
//!
//! A new leader cannot tell which entries of its predecessors were decided. So it proposes again
//! all that a quorum reports, before anything of its own. If it has decided slot 10:
//!
//! ```text
//! slot               11             12      13             14         15
//! its own report     A (ballot 3)
//! peer 2's report    B (ballot 4)           C (ballot 4)
//! it proposes        B              no-op   C              no-op      commands
//!                                   (gap)                  (opening)
//! ```
//! It *leads*, that is, takes commands and answers reads, once the opening slot is decided.
//!
//! # Invariants
//! 1. The current group is the group of every slot in flight: a slot that changes it is the last
//!    in flight.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::context::PeerContext;
use super::groups::quorum;
use super::interface::{Action, ProposeError, ReplaceError, Token};
use super::journal::DeferredStep;
use super::log::SlotLog;
use crate::limits::{
    MAX_BATCH, MAX_BATCH_BYTES, MAX_COMMAND, MAX_IN_FLIGHT, MAX_WAITING, MAX_WAITING_BYTES,
};
use crate::message::{Body, Reported};
use crate::types::{Ballot, Entry, Group, Member, PeerId, Slot, Time};

/// A slot proposed and not decided.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct InFlight {
    votes: BTreeSet<PeerId>,
    tokens: Vec<Token>,
}

/// The progress of a peer's paged `Promise`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum PromiseProgress {
    /// The next page begins here.
    Next(Slot),
    /// All pages have arrived.
    Complete,
}

/// The leader's view of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct MemberProgress {
    /// When the leader sent the last request that this member granted; `None` before the first
    /// grant under this ballot.
    granted: Option<Time>,
    /// When the member last answered.
    pub(super) last_seen: Time,
    /// Its last decided slot.
    pub(super) decided: Slot,
}

/// The state of a peer that asks for promises, and leads once it has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    ballot: Ballot,
    /// When the ballot began. Moved forward after a pause of the process.
    since: Time,
    /// Whether the ballot is durable, so that it may be used.
    usable: bool,
    reports: BTreeMap<PeerId, PromiseProgress>,
    /// For each slot not proposed yet, the report with the highest ballot.
    reported: BTreeMap<Slot, Reported>,
    /// The next slot to propose.
    next: Slot,
    in_flight: BTreeMap<Slot, InFlight>,
    /// The slot in flight that changes the group.
    barrier: Option<Slot>,
    /// The leader's first new slot, after all reported ones.
    opening: Option<Slot>,
    /// Whether `opening` is decided. The leader then knows all earlier decisions.
    leads: bool,
    waiting: VecDeque<(Bytes, Token)>,
    waiting_bytes: usize,
    /// The pending membership change: the old member and its replacement.
    change: Option<(PeerId, Member)>,
    progress: BTreeMap<PeerId, MemberProgress>,
    /// For each member, the slot up to which its disk is known to have every entry.
    stored: BTreeMap<PeerId, Slot>,
    heartbeat_due: Time,
    retry_due: Time,
}

impl Leader {
    pub(super) fn new(ballot: Ballot, now: Time, next: Slot) -> Self {
        Self { ballot, since: now, next, heartbeat_due: now, retry_due: now, ..Self::default() }
    }

    pub(super) fn ballot(&self) -> Ballot {
        self.ballot
    }

    pub(super) fn leads(&self) -> bool {
        self.leads
    }

    pub(super) fn due(&self) -> Time {
        self.heartbeat_due.min(self.retry_due)
    }

    pub(super) fn progress(&self, member: PeerId) -> Option<&MemberProgress> {
        self.progress.get(&member)
    }

    pub(super) fn stored(&self, member: PeerId) -> Option<Slot> {
        self.stored.get(&member).copied()
    }

    /// Begins phase 1, because the ballot is durable.
    pub(super) fn prepare(&mut self, cx: &mut PeerContext, log: &SlotLog) {
        self.usable = true;
        self.reports.insert(cx.setup.me, PromiseProgress::Complete);
        self.merge(log.report(log.decided().next(), usize::MAX).0);
        self.retry_due = cx.now + cx.setup.timing.retry;
        self.send_prepares(cx, log.decided());
    }

    /// Sends `Prepare` to each member whose report is incomplete.
    pub(super) fn send_prepares(&self, cx: &mut PeerContext, decided: Slot) {
        if !self.usable {
            return;
        }
        for peer in cx.others() {
            let from = match self.reports.get(&peer) {
                None => decided.next(),
                Some(PromiseProgress::Next(slot)) => *slot,
                Some(PromiseProgress::Complete) => continue,
            };
            cx.send(peer, Body::Prepare { ballot: self.ballot, from });
        }
    }

    /// Whether a page that begins at `first` continues the member's report without a gap.
    pub(super) fn expects_report(&self, from: PeerId, first: Slot, decided: Slot) -> bool {
        match self.reports.get(&from) {
            None => first <= decided.next(),
            Some(progress) => *progress == PromiseProgress::Next(first),
        }
    }

    pub(super) fn handle_report(
        &mut self,
        cx: &mut PeerContext,
        from: PeerId,
        page: Vec<Reported>,
        next: Option<Slot>,
    ) {
        self.merge(page);
        self.reports.insert(from, next.map_or(PromiseProgress::Complete, PromiseProgress::Next));
        planted::hook!(SKIP_OPENING if self.prepared(group(cx)) => self.begin_to_lead(cx));
        if let Some(next) = next {
            cx.send(from, Body::Prepare { ballot: self.ballot, from: next });
        }
    }

    fn merge(&mut self, reported: Vec<Reported>) {
        for report in reported.into_iter().filter(|r| r.slot >= self.next) {
            let known = self.reported.get(&report.slot);
            // If an entry was decided, every higher ballot has proposed that same entry.
            let better = known.is_none_or(|known| {
                planted::hook!(ADOPT_LOWEST_BALLOT => return report.ballot < known.ballot);
                report.ballot > known.ballot
            });
            if better {
                self.reported.insert(report.slot, report);
            }
        }
    }

    /// Whether a quorum of this group has promised and sent complete reports.
    fn prepared(&self, group: &Group) -> bool {
        let complete = |id| self.reports.get(&id) == Some(&PromiseProgress::Complete);
        quorum(group, complete)
    }

    pub(super) fn enqueue(&mut self, command: Bytes, token: Token) -> Result<(), ProposeError> {
        if command.len() > MAX_COMMAND {
            return Err(ProposeError::TooLong);
        }
        if self.waiting.len() >= MAX_WAITING || self.waiting_bytes >= MAX_WAITING_BYTES {
            return Err(ProposeError::Full);
        }
        self.waiting_bytes += command.len();
        self.waiting.push_back((command, token));
        Ok(())
    }

    /// The commands of the next slot, if any wait.
    fn batch(&mut self) -> Option<(Entry, Vec<Token>)> {
        let mut commands = Vec::new();
        let mut tokens = Vec::new();
        let mut bytes = 0;
        while let Some((command, _)) = self.waiting.front() {
            bytes += command.len();
            let full = commands.len() >= MAX_BATCH || bytes > MAX_BATCH_BYTES;
            if full && !commands.is_empty() {
                break;
            }
            let (command, token) = self.waiting.pop_front().expect("found above");
            self.waiting_bytes -= command.len();
            commands.push(command);
            tokens.push(token);
        }
        (!commands.is_empty()).then_some((Entry::Commands(commands), tokens))
    }

    /// Queues the replacement of a member. Idempotent while it is queued.
    pub(super) fn begin_change(&mut self, out: PeerId, by: Member) -> Result<(), ReplaceError> {
        let wanted = Some((out, by));
        if self.change != wanted && (self.change.is_some() || self.is_blocked()) {
            return Err(ReplaceError::Busy);
        }
        self.change = wanted;
        Ok(())
    }

    fn is_blocked(&self) -> bool {
        planted::hook!(SKIP_BARRIER => return false);
        self.barrier.is_some()
    }

    /// Handles a decided group, which has replaced `old`.
    pub(super) fn handle_new_group(&mut self, cx: &PeerContext, old: Option<Group>) {
        // The pending change was meant for the previous group.
        self.change = None;
        planted::hook!(SKIP_PREPARE_OF_NEW_GROUP => let old = None);
        for member in old.iter().flat_map(|old| &old.members) {
            // A new disk under the same id has promised and granted nothing.
            if !group(cx).contains(member.id, member.incarnation) {
                self.reports.remove(&member.id);
                self.progress.remove(&member.id);
            }
        }
    }

    /// Proposes as many slots as possible.
    pub(super) fn propose(&mut self, cx: &mut PeerContext, log: &mut SlotLog) {
        let mut slots = Vec::new();
        while let Some((slot, entry, tokens)) = self.next_proposal(cx) {
            debug_assert!(self.usable, "only a durable ballot proposes");
            debug_assert!(self.in_flight.len() < MAX_IN_FLIGHT, "the slots in flight are bounded");
            debug_assert!(!self.in_flight.contains_key(&slot), "a ballot proposes a slot once");
            self.in_flight.insert(slot, InFlight { votes: BTreeSet::new(), tokens });
            cx.stats.slots_proposed += 1;
            log.store(cx, slot, self.ballot, entry);
            // Only the leader's vote waits for its disk. The `Accept` leaves at once, so that all
            // members sync at the same time.
            cx.journal.defer(DeferredStep::Vote(self.ballot, slot));
            slots.push(slot);
        }
        for body in self.accept_messages(cx, log, slots.into_iter()) {
            cx.stats.accepts_sent += cx.broadcast(&body);
        }
    }

    fn next_proposal(&mut self, cx: &PeerContext) -> Option<(Slot, Entry, Vec<Token>)> {
        let group = group(cx);
        // After a change, the new group may have decided slots of which the old one knows nothing.
        let prepared = self.prepared(group);
        planted::hook!(SKIP_PREPARE_OF_NEW_GROUP if cx.groups.applied().values().any(|old| self.prepared(old)) => let prepared = true);
        let is_full = self.in_flight.len() >= MAX_IN_FLIGHT;
        if !self.usable || !prepared || self.is_blocked() || is_full {
            return None;
        }
        let slot = self.next;
        let highest = self.reported.last_key_value().map(|(slot, _)| *slot);
        let mut tokens = Vec::new();
        let entry = if let Some(reported) = self.reported.remove(&slot) {
            noop_if_stale(reported.entry, group)
        } else if highest.is_some_and(|highest| slot < highest) {
            planted::hook!(SKIP_NOOP => { self.next = slot.next(); return None });
            // Slots are applied in order, so a gap would hold up all that follow it.
            Entry::Noop
        } else if self.opening.is_none() {
            self.opening = Some(slot);
            Entry::Noop
        } else if let Some((out, by)) = self.change.take_if(|_| self.leads) {
            Entry::Reconfigure(group.replace(out, by))
        } else {
            let (entry, own) = self.batch()?;
            tokens = own;
            entry
        };
        if matches!(entry, Entry::Reconfigure(_)) {
            self.barrier = Some(slot);
        }
        self.next = slot.next();
        Some((slot, entry, tokens))
    }

    /// Counts a member's votes for these slots. Its disk has them, and all slots up to `decided`.
    pub(super) fn count_votes(&mut self, from: PeerId, slots: RangeInclusive<Slot>, decided: Slot) {
        let stored = self.stored.entry(from).or_default();
        *stored = decided.max(*stored);
        // Votes behind a gap do not show that the member has every entry.
        if *slots.start() <= stored.next() {
            *stored = (*stored).max(*slots.end());
        }
        for (_, slot) in self.in_flight.range_mut(slots) {
            slot.votes.insert(from);
        }
    }

    /// Takes the slot after `decided` with its tokens, if a quorum has voted for it.
    pub(super) fn take_chosen(
        &mut self,
        cx: &PeerContext,
        decided: Slot,
    ) -> Option<(Slot, Vec<Token>)> {
        let (&slot, _) = self.in_flight.iter().find(|(slot, proposal)| {
            let is_next = **slot == decided.next();
            planted::hook!(APPLY_OUT_OF_ORDER => let is_next = true);
            is_next && quorum(group(cx), |id| proposal.votes.contains(&id))
        })?;
        self.barrier.take_if(|barrier| *barrier == slot);
        Some((slot, self.in_flight.remove(&slot).expect("found above").tokens))
    }

    /// Starts to lead if `slot` is the opening slot: all earlier decisions are then known.
    pub(super) fn handle_applied(&mut self, cx: &mut PeerContext, slot: Slot) {
        if self.opening.is_some_and(|opening| opening <= slot) {
            self.begin_to_lead(cx);
        }
    }

    fn begin_to_lead(&mut self, cx: &mut PeerContext) {
        if !std::mem::replace(&mut self.leads, true) {
            cx.actions.push_back(Action::Leads(self.ballot));
        }
    }

    /// Abandons all open proposals.
    pub(super) fn resign(self, cx: &mut PeerContext) {
        if self.leads {
            cx.actions.push_back(Action::Deposed);
        }
        // The next leader may find a slot in flight in a report, and decide it.
        for token in self.in_flight.into_values().flat_map(|slot| slot.tokens) {
            cx.actions.push_back(Action::Lost { token, maybe_decided: true });
        }
        for (_, token) in self.waiting {
            cx.actions.push_back(Action::Lost { token, maybe_decided: false });
        }
    }

    /// Records a member's answer to the request that was sent at `stamp`.
    pub(super) fn record_grant(&mut self, now: Time, from: PeerId, stamp: Time, decided: Slot) {
        if stamp > now {
            return;
        }
        // The member counts from when it got the request. The leader counts from an earlier
        // moment, so its lease ends first, however long the answer took.
        planted::hook!(LEASE_FROM_RECEIPT => let stamp = now);
        let progress = self.progress.entry(from).or_default();
        progress.granted = progress.granted.max(Some(stamp));
        progress.decided = progress.decided.max(decided);
        progress.last_seen = now;
    }

    /// The expiry of the lease that a quorum granted. In a group of one it never expires.
    pub(super) fn lease_until(&self, cx: &PeerContext) -> Time {
        planted::hook!(READ_WITHOUT_LEASE => return Time(u64::MAX));
        let group = group(cx);
        let mut granted: Vec<Option<Time>> = Vec::with_capacity(group.members.len());
        for member in group.members.iter().filter(|member| member.id != cx.setup.me) {
            let progress = self.progress.get(&member.id);
            granted.push(progress.and_then(|progress| progress.granted));
        }
        granted.sort_unstable_by(|a, b| b.cmp(a));
        // This peer itself is one of the quorum. Of five members, the second newest grant counts.
        match group.majority().checked_sub(2).map(|at| granted.get(at)) {
            None => Time(u64::MAX),
            Some(Some(Some(sent))) => *sent + cx.setup.timing.lease,
            Some(_) => Time(0),
        }
    }

    /// Whether this leader has not heard from a member for an election timeout.
    pub(super) fn is_silent(&self, cx: &PeerContext, member: PeerId) -> bool {
        let last_seen = self.progress(member).map_or(self.since, |progress| progress.last_seen);
        cx.now >= last_seen + cx.setup.timing.election
    }

    pub(super) fn heartbeat(&self, now: Time, decided: Slot) -> Body {
        Body::Heartbeat { ballot: self.ballot, commit: decided, stamp: now }
    }

    /// Sends the heartbeats and retries that are due. Returns false instead, if no quorum has
    /// answered for two election timeouts after the lease expired.
    pub(super) fn handle_timeout(&mut self, cx: &mut PeerContext, log: &SlotLog) -> bool {
        let timing = cx.setup.timing;
        let lease = self.lease_until(cx);
        let late = cx.now.since(self.heartbeat_due);
        if late > timing.heartbeat {
            // A pause of this process is not silence of the others. The lease still expires.
            self.since = self.since.max(lease) + late;
        }
        if cx.now >= lease.max(self.since) + timing.election * 2 {
            return false;
        }
        if cx.now >= self.heartbeat_due {
            self.heartbeat_due = cx.now + timing.heartbeat;
            // A member follows a heartbeat even while its grant to another leader runs. That is
            // safe only once a quorum has promised, which shows that the other's lease is over.
            if self.prepared(group(cx)) {
                cx.stats.heartbeats += cx.broadcast(&self.heartbeat(cx.now, log.decided()));
            }
        }
        if cx.now >= self.retry_due {
            self.retry_due = cx.now + timing.retry;
            self.resend(cx, log);
            for peer in cx.others() {
                // A member with an older group or a lost disk may receive this leader's messages
                // without knowing its address.
                if cx.groups.has_changed() && self.is_silent(cx, peer) {
                    cx.send_group(peer);
                }
            }
        }
        true
    }

    /// Resends unanswered `Prepare` and `Accept` messages.
    fn resend(&self, cx: &mut PeerContext, log: &SlotLog) {
        if !self.prepared(group(cx)) {
            return self.send_prepares(cx, log.decided());
        }
        for peer in cx.others() {
            let missing = self.in_flight.iter().filter(|(_, slot)| !slot.votes.contains(&peer));
            for body in self.accept_messages(cx, log, missing.map(|(slot, _)| *slot)) {
                cx.stats.accepts_resent += 1;
                cx.send(peer, body);
            }
        }
    }

    /// The messages that propose `slots`. Each has consecutive slots, and fits a page.
    fn accept_messages(
        &self,
        cx: &PeerContext,
        log: &SlotLog,
        slots: impl Iterator<Item = Slot>,
    ) -> Vec<Body> {
        let mut messages = Vec::new();
        let mut bytes = 0;
        for slot in slots {
            let (_, entry) = log.get(slot).expect("a slot in flight is in the log");
            bytes += entry.size();
            if let Some(Body::Accept { first, entries, .. }) = messages.last_mut()
                && first.0 + entries.len() as u64 == slot.0
                && bytes <= cx.sizes.page_bytes
            {
                entries.push(entry.clone());
            } else {
                bytes = entry.size();
                messages.push(Body::Accept {
                    ballot: self.ballot,
                    first: slot,
                    entries: vec![entry.clone()],
                    commit: log.decided(),
                    stamp: cx.now,
                });
            }
        }
        messages
    }

    pub(super) fn check_invariants(&self, log: &SlotLog) {
        let slots = self.in_flight.keys().map(|slot| slot.0);
        assert!(slots.eq(log.decided().0 + 1..self.next.0), "undecided proposals are in flight");
        assert!(self.in_flight.len() <= MAX_IN_FLIGHT, "the slots in flight are bounded");
        assert!(self.usable || self.in_flight.is_empty(), "only a durable ballot proposes");
        let is_own = |slot: &Slot| log.get(*slot).is_some_and(|(of, _)| *of == self.ballot);
        assert!(self.in_flight.keys().all(is_own), "a leader has accepted its proposals");
        assert!(self.barrier.is_none_or(|slot| slot.next() == self.next), "a change is last");
        let is_open = self.opening.is_some_and(|slot| slot <= log.decided());
        assert_eq!(self.leads, is_open, "a peer leads once its opening slot is decided");
        let waiting: usize = self.waiting.iter().map(|(command, _)| command.len()).sum();
        assert_eq!(self.waiting_bytes, waiting, "the waiting bytes are counted");
    }
}

fn group(cx: &PeerContext) -> &Group {
    cx.groups.current().expect("a ballot begins with a quorum of a group")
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
