//! What the front for Redis clients needs beside the public interface. Any release may change it.

use bytes::Bytes;
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::eviction::EvictionPolicy;
use ramkeep_wire::indexes::SortedBy;
use ramkeep_wire::limits::LONGEST_WAIT;
use ramkeep_wire::{Micros, ProtocolVersion};

use super::call::{ask, run_batch, run_single};
use super::{Client, Table, Transaction};
use crate::encoded::EncodedOperation;
use crate::error::Error;
use crate::operations::AnyOperation;
use crate::transaction::{PendingChange, Stamp};
use crate::types::Outcome;
use crate::usage::UsageOfMasters;

/// Runs operations of any kinds at once, with the deadline of a table. They take effect in any order.
pub async fn run_all<'o, O: Into<AnyOperation<'o>>>(
    of: &Table,
    count: usize,
    operation: impl Fn(usize) -> O,
) -> Vec<Result<Outcome, Error>> {
    run_batch(&of.shard, count, operation, |one| one, of.deadline).await
}

/// The cluster's version, as far as the client knows it.
#[must_use]
pub fn cluster_version(client: &Client) -> ProtocolVersion {
    let state = client.shards.all[0].lock_own();
    state.map(|state| state.session.cluster_version()).unwrap_or_default()
}

/// Asks the masters of a table for their counts.
///
/// # Errors
/// Those of a read, and [`Error::NeedsUpgrade`].
pub async fn table_usage(of: &Table) -> Result<UsageOfMasters, Error> {
    let run = async |one: &EncodedOperation| run_single(&of.shard, one.into(), of.deadline).await;
    UsageOfMasters::ask(of.id(), |_| None, run).await
}

/// Sets what a table may lose when it is full. Only operators may do that.
///
/// # Errors
/// Those of a request to the coordinators.
pub async fn set_eviction(of: &Table, policy: EvictionPolicy) -> Result<(), Error> {
    ask(&of.shard, Request::SetEviction { table: of.id(), policy }, of.deadline).await.map(drop)
}

/// Changes a key in a transaction without copying any bytes.
pub fn put_shared(transaction: &mut Transaction, table: &Table, key: Bytes, change: PendingChange) {
    transaction.attempt.put_shared(table.id(), key, change);
}

/// Says that nothing depends on a key that the transaction has read.
pub fn ignore_read(transaction: &mut Transaction, table: &Table, key: Bytes) {
    transaction.attempt.ignore_read(table.id(), key);
}

/// Reads a key that the transaction has not changed, and returns its stamp.
///
/// # Errors
/// As [`Transaction::read`].
pub async fn stamp(
    transaction: &mut Transaction,
    table: &Table,
    key: &[u8],
) -> Result<Stamp, Error> {
    transaction.read(table, key).await?;
    transaction.attempt.stamp(table.id(), key).ok_or(Error::Conflict)
}

/// Lets the transaction check even a single read, because the caller has read more that depends on it.
pub fn check_every_read(transaction: &mut Transaction) {
    transaction.attempt.check_every_read();
}

/// Says that the transaction frees more than it adds, so masters admit it even with full memory.
pub fn declare_shrinking(transaction: &mut Transaction) {
    transaction.attempt.declare_shrinking();
}

/// Lets the rest of the transaction, its commit too, take until this time.
pub fn extend_deadline(transaction: &mut Transaction, deadline: Micros) {
    transaction.attempt.extend_deadline(deadline);
}

/// Runs a [wait](EncodedOperation::wait).
///
/// # Errors
/// Those of a read.
pub async fn run_wait(of: &Table, wait: &EncodedOperation) -> Result<Outcome, Error> {
    run_single(
        &of.shards.for_waits()?.all[0],
        wait.into(),
        of.deadline.saturating_add(LONGEST_WAIT),
    )
    .await
}

/// Makes an index with exactly this definition, as a snapshot has it.
///
/// # Errors
/// As [`Table::create_index`].
pub async fn restore_index(of: &Table, name: &str, by: SortedBy) -> Result<(), Error> {
    of.set_index(name, Some(by)).await
}

/// Waits until all locks of a table's client are released, and its waiters have left their queues.
pub async fn finish_locks(of: &Table) {
    let running = of.shards.keeper.lock().take().map(|keeper| keeper.running);
    if let Some(running) = running {
        running.closed().await;
    }
}
