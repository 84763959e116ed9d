//! Gives a backup that joins the copyset its share of the closed segments.
//!
//! # Invariants
//! 1. Replicas are relocated as in `spreading.rs`: one at a time, and never with fewer than k copies.
//! 2. Only newcomers get replicas this way, and only once. So chance in placement moves nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::Replication;
use super::members::owes_answers;

/// The pause while no newcomer can take a replica.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// The members of the copyset that may lack their share.
#[derive(Debug, Default)]
pub(super) struct Newcomers {
    members: Vec<ServerId>,
    lacking: BTreeSet<ServerId>,
    is_balancing: bool,
    next_look: Micros,
    /// The segment that is being copied, and for which newcomer or standby.
    pub(super) copy: Option<(SegmentId, ServerId)>,
}

impl Newcomers {
    /// Takes the members of the copyset.
    pub(super) fn follow(&mut self, members: &[ServerId], is_balancing: bool) {
        let known = std::mem::replace(&mut self.members, members.to_vec());
        self.lacking.retain(|one| members.contains(one));
        self.lacking.extend(members.iter().filter(|one| !known.contains(one)));
        self.is_balancing = is_balancing;
        self.copy.take_if(|_| !is_balancing || self.lacking.is_empty());
    }

    #[inline]
    pub(super) fn is_due(&self, now: Micros) -> bool {
        self.is_balancing && !self.lacking.is_empty() && now >= self.next_look
    }
}

impl Replication {
    /// Begins to relocate a replica to a newcomer, if nothing else is being copied.
    pub(super) fn serve_newcomers(&mut self, now: Micros) {
        if !self.newcomers.is_due(now) || self.is_healing() {
            return;
        }
        let is_busy = !self.lacking.is_empty() || self.is_recovering();
        match (!is_busy).then(|| self.next_for_a_newcomer(now)).flatten() {
            Some((id, from, to)) => {
                self.relocate(id, from);
                self.newcomers.copy = Some((id, to));
            }
            None => self.newcomers.next_look = now + LOOK_AGAIN,
        }
    }

    /// Whether the replica of the last relocation is synced. Call it while nothing is being copied.
    pub(super) fn has_relocation_ended(&mut self) -> bool {
        self.newcomers.copy.take_if(|(id, _)| !self.syncing.closed.contains(id));
        self.newcomers.copy.is_none()
    }

    /// A segment, the backup that it leaves, and the newcomer. Forgets those that have their share.
    fn next_for_a_newcomer(&mut self, now: Micros) -> Option<(SegmentId, ServerId, ServerId)> {
        if !self.has_relocation_ended() {
            return None;
        }
        let copyset = &self.backups.copyset;
        let closed = || self.segments.iter().filter(|(_, one)| one.closed_everywhere);
        let mut counts = BTreeMap::from_iter(copyset.members().iter().map(|one| (*one, 0_usize)));
        // The standby keeps its replica of every segment.
        counts.retain(|server, _| Some(*server) != self.backups.standby);
        for replica in closed().flat_map(|(_, one)| &one.replicas) {
            counts.entry(replica.backup).and_modify(|count| *count += 1);
        }
        let share = counts.values().sum::<usize>() / counts.len().max(1);
        let count = |server| counts.get(&server).copied().unwrap_or(0);
        let best_for = |to| {
            let others =
                closed().filter(|(id, one)| !one.is_on(to) && !self.syncing.closed.contains(id));
            let choices = others
                .flat_map(|(id, one)| one.backups().into_iter().map(move |from| (*id, one, from)));
            let choices = choices.filter(|(_, one, from)| {
                let others = || one.replicas.iter().map(|one| one.backup).filter(|one| one != from);
                count(*from) > share
                    && copyset.copies_beside(to, others()) <= copyset.copies_beside(*from, others())
            });
            choices.max_by_key(|(.., from)| count(*from)).map(|(id, _, from)| (id, from, to))
        };
        let is_ready = |to| self.backups.is_well(now, to) && !owes_answers(&self.late_acks, to);
        let mut next = None;
        self.newcomers.lacking.retain(|to| match count(*to) < share && counts.contains_key(to) {
            true if next.is_none() && is_ready(*to) => {
                next = best_for(*to);
                next.is_some()
            }
            lacks => lacks,
        });
        next
    }
}
