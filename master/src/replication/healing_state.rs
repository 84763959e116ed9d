//! The queues and the pace of healing.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_wire::{Micros, SegmentId};

/// The pause as a multiple of the last round trip: copies use at most a sixth of the time.
const REST: u32 = 5;

/// The longest pause, so that one slow answer does not stall healing.
const MAX_REST: Duration = Duration::from_millis(50);

/// Closed segments that have lost a replica and wait for their turn to be copied.
#[derive(Debug, Default)]
pub(super) struct Lacking {
    /// Without any closed replica, or survivors that the cleaner waits for.
    bare: HealingQueue,
    others: HealingQueue,
}

#[derive(Debug, Default)]
pub(super) struct HealingQueue {
    pub(super) waiting: BTreeSet<SegmentId>,
    /// The segment that had the last turn.
    looked_at: SegmentId,
}

/// Whether copies may go on.
#[derive(Debug, Default)]
pub(super) struct HealingPace {
    pub(super) rests_until: Micros,
}

impl Lacking {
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

    pub(super) fn queue(&mut self, bare: bool) -> &mut HealingQueue {
        match bare {
            true => &mut self.bare,
            false => &mut self.others,
        }
    }
}

impl HealingQueue {
    pub(super) fn next(&mut self) -> Option<SegmentId> {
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
