//! A master's part in transactions (`docs/design/transactions.md`). The prepare is in `ops/`.
//!
//! # Invariants
//! 1. A key stays locked from its yes vote until its decision is applied. Nothing else changes a
//!    locked key, and nothing reads a key that is locked for a change (SAFETY 66).
//! 2. Locks and commit records are objects in the log. [`Records`] only mirrors the index.

mod decide;
mod overdraft;
mod parked;
mod readers;
mod records;
mod reservations;
mod timer;
mod watch;

use std::sync::Arc;

use ramkeep_wire::transaction::{Change, Priority};
use ramkeep_wire::{KeyHash, TableId};

use super::WallClock;
use super::room::Overdraft;

pub(super) use decide::{CertainChange, decide, new_record};
pub(super) use overdraft::admit_lock;
pub(super) use parked::ParkedRead;
pub(super) use readers::{ReaderKind, WaitingReaders};
pub(super) use records::{LockFilter, Records};
pub(super) use reservations::Reservations;
pub(super) use timer::WallTimer;
pub(super) use watch::{Absences, WatchedKey, watch};

/// The unit of locking: a table and a key hash.
pub(super) type KeyLocation = (TableId, KeyHash);

/// The writer's transaction state.
#[derive(Debug)]
pub(super) struct Transactions {
    pub(super) records: Records,
    pub(super) reservations: Reservations,
    readers: WaitingReaders,
    pub(super) absences: Absences,
    /// The data that transactions have added beyond the memory's capacity.
    overdraft: Overdraft,
}

impl Transactions {
    pub(super) fn new(filter: Arc<LockFilter>) -> Self {
        Self {
            records: Records::new(filter.clone()),
            reservations: Reservations::default(),
            readers: WaitingReaders::new(filter),
            absences: Absences::default(),
            overdraft: Overdraft::default(),
        }
    }

    /// Whether no key is locked or reserved.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.records.is_empty() && self.reservations.is_empty()
    }

    /// Whether no lock, reader or reservation has priority. If so, ends the caller's reservation.
    pub(super) fn takes_turn(
        &mut self,
        location: KeyLocation,
        change: Change,
        priority: Priority,
        wall: WallClock<'_>,
    ) -> bool {
        self.records.admits(location, change)
            && (change == Change::Read || !self.readers.pause(location, wall))
            && (self.reservations.is_empty()
                || self.reservations.take_turn(location, priority, change, wall.now()))
    }

    pub(super) fn check_invariants(&self) {
        self.records.check_invariants();
        self.reservations.check_invariants();
    }
}
