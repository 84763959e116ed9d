//! The increment: adds to a counter. An absent counter counts as 0.
//!
//! A counter has 8 bytes and a flag. Decimal text would grow, so a full master would refuse
//! increments.

use ramkeep_wire::WallTime;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::number;

use super::{Mutation, MutationResult, ObjectContent};
use crate::state::RefusedOp;
use crate::store::engine::CurrentObject;

impl Mutation<'_> {
    /// Adds `operand` (8 bytes, little-endian, two's complement). A sum that does not fit in 64 bits
    /// changes nothing. A counter without a deadline gets `expiry`.
    pub(super) fn increment(&mut self, operand: &[u8], expiry: Option<WallTime>) -> MutationResult {
        let Ok(operand) = operand.try_into().map(i64::from_le_bytes) else {
            return Err(RefusedOp(Status::Invalid));
        };
        if self.is_rejected() {
            return Ok(self.unchanged(Status::Rejected));
        }
        let guard = self.guard;
        let current = self.current;
        let entries = self.writer.entries(guard);
        let of = |old: CurrentObject| {
            let object = entries.object(old.reference)?;
            number(object.value, object.counter)
        };
        let Some(counter) = current.map_or(Some(0), of) else {
            return Ok(self.unchanged(Status::NotACounter));
        };
        if let Some(old) = current {
            self.writer.verify(guard, old.reference)?;
        }
        let Some(sum) = counter.checked_add(operand) else {
            return Ok(self.unchanged(Status::Overflow));
        };
        let content = ObjectContent {
            value: &sum.to_le_bytes(),
            counter: true,
            expiry: current.and_then(|old| old.expiry).or(expiry),
            ..ObjectContent::default()
        };
        self.put(content, Some(sum))
    }
}
