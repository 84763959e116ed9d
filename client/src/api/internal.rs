//! Internal API for the Redis front and the command line. Any release may change it.

use std::ops::Range;
use std::time::Instant;

use ramkeep_rpc::Transport;
use ramkeep_wire::coordinator::{Answer, Headroom, Request, Tablet};
use ramkeep_wire::eviction::EvictionPolicy;
use ramkeep_wire::indexes::SortedBy;
use ramkeep_wire::limits::MAX_WAIT_TIME;
use ramkeep_wire::{ProtocolVersion, ServerId};

use super::{Client, Scan, Table, Transaction};
use crate::encoded::EncodedOperation;
use crate::error::Error;
use crate::operations::AnyOperation;
use crate::runtime::call::{ask, run_batch, run_single};
use crate::session::Target;
use crate::transaction::{Attempt, Stamp};
use crate::types::Outcome;
use crate::usage::UsageOfMasters;

/// Runs operations of any kinds at once, with the deadline of a table. They take effect in any order.
pub async fn run_all<'o, O: Into<AnyOperation<'o>>>(
    table: &Table,
    count: usize,
    operation: impl Fn(usize) -> O,
) -> Vec<Result<Outcome, Error>> {
    run_batch(&table.shard, count, operation, |result| result, table.deadline).await
}

/// The interval in which a master read the object that `scan` has returned last. The object's time to live
/// counts from that read.
#[must_use]
pub fn read_between(scan: &Scan) -> Range<Instant> {
    scan.read_between.clone()
}

/// Makes a client stop receiving from its servers while callers have more than `bytes` of results left to
/// take. The servers then hold back further answers. The program must keep polling all its calls, because the
/// results of a forgotten call can stall all other calls.
pub fn limit_ready_results(client: &Client, bytes: usize) {
    for shard in &client.shards.all {
        shard.lock().session.limit_ready_results(bytes);
    }
}

/// Makes the tables of a client and its clones fail with `TableNotFound` after a restore, as they do after a drop.
/// That suits a program whose work spans many calls, or that keeps what it has read under the table's id.
pub fn ignore_restores(client: &Client) {
    client.shards.ignore_successors();
}

/// Asks each master of a table how much of the table it stores.
///
/// # Errors
/// Those of a read.
pub async fn table_usage(table: &Table) -> Result<UsageOfMasters, Error> {
    let run = async |query: &EncodedOperation| {
        run_single(&table.shard, query.into(), table.deadline).await
    };
    UsageOfMasters::ask(table.id(), |_| None, run).await
}

/// Asks the leader how much more data the cluster takes. `None` if it cannot tell.
///
/// # Errors
/// Those of a request to the coordinators.
pub async fn headroom(client: &Client) -> Result<Option<Headroom>, Error> {
    let shard = &client.shards.all[0];
    match ask(shard, Request::Headroom, client.deadline).await? {
        Answer::Headroom(headroom) => Ok(headroom),
        _ => Err(Error::unexpected("the cluster's headroom")),
    }
}

/// The highest cluster version that the client has heard of. A coordinator tells each connected client when
/// the version rises.
#[must_use]
pub fn cluster_version(client: &Client) -> ProtocolVersion {
    let versions = client.shards.all.iter().map(|shard| shard.lock().session.cluster_version());
    versions.max().unwrap_or_default()
}

/// The transport of each open connection to a server, and whether it uses TLS.
#[must_use]
pub fn server_transports(client: &Client) -> Vec<(Transport, bool)> {
    let mut all = Vec::new();
    for shard in &client.shards.all {
        let state = shard.lock();
        let servers = state.session.connections().filter(|(to, _)| matches!(to, Target::Server(_)));
        all.extend(servers.map(|(_, open)| (open.link.transport(), open.link.is_encrypted())));
    }
    all
}

/// Sets a table's eviction policy. Only operators may do that.
///
/// # Errors
/// Those of a request to the coordinators.
pub async fn set_eviction(table: &Table, policy: EvictionPolicy) -> Result<(), Error> {
    ask(&table.shard, Request::SetEviction { table: table.id(), policy }, table.deadline)
        .await
        .map(drop)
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
    transaction.runner.attempt.stamp(table.id(), key).ok_or(Error::Conflict)
}

/// Runs a [wait](EncodedOperation::wait).
///
/// # Errors
/// Those of a read.
pub async fn run_wait(table: &Table, wait: &EncodedOperation) -> Result<Outcome, Error> {
    run_single(
        &table.shards.for_waits()?.all[0],
        wait.into(),
        table.deadline.saturating_add(MAX_WAIT_TIME),
    )
    .await
}

/// Makes an index with exactly this definition, as a snapshot has it.
///
/// # Errors
/// As [`Table::create_index`].
pub async fn restore_index(table: &Table, name: &str, by: SortedBy) -> Result<(), Error> {
    table.set_index(name, Some(by)).await
}

/// Waits until all locks of a table's client are released, and its waiters have left their queues.
pub async fn finish_locks(table: &Table) {
    let running = table.shards.keeper.lock().take().map(|keeper| keeper.running);
    if let Some(running) = running {
        running.closed().await;
    }
}

/// The current attempt of a transaction.
pub fn attempt_of(transaction: &mut Transaction) -> &mut Attempt {
    &mut transaction.runner.attempt
}

/// The master that the client's map names for a key.
#[must_use]
pub fn master_of(table: &Table, key: &[u8]) -> Option<ServerId> {
    table.shard.lock_own().ok()?.session.master_of(table.id(), key)
}

/// Whether the client's map has the whole table on one master.
#[must_use]
pub fn is_on_one_master(table: &Table) -> bool {
    table.shard.lock_own().is_ok_and(|state| state.session.is_on_one_master(table.id()))
}

/// The tablets of a table in the client's map, in the order of their hashes.
#[must_use]
pub fn tablets_of(table: &Table) -> Option<Vec<Tablet>> {
    Some(table.shard.lock_own().ok()?.session.tablets_of(table.id())?.to_vec())
}
