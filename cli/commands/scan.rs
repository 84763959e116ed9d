//! `ramkeep scan` and `export`: every object of a table, once.

use std::ffi::OsString;
use std::io::{self, BufWriter, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use ramkeep_cli_support::connect::operation_failed;
use ramkeep_cli_support::output::{StandardOutput, json_text, object_json, shown, value_text};
use ramkeep_cli_support::save::PartialFile;
use ramkeep_cli_support::{ConnectArgs, Failure, Printer};
use ramkeep_client::{Object, Table};
use serde_json::json;

/// Arguments of `scan`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ScanArgs {
    /// The table's name
    table: String,
    #[command(flatten)]
    filter: ScanFilter,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Debug, Default, Args)]
struct ScanFilter {
    /// Only keys that begin with this; the whole table is still read
    #[arg(long)]
    prefix: Option<OsString>,
    /// Stop after this many objects; they come in no particular order
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
}

/// Arguments of `export`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ExportArgs {
    /// The table's name
    table: String,
    /// The file to write or replace; - is standard output
    #[arg(default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Prints objects: `key<TAB>value` a line, or as JSON.
pub(crate) async fn scan(args: &ScanArgs, output: Printer) -> Result<(), Failure> {
    let table = args.connect.table(&args.table).await?;
    print(&table, &args.filter, output).await
}

/// Writes every object as a line of JSON that `load` takes back.
pub(crate) async fn export(args: &ExportArgs, output: Printer) -> Result<(), Failure> {
    let (name, file) = (&args.table, args.file.display().to_string());
    let table = args.connect.table(name).await?;
    if file == "-" {
        return print(&table, &ScanFilter::default(), Printer::new(true)).await;
    }
    let objects = save(&table, &args.file).await?;
    let json = json!({ "table": name, "file": file, "objects": objects });
    Ok(output.line(format!("{objects} objects of {name} into {file}"), &json)?)
}

async fn print(table: &Table, filter: &ScanFilter, output: Printer) -> Result<(), Failure> {
    let mut out = BufWriter::new(StandardOutput::lock());
    let write = |key: &[u8], object: &Object| {
        if output.is_json() {
            return Ok(write_json(&mut out, key, object)?);
        }
        let line = [&shown(key)[..], b"\t", &shown(&value_text(object)), b"\n"].concat();
        Ok(out.write_all(&line)?)
    };
    each(table, filter, write).await?;
    Ok(out.flush()?)
}

/// Writes under another name first, so that an export that does not end leaves no trace.
async fn save(table: &Table, path: &Path) -> Result<u64, Failure> {
    let cannot =
        |error: io::Error| Failure::new(format!("cannot write {}: {error}", path.display()));
    if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        let why = "it is not a plain file; leave it out and redirect standard output";
        return Err(cannot(io::Error::other(why)));
    }
    let partial = PartialFile::create_with_signals(path, 0o600).map_err(cannot)?;
    let mut out = BufWriter::new(partial.file());
    let style = ProgressStyle::with_template("{pos} objects").expect("a constant template");
    let bar = ProgressBar::no_length().with_style(style);
    let write = |key: &[u8], object: &Object| {
        bar.inc(1);
        write_json(&mut out, key, object).map_err(cannot)
    };
    let objects = each(table, &ScanFilter::default(), write).await?;
    out.into_inner()
        .map_err(|error| cannot(error.into_error()))?;
    partial.finish().map_err(cannot)?;
    Ok(objects)
}

fn write_json(out: &mut impl Write, key: &[u8], object: &Object) -> io::Result<()> {
    writeln!(out, "{}", json_text(&object_json(key, object)))
}

/// Calls `visit` with the objects that pass the filter, and returns their number.
async fn each(
    table: &Table,
    filter: &ScanFilter,
    mut visit: impl FnMut(&[u8], &Object) -> Result<(), Failure>,
) -> Result<u64, Failure> {
    let prefix = filter.prefix.as_deref().unwrap_or_default().as_bytes();
    let (mut objects, mut count) = (table.scan(), 0);
    while Some(count) != filter.limit
        && let Some(next) = objects.next().await
    {
        let (key, object) = next.map_err(|error| operation_failed(table.name(), &error))?;
        if key.starts_with(prefix) {
            visit(&key, &object)?;
            count += 1;
        }
    }
    Ok(count)
}
