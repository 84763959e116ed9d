//! Collects the crashed master's completions, and adds the live ones to this store at the end.

use ramkeep_wire::LogPosition;
use ramkeep_wire::entry::Completion;

use super::scope::Scope;
use crate::state::{Completions, ReplayError, retry_or_fail};
use crate::store::engine::Writer;

/// Completions appended under one hold of the writer's lock.
const APPEND_BATCH: usize = 256;
/// Bytes of memory for one collected completion.
pub(super) const CALL_BYTES: u64 = 64;

/// Keeps the completion at `at` if its call belongs to a replayed tablet, and its client may still retry the
/// call. In any case, drops the earlier completions whose replies this one acknowledges.
#[inline]
pub(super) fn record(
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
    for _ in 0..APPEND_BATCH {
        let Some(completion) = calls.pop() else {
            return Ok(true);
        };
        if let Err(refused) = writer.replay_completion(&completion) {
            calls.replayed(&completion, LogPosition::ZERO, None);
            return retry_or_fail(refused).map(|()| false);
        }
    }
    Ok(calls.len() == 0)
}
