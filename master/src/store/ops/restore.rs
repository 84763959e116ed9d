//! The restore: an operator's write that brings its own version and deadline.
//!
//! # Invariants
//! 1. A restored version is above every entry of its key in the log, so it wins in a replay. Where the
//!    master cannot tell, it refuses, unless the operator vouches that the key has no entry.
//! 2. The log records a safe version above a restored object before it has the object.
//! 3. Sorted indexes are evicted for a restored object, as for a replayed one.
//!
//! A *marker* is an empty object that is the first of its key, and whose deadline is the start of 1970.
//! Nobody could ever read it, so it is not stored, and only reserves versions for its table.

use ramkeep_wire::data::{RejectRules, Status};
use ramkeep_wire::entry::{OPTIONAL_LEN, object_len};
use ramkeep_wire::limits::MAX_RESTORED_VERSION;
use ramkeep_wire::{Version, WallTime};

use super::{Mutation, MutationResult, ObjectContent};
use crate::state::{MutationAnswer, RefusedOp, SortedIndexes, charged_len};
use crate::store::engine::make_room;

impl Mutation<'_> {
    /// Writes an object at `version`, if the key has not reached that version.
    #[inline(never)]
    pub(super) fn restore(
        &mut self,
        mut content: ObjectContent<'_>,
        version: Version,
        expiry: Option<WallTime>,
    ) -> MutationResult {
        if !(1..=MAX_RESTORED_VERSION).contains(&version.0) {
            return Err(RefusedOp(Status::Invalid));
        }
        if self.rules.exists && content.value.is_empty() && expiry == Some(WallTime(0)) {
            return self.restore_marker(version);
        }
        if let Some((status, version)) = self.version_conflict(version) {
            let visibility = self.unchanged(status).visibility;
            return Ok(MutationAnswer::new(status, version, visibility));
        }
        let writer = &mut *self.writer;
        let key = self.owned.key();
        let entry =
            charged_len(key.len(), object_len(key.len(), content.value.len()) + OPTIONAL_LEN);
        make_room(writer, entry, SortedIndexes::max_cost(key));
        writer.begin_restore(self.owned.table(), version)?;
        content.version = Some(version);
        content.expiry = expiry;
        // The version in the item's rules is the one to restore, not a condition.
        self.rules = RejectRules::default();
        self.write(content)
    }

    /// Reserves the versions from `wanted` on. The answer has the version that a new key of the table
    /// would get, so a marker of version 1 only asks for that.
    fn restore_marker(&mut self, wanted: Version) -> MutationResult {
        let table = self.owned.table();
        let first = self.writer.first_version_of(table);
        if wanted <= first {
            return Ok(MutationAnswer { version: first, ..self.unchanged(Status::Ok) });
        }
        let end = self.writer.reserve_versions(table, wanted)?;
        // The log gets no completion, because a repeated call does no harm.
        Ok(MutationAnswer::new(Status::Ok, wanted, self.writer.ack_visibility(end)))
    }

    /// The status and version of the refusal, if the key may have reached `version`.
    fn version_conflict(&self, version: Version) -> Option<(Status, Version)> {
        let removals = self.writer.removals();
        let owned = self.owned;
        let removed = removals.of_table(owned.table());
        planted::hook!(RESTORE_BELOW_REMOVAL => self.current?);
        match self.current {
            Some(old) if self.rules.exists => Some((Status::Rejected, old.version)),
            Some(old) => (version <= old.version).then_some((Status::Rejected, old.version)),
            None if version <= removals.of_key(owned) => Some((Status::Rejected, Version(0))),
            None if self.rules.exists => None,
            None => (version <= removed).then_some((Status::BelowRemoval, removed)),
        }
    }
}
