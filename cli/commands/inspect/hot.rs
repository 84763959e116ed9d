//! `ramkeep hot`: the keys with the most operations.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Args;
use ramkeep_command_runtime::output::{escaped, put_bytes};
use ramkeep_command_runtime::{Columns, Failure, Printer, units};
use ramkeep_wire::ServerId;
use ramkeep_wire::inspect::{HotKeys, InspectRequest, InspectResponse};
use serde_json::{Map, json};

use super::{InspectArgs, Servers, unexpected};

#[derive(Debug, Args)]
pub(crate) struct HotArgs {
    /// How long to watch
    #[arg(long, default_value = "1s", value_parser = units::interval)]
    interval: Duration,
    #[command(flatten)]
    inspect: InspectArgs,
}

impl HotArgs {
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let mut servers = Servers::connect(&self.inspect.connect, output).await?;
        // The first answers only mark where the interval begins.
        let marks = since(&mut servers, &BTreeMap::new(), output).await?;
        let began = Instant::now();
        tokio::time::sleep(self.interval).await;
        let seconds = began.elapsed().as_secs_f64();
        let found = since(&mut servers, &marks, output).await?;
        let tables = servers.table_names().await?;
        let each = found.iter();
        let mut all =
            Vec::from_iter(each.flat_map(|(id, hot)| hot.keys.iter().map(move |key| (id, key))));
        all.sort_by_key(|(_, hot)| Reverse(hot.reads + hot.writes));
        all.truncate(self.inspect.rows);
        let mut columns = Columns::new([">reads/s", ">writes/s", ">server", "table", "key"]);
        let mut rows = Vec::new();
        for (server, hot) in &all {
            let [reads, writes] =
                [hot.reads, hot.writes].map(|count| (count as f64 / seconds).round() as u64);
            let key = escaped(&hot.key) + if hot.is_cut { "..." } else { "" };
            let table = tables.text(hot.table);
            columns.row([reads.to_string(), writes.to_string(), server.to_string(), table, key]);
            let mut row = Map::new();
            row.insert("server".to_owned(), server.0.into());
            row.insert("table".to_owned(), tables.of(hot.table).into());
            put_bytes(&mut row, "key", &hot.key);
            row.insert("key_is_cut".to_owned(), hot.is_cut.into());
            row.insert("reads_per_second".to_owned(), reads.into());
            row.insert("writes_per_second".to_owned(), writes.into());
            rows.push(row);
        }
        let text = match all.len() {
            0 => "no key stands out; a longer --interval finds less busy keys".to_owned(),
            _ => format!("{columns}The rates are estimates from a sample."),
        };
        Ok(output.line(text, &json!({ "hot": rows }))?)
    }
}

/// The hot keys of each server since its earlier answer.
async fn since(
    servers: &mut Servers,
    earlier: &BTreeMap<ServerId, HotKeys>,
    output: Printer,
) -> Result<BTreeMap<ServerId, HotKeys>, Failure> {
    let request = |server| InspectRequest::Hot { since: earlier.get(&server).map(|hot| hot.mark) };
    let answers = servers.query(output, request).await?.into_iter();
    answers
        .map(|(server, answer)| match answer {
            InspectResponse::Hot(keys) => Ok((server, keys)),
            _ => Err(unexpected(server)),
        })
        .collect()
}
