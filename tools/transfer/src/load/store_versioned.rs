//! Writes the rows of `load --keep-versions` in batches, and counts what the cluster has.
//!
//! # Invariants
//! 1. A row counts as there already only if its key has the row's version, value and kind, or has
//!    had the version and expired. So a repeated load also compares the table with its input.
//! 2. No object is replaced by a lower version.
//! 3. All rows before an unreadable row are in the table, and none after it is written. A collection
//!    that still lacks parts there is not.
//! 4. The key of a large collection keeps its version. Its parts are new, so its elements are compared.

use std::time::SystemTime;

use futures_util::future::{LocalBoxFuture, join_all};
use ramkeep_client::{Client, Error, NewObject, NewValue, Object, RestoredObject, Table, Version};
use ramkeep_command_runtime::output::escaped;
use ramkeep_command_runtime::shortages::write_failed;
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, Failure, FailureKind};
use ramkeep_snapshot::restore::MasterVersions;
use ramkeep_snapshot::shell::StagingName;
use ramkeep_wire::plural;

use super::collections::{CollectionRows, PartRows, ReadyCollection};
use super::feed::{RowWriter, feed};
use super::row::Row;
use super::rows::Rows;
use super::{LoadTotals, TotalsWarning};
use crate::StepProgress;
use crate::cluster_clock::ClusterClock;
use crate::cluster_host::ClusterHost;
use crate::collections::Collections;

/// The outcome of restoring a large collection.
enum RestoredCollection {
    New,
    Replacing,
    Present,
}

/// Why the table lacks a row.
pub(super) enum UnrestoredRow {
    /// An operation for this line has failed.
    Failed(u64, Error),
    /// The key has reached the row's version in another way.
    Conflict(Failure),
}

/// The counts of one batch, and its first row that the table lacks.
#[derive(Default)]
pub(super) struct RestoredBatch {
    restored: usize,
    replaced: usize,
    present: usize,
    bytes: usize,
    failed: Option<UnrestoredRow>,
}

/// A load that keeps versions, and what it has done so far.
pub(super) struct VersionedLoad<'a> {
    connect: &'a ConnectArgs,
    table: &'a Table,
    restored: usize,
    /// Restored rows that replaced an object with a lower version.
    replaced: usize,
    /// Rows that were there already.
    present: usize,
    bytes: usize,
}

impl<'a> VersionedLoad<'a> {
    pub(super) fn new(connect: &'a ConnectArgs, table: &'a Table) -> Self {
        Self { connect, table, restored: 0, replaced: 0, present: 0, bytes: 0 }
    }

    /// Restores rows up to the end or the first failure.
    pub(super) async fn run(
        &mut self,
        rows: Rows,
        large: &mut CollectionRows<'_>,
        progress: &dyn StepProgress,
    ) -> Result<(LoadTotals, TotalsWarning), Failure> {
        let ended = self.write_all(rows, large, progress).await;
        ended.map_err(|failure| failure.because(format_args!("so far {}", self.counts())))?;
        Ok((self.totals(), self.warning(large.expired)))
    }

    fn totals(&self) -> LoadTotals {
        let Self { restored, replaced, present, bytes, .. } = *self;
        let rows = restored + present;
        LoadTotals {
            rows,
            bytes,
            replaced,
            overwritten: replaced,
            present,
            ..LoadTotals::default()
        }
    }

    fn warning(&self, expired: usize) -> TotalsWarning {
        if self.totals().rows + expired == 0 {
            let message = "the input has no lines; a scan that fails at once prints none either, \
                           so check its exit code";
            return Some(("empty", message.to_owned()));
        }
        let table = self.table.name();
        let message = format!(
            "{} replaced objects of {table} that had lower versions",
            plural::count(self.replaced, "row")
        );
        (self.replaced > 0).then_some(("replaced", message))
    }

    async fn write_all(
        &mut self,
        rows: Rows,
        large: &mut CollectionRows<'_>,
        progress: &dyn StepProgress,
    ) -> Result<(), Failure> {
        if let Some(why) = feed(self, rows, large, progress).await? {
            return Err(Failure::new(why));
        }
        let PartRows { rows, bytes } = large.finish().await?;
        self.restored += rows;
        self.bytes += bytes;
        Ok(())
    }

    async fn write_collection(
        &self,
        collections: &Collections,
        pending: ReadyCollection,
    ) -> Result<RestoredCollection, Failure> {
        let row = pending.row;
        let wanted = version_of(&row);
        let key = &row.key;
        let publish = async |value: &[u8]| {
            let now = start_of_lives(self.table, std::slice::from_ref(&row)).await?;
            let object = restored(&row, NewValue::Bytes(value), now);
            match self.table.multi_restore(&[(key, object)]).await.remove(0) {
                Err(Error::Rejected { .. }) => Ok(false),
                written => written.map(|_| true),
            }
        };
        let write = async {
            let mut found = self.table.read(key).await?;
            let version = found.as_ref().map(|found| found.version);
            if version < Some(wanted) {
                if collections.load(pending.collection, publish).await? {
                    return Ok(Ok(match version {
                        None => RestoredCollection::New,
                        Some(_) => RestoredCollection::Replacing,
                    }));
                }
                found = self.table.read(key).await?;
            } else if let Some(same) = found.clone().filter(|_| version == Some(wanted))
                && collections.holds(&pending.collection, same).await?
            {
                return Ok(Ok(RestoredCollection::Present));
            }
            Ok(conflict(&row, found.as_ref()).map_or(Ok(RestoredCollection::Present), Err))
        };
        match write.await {
            Ok(outcome) => outcome,
            Err(error) => Err(self.failure(row.line, &error).await),
        }
    }

    async fn failure(&self, line: u64, error: &Error) -> Failure {
        let failure = match error {
            Error::Denied => Failure::from(error.clone()).because("only operators keep versions"),
            _ => write_failed(self.connect, self.table.name(), error).await,
        };
        failure.within(format_args!("line {line}"))
    }
}

impl<'a> RowWriter<'a> for VersionedLoad<'a> {
    type Written = RestoredBatch;
    type Failed = UnrestoredRow;
    const MERGES_ROWS: bool = false;

    fn write(&self, batch: Vec<Row>) -> LocalBoxFuture<'a, RestoredBatch> {
        let table = self.table;
        Box::pin(async move {
            let mut written = RestoredBatch::default();
            written.write(table, &batch).await;
            written
        })
    }

    fn count(&mut self, written: RestoredBatch) -> Option<UnrestoredRow> {
        self.restored += written.restored;
        self.replaced += written.replaced;
        self.present += written.present;
        self.bytes += written.bytes;
        written.failed
    }

    async fn explain(&self, failed: UnrestoredRow) -> Failure {
        match failed {
            UnrestoredRow::Failed(line, error) => self.failure(line, &error).await,
            UnrestoredRow::Conflict(failure) => failure,
        }
    }

    /// Restores and counts the ready collections. Returns the first failure.
    async fn write_collections(&mut self, large: &mut CollectionRows<'_>) -> Result<(), Failure> {
        let collections = large.collections;
        let restore = async |pending: ReadyCollection| {
            let rows = pending.parts.rows + 1;
            let bytes = pending.parts.bytes + pending.row.size();
            let outcome = self.write_collection(collections, pending).await;
            (rows, bytes, outcome)
        };
        let all = join_all(large.take_ready().await?.into_iter().map(restore)).await;
        let mut first = None;
        for (rows, bytes, outcome) in all {
            match outcome {
                Ok(RestoredCollection::New) => self.restored += rows,
                Ok(RestoredCollection::Replacing) => {
                    self.restored += rows;
                    self.replaced += 1;
                }
                Ok(RestoredCollection::Present) => self.present += rows,
                Err(failure) => {
                    first = first.or(Some(failure));
                    continue;
                }
            }
            self.bytes += bytes;
        }
        first.map_or(Ok(()), Err)
    }

    fn counts(&self) -> String {
        self.totals().versioned_counts()
    }
}

impl RestoredBatch {
    /// Writes the batch, and counts every row that the table has afterwards.
    async fn write(&mut self, table: &Table, batch: &[Row]) {
        let keys: Vec<_> = batch.iter().map(|row| &row.key).collect();
        // The result of a write does not say whether it replaced an object.
        let (before, now) =
            match tokio::try_join!(table.multi_read(&keys), start_of_lives(table, batch)) {
                Ok(both) => both,
                Err(error) => return self.fail(UnrestoredRow::Failed(batch[0].line, error)),
            };
        let items = batch.iter().map(|row| (&row.key, restored(row, row.object().value, now)));
        let results = table.multi_restore(&items.collect::<Vec<_>>()).await;
        let mut rejected = Vec::new();
        for ((row, result), before) in batch.iter().zip(results).zip(before) {
            match result {
                Ok(_) => {
                    self.restored += 1;
                    self.replaced += usize::from(before.is_some());
                    self.bytes += row.size();
                }
                Err(Error::Rejected { .. }) => rejected.push(row),
                Err(error) => self.fail(UnrestoredRow::Failed(row.line, error)),
            }
        }
        // A rejection says only that the key has reached the version. It is no failure if an
        // earlier load has written the same object.
        let keys: Vec<_> = rejected.iter().map(|row| &row.key).collect();
        let found = match table.multi_read(&keys).await {
            Ok(found) => found,
            Err(error) => return self.fail(UnrestoredRow::Failed(rejected[0].line, error)),
        };
        for (row, found) in rejected.into_iter().zip(found) {
            match conflict(row, found.as_ref()) {
                Some(failure) => self.fail(UnrestoredRow::Conflict(failure)),
                None => {
                    self.present += 1;
                    self.bytes += row.size();
                }
            }
        }
    }

    fn fail(&mut self, why: UnrestoredRow) {
        self.failed.get_or_insert(why);
    }
}

/// Makes later writes jump beyond the versions of a dropped table whose place the loaded one may take.
pub(super) async fn reserve_versions(
    connect: &ConnectArgs,
    client: &Client,
    table: &Table,
) -> Result<(), Failure> {
    let coordinators = CoordinatorClient::of(connect)?;
    coordinators.status().await?;
    let host = ClusterHost { client, coordinators: &coordinators, handle: table };
    let masters = MasterVersions(&host);
    let scratch = StagingName::new(getrandom::u32()?, 0, table.name()).to_string();
    let highest = masters.of_cluster(&scratch).await?;
    masters.reserve_above(highest, &[table.id()].into()).await?;
    Ok(())
}

fn version_of(row: &Row) -> Version {
    row.version.expect("`versioned::rows` refuses a line without one")
}

/// The time from which the rows' times to live count. It is this machine's only if no row needs it, or
/// the masters cannot tell theirs.
async fn start_of_lives(table: &Table, rows: &[Row]) -> Result<SystemTime, Error> {
    match rows.iter().find(|row| row.deadline.is_none() && row.object().ttl.is_some()) {
        Some(row) => Ok(ClusterClock::read_or_local(table, &row.key).await?.now()),
        None => Ok(SystemTime::now()),
    }
}

/// Builds the object of a row with this value. Its remaining time to live starts at `now`.
fn restored<'v>(row: &Row, value: NewValue<'v>, now: SystemTime) -> RestoredObject<'v> {
    let ttl = row.object().ttl;
    let object = RestoredObject::new(value, version_of(row));
    // 2^64 milliseconds fit into a `SystemTime`.
    let deadline = row.deadline.or(ttl.map(|ttl| now + ttl));
    deadline.map_or(object, |deadline| object.expiring_at(deadline))
}

/// Why the table lacks a row that it has rejected. `found` is the object of the row's key.
fn conflict(row: &Row, found: Option<&Object>) -> Option<Failure> {
    let wanted = row.object();
    let version = version_of(row);
    let what = match found {
        // An earlier load may have written the object, which has expired since.
        None if wanted.ttl.is_some() => return None,
        None => format!("was removed at version {version} or above"),
        Some(found) if found.version != version => {
            format!("has version {}, which is above {version}", found.version)
        }
        Some(found) if NewObject::from(found).value == wanted.value => return None,
        Some(found) if found.value != row.value => {
            format!("has version {version} with another value")
        }
        Some(found) if found.is_counter => format!("has version {version}, but as a counter"),
        Some(_) => format!("has version {version}, but not as a counter"),
    };
    Some(FailureKind::Rejected.with_message(format_args!(
        "line {}: the key {} {what}, and stays as it is; load into a new table that nobody else \
         writes",
        row.line,
        escaped(&row.key)
    )))
}
