//! What the front for Redis clients needs beside the public interface. Any release may change it.

use super::call::run_batch;
use super::{Client, Table, Transaction};
use crate::error::Error;
use crate::transaction::Stamp;
use crate::types::{Operation, Outcome};

/// Runs operations of any kinds at once, with the deadline of a table. They take effect in any order.
pub async fn run_all<'o>(
    of: &Table,
    count: usize,
    operation: impl Fn(usize) -> Operation<'o>,
) -> Vec<Result<Outcome, Error>> {
    run_batch(&of.shard, count, operation, |one| one, of.deadline).await
}

/// Whether the client knows that its cluster has transactions.
#[must_use]
pub fn has_transactions(client: &Client) -> bool {
    client.shards.all[0].lock_own().is_ok_and(|state| state.session.has_transactions())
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
