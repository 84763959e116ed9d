//! A master's part in transactions (`docs/design/transactions.md`). Its operations are in `store/ops/`.
//!
//! # Invariants
//! 1. A key stays locked from its yes vote until its decision is applied. Nothing else changes a
//!    locked key, and nothing reads a key that is locked for a change (rule `locked-keys-stay-unchanged`).
//! 2. Locks and commit records are objects in the log. [`Records`] only mirrors the index.
//!
//! # Limits
//! - Masters can abort an attempt whose prepares take longer than the lock timeout that it
//!   requested. So a transaction that needs over 8 s on its link fails at its deadline.
//! - A master parks 6,144 reads of one connection. Further ones poll, and slow down commits.
//! - A client that stalls or loses its machine closes no connection. Its keys stay reserved for twice
//!   the time of its attempt, or for up to a second if it was parked.
//! - A full master refuses even a shrinking transaction if its locks are too large or its sort keys
//!   grow. A restart or a move renews the growth that a lying client can gain.

mod parked;
mod readers;
mod records;
mod reservations;
mod validation;

use std::sync::Arc;

use ramkeep_wire::transaction::{Change, Lock, Priority};
use ramkeep_wire::{KeyHash, TableId};

use crate::state::clock::WallClock;
use crate::state::quotas::Overdraft;
use readers::WaitingReaders;
use records::weight_added;
use reservations::Reservations;
use validation::Absences;

pub(crate) use parked::ParkedRead;
pub(crate) use readers::ReaderKind;
pub(crate) use records::{LockFilter, Records};
pub(crate) use validation::{WatchedKey, Watcher};

/// The unit of locking: a table and a key hash.
pub(crate) type KeyLocation = (TableId, KeyHash);

#[derive(Debug)]
pub(crate) struct Transactions {
    pub(crate) records: Records,
    pub(crate) reservations: Reservations,
    readers: WaitingReaders,
    pub(crate) absences: Absences,
    /// The data that transactions have added beyond the memory's capacity.
    overdraft: Overdraft,
}

impl Transactions {
    pub(crate) fn new(filter: Arc<LockFilter>) -> Self {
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
    pub(crate) fn is_idle(&self) -> bool {
        self.records.is_empty() && self.reservations.is_empty()
    }

    /// Whether no lock, reader or reservation has priority. If so, ends the caller's reservation.
    pub(crate) fn takes_turn(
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

    pub(crate) fn check_invariants(&self) {
        self.records.check_invariants();
        self.reservations.check_invariants();
    }

    /// Whether the commit of `lock` keeps the debt within `limit`. `stored` is the weight of all objects.
    pub(crate) fn overdraw(&mut self, stored: u64, lock: &Lock<'_>, limit: u64) -> bool {
        // Records are transient, so count only what their commits add.
        let size = stored.saturating_sub(self.records.weight) + self.records.adds;
        self.overdraft.take(size, weight_added(lock), limit)
    }
}
