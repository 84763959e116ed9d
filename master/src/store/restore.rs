//! The restore: an operator's write that brings its own version and deadline.
//!
//! # Invariants
//! 1. A restored version is above every entry of its key in the log, so it wins in a replay.
//! 2. The log records a safe version above a restored object before it has the object.

use ramkeep_memory::Guard;
use ramkeep_wire::Version;
use ramkeep_wire::data::{Item, RejectRules, Status};
use ramkeep_wire::entry::NewEntry;
use ramkeep_wire::limits::MAX_RESTORED_VERSION;

use super::answer::{MutationAnswer, RefusedOp};
use super::completions::Fresh;
use super::tablets::Owned;
use super::writer::{CurrentObject, ObjectContent, Writer};
use crate::mutants;

impl Writer {
    /// Writes an object at the item's version, if the key has not reached that version.
    #[inline(never)]
    pub(super) fn restore_as(
        &mut self,
        call: Option<Fresh>,
        guard: &Guard,
        owned: Owned<'_>,
        current: Option<CurrentObject>,
        item: &Item<'_>,
    ) -> MutationAnswer {
        let (version, expiry) = item.restored();
        if !(1..=MAX_RESTORED_VERSION).contains(&version.0) {
            return MutationAnswer::refused(Status::Invalid);
        }
        if let Some((status, version)) = self.obstacle(owned, current, version) {
            return MutationAnswer::new(status, version, self.seen(current.as_ref()));
        }
        self.removals.remember_keys(owned.table());
        if version >= self.log.safe_version() {
            let safe = NewEntry::SafeVersion(version.next());
            if let Err(RefusedOp(status)) = self.append(&[safe], 0, 0) {
                return MutationAnswer::refused(status);
            }
            self.log.raise_safe_version(version.next());
        }
        let content = ObjectContent {
            value: item.value,
            counter: item.attributes.counter,
            expiry,
            version: Some(version),
        };
        self.write_as(call, guard, owned, current, content, RejectRules::default())
    }

    /// The status and version of the refusal, if the key may have reached `version`.
    fn obstacle(
        &self,
        owned: Owned<'_>,
        current: Option<CurrentObject>,
        version: Version,
    ) -> Option<(Status, Version)> {
        let removed = self.removals.of_table(owned.table());
        match current {
            Some(old) => (version <= old.version).then_some((Status::Rejected, old.version)),
            None if mutants::RESTORE_BELOW_REMOVAL.is_planted() => None,
            None if version <= self.removals.of_key(owned) => Some((Status::Rejected, Version(0))),
            None => (version <= removed).then_some((Status::BelowRemoval, removed)),
        }
    }
}
