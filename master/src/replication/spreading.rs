//! Relocates replicas that share a failure domain, or whose backup has dropped out of the copyset.
//!
//! Placement takes the best backup that is available at that moment, so that writes never wait for a better
//! one. Say that rack 1 starts first, and gets all copies of the first segments. When rack 2 starts, this
//! task relocates a replica of each of those segments there.
//!
//! Once a head has left a draining backup, the master closes it early, because an abandoned replica is freed
//! only when its segment is closed.
//!
//! # Invariants
//! 1. A relocation only abandons the replica, and placement then chooses the better backup. The old replica
//!    stays until its replacement is synced, so there are never fewer than k copies (rule
//!    `spread-copies-over-domains`).
//! 2. One closed segment is relocated at a time, as a paced copy, and only while no segment waits for
//!    healing.
//! 3. A head is relocated only to another domain or off a draining backup, because writes wait during the
//!    change of its backups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::healing::MAX_COPY_CANDIDATES;
use super::map::ReplicaMap;
use super::segment::ReplicatedSegment;
use super::slow::SlowBackups;
use super::syncing::Syncing;

/// Segments that one replication pass examines.
const EXAMINE_BATCH: usize = 64;
/// Delay after a check that has relocated nothing.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Why a replica should be relocated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Misplaced {
    /// Its backup is no longer in the copyset.
    LeftOut,
    /// Another backup would share its failure domain with fewer copies.
    SharesDomain,
}

/// The segments whose placement may be improved.
#[derive(Debug, Default)]
pub(super) struct Spreading {
    unexamined: BTreeSet<SegmentId>,
    misplaced: BTreeMap<SegmentId, Misplaced>,
    next_check: Micros,
    /// No head is relocated before this time. This is separate from the backoff in `slow.rs`: the new backup
    /// may turn out to be slow, and the master must then be free to replace it at once.
    head_cooldown_until: Micros,
}

impl Spreading {
    #[inline]
    pub(super) fn is_due(&self, now: Micros) -> bool {
        !self.unexamined.is_empty() || (!self.misplaced.is_empty() && now >= self.next_check)
    }

    /// The segments that have avoidably many copies in one failure domain.
    pub(super) fn exposed(&self) -> impl Iterator<Item = &SegmentId> {
        let all = self.misplaced.iter();
        all.filter_map(|(id, why)| (*why == Misplaced::SharesDomain).then_some(id))
    }

    pub(super) fn forget(&mut self, id: SegmentId) {
        self.unexamined.remove(&id);
        self.misplaced.remove(&id);
    }

    /// Queues a placement check after a segment has changed backups or has closed.
    pub(super) fn examine_later(&mut self, map: &ReplicaMap, id: SegmentId) {
        if map.backups.copyset.placement_matters() {
            self.unexamined.insert(id);
        }
    }

    /// Queues a placement check of all segments after the copyset has changed.
    pub(super) fn examine_all(&mut self, map: &ReplicaMap) {
        if map.backups.copyset.placement_matters() {
            self.unexamined.extend(map.segments.keys());
        } else {
            *self = Self::default();
        }
    }

    /// Examines some segments, and begins a relocation if it is time for one.
    pub(super) fn run(
        &mut self,
        now: Micros,
        map: &mut ReplicaMap,
        syncing: &Syncing,
        slow: &SlowBackups,
    ) {
        if !self.is_due(now) {
            return;
        }
        for _ in 0..EXAMINE_BATCH {
            let Some(id) = self.unexamined.pop_last() else {
                break;
            };
            let choices = map.segments.get(&id).map(|segment| improvements(map, segment));
            match choices.and_then(|choices| choices.into_iter().map(|candidate| candidate.0).max())
            {
                Some(why) => self.misplaced.insert(id, why),
                None => self.misplaced.remove(&id),
            };
        }
        planted::hook!(NEVER_SPREAD => return);
        if now < self.next_check {
            return;
        }
        let is_busy = !map.lacking.is_idle() || map.is_healing() || map.is_recovering();
        // The newest segments go first. Those are the heads, which need not wait for the copies of closed
        // segments.
        let newest = self.misplaced.keys().rev().take(MAX_COPY_CANDIDATES);
        let mut ready = newest.filter_map(|id| {
            Some((*id, self.next_relocation(now, map, syncing, slow, *id, is_busy)?))
        });
        match ready.next() {
            Some((id, from)) => {
                if map.active.contains(&id) {
                    let reason = "it drains, or shares a failure domain with a copy";
                    tracing::info!(backup = %from, reason, "a backup is replaced");
                    let cooldown = Duration::from_micros(2 * map.config.retry_us);
                    self.head_cooldown_until = now + cooldown;
                }
                map.relocate(id, from);
            }
            // No delay, so that the next relocation begins as soon as this copy ends.
            None if is_busy && map.is_healing() => {}
            None => self.next_check = now + CHECK_INTERVAL,
        }
    }

    /// The backup whose replica of this segment should be relocated now, if any.
    fn next_relocation(
        &self,
        now: Micros,
        map: &ReplicaMap,
        syncing: &Syncing,
        slow: &SlowBackups,
        id: SegmentId,
        is_busy: bool,
    ) -> Option<ServerId> {
        let segment = map.segments.get(&id)?;
        let may_leave = if segment.closed_everywhere {
            !is_busy && !syncing.unsynced().contains(&id)
        } else {
            now >= self.head_cooldown_until
                && segment.open_on_all(map.config.replicas)
                && slow.may_change_backups(now, map)
        };
        let choices = may_leave.then(|| improvements(map, segment))?.into_iter();
        let best = choices
            .filter(|(.., to)| map.backups.takes_relocation(now, *to))
            .max_by_key(|candidate| candidate.0);
        best.map(|(_, from, _)| from)
    }
}

/// Whether a draining backup keeps a replica that is freed only when the newest head has closed.
pub(super) fn head_blocks_drain(map: &ReplicaMap, head: SegmentId) -> bool {
    if !map.backups.copyset.placement_matters() {
        return false;
    }
    let is_settled = |segment: &ReplicatedSegment| segment.open_on_all(map.config.replicas);
    let mut left = map.abandoned.of(head);
    left.any(|server| map.backups.copyset.drains(server))
        && map.segments.get(&head).is_some_and(is_settled)
}

/// Each relocation that would improve a segment: why, from which backup, and to which.
fn improvements(
    map: &ReplicaMap,
    segment: &ReplicatedSegment,
) -> Vec<(Misplaced, ServerId, ServerId)> {
    let copyset = &map.backups.copyset;
    let mut choices = Vec::new();
    for from in segment.holders() {
        let beside = |server| copyset.copies_in_domain(server, segment.holders_except(from));
        let here = beside(from);
        let is_left_out = segment.closed_everywhere && copyset.excludes(from);
        if here == 0 && !is_left_out && !copyset.drains(from) {
            continue;
        }
        for to in copyset.members().iter().filter(|to| !segment.is_on(**to)) {
            match beside(*to) {
                there if there < here => choices.push((Misplaced::SharesDomain, from, *to)),
                there if there == here && is_left_out => {
                    choices.push((Misplaced::LeftOut, from, *to));
                }
                // A drain must finish, even at the cost of a failure domain.
                _ if copyset.drains(from) => choices.push((Misplaced::LeftOut, from, *to)),
                _ => {}
            }
        }
    }
    choices
}
