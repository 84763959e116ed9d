//! Gives a *newcomer*, a backup that joins the copyset, its share of the existing replicas.
//!
//! Otherwise a new server would fill only as new segments are written, while the old backups stay full. Say
//! that three backups hold 40 replicas each, and a fourth joins. The share is 120 / 4 = 30, so the master
//! relocates replicas from the fullest backups until the newcomer has 30.
//!
//! # Invariants
//! 1. Replicas are relocated as in `spreading.rs`: one at a time, and never with fewer than k copies.
//! 2. Only a newcomer gets replicas this way, and only until it first reaches its share. So the imbalance
//!    that random placement causes later leads to no relocation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::map::ReplicaMap;
use super::syncing::Syncing;

/// Interval between checks while no newcomer can take a replica.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The members of the copyset that may lack their share.
#[derive(Debug, Default)]
pub(super) struct Newcomers {
    members: Vec<ServerId>,
    lacking: BTreeSet<ServerId>,
    is_balancing: bool,
    next_check: Micros,
}

impl Newcomers {
    /// Updates the members of the copyset.
    pub(super) fn take_members(&mut self, map: &mut ReplicaMap, is_balancing: bool) {
        let members = map.backups.copyset.members();
        let known = std::mem::replace(&mut self.members, members.to_vec());
        self.lacking.retain(|backup| members.contains(backup));
        self.lacking.extend(members.iter().filter(|backup| !known.contains(backup)));
        self.is_balancing = is_balancing;
        map.relocation.take_if(|_| !is_balancing || self.lacking.is_empty());
    }

    #[inline]
    pub(super) fn is_due(&self, now: Micros) -> bool {
        self.is_balancing && !self.lacking.is_empty() && now >= self.next_check
    }

    /// Begins to relocate a replica to a newcomer, if nothing else is being copied.
    pub(super) fn run(&mut self, now: Micros, map: &mut ReplicaMap, syncing: &Syncing) {
        if !self.is_due(now) || map.is_healing() {
            return;
        }
        let is_busy = !map.lacking.is_idle() || map.is_recovering();
        match (!is_busy).then(|| self.next_for_a_newcomer(now, map, syncing)).flatten() {
            Some((id, from, to)) => {
                map.relocate(id, from);
                map.relocation = Some((id, to));
            }
            None => self.next_check = now + CHECK_INTERVAL,
        }
    }

    /// Chooses a relocation: segment, old backup and newcomer. Forgets newcomers with a full share.
    fn next_for_a_newcomer(
        &mut self,
        now: Micros,
        map: &mut ReplicaMap,
        syncing: &Syncing,
    ) -> Option<(SegmentId, ServerId, ServerId)> {
        if !syncing.has_relocation_ended(map) {
            return None;
        }
        let copyset = &map.backups.copyset;
        let closed = || map.segments.iter().filter(|(_, segment)| segment.closed_everywhere);
        let mut counts =
            BTreeMap::from_iter(copyset.members().iter().map(|backup| (*backup, 0_usize)));
        // The standby keeps its replica of every segment.
        counts.retain(|server, _| Some(*server) != map.backups.standby);
        for replica in closed().flat_map(|(_, segment)| &segment.replicas) {
            counts.entry(replica.backup).and_modify(|count| *count += 1);
        }
        let share = counts.values().sum::<usize>() / counts.len().max(1);
        let count = |server| counts.get(&server).copied().unwrap_or(0);
        let best_for = |to| {
            let others = closed()
                .filter(|(id, segment)| !segment.is_on(to) && !syncing.unsynced().contains(id));
            let choices = others
                .flat_map(|(id, segment)| segment.holders().map(move |from| (*id, segment, from)));
            let choices = choices.filter(|(_, segment, from)| {
                let beside =
                    |server| copyset.copies_in_domain(server, segment.holders_except(*from));
                // An even load must not cost a failure domain.
                count(*from) > share && beside(to) <= beside(*from)
            });
            // Try the fullest backup first. It usually has a suitable replica, which saves a search of all
            // segments.
            let max = counts.values().max().copied();
            let of_fullest = choices.clone().rfind(|(.., from)| Some(count(*from)) == max);
            let best = of_fullest.or_else(|| choices.max_by_key(|(.., from)| count(*from)));
            best.map(|(id, _, from)| (id, from, to))
        };
        let mut next = None;
        self.lacking.retain(|to| match count(*to) < share && counts.contains_key(to) {
            true if next.is_none() && map.backups.takes_relocation(now, *to) => {
                next = best_for(*to);
                next.is_some()
            }
            lacks => lacks,
        });
        next
    }
}
