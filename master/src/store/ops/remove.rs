//! The remove. Removing an absent key succeeds with version 0.

use ramkeep_memory::Guard;
use ramkeep_wire::data::{RejectRules, Status};

use super::{Mutation, MutationResult};
use crate::store::{MutationAnswer, Owned, Writer};

#[inline]
pub(super) fn run(writer: &mut Writer, mutation: &Mutation<'_>) -> MutationResult {
    if let Some(rejection) = mutation.rejection(writer) {
        return Ok(rejection);
    }
    let Some(old) = &mutation.current else {
        return Ok(mutation.unchanged(writer, Status::Ok));
    };
    let shown = writer.remove_object(mutation.call, mutation.owned, old)?;
    Ok(MutationAnswer::appended(old.version, shown))
}

impl Writer {
    /// Removes a key's object, unless `rules` refuse. Runs without exactly-once tracking or expiry.
    #[inline]
    pub fn remove(
        &mut self,
        guard: &Guard,
        owned: Owned<'_>,
        rules: RejectRules,
    ) -> MutationAnswer {
        let mutation = Mutation::untracked(self, guard, owned, rules);
        run(self, &mutation).unwrap_or_else(MutationAnswer::from)
    }
}
