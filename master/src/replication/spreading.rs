//! Relocates replicas that share a failure domain, or whose backup has dropped out of the copyset.
//!
//! A master takes the best backup that answers, so that writes never wait for a better one. Such
//! choices are corrected here.
//!
//! # Invariants
//! 1. The replica is abandoned like that of a slow backup. The replica stays until its replacement
//!    is synced, so there are never fewer than k copies (SAFETY 56).
//! 2. One closed segment is relocated at a time, at the pace of healing and after it.
//! 3. A head is relocated only to another domain or off a draining backup, because writes wait for that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::members::owes_answers;
use super::segment::Replicated;
use super::{COPY_TRIES, Replication};
use crate::mutants;

/// Segments that one pump examines.
const EXAMINED_AT_ONCE: usize = 64;
/// The pause after a look that has moved nothing.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// Why a replica should move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Misplaced {
    /// Its backup is no longer in the copyset.
    LeftOut,
    /// It shares a domain with more copies than it would elsewhere.
    SharesDomain,
}

/// The segments that may be better off on other backups.
#[derive(Debug, Default)]
pub(super) struct Spreading {
    unexamined: BTreeSet<SegmentId>,
    misplaced: BTreeMap<SegmentId, Misplaced>,
    next_look: Micros,
    /// No head is relocated until then. This is apart from the back-off for slow backups, because the
    /// new backup may be one.
    heads_rest_until: Micros,
}

impl Spreading {
    #[inline]
    pub(super) fn is_due(&self, now: Micros) -> bool {
        !self.unexamined.is_empty() || (!self.misplaced.is_empty() && now >= self.next_look)
    }

    /// The segments that the loss of a domain would cost more copies than it must.
    pub(super) fn exposed(&self) -> impl Iterator<Item = &SegmentId> {
        let all = self.misplaced.iter();
        all.filter_map(|(id, why)| (*why == Misplaced::SharesDomain).then_some(id))
    }

    pub(super) fn forget(&mut self, id: SegmentId) {
        self.unexamined.remove(&id);
        self.misplaced.remove(&id);
    }
}

impl Replication {
    /// A segment has other backups, or has closed.
    pub(super) fn examine_later(&mut self, id: SegmentId) {
        if self.backups.copyset.has_worse_choices() {
            self.spreading.unexamined.insert(id);
        }
    }

    /// The copyset has changed.
    pub(super) fn examine_all(&mut self) {
        match self.backups.copyset.has_worse_choices() {
            true => self.spreading.unexamined.extend(self.segments.keys()),
            false => self.spreading = Spreading::default(),
        }
    }

    /// Whether a draining backup keeps a replica that is freed only when the newest head has closed.
    #[must_use]
    pub fn head_holds_up_a_drain(&self, head: SegmentId) -> bool {
        if !self.backups.copyset.has_worse_choices() {
            return false;
        }
        let is_settled = |one: &Replicated| one.open_on_all(self.config.replicas);
        let mut left = self.orphans.of(head);
        left.any(|server| self.backups.copyset.drains(server))
            && self.segments.get(&head).is_some_and(is_settled)
    }

    /// Examines some segments, and begins a move if it is time for one.
    pub(super) fn spread(&mut self, now: Micros) {
        if !self.spreading.is_due(now) {
            return;
        }
        for _ in 0..EXAMINED_AT_ONCE {
            let Some(id) = self.spreading.unexamined.pop_last() else {
                break;
            };
            let moves = self.segments.get(&id).map(|one| self.moves_of(one));
            match moves.and_then(|moves| moves.into_iter().map(|one| one.0).max()) {
                Some(why) => self.spreading.misplaced.insert(id, why),
                None => self.spreading.misplaced.remove(&id),
            };
        }
        if now < self.spreading.next_look || mutants::NEVER_SPREAD.is_planted() {
            return;
        }
        let is_busy = !self.lacking.is_empty() || self.is_healing() || self.is_recovering();
        // Heads are the newest, and need not wait for the others.
        let newest = self.spreading.misplaced.keys().rev().take(COPY_TRIES);
        let mut ready = newest.filter_map(|id| Some((*id, self.next_move(now, *id, is_busy)?)));
        match ready.next() {
            Some((id, from)) => {
                if self.active.contains(&id) {
                    let reason = "it drains, or shares a failure domain with a copy";
                    tracing::info!(backup = %from, reason, "a backup is replaced");
                    let rest = Duration::from_micros(2 * self.config.retry_us);
                    self.spreading.heads_rest_until = now + rest;
                }
                self.relocate(id, from);
            }
            None if is_busy && self.is_healing() => {}
            None => self.spreading.next_look = now + LOOK_AGAIN,
        }
    }

    /// Abandons a replica for one on a better backup. A closed one stays a copy until it is freed.
    pub(super) fn relocate(&mut self, id: SegmentId, from: ServerId) {
        let is_complete = self.is_closed_on(id, from);
        self.lose(id, from);
        if is_complete {
            self.orphans.relocates(from, id);
        }
    }

    /// The backup that a segment can leave now.
    fn next_move(&self, now: Micros, id: SegmentId, is_busy: bool) -> Option<ServerId> {
        let segment = self.segments.get(&id)?;
        let may_move = match segment.closed_everywhere {
            true => !is_busy && !self.syncing.closed.contains(&id),
            false => {
                now >= self.spreading.heads_rest_until
                    && segment.open_on_all(self.config.replicas)
                    && self.may_change_backups(now)
            }
        };
        let is_ready = |to| self.backups.is_well(now, to) && !owes_answers(&self.late_acks, to);
        let moves = may_move.then(|| self.moves_of(segment))?.into_iter();
        let best = moves.filter(|(.., to)| is_ready(*to)).max_by_key(|one| one.0);
        best.map(|(_, from, _)| from)
    }

    /// Each move that would improve a segment: why, from which backup, and to which.
    fn moves_of(&self, segment: &Replicated) -> Vec<(Misplaced, ServerId, ServerId)> {
        let copyset = &self.backups.copyset;
        let mut moves = Vec::new();
        let holders = || segment.replicas.iter().map(|one| one.backup);
        for from in holders() {
            let beside =
                |server| copyset.copies_beside(server, holders().filter(|one| *one != from));
            let now = beside(from);
            let is_left_out = segment.closed_everywhere && copyset.leaves_out(from);
            if now == 0 && !is_left_out && !copyset.drains(from) {
                continue;
            }
            for to in copyset.members().iter().filter(|to| !segment.is_on(**to)) {
                match beside(*to) {
                    there if there < now => moves.push((Misplaced::SharesDomain, from, *to)),
                    there if there == now && is_left_out => {
                        moves.push((Misplaced::LeftOut, from, *to));
                    }
                    _ if copyset.drains(from) => moves.push((Misplaced::LeftOut, from, *to)),
                    _ => {}
                }
            }
        }
        moves
    }
}
