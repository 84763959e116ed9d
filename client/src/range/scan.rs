//! A scan whose position is a number, as the cursors of Redis are.

use bytes::Bytes;
use ramkeep_wire::{KeyHasher, Spot, TableId};

use crate::error::Error;
use crate::position::ScanPosition;
use crate::types::{Object, Operation, Outcome, Page};

/// Objects with their keys, and the cursor of the next ones unless these are the last.
pub type ScanStep = (Vec<(Bytes, Object)>, Option<u64>);

/// The memory of a page's objects, in bytes.
#[must_use]
pub fn page_bytes(page: &Page) -> usize {
    let contents = page.objects.iter().map(|(key, object)| key.len() + object.value.len());
    size_of_val(&page.objects[..]) + contents.sum::<usize>()
}

/// Runs one step of a scan whose cursor is `bits` wide and starts at 0. Queries each master of the
/// table, and returns the part that all of them have covered. With `keys`, each master only
/// [lists](ramkeep_wire::data::ScanBounds::keys) that number of keys.
pub async fn scan_step(
    table: TableId,
    cursor: u64,
    bits: u32,
    keys: Option<u32>,
    hasher: impl FnOnce() -> KeyHasher,
    run: impl AsyncFn(Operation<'_>) -> Result<Outcome, Error>,
) -> Result<ScanStep, Error> {
    let shift = u64::BITS - bits;
    let mut objects = Vec::new();
    if cursor >> bits != 0 {
        return Ok((objects, None));
    }
    let mut next = Some(ScanPosition::at(Spot(cursor << shift), keys));
    while let Some(from) = next.as_ref().filter(|from| from.spot().0 >> shift == cursor) {
        let operation = Operation::Scan { table, from };
        let page = match run(operation).await? {
            Outcome::Page(page) => *page,
            _ => return Err(Error::unexpected("a page of a scan")),
        };
        objects.extend(page.objects);
        next = page.next.map(ScanPosition::lowest_first);
    }
    let next = next.map(|from| from.spot().0 >> shift);
    let hasher = hasher();
    // The cursor is that of the master which is furthest behind. The next step returns what the
    // others have sent beyond it.
    objects.retain(|(key, _)| {
        next.is_none_or(|next| hasher.hash(table, key).spot().0 >> shift < next)
    });
    Ok((objects, next))
}
