//! The remove. Removing an absent key succeeds with version 0.

use ramkeep_memory::Guard;
use ramkeep_wire::data::{RejectRules, Status};

use super::{Mutation, MutationResult};
use crate::store::{MutationAnswer, Owned, Writer};

impl Mutation<'_> {
    #[inline]
    pub(super) fn remove(&mut self) -> MutationResult {
        if self.is_rejected() {
            return Ok(self.unchanged(Status::Rejected));
        }
        let Some(old) = &self.current else {
            return Ok(self.unchanged(Status::Ok));
        };
        let shown = self.writer.remove_object(self.call, self.owned, old)?;
        Ok(MutationAnswer::appended(old.version, shown))
    }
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
        let removed = Mutation::untracked(self, guard, owned, rules).remove();
        removed.unwrap_or_else(MutationAnswer::from)
    }
}
