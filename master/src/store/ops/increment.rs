//! The increment: adds to a counter. An absent counter counts as 0.
//!
//! A counter has 8 bytes and a flag. Decimal text would grow, so a full master would refuse
//! increments.

use ramkeep_wire::WallTime;
use ramkeep_wire::data::{Addition, Status};
use ramkeep_wire::entry::number;

use super::{Mutation, MutationResult, ObjectContent};
use crate::state::{MutationAnswer, RefusedOp};
use crate::store::engine::CurrentObject;

impl Mutation<'_> {
    /// Applies the [`Addition`] in `operand`. A counter without a deadline gets `expiry`.
    pub(super) fn increment(&mut self, operand: &[u8], expiry: Option<WallTime>) -> MutationResult {
        let addition = Addition::read(operand).ok_or(RefusedOp(Status::Invalid))?;
        if self.is_rejected() {
            return Ok(self.unchanged(Status::Rejected));
        }
        let sum = match self.sum(addition) {
            Ok(sum) => sum,
            Err(failure) => return Ok(failure),
        };
        let content = ObjectContent {
            value: &sum.to_le_bytes(),
            counter: true,
            expiry: self.current.and_then(|old| old.expiry).or(expiry),
            ..ObjectContent::default()
        };
        self.put(content, Some(sum))
    }

    /// The key's counter after `addition`, which is not written yet. A failure shows something of
    /// the counter, so its answer waits until that is durable, as a read does.
    pub(super) fn sum(&mut self, addition: Addition) -> Result<i64, MutationAnswer> {
        if let Some(old) = self.current {
            self.writer.verify(self.guard, old.reference)?;
        }
        let entries = self.writer.entries(self.guard);
        let counter_of = |old: CurrentObject| {
            let object = entries.object(old.reference)?;
            number(object.value, object.counter)
        };
        let sum = addition.apply(self.current.map_or(Some(0), counter_of));
        planted::hook!(BOUNDS_BEFORE_DURABLE => return sum.map_err(MutationAnswer::refused));
        sum.map_err(|status| self.unchanged(status))
    }
}
