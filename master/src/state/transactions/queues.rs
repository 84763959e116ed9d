//! The order in which reservations get their keys.
//!
//! A key has one queue, with the oldest transaction first. A transaction has its turn when no older one
//! [excludes](UseMode::excludes) it. With S for shared and X for exclusive reservations:
//!
//! ```text
//!  S1 S2 X3 S4 S5 X6     S1 and S2 run together, then X3, then S4 and S5, then X6
//! ```
//!
//! A popular key can have thousands of shared reservations. So each mode is stored on its own, and the
//! oldest reservation that excludes another is found without a walk past the rest.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included};

use ramkeep_wire::WallTime;
use ramkeep_wire::transaction::UseMode;

use super::KeyLocation;

/// Number of positions at a queue's front whose clients poll. All other reads are parked.
pub(super) const POLLING_POSITIONS: usize = 3;

/// A transaction's place in a queue. Lower places go first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// When the transaction began.
    pub(super) since: WallTime,
    pub(super) ticket: u64,
}

impl Place {
    const FIRST: Self = Self { since: WallTime(0), ticket: 0 };
    const LAST: Self = Self { since: WallTime(u64::MAX), ticket: u64::MAX };
}

/// The first [`POLLING_POSITIONS`] places of each mode in a key's queue, in their order.
#[derive(Debug, Default)]
pub(super) struct QueueFront(Vec<(Place, UseMode)>);

impl QueueFront {
    /// The first place that excludes this mode.
    fn first_rival(&self, mode: UseMode) -> Place {
        planted::hook!(READERS_EXCLUDE_READERS => let mode = UseMode::Exclusive);
        let rival = self.0.iter().find(|(_, other)| mode.excludes(*other));
        rival.map_or(Place::LAST, |(place, _)| *place)
    }

    pub(super) fn has_rival_before(&self, place: Place, mode: UseMode) -> bool {
        self.first_rival(mode) < place
    }

    /// The tickets whose clients poll.
    pub(super) fn polling(&self) -> impl Iterator<Item = u64> {
        self.0.iter().take(POLLING_POSITIONS).map(|(place, _)| place.ticket)
    }

    /// The number of places before this one, if it is among those that poll.
    pub(super) fn position(&self, place: Place) -> Option<usize> {
        let ahead = self.0.partition_point(|(other, _)| *other < place);
        (ahead < POLLING_POSITIONS).then_some(ahead)
    }
}

/// The queues of all keys.
#[derive(Debug, Default)]
pub(super) struct KeyQueues {
    places: BTreeSet<(KeyLocation, UseMode, Place)>,
    /// Those of the places whose reads were parked.
    parked: BTreeSet<(KeyLocation, UseMode, Place)>,
}

impl KeyQueues {
    pub(super) fn insert(&mut self, location: KeyLocation, mode: UseMode, place: Place) {
        self.places.insert((location, mode, place));
    }

    pub(super) fn mark_parked(&mut self, location: KeyLocation, mode: UseMode, place: Place) {
        self.parked.insert((location, mode, place));
    }

    pub(super) fn remove(&mut self, location: KeyLocation, mode: UseMode, place: Place) {
        self.places.remove(&(location, mode, place));
        self.parked.remove(&(location, mode, place));
    }

    /// The front of a key's queue. Tickets for which `counts` returns false leave the queue on the way.
    pub(super) fn front(
        &mut self,
        location: KeyLocation,
        mut counts: impl FnMut(u64) -> bool,
    ) -> QueueFront {
        let mut front = Vec::new();
        let mut from = Included((location, UseMode::Exclusive, Place::FIRST));
        let to = Included((location, UseMode::Blind, Place::LAST));
        while let Some(&(_, mode, mut place)) = self.places.range((from, to)).next() {
            if counts(place.ticket) {
                front.push((place, mode));
            } else {
                self.remove(location, mode, place);
            }
            if front.iter().filter(|(_, other)| *other == mode).count() == POLLING_POSITIONS {
                place = Place::LAST;
            }
            from = Excluded((location, mode, place));
        }
        front.sort_unstable();
        QueueFront(front)
    }

    /// Takes the parked tickets of this mode that no older reservation excludes.
    pub(super) fn take_due(
        &mut self,
        location: KeyLocation,
        mode: UseMode,
        front: &QueueFront,
    ) -> impl Iterator<Item = u64> {
        let due = (location, mode, Place::FIRST)..(location, mode, front.first_rival(mode));
        self.parked.extract_if(due, |_| true).map(|(.., place)| place.ticket)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(KeyLocation, UseMode, Place)> {
        self.places.iter().chain(&self.parked)
    }
}
