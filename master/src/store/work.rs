//! Counts the work that is done under the writer's lock (`docs/design/write-path.md`).
//!
//! # Invariants
//! 1. Whatever holds the lock for many objects stops after the object that spends its [`WorkBudget`]
//!    (SAFETY 83). So a hold does at most [`MAX_WORK`], and the work of one object.
//! 2. Work is charged where it is done, so no caller needs to know what an object will cost.

use std::cell::Cell;

use ramkeep_wire::KeyHash;
use ramkeep_wire::limits::MAX_WORK;

use super::entries::Entries;
use super::{Store, Writer};
use crate::index::{EntryHashes, Reference};
use crate::mutants;

/// The work of looking at an object, beside the bytes of its key: a cache miss.
const LOOK: u64 = 24;
/// The work of adding a sort key to an index or removing it, beside its bytes.
const INDEX_CHANGE: u64 = 256;

/// The work of looking at an object and hashing its key.
#[inline]
pub(super) fn of_look(key: &[u8]) -> u64 {
    LOOK + key.len() as u64
}

/// The work of changing an entry of a sorted index.
pub(super) fn of_index_change(sort_key: &[u8]) -> u64 {
    INDEX_CHANGE + sort_key.len() as u64
}

/// The work that a step may do, as the count at which it must stop.
#[derive(Clone, Copy, Debug)]
pub struct WorkBudget(u64);

impl Writer {
    /// All work since the start.
    #[inline]
    pub(super) fn work(&self) -> u64 {
        let log = &self.account.cleaning;
        log.written + log.relocated + self.charged
    }

    /// Counts work other than appending to the log, which the account counts.
    #[inline]
    pub(super) fn charge(&mut self, work: u64) {
        self.charged += work;
    }

    /// A budget that begins now. It also counts what other threads do between two holds.
    #[must_use]
    pub fn budget(&self) -> WorkBudget {
        WorkBudget(self.work() + MAX_WORK)
    }

    /// Whether a step must stop.
    #[must_use]
    #[inline]
    pub fn has_spent(&self, budget: WorkBudget) -> bool {
        self.work() >= budget.0 && !mutants::WORK_WITHOUT_BUDGET.is_planted()
    }
}

impl Store {
    /// All work that was done under the writer's lock, in the unit of [`MAX_WORK`].
    #[must_use]
    pub fn work(&self) -> u64 {
        self.writer().work()
    }
}

/// Gives the hash index the hashes for its splits and merges, and counts that work.
pub(super) struct CountedHashes<'g> {
    entries: Entries<'g>,
    work: Cell<u64>,
}

impl<'g> CountedHashes<'g> {
    #[inline]
    pub(super) fn new(entries: Entries<'g>) -> Self {
        let work = Cell::new(0);
        Self { entries, work }
    }

    #[inline]
    pub(super) fn work(&self) -> u64 {
        self.work.get()
    }
}

impl EntryHashes for CountedHashes<'_> {
    fn hash_of(&self, reference: Reference) -> Option<KeyHash> {
        let object = self.entries.object(reference)?;
        self.work.set(self.work() + of_look(object.key));
        Some(self.entries.hash(&object))
    }

    #[inline]
    fn prefetch_key(&self, reference: Reference) {
        self.entries.prefetch_key(reference);
    }
}
