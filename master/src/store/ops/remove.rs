//! The remove. Removing an absent key succeeds with version 0.

use ramkeep_wire::data::Status;

use super::{Mutation, MutationResult};
use crate::state::MutationAnswer;

impl Mutation<'_> {
    #[inline]
    pub(crate) fn remove(&mut self) -> MutationResult {
        if self.is_rejected() {
            return Ok(self.unchanged(Status::Rejected));
        }
        let Some(old) = &self.current else {
            return Ok(self.unchanged(Status::Ok));
        };
        let visibility = self.writer.remove_object(self.call, self.owned, old)?;
        Ok(MutationAnswer::appended(old.version, visibility))
    }
}
