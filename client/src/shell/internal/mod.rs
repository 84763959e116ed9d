//! What the front for Redis clients needs beside the public interface. Any release may change it.

use bytes::Bytes;
use ramkeep_wire::Spot;

use super::call::{run_batch, run_single, unexpected};
use super::{Table, Transaction};
use crate::error::Error;
use crate::internal::Stamp;
use crate::position::ScanPosition;
use crate::types::{Object, Operation, Outcome};

/// Objects with their keys, and the cursor of the next ones unless these are the last.
pub type ScanStep = (Vec<(Bytes, Object)>, Option<u64>);

/// A step of a scan whose position is a number of so many `bits`. The first is 0. It asks each master
/// of the table, and keeps what all of them have covered.
///
/// # Errors
/// As [`Table::read`].
pub async fn scan_step(of: &Table, cursor: u64, bits: u32) -> Result<ScanStep, Error> {
    let (table, shift, mut objects) = (of.id(), u64::BITS - bits, Vec::new());
    if cursor >> bits != 0 {
        return Ok((objects, None));
    }
    let mut next = Some(ScanPosition::at(Spot(cursor << shift)));
    while let Some(from) = next
        .as_ref()
        .filter(|from| from.spot().0 >> shift == cursor)
    {
        let operation = Operation::Scan { table, from };
        let page = match run_single(&of.shard, operation.into(), of.deadline).await? {
            Outcome::Page(page) => *page,
            other => return Err(unexpected(&other)),
        };
        objects.extend(page.objects);
        next = page.next.map(ScanPosition::lowest_first);
    }
    let next = next.map(|from| from.spot().0 >> shift);
    let hasher = *of.shard.lock().session.key_hasher();
    objects.retain(|(key, _)| {
        next.is_none_or(|next| hasher.hash(table, key).spot().0 >> shift < next)
    });
    Ok((objects, next))
}

/// Runs operations of any kinds at once, with the deadline of a table. They take effect in any order.
pub async fn run_all<'o>(
    of: &Table,
    count: usize,
    operation: impl Fn(usize) -> Operation<'o>,
) -> Vec<Result<Outcome, Error>> {
    run_batch(&of.shard, count, operation, |one| one, of.deadline).await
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
    transaction
        .attempt
        .stamp(table.id(), key)
        .ok_or(Error::Conflict)
}

/// See [`Attempt::check_every_read`](crate::internal::Attempt::check_every_read).
pub fn check_every_read(transaction: &mut Transaction) {
    transaction.attempt.check_every_read();
}
