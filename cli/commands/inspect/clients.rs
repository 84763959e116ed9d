//! `ramkeep clients`: who is connected to the masters.

use std::cmp::Reverse;

use ramkeep_command_runtime::{Columns, Failure, Printer};
use ramkeep_wire::inspect::{InspectRequest, InspectResponse};
use ramkeep_wire::plural;
use serde_json::json;

use super::{InspectArgs, Servers, age, client_cells, unexpected};

pub(crate) async fn clients(args: &InspectArgs, output: Printer) -> Result<(), Failure> {
    let mut servers = Servers::connect(&args.connect, output).await?;
    let mut all = Vec::new();
    let mut total = 0;
    for (server, answer) in servers.query(output, |_| InspectRequest::Clients).await? {
        let InspectResponse::Clients { open, busiest } = answer else {
            return Err(unexpected(server));
        };
        total += open;
        all.extend(busiest.into_iter().map(|connection| (server, connection)));
    }
    all.sort_by_key(|(_, connection)| Reverse(connection.reads + connection.writes));
    all.truncate(args.rows);
    let mut columns =
        Columns::new([">server", "address", "name", ">age", ">idle", ">reads", ">writes"]);
    let mut rows = Vec::new();
    for (server, connection) in &all {
        let [address, name] = client_cells(&connection.client);
        let [reads, writes] = [connection.reads, connection.writes].map(|count| count.to_string());
        columns.row([
            server.to_string(),
            address,
            name,
            age(connection.age_us),
            age(connection.idle_us),
            reads,
            writes,
        ]);
        rows.push(json!({
            "server": server.0,
            "address": connection.client.address,
            "name": connection.client.certified,
            "age_us": connection.age_us,
            "idle_us": connection.idle_us,
            "reads": connection.reads,
            "writes": connection.writes,
        }));
    }
    let text = match total {
        0 => "no client is connected to a master".to_owned(),
        _ => format!(
            "{columns}{} of {}, the busiest first",
            all.len(),
            plural::count(total, "connection")
        ),
    };
    Ok(output.line(text, &json!({ "connections": total, "clients": rows }))?)
}
