//! `ramkeep table`: make, drop and list tables.

use clap::{Args, Subcommand};
use ramkeep_client::{Client, Error, Table};
use ramkeep_command_runtime::connect::operation_failed;
use ramkeep_command_runtime::coordinators::refusal;
use ramkeep_command_runtime::dropping::{WAITING_DROP, refusal_to_drop, settles_drops};
use ramkeep_command_runtime::shortages::with_shortage;
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, Failure, FailureKind, Printer};
use ramkeep_wire::coordinator::{Refused, Request};
use ramkeep_wire::indexes::BY_KEY;
use ramkeep_wire::limits::MAX_INDEXES;
use serde_json::json;

use super::evict::EvictArgs;
use super::index::build_or_roll_back;
use super::placement;
use super::quota::QuotaArgs;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum TableArgs {
    /// Make a table, unless it exists
    Create(CreateTableArgs),
    /// Drop a table and all its objects
    ///
    /// Waits until the table's transactions have ended. Refuses while a part of the table is down.
    Drop(DropTableArgs),
    /// Show all tables, which masters hold them, and why
    List(ConnectArgs),
    /// Show or set the bytes of keys and values that a table may hold
    ///
    /// Each server enforces the share of the quota that matches its share of the table. So a table
    /// with few, large objects can be refused well below its quota.
    Quota(QuotaArgs),
    /// Show or set which keys a table may evict when its quota or the memory is full
    ///
    /// The least recently used keys are evicted first. With `none`, writes fail instead.
    Evict(EvictArgs),
    /// Keep a table on one master with the other tables that are kept together, for faster transactions
    ///
    /// This needs balancing. The cluster spreads a table again when it outgrows that master.
    Together(TableNameArgs),
    /// Spread a table over all masters
    ///
    /// A table begins on one master, and spreads by itself when it is too large or too busy for one.
    /// The command waits a few seconds for the moves, which is enough for a small table.
    Spread(TableNameArgs),
}

/// Arguments that name a table.
#[derive(Clone, Debug, Args)]
pub(crate) struct TableNameArgs {
    /// The table's name
    name: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CreateTableArgs {
    #[command(flatten)]
    named: TableNameArgs,
    /// Keep its keys in order, for ranges; also orders a table that exists
    #[arg(long)]
    ordered: bool,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct DropTableArgs {
    #[command(flatten)]
    named: TableNameArgs,
    /// Drop it even if parts are down; a transaction that was committing may then survive in other tables only in part
    #[arg(long)]
    accept_torn_transactions: bool,
}

pub(crate) async fn run(args: &TableArgs, output: Printer) -> Result<(), Failure> {
    match args {
        TableArgs::Create(args) => create(args, output).await,
        TableArgs::Drop(args) => drop_table(args, output).await,
        TableArgs::List(connect) => placement::list(connect, output).await,
        TableArgs::Quota(quota) => quota.run(output).await,
        TableArgs::Evict(evict) => evict.run(output).await,
        TableArgs::Together(named) => place(named, true, output).await,
        TableArgs::Spread(named) => place(named, false, output).await,
    }
}

async fn create(args: &CreateTableArgs, output: Printer) -> Result<(), Failure> {
    let TableNameArgs { name, connect } = &args.named;
    let client = connect.client().await?;
    let found = match client.open_table(name).await {
        Err(Error::UnknownTable(_)) => None,
        found => Some(explained(connect, name, found).await?),
    };
    let table = if args.ordered {
        create_ordered(connect, &client, name, found.as_ref(), output).await?
    } else {
        explained(connect, name, client.create_table(name).await).await?
    };
    // Another id means that the table was dropped and made again meanwhile.
    let created = found.is_none_or(|found| found.id() != table.id());
    let text = match (created, args.ordered) {
        (true, _) => format!("table {name} is created"),
        (false, true) => format!("table {name} exists already, and is ordered"),
        (false, false) => format!("table {name} exists already"),
    };
    let json = json!({ "id": table.id().0, "name": name, "created": created });
    Ok(output.line(text, &json)?)
}

/// Makes an ordered table, or orders the one that was `found`. A failure leaves neither.
async fn create_ordered(
    connect: &ConnectArgs,
    client: &Client,
    name: &str,
    found: Option<&Table>,
    output: Printer,
) -> Result<Table, Failure> {
    let was_ordered = match found {
        Some(table) => explained(connect, name, table.is_ordered().await).await?,
        None => {
            check_index_limit(connect).await?;
            false
        }
    };
    let table = explained(connect, name, client.create_ordered_table(name).await).await?;
    build_or_roll_back(connect, &table, BY_KEY, !was_ordered, output).await?;
    Ok(table)
}

/// Fails if no further table can be ordered. To drop the new table afterwards would not be safe,
/// because others may have written to it.
async fn check_index_limit(connect: &ConnectArgs) -> Result<(), Failure> {
    let coordinators = CoordinatorClient::of(connect)?;
    if coordinators.indexes().await?.iter().count() < MAX_INDEXES {
        return Ok(());
    }
    let limit = format!("{MAX_INDEXES} indexes and ordered tables");
    Err(refusal(&Refused::Limit(limit)))
}

/// Explains a timeout by a shortage, if there is one: table changes need masters and backups.
async fn explained<T>(
    connect: &ConnectArgs,
    name: &str,
    result: Result<T, Error>,
) -> Result<T, Failure> {
    match result {
        Err(late @ Error::Timeout { .. }) => {
            Err(with_shortage(connect, operation_failed(name, &late)).await)
        }
        Err(Error::TableNotFound | Error::UnknownTable(_)) => Err(FailureKind::NoTable
            .with_message(format_args!(
                "there is no table {name}; `ramkeep table list` shows the tables"
            ))),
        result => connect.explain(name, result).await,
    }
}

async fn drop_table(args: &DropTableArgs, output: Printer) -> Result<(), Failure> {
    let TableNameArgs { name, connect } = &args.named;
    let coordinators = CoordinatorClient::of(connect)?;
    let find = async || {
        Ok::<_, Failure>(coordinators.tables().await?.into_iter().find(|it| it.name == *name))
    };
    if args.accept_torn_transactions
        && let Some(table) = find().await?
        && settles_drops(&coordinators)
    {
        coordinators.ask(&Request::ForceDrop(table.table)).await?;
    } else {
        let dropped = connect.client().await?.drop_table(name).await;
        let has_begun = dropped == Err(Error::Timeout { maybe_applied: true });
        if matches!(
            dropped,
            Err(Error::Unavailable { .. } | Error::Timeout { maybe_applied: false })
        ) && let Ok(Some(table)) = find().await
            && let Some(refusal) = refusal_to_drop(&table)
        {
            return Err(refusal);
        }
        let explain =
            |failure: Failure| if has_begun { failure.because(WAITING_DROP) } else { failure };
        explained(connect, name, dropped).await.map_err(explain)?;
    }
    let text = format!("table {name} is dropped");
    Ok(output.line(text, &json!({ "name": name, "dropped": true }))?)
}

async fn place(named: &TableNameArgs, is_together: bool, output: Printer) -> Result<(), Failure> {
    let TableNameArgs { name, connect } = named;
    let client = connect.client().await?;
    let table = explained(connect, name, client.open_table(name).await).await?;
    explained(connect, name, client.keep_together(name, is_together).await).await?;
    let text = if is_together {
        placement::describe_together(connect, name).await?
    } else {
        placement::await_spread(connect, &table).await?
    };
    Ok(output.line(text, &json!({ "name": name, "together": is_together }))?)
}
