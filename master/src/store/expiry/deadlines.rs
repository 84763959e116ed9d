//! What a master knows of the deadlines of its objects.
//!
//! # Invariants
//! 1. No object of an owned tablet has a deadline before `earliest`.

use std::time::Duration;

use planted::Mutant;
use ramkeep_wire::data::Attributes;
use ramkeep_wire::entry::{NewEntry, Object, object_in_memory};
use ramkeep_wire::{Spot, WallTime};

/// No round is urgent for this long after an urgent round has freed next to nothing.
const URGENCY_REST: Duration = Duration::from_secs(1);
/// A round is worth waiting for if it frees one of this many live bytes.
const WORTHWHILE_PART: u64 = 1_000;

/// Reads the wall clock. The store calls it only where a deadline matters.
#[derive(Clone, Copy)]
pub struct WallClock<'c>(pub &'c dyn Fn() -> WallTime);

impl WallClock<'_> {
    /// A clock that stays in 1970, for callers whose objects do not expire.
    pub const STOPPED: Self = Self(&WallTime::default);

    pub(in crate::store) fn now(self) -> WallTime {
        (self.0)()
    }

    /// What a client is told of an object; `None` if the object is overdue.
    #[inline]
    pub(in crate::store) fn attributes(self, object: &Object<'_>) -> Option<Attributes> {
        let ttl = match object.expiry {
            Some(deadline) => Some(self.now().until(deadline)?),
            None => None,
        };
        let counter = object.counter;
        Some(Attributes { ttl, counter })
    }
}

impl std::fmt::Debug for WallClock<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WallClock")
    }
}

/// When the next round through the index is due, and how far the current one is.
#[derive(Debug)]
pub(in crate::store) struct Deadlines {
    earliest: WallTime,
    /// The earliest deadline that this round has left behind, or that was written meanwhile.
    left: WallTime,
    /// The earliest deadline that rounds have seen outside the owned tablets.
    unowned: WallTime,
    /// Where the round goes on; `None` between rounds.
    at: Option<Spot>,
    /// A writer waits for the memory of overdue objects.
    pub(in crate::store) is_urgent: bool,
    /// Bytes that expired since the urgent round began.
    pub(in crate::store) freed: u64,
    /// No round is urgent before this time.
    rests_until: WallTime,
}

impl Deadlines {
    /// No object has a deadline.
    pub(in crate::store) const NONE: Self = Self {
        earliest: WallTime::NEVER,
        left: WallTime::NEVER,
        unowned: WallTime::NEVER,
        at: None,
        is_urgent: false,
        freed: 0,
        rests_until: WallTime(0),
    };

    /// Notes the deadline of an object in the index.
    #[inline]
    pub(in crate::store) fn note(&mut self, deadline: Option<WallTime>) {
        if let Some(deadline) = deadline {
            self.earliest = self.earliest.min(deadline);
            self.left = self.left.min(deadline);
        }
    }

    /// Notes a deadline that counts only once its tablet is taken.
    pub(in crate::store) fn note_unowned(&mut self, deadline: WallTime) {
        self.unowned = self.unowned.min(deadline);
    }

    /// The master has taken tablets.
    pub(in crate::store) fn tablets_taken(&mut self) {
        let unowned = std::mem::replace(&mut self.unowned, WallTime::NEVER);
        self.note(Some(unowned));
    }

    /// Whether an object may be overdue.
    pub(in crate::store) fn is_due(&self, now: WallTime) -> bool {
        self.earliest <= now
    }

    /// Where the round goes on. Begins a round if none is under way.
    pub(in crate::store) fn cursor(&mut self) -> Spot {
        if self.at.is_none() {
            self.left = WallTime::NEVER;
        }
        self.at.unwrap_or_default()
    }

    /// Asks for a whole round without pauses. Returns whether such a round is under way.
    pub(in crate::store) fn urge(&mut self, now: WallTime) -> bool {
        // A clock that jumps back does not lengthen the rest.
        let rests = now < self.rests_until && self.rests_until <= now + URGENCY_REST;
        if !self.is_due(now) || rests {
            return false;
        }
        if !self.is_urgent {
            self.is_urgent = true;
            self.at = None;
            self.freed = 0;
        }
        true
    }

    /// Moves the cursor; `None` ends the round. The master has `live` bytes of objects.
    pub(in crate::store) fn advance(&mut self, next: Option<Spot>, now: WallTime, live: u64) {
        self.at = next;
        if next.is_none() {
            if self.is_urgent && self.freed <= live / WORTHWHILE_PART {
                self.rests_until = now + URGENCY_REST;
            }
            self.earliest = self.left;
            self.is_urgent = false;
        }
    }
}

/// The entry as it is. With `fault` planted, its deadline never comes.
#[inline]
pub(in crate::store) fn kept_unless(fault: Mutant, entry: NewEntry<'_>) -> NewEntry<'_> {
    let object = match entry {
        NewEntry::Object(object) if fault.is_planted() => Some(object),
        NewEntry::Verbatim(bytes) if fault.is_planted() => object_in_memory(bytes),
        _ => None,
    };
    object.map_or(entry, |object| {
        let expiry = object.expiry.and(Some(WallTime::NEVER));
        NewEntry::Object(Object { expiry, ..object })
    })
}
