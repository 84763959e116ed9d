//! Writes rows in batches, and counts what the cluster has acknowledged.
//!
//! # Invariants
//! 1. Of the rows with one key, the last one stays.
//! 2. All rows before an unreadable row are stored, and none after it. A collection that still lacks
//!    parts there is not.

use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};
use ramkeep_client::internal::{EncodedOperation, run_all};
use ramkeep_client::{Error, NewObject, NewValue, Reject, Table};
use ramkeep_command_runtime::shortages::write_failed;
use ramkeep_command_runtime::{ConnectArgs, Failure};
use ramkeep_wire::redis_keys::HashDeadlines;

use super::collections::{CollectionRows, PartRows, ReadyCollection};
use super::feed::{RowWriter, feed};
use super::row::Row;
use super::rows::Rows;
use super::{LoadTotals, TotalsWarning};
use crate::StepProgress;

/// A row that the cluster has not stored.
pub(super) struct UnstoredRow {
    line: u64,
    error: Error,
    /// The number of rows before it.
    before: usize,
}

/// A load that gives its objects new versions, and what it has stored so far.
pub(super) struct PlainLoad<'a> {
    connect: &'a ConnectArgs,
    table: &'a Table,
    rows: usize,
    bytes: usize,
    /// The first line whose key an earlier row had.
    first_repeat: Option<u64>,
    /// Hashes of the keys, to save memory. A collision changes only the counts.
    keys: HashSet<u64>,
    /// The rows that are parts of collections.
    parts: usize,
}

impl<'a> PlainLoad<'a> {
    pub(super) fn new(connect: &'a ConnectArgs, table: &'a Table) -> Self {
        let keys = HashSet::new();
        Self { connect, table, rows: 0, bytes: 0, first_repeat: None, keys, parts: 0 }
    }

    /// Stores rows up to the end or the first failure.
    pub(super) async fn run(
        &mut self,
        rows: Rows,
        large: &mut CollectionRows<'_>,
        progress: &dyn StepProgress,
    ) -> Result<(LoadTotals, TotalsWarning), Failure> {
        if let Some(why) = feed(self, rows, large, progress).await? {
            let stored = format!("rows stored: {}, all before this line", self.rows);
            return Err(Failure::new(why).because(stored));
        }
        self.count_parts(large.finish().await?);
        let Self { rows, bytes, .. } = *self;
        let replaced = rows - self.keys.len() - self.parts;
        let warning = self.first_repeat.map(|line| {
            let message = format!(
                "{replaced} of {rows} rows replaced an earlier row with the same key, first on \
                 line {line}; to keep all rows, use --key COLUMN,COLUMN or --key :line"
            );
            ("replaced", message)
        });
        Ok((LoadTotals { rows, bytes, replaced, ..LoadTotals::default() }, warning))
    }

    fn count_parts(&mut self, parts: PartRows) {
        self.rows += parts.rows;
        self.parts += parts.rows;
        self.bytes += parts.bytes;
    }

    fn count_row(&mut self, row: &Row) {
        self.rows += 1;
        self.bytes += row.size();
        if !self.keys.insert(self.keys.hasher().hash_one(&row.key)) {
            self.first_repeat.get_or_insert(row.line);
        }
    }
}

impl<'a> RowWriter<'a> for PlainLoad<'a> {
    type Written = Vec<(Row, Option<Error>)>;
    type Failed = UnstoredRow;
    const MERGES_ROWS: bool = true;

    fn write(&self, batch: Vec<Row>) -> LocalBoxFuture<'a, Self::Written> {
        Box::pin(put_rows(self.table, batch))
    }

    fn count(&mut self, written: Self::Written) -> Option<UnstoredRow> {
        let mut first = None;
        for (row, error) in written {
            match error {
                None => self.count_row(&row),
                Some(error) => {
                    first.get_or_insert(UnstoredRow { line: row.line, error, before: self.rows });
                }
            }
        }
        first
    }

    async fn explain(&self, failed: UnstoredRow) -> Failure {
        let UnstoredRow { line, error, before } = failed;
        let after = self.rows - before;
        let stored = format!("rows stored: all {before} before this line, and {after} after it");
        let failure = write_failed(self.connect, self.table.name(), &error).await;
        failure.within(format_args!("line {line}")).because(stored)
    }

    async fn write_collections(&mut self, large: &mut CollectionRows<'_>) -> Result<(), Failure> {
        let table = self.table;
        let collections = large.collections;
        let load = async |pending: ReadyCollection| {
            let row = pending.row;
            let publish = async |value: &[u8]| {
                let timed = objects_of(table, std::slice::from_ref(&row)).await[0];
                let object = NewObject { value: NewValue::Bytes(value), ..timed };
                table.put(&row.key, object, Reject::never()).await?;
                Ok(true)
            };
            let loaded = collections.load(pending.collection, publish).await;
            (row, pending.parts, loaded)
        };
        let mut failed = None;
        for (row, parts, loaded) in join_all(large.take_ready().await?.into_iter().map(load)).await
        {
            match loaded {
                Ok(_) => {
                    self.count_row(&row);
                    self.count_parts(parts);
                }
                Err(error) => failed = failed.or(Some((row.line, error))),
            }
        }
        let Some((line, error)) = failed else {
            return Ok(());
        };
        let stored = format!("rows stored: {}; load the file again", self.rows);
        let failure = write_failed(self.connect, table.name(), &error).await;
        Err(failure.within(format_args!("line {line}")).because(stored))
    }

    fn counts(&self) -> String {
        format!("{} rows", self.rows)
    }
}

/// The objects of rows. A Redis hash that stores its deadlines gets its time to live by the clock of its
/// master. If that does not tell its time, the row's own holds, which is never too short.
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

/// Returns each row, with its error if it is not stored.
async fn put_rows(table: &Table, batch: Vec<Row>) -> Vec<(Row, Option<Error>)> {
    // The writes of a batch run in any order, so each key is sent once, with its last value.
    let mut by_key = HashMap::with_capacity(batch.len());
    let mut indexes = Vec::with_capacity(batch.len());
    let mut items = Vec::with_capacity(batch.len());
    for (row, object) in batch.iter().zip(objects_of(table, &batch).await) {
        let index = *by_key.entry(&row.key).or_insert(items.len());
        indexes.push(index);
        match items.get_mut(index) {
            Some((_, earlier)) => *earlier = object,
            None => items.push((&row.key, object)),
        }
    }
    let results = table.multi_put(&items).await;
    let errors = indexes.into_iter().map(|index: usize| results[index].clone().err());
    batch.into_iter().zip(errors).collect()
}
