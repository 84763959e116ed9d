//! `ramkeep table list`, `together` and `spread`: show and change which masters hold the tables.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ramkeep_client::Table;
use ramkeep_command_runtime::{Columns, ConnectArgs, CoordinatorClient, Failure, Printer};
use ramkeep_wire::placement::{Placement, SpreadCause};
use serde_json::json;

/// How long `table spread` waits for the moves. Those of a large table go on afterwards.
const SPREAD_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The owners that a line names one by one.
const MAX_NAMED_SERVERS: usize = 6;

/// Says what follows from a request to keep a table together.
pub(super) async fn describe_together(
    connect: &ConnectArgs,
    name: &str,
) -> Result<String, Failure> {
    let together = CoordinatorClient::of(connect)?.tables_together().await?;
    Ok(if together.iter().any(|other| other == name) {
        format!("table {name} is kept together while it fits; `ramkeep table list` shows that")
    } else {
        format!("table {name} is kept together once balancing is on")
    })
}

/// Waits for a table to spread, so that an empty one is spread before its first write. Says how far it is.
pub(super) async fn await_spread(connect: &ConnectArgs, table: &Table) -> Result<String, Failure> {
    let name = table.name();
    let coordinators = CoordinatorClient::of(connect)?;
    let began = Instant::now();
    while began.elapsed() < SPREAD_WAIT.min(connect.deadline) {
        match coordinators.placements().await?.get(&table.id()) {
            Some(Placement::Spreading(_)) => tokio::time::sleep(POLL_INTERVAL).await,
            Some(Placement::Spread(_)) => return Ok(format!("table {name} is spread")),
            _ => return Ok(format!("table {name} may spread over all masters")),
        }
    }
    Ok(format!("table {name} is spreading; `ramkeep balance status` shows the moves"))
}

/// The fields `placement` and `cause` of a table's JSON.
fn json_names(placement: Option<Placement>, is_together: bool) -> (&'static str, &'static str) {
    let name = |cause| match cause {
        SpreadCause::Requested => "requested",
        SpreadCause::Size => "size",
        SpreadCause::Load => "load",
        SpreadCause::Eviction => "eviction",
        SpreadCause::Moved => "moved",
        SpreadCause::Memory => "memory",
    };
    match placement {
        _ if is_together => ("together", "requested"),
        Some(Placement::OneMaster) => ("one_master", "default"),
        Some(Placement::Spreading(cause)) => ("spreading", name(cause)),
        Some(Placement::Spread(cause)) => ("spread", name(cause)),
        None => ("spread", "created"),
    }
}

fn describe(placement: Option<Placement>, is_together: bool, owners: usize) -> String {
    let gathered = "to be gathered on one master, when balancing is on and finds room";
    match placement {
        _ if is_together && owners > 1 => format!("together: {gathered}"),
        _ if is_together => "together: a front or another client requested that".to_owned(),
        Some(Placement::OneMaster) if owners > 1 => gathered.to_owned(),
        Some(Placement::OneMaster) => "one master: that is the default".to_owned(),
        Some(Placement::Spread(cause @ SpreadCause::Moved)) => cause.explanation().to_owned(),
        Some(Placement::Spreading(cause)) => format!("spreading: {}", cause.explanation()),
        Some(Placement::Spread(cause)) => format!("spread: {}", cause.explanation()),
        None => "spread: it was created so".to_owned(),
    }
}

pub(super) async fn list(connect: &ConnectArgs, output: Printer) -> Result<(), Failure> {
    let client = connect.client().await?;
    let tables = connect.explain("", client.tablet_map().await).await?;
    let coordinators = CoordinatorClient::of(connect)?;
    let together = coordinators.tables_together().await?;
    let placements = coordinators.placements().await?;
    let mut columns = Columns::new([">id", ">tablets", "name", "servers", "placement"]);
    let mut rows = Vec::new();
    for table in &tables {
        let is_together = together.contains(&table.name);
        let placement = placements.get(&table.table).copied();
        let owners = BTreeSet::from_iter(table.tablets.iter().map(|tablet| tablet.owner.0));
        let servers = match owners.len() {
            ..=MAX_NAMED_SERVERS => Vec::from_iter(owners.iter().map(u64::to_string)).join(","),
            count => format!("{count} servers"),
        };
        columns.row([
            table.table.to_string(),
            table.tablets.len().to_string(),
            table.name.clone(),
            servers,
            describe(placement, is_together, owners.len()),
        ]);
        let (placement, cause) = json_names(placement, is_together);
        rows.push(json!({
            "id": table.table.0,
            "name": table.name,
            "tablets": table.tablets.len(),
            "together": is_together,
            "servers": owners,
            "placement": placement,
            "cause": cause,
        }));
    }
    let text = if tables.is_empty() { "no tables".to_owned() } else { columns.to_string() };
    Ok(output.line(text.trim_end(), &json!({ "tables": rows }))?)
}
