//! One `load` of the old binary that lives through the whole drill, on one client lease. The drill
//! feeds it a batch at a time, and a new client checks what arrives.
//!
//! # Invariants
//! 1. Every batch overwrites the same keys with its number, and is fed only after the one before it
//!    was read whole. So a key has the number of the last batch or of the one before.

use std::process::Stdio;
use std::time::{Duration, Instant};

use ramkeep_client::{Object, Table};
use ramkeep_cluster::watch::WAIT_TIMEOUT;
use ramkeep_command_runtime::Failure;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, ChildStdin};

use crate::harness::binary::{CommandEnd, DrillBinary};
use crate::harness::counts::{Counts, Finding};
use crate::harness::text::listed;
use crate::harness::workload::ClusterAccess;

const TABLE: &str = "old load";
/// The rows that `load` collects before it writes.
const BATCH: u64 = 512;
/// Polling interval for the table.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The running `load`.
pub(super) struct OldLoader {
    process: Child,
    input: ChildStdin,
    table: Table,
    keys: Vec<String>,
    /// Batches that were fed.
    fed: u64,
}

/// A finding and its description.
type Evidence = (Finding, String);

impl OldLoader {
    /// Makes the table, and starts the process.
    pub(super) async fn begin(old: &DrillBinary, access: &ClusterAccess) -> Result<Self, Failure> {
        old.json(access, &["table", "create", TABLE]).await?;
        let client = access.connect_for_recovery().await?;
        let arguments = ["load", "-", "--table", TABLE, "--format=jsonl", "--key=row"];
        let mut command = old.command(access, &arguments)?;
        let mut process = command.stdin(Stdio::piped()).spawn()?;
        Ok(Self {
            input: process.stdin.take().expect("standard input is piped"),
            process,
            table: client.open_table(TABLE).await?,
            keys: (0..BATCH).map(|row| row.to_string()).collect(),
            fed: 0,
        })
    }

    /// Feeds a batch and waits until it is stored. Returns false after a finding.
    pub(super) async fn next(&mut self, counts: &Counts) -> bool {
        let began = Instant::now();
        let fed = self.feed().await;
        match &fed {
            Ok(()) => (0..BATCH).for_each(|_| counts.written(began.elapsed())),
            Err((finding, what)) => counts.find(*finding, format_args!("the old `load`: {what}")),
        }
        fed.is_ok()
    }

    /// Ends the input, and checks the report of the process and the table.
    pub(super) async fn end(self, counts: &Counts) -> Result<(), Failure> {
        if let Err((finding, what)) = self.check_kept().await {
            counts.find(finding, format_args!("the old `load`: {what}"));
        }
        drop(self.input);
        match CommandEnd::of(&self.process.wait_with_output().await?) {
            CommandEnd::Printed(lines)
                if lines.iter().any(|line| line["rows"] == self.fed * BATCH) => {}
            end => counts.find(Finding::Failed, format_args!("the old `load`: {end}")),
        }
        Ok(())
    }

    async fn feed(&mut self) -> Result<(), Evidence> {
        self.check_kept().await?;
        self.fed += 1;
        let rows = (0..BATCH).map(|row| format!("{}\n", json!({ "row": row, "batch": self.fed })));
        let rows: String = rows.collect();
        let written = self.input.write_all(rows.as_bytes()).await;
        written
            .map_err(|error| (Finding::Failed, format!("the process takes no input: {error}")))?;
        let began = Instant::now();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let missing = self.missing().await?;
            if missing == 0 {
                return Ok(());
            }
            if began.elapsed() > WAIT_TIMEOUT || !matches!(self.process.try_wait(), Ok(None)) {
                let what = format!("{missing} rows of batch {} did not arrive", self.fed);
                return Err((Finding::Failed, what));
            }
        }
    }

    /// Checks that the last batch, which was read whole, is still there.
    async fn check_kept(&self) -> Result<(), Evidence> {
        match self.missing().await? {
            0 => Ok(()),
            rows => Err((Finding::Lost, format!("{rows} rows of batch {}", self.fed))),
        }
    }

    /// Counts the keys that still have the batch before the last.
    async fn missing(&self) -> Result<usize, Evidence> {
        let found = self.table.multi_read(&self.keys).await;
        let found = found.map_err(|error| (Finding::Failed, format!("a read: {error}")))?;
        let mut missing = 0;
        for (row, object) in (0..).zip(&found) {
            let finding = match batch_of(row, object.as_ref()) {
                Some(batch) if batch == self.fed => continue,
                Some(batch) if batch + 1 == self.fed => {
                    missing += 1;
                    continue;
                }
                Some(batch) if batch < self.fed => Finding::Stale,
                _ => Finding::Wrong,
            };
            let value = listed(object.iter().map(|object| object.value.escape_ascii()));
            let what = format!("row {row} is {value} in batch {}", self.fed);
            return Err((finding, what));
        }
        Ok(missing)
    }
}

/// The batch that wrote a row, or 0 without an object. `None` for a value that no batch has.
fn batch_of(row: u64, object: Option<&Object>) -> Option<u64> {
    let Some(object) = object else {
        return Some(0);
    };
    let json: Value = serde_json::from_slice(&object.value).ok()?;
    json["batch"].as_u64().filter(|_| json["row"] == row)
}
