//! Collects the crashed master's completions, and adds the live ones to this store at the end.

use ramkeep_wire::LogPosition;
use ramkeep_wire::entry::{Completion, NewEntry};

use super::error::{ReplayError, waits};
use super::scope::Scope;
use crate::mutants;
use crate::store::calls::Completions;
use crate::store::writer::Writer;

/// Completions appended under one hold of the writer's lock.
const APPENDED_AT_ONCE: usize = 256;
/// Bytes of memory for one collected completion.
pub(super) const CALL_BYTES: u64 = 64;

/// Keeps the completion at `at` if its client may still retry the call here. Its ack id is applied
/// in any case.
#[inline]
pub(super) fn note(
    calls: &mut Completions,
    scope: &Scope,
    completion: &Completion,
    at: LogPosition,
) {
    let wanted = calls.apply_ack(completion);
    if wanted && scope.counts(completion.table, completion.hash, at) == Some(true) {
        calls.replayed(completion, LogPosition::ZERO, None);
    }
}

/// Appends some of the collected completions. Returns false if the caller must call again.
pub(super) fn append(writer: &mut Writer, calls: &mut Completions) -> Result<bool, ReplayError> {
    for _ in 0..APPENDED_AT_ONCE {
        let Some(completion) = calls.pop() else {
            return Ok(true);
        };
        if mutants::COMPLETIONS_NOT_REPLAYED.is_planted()
            || !writer.completions.apply_ack(&completion)
        {
            continue;
        }
        let entry = NewEntry::Completion(completion);
        match writer.append(&[entry], 0, 0) {
            Ok(appended) => {
                let slot = Some(writer.log.head_slot());
                writer.completions.replayed(&completion, appended.end, slot);
            }
            Err(refused) => {
                calls.replayed(&completion, LogPosition::ZERO, None);
                return waits(refused).map(|()| false);
            }
        }
    }
    Ok(calls.len() == 0)
}
