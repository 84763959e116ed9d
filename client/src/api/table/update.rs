//! Compare and swap in a loop.
//!
//! # Invariants
//! 1. At most one write of an update is applied: the loop goes on only after a rejection, or in a
//!    restored table.
//! 2. All attempts share one deadline.

use std::time::Duration;

use ramkeep_rpc::clock;
use ramkeep_wire::{Backoff, TableId, Version};

use super::{Table, written_outcome};
use crate::error::Error;
use crate::limits::{CONFLICT_DOUBLINGS, MAX_CONFLICT_BACKOFF};
use crate::operations::AnyOperation;
use crate::runtime::call::run_single;
use crate::types::{NewValue, Object, Operation, Reject};

impl Table {
    /// Atomically replaces a key's value with the result of `change`, and returns the new version. The object
    /// keeps its time to live. `change` gets the current object, or `None` if there is none. If `change`
    /// returns `None`, nothing is written or removed, and the call returns `None`.
    ///
    /// If another client changes the object first, `change` runs again after a short random
    /// backoff, so it should have no side effects. The deadline covers all attempts.
    ///
    /// ```
    /// # async fn append(table: ramkeep_client::Table) -> Result<(), ramkeep_client::Error> {
    /// let version = table.update("stops", |old| {
    ///     let stops = old.map_or(&[][..], |old| &old.value);
    ///     Some([stops, b"FRA,"].concat())
    /// }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Table::write`]. [`Error::IsACounter`] if `change` returns a value for a counter.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the write may still be applied, at most once.
    pub async fn update<V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<&Object>) -> Option<V>,
    ) -> Result<Option<Version>, Error> {
        let key = key.as_ref();
        let deadline = clock::now() + self.deadline;
        let left = || deadline.since(clock::now());
        let mut pause = Duration::ZERO;
        let mut conflicts = 0;
        loop {
            let began = clock::now() + pause;
            let table = self.id();
            let read = AnyOperation::ReadLater { table, key, pause };
            let old = match run_single(&self.shard, read, left()).await {
                Err(Error::TableNotFound) => {
                    self.shards.follow_restore(table, deadline).await?;
                    continue;
                }
                read => read?.into_object()?,
            };
            let Some(value) = change(old.as_ref()) else {
                return Ok(None);
            };
            let swap = swap(table, key, old.as_ref(), value.as_ref())?;
            match written_outcome(run_single(&self.shard, swap, left()).await) {
                Err(Error::Rejected { .. }) => {}
                // The restored table may have another value under the same version.
                Err(Error::TableNotFound) => self.shards.follow_restore(table, deadline).await?,
                written => return written.map(Some),
            }
            // Half of the remaining time stays for the next attempt.
            pause = jittered_backoff(clock::now().since(began), conflicts).min(left() / 2);
            conflicts += 1;
        }
    }
}

/// The write that replaces just `old`. It keeps the time to live.
fn swap<'a>(
    table: TableId,
    key: &'a [u8],
    old: Option<&Object>,
    value: &'a [u8],
) -> Result<AnyOperation<'a>, Error> {
    let reject = old.map_or_else(Reject::exists, |old| Reject::unless_version(old.version));
    match old {
        Some(old) if old.is_counter => Err(Error::IsACounter),
        Some(old) if old.ttl.is_some() => {
            Ok(AnyOperation::PutKeepingTtl { table, key, value: NewValue::Bytes(value), reject })
        }
        _ => Ok(AnyOperation::Basic(Operation::Write { table, key, value, reject })),
    }
}

/// The backoff after a conflict, scaled by the time that the attempt `took`. Without jitter, the
/// same caller would lose each round.
fn jittered_backoff(took: Duration, conflicts: u32) -> Duration {
    let backoff = Backoff { min: took, max: MAX_CONFLICT_BACKOFF };
    let draw = getrandom::u32().unwrap_or(u32::MAX);
    backoff.delay(conflicts.min(CONFLICT_DOUBLINGS)) * draw / u32::MAX
}
