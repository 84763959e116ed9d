//! The leader's state: promises, slots in flight, waiting commands and lease grants.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::interface::{ProposeError, Token};
use crate::limits::{MAX_BATCH, MAX_BATCH_BYTES, MAX_COMMAND, MAX_WAITING, MAX_WAITING_BYTES};
use crate::message::Reported;
use crate::mutants;
use crate::types::{Ballot, Entry, Group, Member, PeerId, Slot, Time};

/// A slot proposed and not decided.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct InFlight {
    pub(super) votes: BTreeSet<PeerId>,
    pub(super) tokens: Vec<Token>,
}

/// The progress of a peer's paged `Promise`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum PromiseProgress {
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
    pub(super) granted: Option<Time>,
    /// When the member last answered.
    pub(super) last_seen: Time,
    /// Its last decided slot.
    pub(super) decided: Slot,
}

/// The state of a peer that asks for promises, and leads once it has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    pub(super) ballot: Ballot,
    /// When the ballot began. Moved forward after a pause of the process.
    pub(super) since: Time,
    /// Whether the ballot is durable, so that it may be used.
    pub(super) usable: bool,
    pub(super) reports: BTreeMap<PeerId, PromiseProgress>,
    /// For each slot not proposed yet, the report with the highest ballot.
    pub(super) reported: BTreeMap<Slot, Reported>,
    /// The next slot to propose.
    pub(super) next: Slot,
    pub(super) in_flight: BTreeMap<Slot, InFlight>,
    /// The slot in flight that changes the group.
    pub(super) barrier: Option<Slot>,
    /// The leader's first new slot, after all reported ones.
    pub(super) opening: Option<Slot>,
    /// Whether `opening` is decided. The leader then knows all earlier decisions.
    pub(super) leads: bool,
    waiting: VecDeque<(Bytes, Token)>,
    waiting_bytes: usize,
    /// The pending membership change: the old member and its replacement.
    pub(super) change: Option<(PeerId, Member)>,
    pub(super) progress: BTreeMap<PeerId, MemberProgress>,
    /// For each member, the slot up to which its disk is known to have every entry.
    pub(super) stored: BTreeMap<PeerId, Slot>,
    pub(super) heartbeat_due: Time,
    pub(super) retry_due: Time,
}

impl Leader {
    pub(super) fn new(ballot: Ballot, now: Time, next: Slot) -> Self {
        Self { ballot, since: now, next, heartbeat_due: now, retry_due: now, ..Self::default() }
    }

    /// Whether a quorum of this group has promised and sent complete reports.
    pub(super) fn prepared(&self, group: &Group) -> bool {
        let complete = |id| self.reports.get(&id) == Some(&PromiseProgress::Complete);
        quorum(group, complete)
    }

    /// The expiry of the lease that a quorum granted. In a group of one it never expires.
    pub(super) fn lease_until(&self, group: &Group, me: PeerId, lease: Duration) -> Time {
        if mutants::READ_WITHOUT_LEASE.is_planted() {
            return Time(u64::MAX);
        }
        let mut granted: Vec<Option<Time>> = Vec::with_capacity(group.members.len());
        for member in group.members.iter().filter(|member| member.id != me) {
            let progress = self.progress.get(&member.id);
            granted.push(progress.and_then(|progress| progress.granted));
        }
        granted.sort_unstable_by(|a, b| b.cmp(a));
        // This peer itself is one of the quorum.
        match group.majority().checked_sub(2).map(|at| granted.get(at)) {
            None => Time(u64::MAX),
            Some(Some(Some(sent))) => *sent + lease,
            Some(_) => Time(0),
        }
    }

    pub(super) fn merge(&mut self, reported: Vec<Reported>) {
        for report in reported.into_iter().filter(|r| r.slot >= self.next) {
            let known = self.reported.get(&report.slot);
            let better = known.is_none_or(|known| {
                if mutants::ADOPT_LOWEST_BALLOT.is_planted() {
                    report.ballot < known.ballot
                } else {
                    report.ballot > known.ballot
                }
            });
            if better {
                self.reported.insert(report.slot, report);
            }
        }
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
    pub(super) fn batch(&mut self) -> Option<(Entry, Vec<Token>)> {
        let mut commands = Vec::new();
        let mut tokens = Vec::new();
        let mut bytes = 0;
        while let Some((command, _)) = self.waiting.front() {
            bytes += command.len();
            let full = commands.len() >= MAX_BATCH || bytes > MAX_BATCH_BYTES;
            if full && !commands.is_empty() {
                break;
            }
            let (command, token) = self.waiting.pop_front()?;
            self.waiting_bytes -= command.len();
            commands.push(command);
            tokens.push(token);
        }
        (!commands.is_empty()).then_some((Entry::Commands(commands), tokens))
    }

    /// Whether the slot has a quorum of votes.
    pub(super) fn is_chosen(&self, slot: Slot, group: &Group) -> bool {
        let votes = self.in_flight.get(&slot).map(|slot| &slot.votes);
        votes.is_some_and(|votes| quorum(group, |id| votes.contains(&id)))
    }

    /// Abandons all open proposals. Returns each token, and whether it may still be decided.
    pub(super) fn lost(&mut self) -> Vec<(Token, bool)> {
        let in_flight = std::mem::take(&mut self.in_flight);
        let tokens = in_flight.into_values().flat_map(|slot| slot.tokens);
        let mut lost: Vec<(Token, bool)> = tokens.map(|token| (token, true)).collect();
        lost.extend(self.waiting.drain(..).map(|(_, token)| (token, false)));
        self.waiting_bytes = 0;
        lost
    }
}

/// Whether more than half of the members are in a set.
pub(super) fn quorum(group: &Group, is_in: impl Fn(PeerId) -> bool) -> bool {
    let count = group.members.iter().filter(|member| is_in(member.id)).count();
    let enough = if mutants::HALF_IS_ENOUGH.is_planted() {
        group.members.len() / 2
    } else {
        group.majority()
    };
    count >= enough.max(1)
}
