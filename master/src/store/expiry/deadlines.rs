//! Tracks the earliest deadline of a master's objects, and the rounds that remove overdue ones.
//!
//! # Invariants
//! 1. No object of an owned tablet has a deadline before `earliest`.

use std::time::Duration;

use planted::Mutant;
use ramkeep_wire::data::{Attributes, Departure};
use ramkeep_wire::entry::{NewEntry, Object, object_in_memory};
use ramkeep_wire::{Spot, TableId, WallTime};

use super::due_hashes::DueHashes;

/// Time without urgent rounds after an urgent round has freed almost nothing.
const URGENCY_COOLDOWN: Duration = Duration::from_secs(1);
/// A round is worth waiting for if it frees more than `1 / MIN_GAIN_DIVISOR` of the live bytes.
const MIN_GAIN_DIVISOR: u64 = 1_000;

/// Reads the wall clock. The store calls it only where a deadline matters.
#[derive(Clone, Copy)]
pub struct WallClock<'c>(pub &'c dyn Fn() -> WallTime);

impl WallClock<'_> {
    /// A clock that stays in 1970, for callers whose objects do not expire.
    pub const STOPPED: Self = Self(&WallTime::default);

    pub(in crate::store) fn now(self) -> WallTime {
        (self.0)()
    }

    /// The attributes that a client sees of an object. `None` if the object is overdue.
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

/// The schedule of expiry rounds through the index, and the progress of the current round.
#[derive(Debug)]
pub(in crate::store) struct Deadlines {
    earliest: WallTime,
    /// The earliest deadline among the objects that this round has kept, or that were written
    /// since.
    left: WallTime,
    /// The earliest deadline that rounds have seen outside the owned tablets.
    unowned: WallTime,
    /// The round's cursor. `None` between rounds.
    at: Option<Spot>,
    /// A writer waits for the memory of overdue objects.
    pub(in crate::store) is_urgent: bool,
    /// Bytes that expired since the urgent round began.
    freed: u64,
    /// No round is urgent before this time.
    cooldown_until: WallTime,
    due_hashes: DueHashes,
}

impl Deadlines {
    /// No object has a deadline.
    pub(crate) const NONE: Self = Self {
        earliest: WallTime::NEVER,
        left: WallTime::NEVER,
        unowned: WallTime::NEVER,
        at: None,
        is_urgent: false,
        freed: 0,
        cooldown_until: WallTime(0),
        due_hashes: DueHashes::NONE,
    };

    /// Records the deadline of an object in the index.
    #[inline]
    pub(crate) fn record(&mut self, deadline: Option<WallTime>) {
        if let Some(deadline) = deadline {
            self.earliest = self.earliest.min(deadline);
            self.left = self.left.min(deadline);
        }
    }

    /// Records a deadline that applies only once its tablet is owned.
    pub(super) fn record_unowned(&mut self, deadline: WallTime) {
        self.unowned = self.unowned.min(deadline);
    }

    /// Lists a hash that stores overdue fields for the fronts.
    pub(super) fn record_due_hash(&mut self, table: TableId, key: &[u8], now: WallTime) {
        let next_visit = self.due_hashes.add(table, key, now);
        self.record(next_visit);
    }

    /// Hands a front some keys of hashes that store overdue fields.
    pub(in crate::store) fn take_due_hashes(
        &mut self,
        table: TableId,
        now: WallTime,
    ) -> Vec<Departure> {
        if self.due_hashes.follow(table, now) {
            self.record(Some(now));
        }
        self.due_hashes.take(table)
    }

    /// Activates the deadlines outside the owned tablets, after the master has taken tablets.
    pub(crate) fn tablets_taken(&mut self) {
        let unowned = std::mem::replace(&mut self.unowned, WallTime::NEVER);
        self.record(Some(unowned));
    }

    /// Whether an object may be overdue.
    pub(crate) fn is_due(&self, now: WallTime) -> bool {
        self.earliest <= now
    }

    /// Returns the round's cursor. Begins a round if none is in progress.
    pub(super) fn cursor(&mut self) -> Spot {
        if self.at.is_none() {
            self.left = WallTime::NEVER;
        }
        self.at.unwrap_or_default()
    }

    /// Requests a full round without pauses. Returns whether such a round is in progress.
    pub(crate) fn expedite(&mut self, now: WallTime) -> bool {
        // A clock that jumps back does not extend the cooldown.
        let is_cooling_down =
            now < self.cooldown_until && self.cooldown_until <= now + URGENCY_COOLDOWN;
        if !self.is_due(now) || is_cooling_down {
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
    pub(super) fn advance(&mut self, next: Option<Spot>, now: WallTime, live: u64) {
        self.at = next;
        if next.is_none() {
            if self.is_urgent && self.freed <= live / MIN_GAIN_DIVISOR {
                self.cooldown_until = now + URGENCY_COOLDOWN;
            }
            self.earliest = self.left;
            self.is_urgent = false;
        }
    }

    /// Counts the bytes of an object that has expired.
    pub(crate) fn count_expired(&mut self, len: usize) {
        self.freed += len as u64;
    }
}

/// Returns the entry unchanged, or with an infinite deadline if `fault` is planted.
#[inline]
pub(in crate::store) fn without_expiry_if(fault: Mutant, entry: NewEntry<'_>) -> NewEntry<'_> {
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
