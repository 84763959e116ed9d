//! Writes rows in batches, and counts what the cluster has acknowledged.
//!
//! # Invariants
//! 1. Of the rows with one key, the last one stays.
//! 2. All rows before an unreadable row are stored, and none after it. A collection that still lacks
//!    parts there is not.

use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher;

use futures_util::future::join_all;
use indicatif::ProgressBar;
use ramkeep_cli_support::shortages::write_failed;
use ramkeep_cli_support::{ConnectArgs, Failure};
use ramkeep_client::{NewObject, NewValue, Reject, Table};

use super::collections::{Arrival, CollectionRows, PartRows};
use super::limits::{BATCH_BYTES, BATCH_ROWS};
use super::row::Row;
use super::rows::Rows;

/// What is stored so far.
#[derive(Default)]
pub(super) struct LoadTotals {
    pub(super) rows: usize,
    pub(super) bytes: usize,
    /// The first line whose key an earlier row had.
    pub(super) first_repeat: Option<u64>,
    /// Hashes of the keys, to save memory. A collision changes only the counts.
    keys: HashSet<u64>,
    /// The rows that are parts of collections.
    parts: usize,
}

impl LoadTotals {
    /// How many distinct keys are stored.
    pub(super) fn stored(&self) -> usize {
        self.keys.len() + self.parts
    }

    /// Stores rows up to the end or the first failure.
    pub(super) async fn store(
        &mut self,
        connect: &ConnectArgs,
        table: &Table,
        rows: Rows,
        large: &mut CollectionRows<'_>,
        bar: &ProgressBar,
    ) -> Result<(), Failure> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut end = Ok(());
        for row in rows.map_while(|row| row.map_err(|why| end = Err(why)).ok()) {
            if large.is_ready(&row.key) {
                self.write_all(connect, table, &mut batch, large).await?;
                bytes = 0;
            }
            if !large.take(&row)? {
                bytes += row.size();
                batch.push(row);
            }
            if batch.len() == BATCH_ROWS || bytes >= BATCH_BYTES || large.is_full() {
                self.write_all(connect, table, &mut batch, large).await?;
                bar.set_message(format!("{} rows", self.rows));
                bytes = 0;
            }
        }
        self.write_all(connect, table, &mut batch, large).await?;
        let stored = format!("rows stored: {}, all before this line", self.rows);
        end.map_err(|why| Failure::new(why).because(stored))?;
        while large.stop_waiting()? {
            self.write_collections(connect, table, large).await?;
        }
        self.count_parts(large.finish().await?);
        Ok(())
    }

    /// Writes the batch, and then the collections that are ready.
    async fn write_all(
        &mut self,
        connect: &ConnectArgs,
        table: &Table,
        batch: &mut Vec<Row>,
        large: &mut CollectionRows<'_>,
    ) -> Result<(), Failure> {
        self.write(connect, table, batch).await?;
        batch.clear();
        self.write_collections(connect, table, large).await
    }

    async fn write_collections(
        &mut self,
        connect: &ConnectArgs,
        table: &Table,
        large: &mut CollectionRows<'_>,
    ) -> Result<(), Failure> {
        let collections = large.collections;
        let load = async |arrival: Arrival| {
            let row = arrival.row;
            let publish = async |value: &[u8]| {
                let object = NewObject { value: NewValue::Bytes(value), ..row.object() };
                table.put(&row.key, object, Reject::never()).await?;
                Ok(true)
            };
            let loaded = collections.load(arrival.collection, publish).await;
            (row, arrival.parts, loaded)
        };
        let mut failed = None;
        for (row, parts, loaded) in join_all(large.arrivals().await?.into_iter().map(load)).await {
            match loaded {
                Ok(_) => {
                    self.count(&row);
                    self.count_parts(parts);
                }
                Err(error) => failed = failed.or(Some((row.line, error))),
            }
        }
        let Some((line, error)) = failed else {
            return Ok(());
        };
        let stored = format!("rows stored: {}; load the file again", self.rows);
        let failure = write_failed(connect, table.name(), &error).await;
        Err(failure.within(format_args!("line {line}")).because(stored))
    }

    fn count_parts(&mut self, parts: PartRows) {
        self.rows += parts.rows;
        self.parts += parts.rows;
        self.bytes += parts.bytes;
    }

    async fn write(
        &mut self,
        connect: &ConnectArgs,
        table: &Table,
        batch: &[Row],
    ) -> Result<(), Failure> {
        // The writes of a batch run in any order, so each key is sent once, with its last value.
        let mut indexes = HashMap::new();
        let mut items = Vec::new();
        for row in batch {
            let index = *indexes.entry(&row.key).or_insert(items.len());
            match items.get_mut(index) {
                Some((_, object)) => *object = row.object(),
                None => items.push((&row.key, row.object())),
            }
        }
        let results = table.multi_put(&items).await;
        let mut failed = None;
        for row in batch {
            match &results[indexes[&row.key]] {
                Ok(_) => self.count(row),
                Err(error) => failed = failed.or(Some((row.line, error, self.rows))),
            }
        }
        let Some((line, error, before)) = failed else {
            return Ok(());
        };
        let after = self.rows - before;
        let stored = format!("rows stored: all {before} before this line, and {after} after it");
        let failure = write_failed(connect, table.name(), error).await;
        Err(failure.within(format_args!("line {line}")).because(stored))
    }

    fn count(&mut self, row: &Row) {
        self.rows += 1;
        self.bytes += row.size();
        if !self.keys.insert(self.keys.hasher().hash_one(&row.key)) {
            self.first_repeat.get_or_insert(row.line);
        }
    }
}
