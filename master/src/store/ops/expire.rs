//! The expire and the touch: they write an object again with another deadline.

use ramkeep_wire::WallTime;
use ramkeep_wire::data::Status;

use super::write::ObjectContent;
use super::{Mutation, MutationResult};
use crate::store::Writer;
use crate::store::answer::RefusedOp;
use crate::store::entries::Entries;

/// Bytes that one batch may copy to change deadlines. Without this limit a few bytes of requests
/// could hold the writer's lock for longer than a lease.
const MAX_REWRITTEN: usize = 1 << 20;

pub(super) fn run(
    writer: &mut Writer,
    mutation: &Mutation<'_>,
    expiry: Option<WallTime>,
) -> MutationResult {
    if let Some(rejection) = mutation.rejection(writer) {
        return Ok(rejection);
    }
    let Some(old) = mutation.current else {
        return Ok(mutation.unchanged(writer, Status::Absent));
    };
    if writer.rewritten >= MAX_REWRITTEN {
        return Err(RefusedOp(Status::RetryLater));
    }
    writer.rewritten += old.len;
    writer.verify(mutation.guard, old.reference)?;
    let (hasher, memory) = (writer.hasher, writer.log.memory().clone());
    let object = Entries::new(&hasher, &memory, mutation.guard).object(old.reference);
    let object = object.expect("it was found under this guard");
    let content = ObjectContent {
        value: object.value,
        counter: object.counter,
        expiry,
        version: None,
    };
    writer.put_unless_rejected(mutation, content)
}
