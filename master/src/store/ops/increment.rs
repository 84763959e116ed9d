//! The increment: adds to a counter. An absent counter counts as 0.

use ramkeep_wire::WallTime;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::Object;

use super::{Mutation, MutationResult, ObjectContent};
use crate::store::answer::RefusedOp;
use crate::store::entries::Entries;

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
        let (guard, current) = (self.guard, self.current);
        let entries = Entries::new(&self.writer.hasher, self.writer.log.memory(), guard);
        let Some(counter) = current.map_or(Some(0), |old| number(&entries.object(old.reference)?))
        else {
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
            version: None,
        };
        self.put(content, Some(sum))
    }
}

/// The number of a counter, or of text that is just what printing an `i64` gives.
fn number(object: &Object<'_>) -> Option<i64> {
    if object.counter {
        return object.value.try_into().ok().map(i64::from_le_bytes);
    }
    match object.value {
        [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => {
            str::from_utf8(object.value).ok()?.parse().ok()
        }
        _ => None,
    }
}
