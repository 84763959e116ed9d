//! Finds the coordinators whose journals hang.
//!
//! Such a coordinator answers heartbeats and learns every decision, because neither needs its disk. Only
//! its votes stay away, which nobody misses until a second coordinator stops. So the leader checks that
//! each member votes for the latest slot, and gives an idle group something to vote for.

use std::collections::BTreeMap;

use paxos::{Node, Slot};
use ramkeep_wire::checkup::IDLE_SYNC_INTERVAL;
use ramkeep_wire::{Micros, PeerId};

use crate::limits::{CHECKUP_INTERVAL, JOURNAL_TIMEOUT};

/// The leader's view of the members' journals.
#[derive(Debug, Default)]
pub(in crate::core) struct Journals {
    /// The latest slot that is decided or was proposed here, and when that was first seen.
    latest: (Slot, Micros),
    /// The members that answer and lack a slot: which slot, and since when.
    behind: BTreeMap<PeerId, (Slot, Micros)>,
    is_sync_wanted: bool,
    /// The slot that the last requested sync waits for.
    sync_slot: Slot,
}

impl Journals {
    pub(super) fn begin_sync(&mut self) {
        self.is_sync_wanted = true;
    }

    /// Looks at the members' votes. Returns whether to propose an empty decision.
    pub(super) fn check(&mut self, now: Micros, node: &Node, is_full_round: bool) -> bool {
        if node.decided() > self.latest.0 {
            self.latest = (node.decided(), now);
        }
        // A member that has missed the message of a decided slot votes again only for the next one.
        let needs_vote = is_full_round && lacking(node, self.latest.0).next().is_some();
        let is_idle = now.since(self.latest.1) >= IDLE_SYNC_INTERVAL;
        let proposes =
            node.decided() == self.latest.0 && (self.is_sync_wanted || needs_vote || is_idle);
        if proposes {
            self.latest = (node.decided().next(), now);
        }
        if std::mem::take(&mut self.is_sync_wanted) {
            self.sync_slot = self.latest.0;
        }
        let since = |(peer, stored): (PeerId, Slot)| {
            // A member that has stored the slot that it lacked is making progress, so its time starts
            // again, even if it lacks a newer slot.
            let known = self.behind.get(&peer).filter(|(slot, _)| stored < *slot);
            (peer, known.copied().unwrap_or((self.latest.0, now)))
        };
        self.behind = lacking(node, self.latest.0).map(since).collect();
        proposes
    }

    /// A member that has not completed the requested sync.
    pub(super) fn awaited(&self, node: &Node) -> Option<PeerId> {
        let mut members = node.members().into_iter();
        let late = members.find(|status| stored(status) < self.sync_slot)?;
        Some(PeerId(late.member.id.0))
    }

    /// The members whose journals hang, each with the microseconds that this has lasted.
    pub(in crate::core) fn hung(&self, now: Micros) -> impl Iterator<Item = (PeerId, u64)> {
        let all = self.behind.iter().map(move |(peer, (_, since))| (*peer, now.since(*since)));
        let hung = all.filter(|(_, time)| *time >= JOURNAL_TIMEOUT);
        hung.map(|(peer, time)| (peer, time.as_micros() as u64))
    }
}

fn stored(status: &paxos::MemberStatus) -> Slot {
    planted::hook!(LEARNED_IS_STORED => return status.decided.unwrap_or_default());
    status.stored
}

/// The members that answer but have not stored `slot`, each with the last slot that it has.
fn lacking(node: &Node, slot: Slot) -> impl Iterator<Item = (PeerId, Slot)> {
    let members = node.members().into_iter();
    let alive = members.filter(|status| status.silent.is_some_and(|time| time < CHECKUP_INTERVAL));
    let all = alive.map(|status| (PeerId(status.member.id.0), stored(&status)));
    all.filter(move |(_, stored)| *stored < slot)
}
