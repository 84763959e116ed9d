//! Healing: closed segments that lack a replica are copied, at a pace that leaves most of the
//! machines to clients.
//!
//! # Invariants
//! 1. Segments that lack a replica take turns. Two kinds are urgent and not paced: segments without
//!    any closed replica, and those that were never synced, for which commits or the cleaner wait.
//! 2. Paced copies have at most one message in flight. After its answer they pause `REST` times
//!    as long as the answer took, so healing slows down on a loaded machine. Copies to a
//!    distant backup follow a window instead (`paths.rs`), because their time is not work.
//! 3. A backup that does not answer holds up others for [`STALLED`] at most, and gets no further
//!    copy.
//! 4. While frames are few, survivors get them in the order of their ids. Sources leave in that
//!    order, so later survivors would use up the reserve and free nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::paths::TrafficClass;
use super::replica::Replica;
use super::segment::Replicated;
use super::{COPY_TRIES, MAX_COPIES, MAX_PACED, Replication};
use crate::mutants;

/// Other copies do not wait longer for an answer.
const STALLED: Duration = Duration::from_millis(500);

/// The pause as a multiple of the last round trip: copies use at most a sixth of the time.
const REST: u32 = 5;

/// The longest pause, so that one slow answer does not stall healing.
const MAX_REST: Duration = Duration::from_millis(50);

/// Closed segments that have lost a replica and wait for their turn to be copied.
#[derive(Debug, Default)]
pub(super) struct LackingSegments {
    /// Without any closed replica, or never synced.
    bare: HealingQueue,
    others: HealingQueue,
}

#[derive(Debug, Default)]
struct HealingQueue {
    waiting: BTreeSet<SegmentId>,
    /// The segment that had the last turn.
    looked_at: SegmentId,
}

/// Whether copies may go on.
#[derive(Debug, Default)]
pub(super) struct HealingPace {
    rests_until: Micros,
}

impl LackingSegments {
    /// Queues a segment that lacks a replica. `bare` segments are urgent.
    pub(super) fn put(&mut self, id: SegmentId, bare: bool) {
        self.remove(id);
        self.queue(bare).waiting.insert(id);
    }

    pub(super) fn remove(&mut self, id: SegmentId) {
        self.bare.waiting.remove(&id);
        self.others.waiting.remove(&id);
    }

    pub(super) fn contains(&self, id: SegmentId) -> bool {
        self.bare.waiting.contains(&id) || self.others.waiting.contains(&id)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bare.waiting.is_empty() && self.others.waiting.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &SegmentId> {
        self.bare.waiting.iter().chain(&self.others.waiting)
    }

    fn queue(&mut self, bare: bool) -> &mut HealingQueue {
        match bare {
            true => &mut self.bare,
            false => &mut self.others,
        }
    }
}

impl HealingQueue {
    fn next(&mut self) -> Option<SegmentId> {
        let after = SegmentId(self.looked_at.0 + 1);
        let next = self.waiting.range(after..).next();
        self.looked_at = *next.or_else(|| self.waiting.first())?;
        Some(self.looked_at)
    }
}

impl HealingPace {
    /// A message of a copy, sent at `sent`, is answered.
    pub(super) fn answered(&mut self, now: Micros, sent: Micros) {
        let rest = (now.since(sent) * REST).min(MAX_REST);
        self.rests_until = self.rests_until.max(now + rest);
    }
}

impl Replicated {
    /// Whether copying is urgent: no backup holds the segment closed, or it was never synced.
    pub(super) fn is_bare(&self) -> bool {
        !self.was_synced || !self.replicas.iter().any(|one| one.acked.closed)
    }

    /// Whether the segment is copied slowly, in favour of clients.
    pub(super) fn is_paced(&self) -> bool {
        self.closed_everywhere && !self.is_bare()
    }

    /// What the segment's messages are to a window.
    pub(super) fn class(&self) -> TrafficClass {
        match self.closed_everywhere {
            false => TrafficClass::Head,
            true if self.is_bare() => TrafficClass::UrgentCopy,
            true => TrafficClass::PacedCopy,
        }
    }
}

impl Replication {
    /// Starts to copy a few of the closed segments that lack a replica, round robin.
    pub(super) fn begin_copies(&mut self, now: Micros) {
        if self.lacking.is_empty() {
            return;
        }
        let going_on = |segment: &&Replicated| {
            segment.closed_everywhere && !segment.replicas.iter().any(|one| is_stalled(now, one))
        };
        let active = self.active.iter().filter_map(|id| self.segments.get(id));
        let copied = active.filter(going_on);
        let (paced, bare): (Vec<_>, Vec<_>) = copied.partition(|segment| !segment.is_bare());
        let paced = paced.len();
        let bare = bare.len();
        self.begin(now, true, MAX_COPIES.saturating_sub(bare));
        if !self.is_recovering() {
            self.begin(now, false, MAX_PACED.saturating_sub(paced));
        }
    }

    fn begin(&mut self, now: Micros, bare: bool, mut room: usize) {
        let tries = COPY_TRIES.min(self.lacking.queue(bare).waiting.len());
        for _ in 0..tries {
            let next = self.lacking.queue(bare).next().filter(|_| room > 0);
            let Some(id) = next else { return };
            self.place(now, id);
            let segment = self.segments.get(&id);
            if segment.is_none_or(Replicated::copying) {
                self.lacking.remove(id);
                self.active.insert(id);
                room -= 1;
            }
        }
    }

    /// Whether a survivor must leave the last frames to an earlier one (invariant 4).
    pub(super) fn waits_for_earlier_survivor(&self, id: SegmentId) -> bool {
        let is_open = |id: &SegmentId| {
            let segment = self.segments.get(id);
            segment.is_some_and(|one| one.young && !one.closed_on_all(self.config.replicas))
        };
        let unfinished = self.active.iter().chain(self.lacking.iter());
        self.runs_short_of_frames()
            && is_open(&id)
            && unfinished.filter(|other| **other < id).any(is_open)
            && !mutants::SURVIVORS_OUT_OF_TURN.is_planted()
    }

    /// Whether a message of a paced copy may be sent to a backup that is not distant.
    pub(super) fn may_copy(&self, now: Micros) -> bool {
        if now < self.pace.rests_until {
            return false;
        }
        let active = self.active.iter().filter_map(|id| self.segments.get(id));
        let paced = active.filter(|segment| segment.is_paced());
        let mut replicas = paced.flat_map(|segment| &segment.replicas);
        replicas.all(|one| {
            one.in_flight.is_empty() || is_stalled(now, one) || self.paths.is_distant(one.backup)
        })
    }

    /// The backup and the bytes in flight of each copy that may share a window with this segment.
    pub(super) fn copies_beside(&self, id: SegmentId) -> Vec<(ServerId, u32)> {
        let closed = |id: &SegmentId| self.segments.get(id).filter(|one| one.closed_everywhere);
        if closed(&id).is_none() {
            return Vec::new();
        }
        let others = self.active.iter().filter(|other| **other != id).filter_map(closed);
        let replicas = others.flat_map(|segment| &segment.replicas);
        replicas.map(|one| (one.backup, one.unanswered())).collect()
    }

    /// The backups with a stalled copy. They get no further copies.
    pub(super) fn stalled(&self, now: Micros) -> BTreeSet<ServerId> {
        let active = self.active.iter().filter_map(|id| self.segments.get(id));
        let copied = active.filter(|segment| segment.closed_everywhere);
        let replicas = copied.flat_map(|segment| &segment.replicas);
        let stalled = replicas.filter(|one| is_stalled(now, one));
        stalled.map(|one| one.backup).collect()
    }

    /// Whether copies are under way. If so, call [`pump`](Self::pump) between ticks, too.
    #[must_use]
    pub fn is_healing(&self) -> bool {
        self.active.len() > self.heads().count()
    }
}

/// Whether a replica's answer is so late that other copies stop waiting for it.
fn is_stalled(now: Micros, replica: &Replica) -> bool {
    !replica.in_flight.is_empty() && now.since(replica.waiting_since) >= STALLED
}
