//! `ramkeep scan`: every object of a table, once.

use std::io::{BufWriter, Write};

use clap::Args;

use crate::connect::{ConnectArgs, operation_failed};
use crate::failure::Failure;
use crate::output::{Printer, StandardOutput, object_json, shown, value_text};

/// Arguments of `scan`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ScanArgs {
    /// The table's name
    table: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Prints every object: `key<TAB>value` a line, or as JSON.
pub(crate) async fn scan(args: &ScanArgs, output: Printer) -> Result<(), Failure> {
    let table = args.connect.table(&args.table).await?;
    let mut out = BufWriter::new(StandardOutput::lock());
    let mut objects = table.scan();
    while let Some(next) = objects.next().await {
        let (key, object) = next.map_err(|error| operation_failed(&args.table, &error))?;
        if output.is_json() {
            writeln!(out, "{}", object_json(&key, &object))?;
        } else {
            out.write_all(&shown(&key))?;
            out.write_all(b"\t")?;
            out.write_all(&shown(&value_text(&object)))?;
            out.write_all(b"\n")?;
        }
    }
    Ok(out.flush()?)
}
