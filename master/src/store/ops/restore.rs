//! The restore: an operator's write that brings its own version and deadline.
//!
//! # Invariants
//! 1. A restored version is above every entry of its key in the log, so it wins in a replay.
//! 2. The log records a safe version above a restored object before it has the object.

use ramkeep_wire::Version;
use ramkeep_wire::data::{Item, RejectRules, Status};
use ramkeep_wire::entry::NewEntry;
use ramkeep_wire::limits::MAX_RESTORED_VERSION;

use super::write::ObjectContent;
use super::{Mutation, MutationResult};
use crate::mutants;
use crate::store::answer::RefusedOp;
use crate::store::{MutationAnswer, Writer};

/// Writes an object at the item's version, if the key has not reached that version.
#[inline(never)]
pub(super) fn run(writer: &mut Writer, mutation: &Mutation<'_>, item: &Item<'_>) -> MutationResult {
    let (version, expiry) = item.restored();
    if !(1..=MAX_RESTORED_VERSION).contains(&version.0) {
        return Err(RefusedOp(Status::Invalid));
    }
    if let Some((status, version)) = obstacle(writer, mutation, version) {
        return Ok(MutationAnswer {
            version,
            ..mutation.unchanged(writer, status)
        });
    }
    writer.removals.remember_keys(mutation.owned.table());
    if version >= writer.log.safe_version() {
        writer.append(&[NewEntry::SafeVersion(version.next())], 0, 0)?;
        writer.log.raise_safe_version(version.next());
    }
    let content = ObjectContent {
        value: item.value,
        counter: item.attributes.counter,
        expiry,
        version: Some(version),
    };
    let rules = RejectRules::default();
    writer.put_unless_rejected(&Mutation { rules, ..*mutation }, content)
}

/// The status and version of the refusal, if the key may have reached `version`.
fn obstacle(
    writer: &Writer,
    mutation: &Mutation<'_>,
    version: Version,
) -> Option<(Status, Version)> {
    let (removals, owned) = (&writer.removals, mutation.owned);
    let removed = removals.of_table(owned.table());
    match mutation.current {
        Some(old) => (version <= old.version).then_some((Status::Rejected, old.version)),
        None if mutants::RESTORE_BELOW_REMOVAL.is_planted() => None,
        None if version <= removals.of_key(owned) => Some((Status::Rejected, Version(0))),
        None => (version <= removed).then_some((Status::BelowRemoval, removed)),
    }
}
