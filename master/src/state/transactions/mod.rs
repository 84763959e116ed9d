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
mod queues;
mod readers;
mod records;
mod reservations;
mod validation;

use std::sync::Arc;

use ramkeep_wire::data::RejectRules;
use ramkeep_wire::transaction::{Change, Lock, Priority, UseMode};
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

/// The mode in which a commit uses a key. `takes_lock` is false if the commit has one phase.
pub(crate) fn mode_of(change: Change, rules: RejectRules, takes_lock: bool) -> UseMode {
    match change {
        Change::Read => UseMode::Shared,
        _ if takes_lock || rules != RejectRules::default() => UseMode::Exclusive,
        _ => UseMode::Blind,
    }
}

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
        mode: UseMode,
        priority: Priority,
        wall: WallClock<'_>,
    ) -> bool {
        !self.records.is_closing(location.0)
            && !self.is_blocked(location, mode, wall)
            && (self.reservations.is_empty()
                || self.reservations.take_turn(location, priority, mode, wall.now()))
    }

    /// Whether a lock or a starving reader keeps even the oldest transaction from using a key.
    fn is_blocked(&mut self, location: KeyLocation, mode: UseMode, wall: WallClock<'_>) -> bool {
        self.records.excludes(location, mode)
            || (mode != UseMode::Shared && self.readers.pause(location, wall))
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
