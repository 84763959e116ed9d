//! Writes rows in batches, and counts what the cluster has acknowledged.
//!
//! # Invariants
//! 1. Of the rows with one key, the last one stays.
//! 2. All rows before an unreadable row are stored, and none after it. A collection that still lacks
//!    parts there is not.
//! 3. Each row is first written only if its key is absent, because the result of a plain write does not
//!    say whether it overwrote an object. That also works for a client that may not read.

use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};
use ramkeep_client::internal::{EncodedOperation, run_all};
use ramkeep_client::{Error, NewObject, NewValue, Operation, Outcome, Reject, Table};
use ramkeep_command_runtime::shortages::write_failed;
use ramkeep_command_runtime::{ConnectArgs, Failure};
use ramkeep_wire::plural;
use ramkeep_wire::redis_keys::HashDeadlines;

use super::collections::{CollectionRows, PartRows, ReadyCollection};
use super::feed::{RowWriter, feed};
use super::positions::{PresentRows, absent_rows, is_stored, key_taken};
use super::row::Row;
use super::rows::Rows;
use super::{LoadTotals, TotalsWarning};
use crate::StepProgress;

/// What a load does with the objects that the table has under its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExistingObjects {
    Overwrite,
    /// The load fails, unless they are the same as its rows.
    Protect,
}

/// What the key of a stored row had before.
#[derive(Clone, Copy)]
pub(super) enum FormerContent {
    Nothing,
    AnObject,
    TheRow,
}

/// The result for one row. A protected object gives [`Error::Rejected`].
type RowResult = Result<FormerContent, Error>;

/// A row that the cluster has not stored.
pub(super) struct UnstoredRow {
    row: Row,
    error: Error,
    /// The number of rows before it.
    before: usize,
}

/// A load that gives its objects new versions, and what it has stored so far.
pub(super) struct PlainLoad<'a> {
    connect: &'a ConnectArgs,
    table: &'a Table,
    existing: ExistingObjects,
    totals: LoadTotals,
    /// The first line whose key an earlier row had.
    first_repeat: Option<u64>,
    /// Hashes of the keys, to save memory. A collision changes only the counts.
    keys: HashSet<u64>,
}

impl<'a> PlainLoad<'a> {
    pub(super) fn new(
        connect: &'a ConnectArgs,
        table: &'a Table,
        existing: ExistingObjects,
    ) -> Self {
        let totals = LoadTotals::default();
        Self { connect, table, existing, totals, first_repeat: None, keys: HashSet::new() }
    }

    /// Stores rows up to the end or the first failure.
    pub(super) async fn run(
        &mut self,
        rows: Rows,
        large: &mut CollectionRows<'_>,
        progress: &dyn StepProgress,
    ) -> Result<(LoadTotals, TotalsWarning), Failure> {
        let (rows, present) = match self.existing {
            ExistingObjects::Overwrite => (rows, PresentRows::default()),
            ExistingObjects::Protect => {
                let compared = absent_rows(self.table, rows, progress).await;
                compared.map_err(|failure| failure.because("nothing is stored"))?
            }
        };
        let unreadable = feed(self, rows, large, progress).await?;
        self.totals.rows += present.rows;
        self.totals.present += present.rows;
        self.totals.bytes += present.bytes;
        if let Some(why) = unreadable {
            let stored = format!("{}, all before this line", self.totals.rows);
            return Err(self.with_counts(Failure::new(why), &stored));
        }
        self.count_parts(large.finish().await?);
        let LoadTotals { rows, replaced, .. } = self.totals;
        let warning = self.first_repeat.map(|line| {
            let message = format!(
                "{replaced} of {rows} rows replaced an earlier row with the same key, first on \
                 line {line}; to keep all rows, load them into an empty table with --key \
                 COLUMN,COLUMN or --key :line"
            );
            ("replaced", message)
        });
        Ok((self.totals.clone(), warning))
    }

    fn count_parts(&mut self, parts: PartRows) {
        self.totals.rows += parts.rows;
        self.totals.bytes += parts.bytes;
    }

    fn count_row(&mut self, row: &Row, former: FormerContent) {
        self.totals.rows += 1;
        self.totals.bytes += row.size();
        let is_repeat = !self.keys.insert(self.keys.hasher().hash_one(&row.key));
        match former {
            _ if is_repeat => {
                self.totals.replaced += 1;
                self.first_repeat.get_or_insert(row.line);
            }
            FormerContent::Nothing => {}
            FormerContent::AnObject => self.totals.overwritten += 1,
            FormerContent::TheRow => self.totals.present += 1,
        }
    }

    /// Adds what the load has changed to its failure.
    fn with_counts(&self, failure: Failure, stored: &str) -> Failure {
        let failure = failure.because(format_args!("rows stored: {stored}"));
        match self.totals.overwritten {
            0 => failure,
            overwritten => failure.because(format_args!("objects overwritten: {overwritten}")),
        }
    }

    async fn failure(&self, line: u64, error: &Error) -> Failure {
        let failure = write_failed(self.connect, self.table.name(), error).await;
        failure.within(format_args!("line {line}"))
    }
}

impl<'a> RowWriter<'a> for PlainLoad<'a> {
    type Written = Vec<(Row, RowResult)>;
    type Failed = UnstoredRow;
    const MERGES_ROWS: bool = true;

    fn write(&self, batch: Vec<Row>) -> LocalBoxFuture<'a, Self::Written> {
        Box::pin(put_rows(self.table, batch, self.existing))
    }

    fn count(&mut self, written: Self::Written) -> Option<UnstoredRow> {
        let mut first = None;
        for (row, result) in written {
            match result {
                Ok(former) => self.count_row(&row, former),
                Err(error) => {
                    first.get_or_insert(UnstoredRow { row, error, before: self.totals.rows });
                }
            }
        }
        first
    }

    async fn explain(&self, failed: UnstoredRow) -> Failure {
        let UnstoredRow { row, error, before } = failed;
        let failure = match error {
            Error::Rejected { .. } => key_taken(self.table, &row),
            _ => self.failure(row.line, &error).await,
        };
        let after = self.totals.rows - before;
        self.with_counts(failure, &format!("all {before} before this line, and {after} after it"))
    }

    async fn write_collections(&mut self, large: &mut CollectionRows<'_>) -> Result<(), Failure> {
        let table = self.table;
        let collections = large.collections;
        let load = async |pending: ReadyCollection| {
            let row = pending.row;
            let mut former = FormerContent::Nothing;
            let publish = async |value: &[u8]| {
                let timed = objects_of(table, std::slice::from_ref(&row)).await[0];
                let object = NewObject { value: NewValue::Bytes(value), ..timed };
                former =
                    put(table, &[(&row, object)], ExistingObjects::Overwrite).await.remove(0)?;
                Ok(true)
            };
            let loaded = collections.load(pending.collection, publish).await;
            (row, pending.parts, loaded.map(|_| former))
        };
        let mut failed = None;
        for (row, parts, loaded) in join_all(large.take_ready().await?.into_iter().map(load)).await
        {
            match loaded {
                Ok(former) => {
                    self.count_row(&row, former);
                    self.count_parts(parts);
                }
                Err(error) => failed = failed.or(Some((row.line, error))),
            }
        }
        let Some((line, error)) = failed else {
            return Ok(());
        };
        let failure =
            self.with_counts(self.failure(line, &error).await, &self.totals.rows.to_string());
        Err(failure.because("load the file again"))
    }

    fn counts(&self) -> String {
        plural::count(self.totals.rows, "row")
    }
}

/// The objects of rows. A Redis hash that stores its deadlines gets its time to live by the clock of its
/// master. If that does not tell its time, the row's own holds.
async fn objects_of<'r>(table: &Table, rows: &'r [Row]) -> Vec<NewObject<'r>> {
    let mut objects = Vec::from_iter(rows.iter().map(Row::object));
    let hashes = rows.iter().enumerate().filter_map(|(at, row)| {
        let end = HashDeadlines::of(&row.value)?.end().max(0) as u64;
        Some((at, end, EncodedOperation::clock(table.id(), Bytes::copy_from_slice(&row.key))))
    });
    let hashes = Vec::from_iter(hashes);
    if hashes.is_empty() {
        return objects;
    }
    let outcomes = run_all(table, hashes.len(), |at| &hashes[at].2).await;
    for ((at, end, _), outcome) in hashes.iter().zip(outcomes) {
        if let Ok(now) = outcome.and_then(|outcome| EncodedOperation::time_of(&outcome)) {
            objects[*at].ttl =
                Some(Duration::from_millis(end.saturating_sub(now.0 / 1_000).max(1)));
        }
    }
    objects
}

/// Returns each row with its result.
async fn put_rows(
    table: &Table,
    batch: Vec<Row>,
    existing: ExistingObjects,
) -> Vec<(Row, RowResult)> {
    // The writes of a batch run in any order, so each key is sent once, with its last value.
    let mut by_key = HashMap::with_capacity(batch.len());
    let mut indexes = Vec::with_capacity(batch.len());
    let mut items = Vec::with_capacity(batch.len());
    for (row, object) in batch.iter().zip(objects_of(table, &batch).await) {
        let index = *by_key.entry(&row.key).or_insert(items.len());
        indexes.push(index);
        match items.get_mut(index) {
            Some(earlier) => *earlier = (row, object),
            None => items.push((row, object)),
        }
    }
    let results = put(table, &items, existing).await;
    let results = indexes.into_iter().map(|index: usize| results[index].clone());
    batch.into_iter().zip(results).collect()
}

/// Writes objects under the keys of their rows, which must all differ.
async fn put(
    table: &Table,
    items: &[(&Row, NewObject<'_>)],
    existing: ExistingObjects,
) -> Vec<RowResult> {
    let write = |at: usize, reject| {
        let (row, object) = items[at];
        Operation::Put { table: table.id(), key: &row.key, object, reject }
    };
    let created = run_all(table, items.len(), |at| write(at, Reject::exists())).await;
    let mut results =
        Vec::from_iter(created.into_iter().map(|result| result.map(|_| FormerContent::Nothing)));
    let is_taken = |at: &usize| matches!(results[*at], Err(Error::Rejected { .. }));
    let taken = Vec::from_iter((0..items.len()).filter(is_taken));
    if existing == ExistingObjects::Overwrite {
        let written = run_all(table, taken.len(), |at| write(taken[at], Reject::never())).await;
        for (at, written) in taken.into_iter().zip(written) {
            results[at] = written.map(|_| FormerContent::AnObject);
        }
        return results;
    }
    let read = |at: usize| Operation::Read { table: table.id(), key: &items[taken[at]].0.key };
    for (&at, found) in taken.iter().zip(run_all(table, taken.len(), read).await) {
        match found {
            Ok(Outcome::Read(Some(found))) if is_stored(items[at].0, &found) => {
                results[at] = Ok(FormerContent::TheRow);
            }
            // What the client may not read counts as other data.
            Ok(_) | Err(Error::Denied) => {}
            Err(error) => results[at] = Err(error),
        }
    }
    results
}
