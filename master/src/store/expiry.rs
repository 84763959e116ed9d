//! Removes overdue objects: lazily on access, and actively where the log has some that are due
//! (`docs/design/expiry.md`).
//!
//! # Invariants
//! 1. An object is absent only when its tombstone is in the log (rule `expire-by-tombstone`). The clock only tells
//!    the owner when to append that tombstone.
//! 2. Only objects of owned tablets expire, and only while the master accepts mutations. A
//!    locked key waits for its decision.

use parking_lot::MutexGuard;
use ramkeep_memory::Guard;
use ramkeep_wire::WallTime;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::{self, Entry, Object};

use crate::index::Reference;
use crate::state::{
    DueRange, ExpiryStep, Owned, RefusedOp, Tablets, WallClock, WorkBudget, due_time, work,
};
use crate::store::engine::{Store, Writer};

/// One step of the search, under one hold of the writer's lock.
struct ExpirySearch<'a> {
    writer: &'a mut Writer,
    store: &'a Store,
    guard: &'a Guard,
    tablets: &'a Tablets,
    budget: WorkBudget,
    now: WallTime,
    /// Whether a removal was refused, because the log is full or an entry waits for its repair.
    is_stuck: bool,
}

/// Does one short step of the search.
fn remove_some(writer: &mut Writer, store: &Store, now: WallTime) -> ExpiryStep {
    let before = writer.account().objects;
    let mut search = ExpirySearch {
        budget: writer.slice_budget(),
        writer,
        store,
        guard: &store.pin(),
        tablets: &store.tablets(),
        now,
        is_stuck: false,
    };
    // A range with a locked key is due again at once, so it returns to the queue only after the step.
    let mut left = Vec::new();
    while !search.must_stop()
        && let Some(range) = search.writer.deadlines.ranges.pop(now)
    {
        left.extend(search.visit_range(range));
    }
    let has_more = search.must_stop();
    let is_urgent = has_more && !search.is_stuck;
    let live = writer.account().live;
    let deadlines = &mut writer.deadlines;
    left.into_iter().for_each(|range| deadlines.ranges.add(range));
    if !has_more || !deadlines.is_due(now) {
        deadlines.end_search(now, live);
    }
    let may_pause = !deadlines.take_step_of_writers();
    ExpiryStep { removed: before - writer.account().objects, is_urgent, may_pause }
}

impl ExpirySearch<'_> {
    fn must_stop(&self) -> bool {
        self.is_stuck || self.writer.has_spent(self.budget)
    }

    /// Returns what is left of a range.
    fn visit_range(&mut self, range: DueRange) -> Option<DueRange> {
        self.writer.charge(work::LOOKUP);
        // The cleaner has recorded the copies of the objects in a segment that has left.
        let slot = self.writer.log().slot_of(range.segment)?;
        let before = self.writer.account().objects;
        let mut left: Option<DueRange> = None;
        let mut keep = |more| left = Some(left.map_or(more, |left| left.union(more)));
        let mut offset = range.first.offset();
        while offset <= range.last.offset() {
            let at = Reference::new(slot, offset);
            // The next visit may begin at the same entry, so only a removal is progress.
            if self.writer.account().objects < before && self.must_stop() {
                keep(DueRange { first: at, ..range });
                break;
            }
            let bytes = self.store.memory().tail(self.guard, slot, offset);
            let Some(Ok((entry, len))) = bytes.map(entry::read_unchecked) else {
                // The repair relocates all objects of the segment, which records them again.
                self.writer.mark_corrupt(at);
                break;
            };
            offset += len;
            self.writer.charge(work::NEXT_ENTRY);
            if let Entry::Object(object) = entry
                && let Some(due) = due_time(&object).filter(|due| *due >= range.earliest)
                && let Some(own) = self.visit_object(&object, DueRange::of(range.segment, at, due))
            {
                keep(own);
            }
        }
        left
    }

    /// Removes an object if it is overdue. Returns its `own` range if it needs another visit.
    fn visit_object(&mut self, object: &Object<'_>, own: DueRange) -> Option<DueRange> {
        let now = self.now;
        if own.earliest > now {
            return Some(own);
        }
        self.writer.charge(work::of_lookup(object.key));
        let hash = self.store.hasher().hash(object.table, object.key);
        if !self.writer.index().has(hash.spot(), own.first) {
            return None;
        }
        let Some(owned) = self.tablets.owned_at(object.table, object.key, hash) else {
            return Some(DueRange { visit_at: WallTime::NEVER, is_suspended: true, ..own });
        };
        let deadline = object.expiry.unwrap_or(WallTime::NEVER);
        if deadline > now {
            // Only fields of this hash are overdue.
            let recheck = self.writer.deadlines.due_hashes.add(object.table, object.key, now);
            let visit_at = recheck.map_or(deadline, |time| time.min(deadline));
            return Some(DueRange { visit_at, is_suspended: recheck.is_none(), ..own });
        }
        self.writer.charge(work::REMOVAL);
        self.writer.live_object(self.guard, owned, WallClock(&|| now)).err()?;
        self.is_stuck |= !self.writer.transactions.records.is_locked(owned.location());
        Some(DueRange { visit_at: now, ..own })
    }
}

/// Removes an object that a read or scan found overdue without the lock, if it still is.
#[cold]
pub(crate) fn expire_for_reader(
    writer: &mut Writer,
    store: &Store,
    guard: &Guard,
    owned: Owned<'_>,
    wall: WallClock<'_>,
) -> Result<(), RefusedOp> {
    store.tablets().served(owned.table(), owned.key(), owned.hash())?;
    if store.write_refusal().is_some() {
        return Err(RefusedOp(Status::RetryLater));
    }
    writer.live_object(guard, owned, wall).map(drop)
}

impl Store {
    /// When the next object may become overdue.
    pub fn next_expiry(&self) -> WallTime {
        self.writer().deadlines.next_due()
    }

    /// Removes some overdue objects. Does nothing before the earliest deadline.
    pub fn remove_overdue(&self, now: WallTime) -> ExpiryStep {
        let mut writer = self.writer();
        writer.departures.forget_unsubscribed(now);
        let may_append = self.write_refusal().is_none();
        planted::hook!(EXPIRE_UNLOGGED => let may_append = false);
        if !may_append || !(writer.deadlines.is_due(now) || writer.deadlines.is_urgent) {
            return ExpiryStep::default();
        }
        let step = remove_some(&mut writer, self, now);
        MutexGuard::unlock_fair(writer);
        step
    }
}
