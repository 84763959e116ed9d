//! Versions that a restore has reserved for a table, so that it repeats none of the table it replaces.
//!
//! The safe version belongs to the whole master. If a restore simply raised it, the old table would
//! follow, because that takes writes until it is dropped. So a reservation waits for the first ordinary
//! write to the new table, which comes only after that drop (rule `drop-before-replacing`):
//!
//! ```text
//!  step                        safe version   the key gets
//!  reserve 2^40 for table 9    1
//!  write k in old table 4      1              8
//!  drop 4, rename 9            1
//!  write k in table 9          2^40           2^40
//! ```
//!
//! # Invariants
//! 1. No ordinary write to a table gets a version below its reservation (rule `restore-reuses-no-version`).
//! 2. The log records a reservation as a safe version. So after a recovery or a move, the next owner
//!    uses it at once, for all its tables. The coordinators then order higher versions
//!    (`coordinator/src/state/spare_versions.rs`).

use ramkeep_wire::entry::NewEntry;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{LogPosition, TableId, Version};

use super::{Store, Writer};
use crate::state::RefusedOp;

impl Writer {
    /// The version that a new key of this table would get.
    pub(crate) fn first_version_of(&self, table: TableId) -> Version {
        let reserved = self.reserved_versions.get(&table).copied();
        self.log.safe_version().max(reserved.unwrap_or_default())
    }

    /// Reserves the versions from `first` on for a table. Returns the end of the log's record.
    pub(crate) fn reserve_versions(
        &mut self,
        table: TableId,
        first: Version,
    ) -> Result<LogPosition, RefusedOp> {
        let end = self.append(&[NewEntry::SafeVersion(first)], 0, 0)?.end;
        self.log.record_safe_version(first);
        self.reserved_versions.insert(table, first);
        self.last_reservation = end;
        Ok(end)
    }

    /// Raises the safe version to the table's reservation, if it has one.
    #[inline]
    pub(crate) fn use_reserved_versions(&mut self, table: TableId) {
        planted::hook!(RESTORE_REPEATS_VERSIONS => return);
        if !self.reserved_versions.is_empty()
            && let Some(first) = self.reserved_versions.remove(&table)
        {
            self.log.raise_safe_version(first);
        }
    }
}

impl Store {
    /// Reserves for each of these tablets the versions from the one beside it on. Returns the served tablets whose
    /// reservation is synced, and requests that sync.
    pub fn reserve_and_sync(&self, tablets: &[(TabletGrant, Version)]) -> Vec<TabletGrant> {
        let mut writer = self.writer();
        let served = self.tablets();
        let may_append = self.write_refusal().is_none();
        let mut reserved = Vec::new();
        for &(range, first) in tablets {
            if served.owns_range(range.table, range.first, range.last)
                && (first <= writer.first_version_of(range.table)
                    || (may_append && writer.reserve_versions(range.table, first).is_ok()))
            {
                reserved.push(range);
            }
        }
        if self.durability().synced_position() < writer.last_reservation {
            self.durability().await_sync(writer.log.appended_position());
            reserved.clear();
        }
        reserved
    }
}
