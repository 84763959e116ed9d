//! The increment: adds to a counter. An absent counter counts as 0.

use ramkeep_wire::WallTime;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::Object;

use super::write::ObjectContent;
use super::{Mutation, MutationResult};
use crate::store::Writer;
use crate::store::answer::RefusedOp;
use crate::store::entries::Entries;

/// Adds `operand` (8 bytes, little-endian, two's complement). A sum that does not fit in 64 bits
/// changes nothing. A counter without a deadline gets `expiry`.
pub(super) fn run(
    writer: &mut Writer,
    mutation: &Mutation<'_>,
    operand: &[u8],
    expiry: Option<WallTime>,
) -> MutationResult {
    let Ok(operand) = operand.try_into().map(i64::from_le_bytes) else {
        return Err(RefusedOp(Status::Invalid));
    };
    if let Some(rejection) = mutation.rejection(writer) {
        return Ok(rejection);
    }
    let (guard, current) = (mutation.guard, mutation.current);
    let entries = Entries::new(&writer.hasher, writer.log.memory(), guard);
    let Some(counter) = current.map_or(Some(0), |old| number(&entries.object(old.reference)?))
    else {
        return Ok(mutation.unchanged(writer, Status::NotACounter));
    };
    if let Some(old) = current {
        writer.verify(guard, old.reference)?;
    }
    let Some(sum) = counter.checked_add(operand) else {
        return Ok(mutation.unchanged(writer, Status::Overflow));
    };
    let content = ObjectContent {
        value: &sum.to_le_bytes(),
        counter: true,
        expiry: current.and_then(|old| old.expiry).or(expiry),
        version: None,
    };
    writer.put(mutation, content, Some(sum))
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
