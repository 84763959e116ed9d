//! Writes rows in batches, and counts what the cluster has acknowledged.
//!
//! # Invariants
//! 1. Of the rows with one key, the last one stays.
//! 2. All rows before an unreadable row are stored, and none after it.

use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher;

use indicatif::ProgressBar;
use ramkeep_cli_support::coordinators::write_failed;
use ramkeep_cli_support::{ConnectArgs, Failure};
use ramkeep_client::Table;

use super::row::Row;
use super::rows::Rows;

/// Rows in one batch.
pub(super) const BATCH_ROWS: usize = 512;
/// Bytes after which a batch is full.
pub(super) const BATCH_BYTES: usize = 1 << 20;

/// What is stored so far.
#[derive(Default)]
pub(super) struct Loaded {
    pub(super) rows: usize,
    pub(super) bytes: usize,
    /// The first line whose key an earlier row had.
    pub(super) first_repeat: Option<u64>,
    /// Hashes of the keys, to save memory. A collision changes only the counts.
    keys: HashSet<u64>,
}

impl Loaded {
    /// How many distinct keys are stored.
    pub(super) fn stored(&self) -> usize {
        self.keys.len()
    }

    /// Stores rows up to the end or the first failure.
    pub(super) async fn store(
        &mut self,
        connect: &ConnectArgs,
        table: &Table,
        rows: Rows,
        bar: &ProgressBar,
    ) -> Result<(), Failure> {
        let (mut batch, mut bytes, mut end) = (Vec::new(), 0, Ok(()));
        for row in rows.map_while(|row| row.map_err(|why| end = Err(why)).ok()) {
            bytes += row.size();
            batch.push(row);
            if batch.len() == BATCH_ROWS || bytes >= BATCH_BYTES {
                self.write(connect, table, &batch).await?;
                bar.set_message(format!("{} rows", self.rows));
                batch.clear();
                bytes = 0;
            }
        }
        self.write(connect, table, &batch).await?;
        let stored = format!("rows stored: {}, all before this line", self.rows);
        end.map_err(|why| Failure::new(why).because(stored))
    }

    async fn write(
        &mut self,
        connect: &ConnectArgs,
        table: &Table,
        batch: &[Row],
    ) -> Result<(), Failure> {
        // The writes of a batch run in any order, so each key is sent once, with its last value.
        let (mut indexes, mut items) = (HashMap::new(), Vec::new());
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
