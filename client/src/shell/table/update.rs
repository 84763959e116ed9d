//! Compare and swap in a loop.
//!
//! # Invariants
//! 1. At most one write of an update is applied: the loop goes on only after a rejection.
//! 2. All tries together end by one deadline.

use std::time::Duration;

use ramkeep_rpc::clock;
use ramkeep_wire::{TableId, Version};

use crate::error::Error;
use crate::limits::{CONFLICT_DOUBLINGS, CONFLICT_LAST};
use crate::operations::AnyOperation;
use crate::shell::call::{run_single, unexpected};
use crate::shell::shard::Shard;
use crate::types::{NewValue, Object, Operation, Outcome, Reject};

/// See [`Table::update`](crate::Table::update).
pub(crate) async fn update<V: AsRef<[u8]>>(
    shard: &Shard,
    (table, key): (TableId, &[u8]),
    mut change: impl FnMut(Option<&Object>) -> Option<V>,
    time: Duration,
) -> Result<Option<Version>, Error> {
    let deadline = clock::now() + time;
    let left = || deadline.since(clock::now());
    let (mut pause, mut conflicts) = (Duration::ZERO, 0);
    loop {
        let began = clock::now() + pause;
        let old =
            match run_single(shard, AnyOperation::ReadLater { table, key, pause }, left()).await? {
                Outcome::Read(old) => old,
                other => return Err(unexpected(&other)),
            };
        let Some(value) = change(old.as_ref()) else {
            return Ok(None);
        };
        let swap = swap(table, key, old.as_ref(), value.as_ref())?;
        match run_single(shard, swap, left()).await {
            Ok(Outcome::Written(version)) => return Ok(Some(version)),
            Ok(other) => return Err(unexpected(&other)),
            Err(Error::Rejected { .. }) => {}
            Err(error) => return Err(error),
        }
        pause = random_pause(clock::now().since(began), conflicts).min(left() / 2);
        conflicts += 1;
    }
}

/// The write that replaces just `old`. It needs an upgraded cluster only to keep a time to live.
fn swap<'a>(
    table: TableId,
    key: &'a [u8],
    old: Option<&Object>,
    value: &'a [u8],
) -> Result<AnyOperation<'a>, Error> {
    let reject = old.map_or_else(Reject::exists, |old| Reject::unless_version(old.version));
    match old {
        Some(old) if old.is_counter => Err(Error::IsACounter),
        Some(old) if old.ttl.is_some() => Ok(AnyOperation::PutKeepingTtl {
            table,
            key,
            value: NewValue::Bytes(value),
            reject,
        }),
        _ => Ok(AnyOperation::Basic(Operation::Write {
            table,
            key,
            value,
            reject,
        })),
    }
}

/// The pause after a try that `took` so long and lost. It is random, or the same caller would lose
/// each round.
fn random_pause(took: Duration, conflicts: u32) -> Duration {
    let most = took.saturating_mul(1 << conflicts.min(CONFLICT_DOUBLINGS));
    let draw = getrandom::u32().unwrap_or(u32::MAX);
    most.min(CONFLICT_LAST) * draw / u32::MAX
}
