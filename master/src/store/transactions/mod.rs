//! A master's part in transactions (`docs/design/transactions.md`). The prepare is in `ops/`.
//!
//! # Invariants
//! 1. A key stays locked from its yes until its decision is applied. Nothing else changes a locked
//!    key, and nothing reads a key that is locked for a change (SAFETY 66).
//! 2. Locks and commit records are objects in the log. [`Records`] only follows the index.

mod decide;
mod overdraft;
mod readers;
mod records;
mod reservations;
mod term;
mod votes;
mod watch;

use std::sync::Arc;

use ramkeep_memory::Guard;
use ramkeep_wire::transaction::{Participant, RecordKind};
use ramkeep_wire::{KeyHash, TableId};

pub(super) use decide::CertainChange;
pub(super) use readers::{ReaderKind, WaitingReaders};
pub(super) use records::{LockFilter, Records};
pub(super) use reservations::Reservations;
pub(super) use term::WallTerm;
pub(super) use watch::{Absences, WatchedKey};

use super::entries::{Entries, LocatedObject};
use super::room::Overdraft;
use super::tablets::Owned;

/// A key, as far as locks tell keys apart.
pub(super) type KeyPlace = (TableId, KeyHash);

/// What the writer knows of transactions.
#[derive(Debug)]
pub(super) struct Transactions {
    pub(super) records: Records,
    pub(super) reservations: Reservations,
    pub(super) readers: WaitingReaders,
    pub(super) absences: Absences,
    /// What transactions have added beyond the capacity of the memory.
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
}

impl super::Store {
    /// A record of a participant.
    pub(super) fn record<'g>(
        &'g self,
        guard: &'g Guard,
        participant: &Participant,
        kind: RecordKind,
    ) -> Option<LocatedObject<'g>> {
        let key = participant.key(kind);
        let entries: Entries<'g> = self.entries(guard);
        entries.find(self.index(), Owned::of_record(participant, &key))
    }
}
