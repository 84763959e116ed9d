//! Expire and touch: both rewrite an object with a new deadline.
//!
//! # Limits
//! - A corrupt entry in the open head cannot be repaired. `expire` and `increment` copy it under a
//!   new checksum.

use ramkeep_wire::WallTime;
use ramkeep_wire::data::Status;

use super::{Mutation, MutationResult, ObjectContent};
use crate::state::Entries;

impl Mutation<'_> {
    pub(super) fn expire(&mut self, expiry: Option<WallTime>) -> MutationResult {
        if self.is_rejected() {
            return Ok(self.unchanged(Status::Rejected));
        }
        let Some(old) = self.current else {
            return Ok(self.unchanged(Status::Absent));
        };
        self.writer.verify(self.guard, old.reference)?;
        let hasher = self.writer.hasher();
        let memory = self.writer.log().memory().clone();
        let object = Entries::new(&hasher, &memory, self.guard).object(old.reference);
        let object = object.expect("it was found under this guard");
        let content = ObjectContent {
            value: object.value,
            counter: object.counter,
            expiry,
            ..ObjectContent::default()
        };
        self.write(content)
    }
}
