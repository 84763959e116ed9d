//! `ramkeep slow`: the operations that masters took long to answer.

use ramkeep_command_runtime::{Columns, Failure, Printer};
use ramkeep_wire::inspect::{InspectRequest, InspectResponse, SLOW_US};
use ramkeep_wire::plural;
use serde_json::json;

use super::{InspectArgs, Servers, age, client_cells, unexpected};

pub(crate) async fn slow(args: &InspectArgs, output: Printer) -> Result<(), Failure> {
    let mut servers = Servers::connect(&args.connect, output).await?;
    let mut all = Vec::new();
    for (server, answer) in servers.query(output, |_| InspectRequest::Slow).await? {
        let InspectResponse::Slow(batches) = answer else {
            return Err(unexpected(server));
        };
        all.extend(batches.into_iter().map(|batch| (server, batch)));
    }
    let total = all.len();
    let tables = servers.table_names().await?;
    all.sort_by_key(|(_, batch)| batch.age_us);
    all.truncate(args.rows);
    let mut columns = Columns::new([
        ">ago",
        ">server",
        ">executing",
        ">waiting",
        ">reads",
        ">writes",
        "table",
        "client",
        "name",
    ]);
    let mut rows = Vec::new();
    for (server, batch) in &all {
        let [address, name] = client_cells(&batch.client);
        let [executing, waiting] =
            [batch.executing_us, batch.waiting_us].map(|us| format!("{:.1} ms", us as f64 / 1e3));
        let [reads, writes] = [batch.reads, batch.writes].map(|count| count.to_string());
        let ago = age(batch.age_us);
        let table = tables.text(batch.table);
        columns.row([
            ago,
            server.to_string(),
            executing,
            waiting,
            reads,
            writes,
            table,
            address,
            name,
        ]);
        rows.push(json!({
            "server": server.0,
            "age_us": batch.age_us,
            "executing_us": batch.executing_us,
            "waiting_us": batch.waiting_us,
            "reads": batch.reads,
            "writes": batch.writes,
            "table": tables.of(batch.table),
            "address": batch.client.address,
            "name": batch.client.certified,
        }));
    }
    let shown = all.len();
    let slow_ms = SLOW_US / 1_000;
    let text = match total {
        0 => format!("no running master has taken {slow_ms} ms for an answer"),
        _ => format!(
            "{columns}{shown} of the last {} that took {slow_ms} ms or more. Replies \
             wait for backups, or for their master's lease.",
            plural::count_with(total, "batch", "batches")
        ),
    };
    Ok(output.line(text, &json!({ "threshold_us": SLOW_US, "slow": rows }))?)
}
